//! The closed loop: one thread serves all connections, and each reply starts the next request.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::Result;
use crate::plan::Plan;
use crate::protocol::{Protocol, Request};

/// The load fails if the server is silent for this long.
const TIMEOUT: Duration = Duration::from_secs(30);

const READ_BYTES: usize = 64 << 10;

/// The latencies of the requests that were answered in a period.
#[derive(Default)]
pub struct Seen {
    pub reads: Vec<Duration>,
    pub writes: Vec<Duration>,
    pub elapsed: Duration,
}

struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
    /// The requests without a reply, and when each was sent.
    in_flight: VecDeque<(Request, Instant)>,
}

pub struct Clients<'a, P> {
    plan: &'a Plan,
    protocol: P,
    poll: Poll,
    connections: Vec<Connection>,
    depth: usize,
    sent: u64,
    answered: u64,
    read_buffer: Vec<u8>,
    write_buffer: Vec<u8>,
}

impl<'a, P: Protocol> Clients<'a, P> {
    pub fn connect(plan: &'a Plan, protocol: P) -> Result<Self> {
        let poll = Poll::new()?;
        let mut connections = Vec::new();
        for number in 0..plan.clients {
            let mut stream = std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, plan.port))?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            protocol.handshake(&mut stream)?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(number), Interest::READABLE)?;
            connections.push(Connection { stream, input: Vec::new(), in_flight: VecDeque::new() });
        }
        Ok(Clients {
            plan,
            protocol,
            poll,
            connections,
            depth: plan.depth,
            sent: 0,
            answered: 0,
            read_buffer: vec![0; READ_BYTES],
            write_buffer: Vec::new(),
        })
    }

    /// Runs for this long, or until the plan has no more requests.
    pub fn run(&mut self, duration: Duration) -> Result<Seen> {
        let mut seen = Seen::default();
        let mut events = Events::with_capacity(self.connections.len());
        let start = Instant::now();
        for number in 0..self.connections.len() {
            self.send(number)?;
        }
        while seen.elapsed < duration && self.answered < self.sent {
            self.poll.poll(&mut events, Some(TIMEOUT))?;
            if events.is_empty() {
                return Err(format!("no reply for {TIMEOUT:?}").into());
            }
            for event in &events {
                let Token(number) = event.token();
                self.read(number)?;
                self.check_replies(number, &mut seen)?;
                self.send(number)?;
            }
            // A period has at least one reply, so that it has a latency.
            if !seen.reads.is_empty() || !seen.writes.is_empty() {
                seen.elapsed = start.elapsed();
            }
        }
        Ok(seen)
    }

    /// Waits for the requests in flight, so that a lost one is noticed.
    pub fn finish(mut self) -> Result<()> {
        self.depth = 0;
        self.run(Duration::MAX).map(drop)
    }

    fn read(&mut self, number: usize) -> Result<()> {
        let connection = &mut self.connections[number];
        loop {
            let length = match connection.stream.read(&mut self.read_buffer) {
                Ok(0) => return Err("the server has closed a connection".into()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                other => other?,
            };
            connection.input.extend_from_slice(&self.read_buffer[..length]);
            // On Linux, a short read has emptied the socket.
            if length < READ_BYTES {
                return Ok(());
            }
        }
    }

    fn check_replies(&mut self, number: usize, seen: &mut Seen) -> Result<()> {
        let Connection { input, in_flight, .. } = &mut self.connections[number];
        let now = Instant::now();
        let mut checked_bytes = 0;
        while let Some(&(request, sent_at)) = in_flight.front() {
            let mut rest = &input[checked_bytes..];
            let Some(is_right) = self.protocol.check(request, &mut rest) else { break };
            let end = input.len() - rest.len();
            if !is_right {
                let reply = input[checked_bytes..end].escape_ascii();
                return Err(format!("wrong reply to {request:?}: {reply}").into());
            }
            checked_bytes = end;
            in_flight.pop_front();
            self.answered += 1;
            let latencies = if request.is_read() { &mut seen.reads } else { &mut seen.writes };
            latencies.push(now - sent_at);
        }
        input.drain(..checked_bytes);
        Ok(())
    }

    fn send(&mut self, number: usize) -> Result<()> {
        let connection = &mut self.connections[number];
        let now = Instant::now();
        self.write_buffer.clear();
        while connection.in_flight.len() < self.depth
            && let Some(request) = self.plan.request(self.sent)
        {
            self.protocol.encode(request, &mut self.write_buffer)?;
            connection.in_flight.push_back((request, now));
            self.sent += 1;
        }
        // The few requests in flight fit into the socket's buffer. Otherwise the load fails.
        Ok(connection.stream.write_all(&self.write_buffer)?)
    }
}
