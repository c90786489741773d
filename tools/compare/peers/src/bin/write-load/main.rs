//! Writes random keys to a leader on loopback, and prints the results as JSON. Exits with an error
//! at the first failed write. With `fill` as the duration, it ends once it has written every key.
//!
//! Without a rate, this is a closed loop: each client keeps `DEPTH` writes in flight. With a rate
//! in writes per second, it is an open loop: batches of `DEPTH` writes are scheduled at even
//! intervals, for each client in turn. A batch waits while its client is busy, and its latency
//! counts from the scheduled time.

mod protocol;
mod workload;

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};
use std::num::{NonZeroU32, NonZeroUsize};
use std::time::{Duration, Instant};
use std::{env, thread};

use mio::{Events, Poll, Token, Waker};
use raft_peers::{Connection, Result, loopback};

use protocol::Protocol;
use workload::Workload;

const USAGE: &str =
    "expected: plain|store|map PORT KEYS VALUE_BYTES CLIENTS DEPTH SECONDS|fill [RATE]";
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const TIMER: Token = Token(usize::MAX - 1);

struct Args {
    protocol: Protocol,
    address: SocketAddr,
    clients: usize,
    depth: usize,
    value_bytes: usize,
    keys: NonZeroU32,
    fills: bool,
    duration: Duration,
    rate: Option<NonZeroU32>,
}

impl Args {
    fn parse() -> Result<Self> {
        let args: Vec<String> = env::args().skip(1).collect();
        let ([protocol, port, keys, value_bytes, clients, depth, seconds], rest) =
            args.split_first_chunk().ok_or(USAGE)?;
        let fills = seconds == "fill";
        Ok(Self {
            protocol: Protocol::parse(protocol)?,
            address: loopback(port)?,
            clients: clients.parse::<NonZeroUsize>()?.get(),
            depth: depth.parse::<NonZeroUsize>()?.get(),
            value_bytes: value_bytes.parse()?,
            keys: keys.parse()?,
            fills,
            duration: Duration::try_from_secs_f64(if fills { 0.0 } else { seconds.parse()? })?,
            rate: rest.first().map(|rate| rate.parse()).transpose()?,
        })
    }
}

struct Client {
    connection: Connection,
    /// The id and the scheduled time of each write.
    in_flight: VecDeque<(u64, Instant)>,
}

struct Generator {
    args: Args,
    poll: Poll,
    clients: Vec<Client>,
    workload: Workload,
    sent: u64,
    latencies_us: Vec<u32>,
    last_activity: Instant,
}

impl Generator {
    fn connect(args: Args) -> Result<Self> {
        let poll = Poll::new()?;
        let mut clients = Vec::new();
        for index in 0..args.clients {
            let mut socket = TcpStream::connect(args.address)?;
            socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
            args.protocol.handshake(&mut socket)?;
            socket.set_nonblocking(true)?;
            let socket = mio::net::TcpStream::from_std(socket);
            let connection = Connection::register(socket, &poll, Token(index))?;
            clients.push(Client { connection, in_flight: VecDeque::new() });
        }
        let workload = Workload::new(args.keys.get(), args.value_bytes, args.fills);
        Ok(Self {
            args,
            poll,
            clients,
            workload,
            sent: 0,
            latencies_us: Vec::new(),
            last_activity: Instant::now(),
        })
    }

    fn run_closed_loop(&mut self, start: Instant) -> Result<()> {
        let mut events = Events::with_capacity(1024);
        for index in 0..self.clients.len() {
            self.fill_pipeline(index, Instant::now());
        }
        while self.has_writes_in_flight() {
            self.wait(&mut events)?;
            for event in &events {
                let now = self.receive(event.token().0)?;
                if now - start < self.args.duration || self.workload.is_filling() {
                    self.fill_pipeline(event.token().0, now);
                }
            }
        }
        Ok(())
    }

    fn run_open_loop(&mut self, start: Instant, rate: NonZeroU32) -> Result<()> {
        let interval = Duration::from_secs(self.args.depth as u64) / rate.get();
        spawn_timer(Waker::new(self.poll.registry(), TIMER)?, start, interval);
        let mut events = Events::with_capacity(1024);
        let end = start + self.args.duration;
        let (mut scheduled, mut index) = (start, 0);
        while scheduled <= end || self.has_writes_in_flight() {
            self.wait(&mut events)?;
            for event in events.iter().filter(|event| event.token() != TIMER) {
                self.receive(event.token().0)?;
            }
            while scheduled <= end.min(Instant::now()) && self.clients[index].in_flight.is_empty() {
                self.fill_pipeline(index, scheduled);
                self.last_activity = Instant::now();
                scheduled += interval;
                index = (index + 1) % self.clients.len();
            }
        }
        Ok(())
    }

    fn has_writes_in_flight(&self) -> bool {
        self.sent > self.latencies_us.len() as u64
    }

    fn wait(&mut self, events: &mut Events) -> Result<()> {
        if self.has_writes_in_flight() && self.last_activity.elapsed() >= REPLY_TIMEOUT {
            return Err("a write timed out".into());
        }
        Ok(self.poll.poll(events, Some(REPLY_TIMEOUT))?)
    }

    fn fill_pipeline(&mut self, index: usize, scheduled: Instant) {
        let Client { connection, in_flight } = &mut self.clients[index];
        while in_flight.len() < self.args.depth {
            self.sent += 1;
            let (key, value) = self.workload.next_write();
            self.args.protocol.encode_write(self.sent, &key, value, &mut connection.output);
            in_flight.push_back((self.sent, scheduled));
        }
        connection.flush();
    }

    /// Records the latencies of a client's replies, and returns the time of their arrival.
    fn receive(&mut self, index: usize) -> Result<Instant> {
        let Client { connection, in_flight } = &mut self.clients[index];
        connection.flush();
        connection.fill()?;
        let now = Instant::now();
        let mut consumed = 0;
        while let Some(reply) = self.args.protocol.decode_reply(&connection.input()[consumed..])? {
            let position = in_flight.iter().position(|(id, _)| reply.id.is_none_or(|it| it == *id));
            let write = position.and_then(|position| in_flight.remove(position));
            let (_, scheduled) = write.ok_or("a reply has no request")?;
            self.latencies_us.push((now - scheduled).as_micros().try_into()?);
            consumed += reply.length;
        }
        connection.consume(consumed);
        self.last_activity = now;
        Ok(now)
    }

    fn percentile_us(&mut self, percent: usize) -> u32 {
        let rank = self.latencies_us.len() * percent / 100;
        *self.latencies_us.select_nth_unstable(rank).1
    }
}

/// Wakes the loop at each scheduled time. A poll timeout would be rounded up to milliseconds.
fn spawn_timer(waker: Waker, mut scheduled: Instant, interval: Duration) {
    thread::spawn(move || {
        while waker.wake().is_ok() {
            scheduled += interval;
            thread::sleep(scheduled.saturating_duration_since(Instant::now()));
        }
    });
}

fn main() -> Result<()> {
    let mut generator = Generator::connect(Args::parse()?)?;
    let start = Instant::now();
    match generator.args.rate {
        Some(rate) => generator.run_open_loop(start, rate)?,
        None => generator.run_closed_loop(start)?,
    }
    let writes = generator.sent;
    let rate = writes as f64 / start.elapsed().as_secs_f64();
    let [p50, p99] = [50, 99].map(|percent| generator.percentile_us(percent));
    println!(r#"{{"writes":{writes},"rate":{rate:.0},"p50_us":{p50},"p99_us":{p99}}}"#);
    Ok(())
}
