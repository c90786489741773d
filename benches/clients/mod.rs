//! Clients that increment counters in a three-node cluster, one request at a time. Benchmarks use
//! them to measure how long clients stall during a leader change.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use raft_client::{Client, ClientError};

use crate::processes::harness::Cluster;

pub(crate) const NODE_COUNT: u16 = 3;

/// The measurements of a client.
#[derive(Default)]
pub(crate) struct ClientStats {
    /// The start and end time of each successful request.
    pub(crate) requests: Vec<(Instant, Instant)>,
    rejected_count: u64,
    unknown_outcome_count: u64,
}

/// Client threads that each increment their own counter until they are stopped.
pub(crate) struct CounterWorkload {
    should_stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<ClientStats>>,
}

impl CounterWorkload {
    pub(crate) fn start(cluster: &Cluster, client_count: usize) -> CounterWorkload {
        let should_stop = Arc::new(AtomicBool::default());
        let spawn = |client_id| {
            spawn_client(cluster.retrying_client(), client_id, Arc::clone(&should_stop))
        };
        let threads = (0..client_count).map(spawn).collect();
        CounterWorkload { should_stop, threads }
    }

    pub(crate) fn stop(self) -> Vec<ClientStats> {
        self.should_stop.store(true, Ordering::Relaxed);
        let join =
            |thread: JoinHandle<ClientStats>| thread.join().expect("a client thread panicked");
        self.threads.into_iter().map(join).collect()
    }
}

fn counter_key(client_id: usize) -> Vec<u8> {
    format!("number {client_id}").into_bytes()
}

fn spawn_client(
    mut client: Client,
    client_id: usize,
    should_stop: Arc<AtomicBool>,
) -> JoinHandle<ClientStats> {
    thread::spawn(move || {
        client
            .open_session(format!("client {client_id}").as_bytes())
            .expect("failed to open a session");
        let (key, mut stats) = (counter_key(client_id), ClientStats::default());
        while !should_stop.load(Ordering::Relaxed) {
            let sent_at = Instant::now();
            match client.increment(&key, 1) {
                Ok(_) => stats.requests.push((sent_at, Instant::now())),
                Err(ClientError::Refused(_)) => stats.rejected_count += 1,
                Err(ClientError::Unknown(_)) => stats.unknown_outcome_count += 1,
            }
        }
        stats
    })
}

/// For each period between consecutive `period_bounds`, returns the longest gap between any two
/// responses, and each client's maximum latency. A request counts for every period that it
/// overlaps.
pub(crate) fn measure_stalls(
    client_stats: &[ClientStats],
    period_bounds: &[Instant],
) -> (Vec<Duration>, Vec<Duration>) {
    let mut response_times: Vec<Instant> =
        client_stats.iter().flat_map(|stats| &stats.requests).map(|(_, end)| *end).collect();
    response_times.sort_unstable();
    let (mut gaps, mut max_latencies) = (Vec::new(), Vec::new());
    for period in period_bounds.windows(2) {
        let (start, end) = (period[0], period[1]);
        let first = response_times.partition_point(|time| *time < start);
        let last = response_times.partition_point(|time| *time < end);
        // Include the last response before the period and the first one after it.
        let window = &response_times[first.saturating_sub(1)..response_times.len().min(last + 1)];
        gaps.extend(window.windows(2).map(|pair| pair[1] - pair[0]).max());
        for stats in client_stats {
            let first = stats.requests.partition_point(|(_, completed_at)| *completed_at < start);
            let overlapping =
                stats.requests[first..].iter().take_while(|(sent_at, _)| *sent_at < end);
            max_latencies
                .extend(overlapping.map(|(sent_at, completed_at)| *completed_at - *sent_at).max());
        }
    }
    (gaps, max_latencies)
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// A summary of a set of durations.
pub(crate) struct Percentiles {
    pub(crate) median: Duration,
    pub(crate) p99: Duration,
    pub(crate) max: Duration,
}

/// Prints the column headers for [`print_percentiles`].
pub(crate) fn print_header() {
    println!("  {:42} {:>8} {:>8} {:>8} {:>8}", "", "min", "median", "p99", "max");
}

/// Prints a table row with the percentiles of `times`, and returns them.
pub(crate) fn print_percentiles(name: &str, mut times: Vec<Duration>) -> Percentiles {
    times.sort_unstable();
    let percentile = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)];
    let summary = Percentiles { median: percentile(50), p99: percentile(99), max: percentile(100) };
    println!(
        "  {name:42} {:8.1} {:8.1} {:8.1} {:8.1}",
        milliseconds(percentile(0)),
        milliseconds(summary.median),
        milliseconds(summary.p99),
        milliseconds(summary.max)
    );
    summary
}

pub(crate) fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "MISSED" }
}

/// Asserts that every acknowledged increment took effect exactly once, and no rejected one did.
pub(crate) fn assert_exactly_once(client: &mut Client, client_stats: &[ClientStats]) {
    let (mut lost_count, mut duplicate_count, mut failed_count) = (0, 0, 0);
    for (client_id, stats) in client_stats.iter().enumerate() {
        let values = client.get(&[&counter_key(client_id)]).expect("the read failed").answer;
        let value = values.into_iter().next().flatten().map(|value| value.value);
        let text =
            String::from_utf8(value.unwrap_or_default()).expect("a counter is stored as text");
        let counter: u64 = text.parse().unwrap_or(0);
        let acked_count = stats.requests.len() as u64;
        lost_count += acked_count.saturating_sub(counter);
        duplicate_count += counter.saturating_sub(acked_count + stats.unknown_outcome_count);
        failed_count += stats.unknown_outcome_count + stats.rejected_count;
    }
    println!(
        "lost {lost_count}, duplicated {duplicate_count}, rejected or with unknown outcome \
         {failed_count}"
    );
    assert!(lost_count == 0 && duplicate_count == 0, "an increment wasn't applied exactly once");
}
