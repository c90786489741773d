//! The closed-loop load generator: one thread drives all connections, and each reply triggers the
//! next request.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::Result;
use crate::plan::LoadPlan;
use crate::protocol::{Protocol, Request};

/// The run fails if the server sends nothing for this long.
const TIMEOUT: Duration = Duration::from_secs(30);

const READ_BYTES: usize = 64 << 10;

/// The latencies of the requests that completed during one run.
#[derive(Default)]
pub struct RunStats {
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

pub struct ClientPool<'a, P> {
    plan: &'a LoadPlan,
    protocol: P,
    poll: Poll,
    connections: Vec<Connection>,
    /// The number of requests to keep in flight per connection.
    depth: usize,
    /// The number of requests sent on all connections, which is also the next sequence number.
    sent: u64,
    completed: u64,
    read_buffer: Vec<u8>,
    write_buffer: Vec<u8>,
}

impl<'a, P: Protocol> ClientPool<'a, P> {
    pub fn connect(plan: &'a LoadPlan, protocol: P) -> Result<Self> {
        let poll = Poll::new()?;
        let mut connections = Vec::new();
        for index in 0..plan.clients {
            let mut stream = std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, plan.port))?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            protocol.handshake(&mut stream)?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(index), Interest::READABLE)?;
            connections.push(Connection { stream, input: Vec::new(), in_flight: VecDeque::new() });
        }
        Ok(ClientPool {
            plan,
            protocol,
            poll,
            connections,
            depth: plan.depth,
            sent: 0,
            completed: 0,
            read_buffer: vec![0; READ_BYTES],
            write_buffer: Vec::new(),
        })
    }

    /// Runs for `duration`, or until the plan has no more requests.
    pub fn run(&mut self, duration: Duration) -> Result<RunStats> {
        let mut stats = RunStats::default();
        let mut events = Events::with_capacity(self.connections.len());
        let start = Instant::now();
        for index in 0..self.connections.len() {
            self.send(index)?;
        }
        while stats.elapsed < duration && self.completed < self.sent {
            self.poll.poll(&mut events, Some(TIMEOUT))?;
            if events.is_empty() {
                return Err(format!("no reply for {TIMEOUT:?}").into());
            }
            for event in &events {
                let Token(index) = event.token();
                self.read(index)?;
                self.check_replies(index, &mut stats)?;
                self.send(index)?;
            }
            // Don't stop before the first reply, so that there is at least one latency sample.
            if !stats.reads.is_empty() || !stats.writes.is_empty() {
                stats.elapsed = start.elapsed();
            }
        }
        Ok(stats)
    }

    /// Waits for the requests in flight, so that a lost request is detected.
    pub fn finish(mut self) -> Result<()> {
        self.depth = 0;
        self.run(Duration::MAX).map(drop)
    }

    fn read(&mut self, index: usize) -> Result<()> {
        let connection = &mut self.connections[index];
        loop {
            let length = match connection.stream.read(&mut self.read_buffer) {
                Ok(0) => return Err("the server has closed a connection".into()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                other => other?,
            };
            connection.input.extend_from_slice(&self.read_buffer[..length]);
            // On Linux, a short read means that the socket is drained.
            if length < READ_BYTES {
                return Ok(());
            }
        }
    }

    fn check_replies(&mut self, index: usize, stats: &mut RunStats) -> Result<()> {
        let Connection { input, in_flight, .. } = &mut self.connections[index];
        let now = Instant::now();
        let mut checked_bytes = 0;
        while let Some(&(request, sent_at)) = in_flight.front() {
            let mut rest = &input[checked_bytes..];
            let Some(is_valid) = self.protocol.check_reply(request, &mut rest) else { break };
            let end = input.len() - rest.len();
            if !is_valid {
                let reply = input[checked_bytes..end].escape_ascii();
                return Err(format!("wrong reply to {request:?}: {reply}").into());
            }
            checked_bytes = end;
            in_flight.pop_front();
            self.completed += 1;
            let latencies = if request.is_read() { &mut stats.reads } else { &mut stats.writes };
            latencies.push(now - sent_at);
        }
        input.drain(..checked_bytes);
        Ok(())
    }

    fn send(&mut self, index: usize) -> Result<()> {
        let connection = &mut self.connections[index];
        let now = Instant::now();
        self.write_buffer.clear();
        while connection.in_flight.len() < self.depth
            && let Some(request) = self.plan.request(self.sent)
        {
            self.protocol.encode(request, &mut self.write_buffer)?;
            connection.in_flight.push_back((request, now));
            self.sent += 1;
        }
        // The few requests in flight should fit into the socket's buffer. If they don't, the run
        // fails.
        Ok(connection.stream.write_all(&self.write_buffer)?)
    }
}
