//! Measures how long writes stall during a leadership transfer.
//!
//! `cargo bench --bench transfers -- [CLIENTS] [TRANSFERS]` starts three `raft` nodes on the
//! loopback interface, with the default timings and their data in the build directory. By default,
//! 16 clients increment counters, with one request in flight each, while leadership is transferred
//! 50 times.
//!
//! The benchmark then measures ten transfers that fail because their target is paused.
//!
//! Each client uses a session, so every increment must take effect exactly once. The benchmark
//! verifies this at the end. As a baseline, it first measures the same number of periods without a
//! transfer, which shows the delays that the host itself causes.

mod clients;
mod processes;

use std::env;
use std::thread;
use std::time::{Duration, Instant};

use clients::{
    CounterWorkload, NODE_COUNT, assert_exactly_once, measure_stalls, print_header,
    print_percentiles, verdict,
};
use processes::harness::Cluster;
use raft_client::Client;
use raft_model::NodeId;
use rustix::process::Signal;

/// The default value of `ElectionTimeout`.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// The length of a measurement period with a successful transfer, and with a failed one.
const TRANSFER_PERIOD: Duration = Duration::from_millis(300);
const FAILED_TRANSFER_PERIOD: Duration = Duration::from_millis(1500);

const FAILED_TRANSFER_COUNT: usize = 10;

/// The targets for the median and the maximum of a client's longest stall.
const MEDIAN_TARGET: Duration = Duration::from_millis(50);
const MAX_TARGET: Duration = ELECTION_TIMEOUT.saturating_mul(2);

/// Transfers leadership once per period. Returns the start time and duration of each transfer.
fn run_transfers(client: &mut Client, count: usize) -> Vec<(Instant, Duration)> {
    let mut timings = Vec::with_capacity(count);
    for _ in 0..count {
        let leader = client.status().ok().and_then(|status| status.leader);
        let target = leader.and_then(|leader| NodeId::new(leader.number() % NODE_COUNT + 1));
        let start = Instant::now();
        if let Err(error) = client.transfer_leadership(target) {
            println!("  a transfer has failed: {error}");
        }
        timings.push((start, start.elapsed()));
        thread::sleep(TRANSFER_PERIOD.saturating_sub(start.elapsed()));
    }
    timings
}

/// Tries to transfer leadership to a paused node. Returns the start time and duration of each
/// attempt.
fn run_failing_transfers(client: &mut Client, cluster: &mut Cluster) -> Vec<(Instant, Duration)> {
    let mut timings = Vec::with_capacity(FAILED_TRANSFER_COUNT);
    while timings.len() < FAILED_TRANSFER_COUNT {
        // A write connects the client to the leader, so the following requests also go to the
        // leader.
        client.increment(b"before a failure", 1).expect("the write failed");
        let leader = client.status().ok().and_then(|status| status.leader);
        let Some(target) = leader.and_then(|leader| NodeId::new(leader.number() % NODE_COUNT + 1))
        else {
            continue;
        };
        let paused = cluster.node(target.number());
        paused.signal(Signal::STOP);
        let start = Instant::now();
        let succeeded = client.transfer_leadership(Some(target)).is_ok();
        timings.push((start, start.elapsed()));
        assert!(!succeeded, "a paused node can't take over");
        paused.signal(Signal::CONT);
        thread::sleep(FAILED_TRANSFER_PERIOD.saturating_sub(start.elapsed()));
    }
    timings
}

fn main() {
    let args: Vec<usize> = env::args().skip(1).filter_map(|arg| arg.parse().ok()).collect();
    let arg_or = |index: usize, default| args.get(index).copied().unwrap_or(default);
    let (client_count, transfer_count) = (arg_or(0, 16), arg_or(1, 50));
    let mut cluster = processes::new_cluster(NODE_COUNT, "");
    cluster.start_all();
    let mut operator = cluster.retrying_client();
    operator.increment(b"operator", 0).expect("the cluster failed to bootstrap");

    let workload = CounterWorkload::start(&cluster, client_count);
    thread::sleep(Duration::from_secs(1));
    let baseline_periods: Vec<Instant> = (0..=transfer_count)
        .map(|_| {
            let start = Instant::now();
            thread::sleep(TRANSFER_PERIOD);
            start
        })
        .collect();
    let successful_transfers = run_transfers(&mut operator, transfer_count);
    let failed_transfers = run_failing_transfers(&mut operator, &mut cluster);
    let end = Instant::now();
    let client_stats = workload.stop();

    let increment_count: usize = client_stats.iter().map(|stats| stats.requests.len()).sum();
    println!(
        "{client_count} clients, {increment_count} increments, {transfer_count} transfers; in \
         milliseconds:"
    );
    print_header();
    let (gaps, max_latencies) = measure_stalls(&client_stats, &baseline_periods);
    print_percentiles("baseline: longest gap between responses", gaps);
    print_percentiles("baseline: max latency per client", max_latencies);
    let period_bounds = |timings: &[(Instant, Duration)], end| {
        timings.iter().map(|(start, _)| *start).chain([end]).collect::<Vec<Instant>>()
    };
    let (gaps, max_latencies) =
        measure_stalls(&client_stats, &period_bounds(&successful_transfers, failed_transfers[0].0));
    print_percentiles("transfer: longest gap between responses", gaps);
    let transfer_latency = print_percentiles("transfer: max latency per client", max_latencies);
    print_percentiles(
        "transfer: duration of the request",
        successful_transfers.into_iter().map(|(_, duration)| duration).collect(),
    );
    let (gaps, max_latencies) =
        measure_stalls(&client_stats, &period_bounds(&failed_transfers, end));
    print_percentiles("failed: longest gap between responses", gaps);
    let failure_latency = print_percentiles("failed: max latency per client", max_latencies);
    let max_latency = failure_latency.max.max(transfer_latency.max);
    print_percentiles(
        "failed: duration of the request",
        failed_transfers.into_iter().map(|(_, duration)| duration).collect(),
    );
    println!(
        "targets for the max latency per client: median {} ms {}, max 2 election timeouts ({} \
         ms) {}",
        MEDIAN_TARGET.as_millis(),
        verdict(transfer_latency.median < MEDIAN_TARGET),
        MAX_TARGET.as_millis(),
        verdict(max_latency < MAX_TARGET)
    );
    assert_exactly_once(&mut operator, &client_stats);
}
