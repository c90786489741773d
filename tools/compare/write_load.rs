//! Load generation shared by hiqlite-node and own_machine.rs, so that both are measured the same
//! way.

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const KEYS: u32 = 100_000;
/// Coprime with `KEYS`, so the writes visit every key, in non-sequential order.
const KEY_STRIDE: u32 = 7919;

/// The parameters of one measurement.
#[derive(Clone, Copy)]
pub struct LoadPlan {
    pub value_bytes: usize,
    pub in_flight: usize,
    pub duration: Duration,
    /// The writes per second of an open-loop run, or `None` for a closed loop.
    pub rate: Option<u32>,
}

impl LoadPlan {
    pub fn parse(line: &str) -> Result<LoadPlan> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [value_bytes, in_flight, seconds, ref rate @ ..] = fields[..] else {
            return Err("expected VALUE_BYTES IN_FLIGHT SECONDS [RATE]".into());
        };
        Ok(LoadPlan {
            value_bytes: value_bytes.parse()?,
            in_flight: in_flight.parse()?,
            duration: Duration::from_secs(seconds.parse()?),
            rate: rate.first().map(|rate| rate.parse()).transpose()?,
        })
    }

    pub fn value(&self) -> Vec<u8> {
        vec![b'v'; self.value_bytes]
    }
}

/// Returns the next 16-byte key.
pub fn next_key() -> String {
    static WRITES: AtomicU32 = AtomicU32::new(0);
    let position = WRITES.fetch_add(1, Ordering::Relaxed) % KEYS;
    format!("bench:{:010}", position * KEY_STRIDE % KEYS)
}

/// Runs `work` for each client on its own thread, and returns the results.
pub fn run_in_threads<C: Send, T: Send>(
    clients: Vec<C>,
    work: impl Fn(C) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let spawn = |client| scope.spawn(|| work(client));
        let threads: Vec<_> = clients.into_iter().map(spawn).collect();
        threads.into_iter().map(|thread| thread.join().map_err(|_| "a client panicked")?).collect()
    })
}

/// Writes at a fixed `rate`, and returns the p99 latency in microseconds, measured from each
/// write's scheduled time. Uses threads, because tokio's timers would add up to a millisecond.
pub fn open_loop<C: Send>(
    rate: u32,
    duration: Duration,
    clients: Vec<C>,
    write: impl Fn(&mut C) -> Result<()> + Sync,
) -> Result<u128> {
    let interval = Duration::from_secs(1).checked_div(rate).ok_or("the rate is 0")?;
    let scheduled = AtomicU32::new(0);
    let start = Instant::now();
    let client_latencies = run_in_threads(clients, |mut client| {
        let mut latencies = Vec::new();
        loop {
            let scheduled_at = start + interval * scheduled.fetch_add(1, Ordering::Relaxed);
            if scheduled_at > start + duration {
                return Ok(latencies);
            }
            thread::sleep(scheduled_at.saturating_duration_since(Instant::now()));
            write(&mut client)?;
            latencies.push(scheduled_at.elapsed());
        }
    })?;
    let mut latencies = client_latencies.concat();
    latencies.sort_unstable();
    let p99 = latencies.get(latencies.len() * 99 / 100).ok_or("nothing was written")?;
    Ok(p99.as_micros())
}

pub fn writes_per_second(writes: u32, start: Instant) -> f64 {
    f64::from(writes) / start.elapsed().as_secs_f64()
}
