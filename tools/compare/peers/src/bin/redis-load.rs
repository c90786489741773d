//! Sends Redis commands to a server on loopback, and prints the results as JSON. Exits with an error
//! at the first error reply.
//!
//! Each client sends a pipeline of `DEPTH` requests, and waits for all replies. A request is the
//! words of a command, or of several that `;` separates. `__rand_int__` stands for a random number
//! below `KEYS`. With `majority`, a pipeline ends with a `WAITAOF` for the primary and one replica,
//! which `redis-benchmark` can't send.

use std::hash::{BuildHasher, RandomState};
use std::num::{NonZeroU64, NonZeroUsize};
use std::time::{Duration, Instant};
use std::{env, str};

use mio::{Events, Poll, Token};
use raft_peers::{Connection, Result, loopback, put_digits, xorshift};

const USAGE: &str = "expected: plain|majority PORT CLIENTS DEPTH KEYS SECONDS WORD...";
const RANDOM: &[u8] = b"__rand_int__";
const WAIT_FOR_MAJORITY: [&str; 4] = ["WAITAOF", "1", "1", "0"];
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

struct Pipeline {
    bytes: Vec<u8>,
    /// Where the random numbers stand in `bytes`, for each request.
    numbers: Vec<Vec<usize>>,
    command_count: usize,
    keys: u64,
    random_state: u64,
}

impl Pipeline {
    fn new(words: &[String], depth: usize, keys: u64, waits: bool) -> Self {
        let commands = Vec::from_iter(words.split(|word| word == ";"));
        let request = Vec::from_iter(commands.iter().flat_map(|words| encode(words)));
        let places = (0..request.len()).filter(|place| request[*place..].starts_with(RANDOM));
        let shifted = |number| places.clone().map(|place| number * request.len() + place).collect();
        let mut bytes = request.repeat(depth);
        bytes.extend(waits.then(|| encode(&WAIT_FOR_MAJORITY)).into_iter().flatten());
        Self {
            bytes,
            numbers: (0..depth).map(shifted).collect(),
            command_count: depth * commands.len() + usize::from(waits),
            keys,
            random_state: RandomState::new().hash_one(0) | 1,
        }
    }

    fn send(&mut self, client: &mut Client) {
        for places in &self.numbers {
            let number = xorshift(&mut self.random_state) % self.keys;
            for place in places {
                put_digits(number, &mut self.bytes[*place..][..RANDOM.len()]);
            }
        }
        client.connection.output.extend_from_slice(&self.bytes);
        client.connection.flush();
        (client.pending, client.sent_at) = (self.command_count, Instant::now());
    }
}

fn encode(words: &[impl AsRef<str>]) -> Vec<u8> {
    let parts =
        words.iter().map(|word| format!("${}\r\n{}\r\n", word.as_ref().len(), word.as_ref()));
    format!("*{}\r\n{}", words.len(), String::from_iter(parts)).into_bytes()
}

struct Client {
    connection: Connection,
    /// The replies that are still to come. The elements of an array count as replies.
    pending: usize,
    sent_at: Instant,
}

impl Client {
    fn receive(&mut self) -> Result<()> {
        self.connection.flush();
        self.connection.fill()?;
        let (input, mut consumed) = (self.connection.input(), 0);
        while let Some(end) = input[consumed..].iter().position(|byte| *byte == b'\r') {
            let (kind, rest) = input[consumed..][..end].split_first().ok_or("a line is empty")?;
            // A null has a length of -1.
            let length = || str::from_utf8(rest).ok()?.parse::<usize>().ok();
            let (body_bytes, element_count) = match kind {
                b'-' => return Err(String::from_utf8_lossy(rest).into()),
                b'$' => (length().map_or(0, |length| length + 2), 0),
                b'*' => (0, length().unwrap_or(0)),
                _ => (0, 0),
            };
            if consumed + end + 2 + body_bytes > input.len() {
                break;
            }
            consumed += end + 2 + body_bytes;
            self.pending =
                self.pending.checked_sub(1).ok_or("a reply has no request")? + element_count;
        }
        self.connection.consume(consumed);
        Ok(())
    }
}

/// Returns the latency of each pipeline.
fn run(
    port: &str,
    client_count: usize,
    pipeline: &mut Pipeline,
    end: Instant,
) -> Result<Vec<Duration>> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1024));
    let mut clients = Vec::new();
    for index in 0..client_count {
        let connection = Connection::connect(loopback(port)?, &poll, Token(index))?;
        clients.push(Client { connection, pending: 0, sent_at: Instant::now() });
    }
    clients.iter_mut().for_each(|client| pipeline.send(client));
    let (mut busy_count, mut latencies) = (client_count, Vec::new());
    while busy_count > 0 {
        poll.poll(&mut events, Some(REPLY_TIMEOUT))?;
        if events.is_empty() {
            return Err("a request timed out".into());
        }
        for event in &events {
            let client = &mut clients[event.token().0];
            let was_busy = client.pending > 0;
            client.receive()?;
            if was_busy && client.pending == 0 {
                latencies.push(client.sent_at.elapsed());
                if Instant::now() < end { pipeline.send(client) } else { busy_count -= 1 }
            }
        }
    }
    Ok(latencies)
}

fn main() -> Result<()> {
    let args: Vec<String> = env::args().skip(1).collect();
    let ([mode, port, clients, depth, keys, seconds], words) =
        args.split_first_chunk().ok_or(USAGE)?;
    if !["plain", "majority"].contains(&mode.as_str()) || words.is_empty() {
        return Err(USAGE.into());
    }
    let (depth, keys) = (depth.parse::<NonZeroUsize>()?.get(), keys.parse::<NonZeroU64>()?.get());
    let mut pipeline = Pipeline::new(words, depth, keys, mode == "majority");
    let start = Instant::now();
    let end = start + Duration::try_from_secs_f64(seconds.parse()?)?;
    let mut latencies = run(port, clients.parse::<NonZeroUsize>()?.get(), &mut pipeline, end)?;
    let requests = latencies.len() * depth;
    let rate = requests as f64 / start.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let p50 = latencies[latencies.len() / 2].as_micros();
    println!(r#"{{"requests":{requests},"rate":{rate:.0},"p50_us":{p50}}}"#);
    Ok(())
}
