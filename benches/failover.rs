//! Measures how long writes stall after the leader crashes.
//!
//! `cargo bench --bench failover -- [CLIENTS] [KILLS]` starts three `raft` nodes on the loopback
//! interface, with election timeouts of 150 to 300 ms and their data in the build directory. By
//! default, 16 clients increment counters, with one request in flight each, while the leader is
//! killed 100 times. Each killed node is restarted and catches up before the next kill.
//!
//! Each client uses a session, so every increment must take effect exactly once. The benchmark
//! verifies this at the end.

mod clients;
mod processes;

use std::env;
use std::time::{Duration, Instant};

use clients::{
    CounterWorkload, NODE_COUNT, assert_exactly_once, measure_stalls, print_header,
    print_percentiles, verdict,
};
use processes::harness::wait_until;

/// Election timeouts are random, from 150 ms to twice that.
const TIMING_SETTINGS: &str = "ElectionTimeout = 150ms\nHeartbeatInterval = 15ms";

/// The targets for the time during which no client gets a response.
const MEDIAN_TARGET: Duration = Duration::from_millis(450);
const P99_TARGET: Duration = Duration::from_millis(1200);

fn main() {
    let args: Vec<usize> = env::args().skip(1).filter_map(|arg| arg.parse().ok()).collect();
    let arg_or = |index: usize, default| args.get(index).copied().unwrap_or(default);
    let (client_count, kill_count) = (arg_or(0, 16), arg_or(1, 100));
    let mut cluster = processes::new_cluster(NODE_COUNT, TIMING_SETTINGS);
    cluster.start_all();
    let mut operator = cluster.retrying_client();
    operator.open_session(b"operator").expect("the cluster failed to bootstrap");

    let workload = CounterWorkload::start(&cluster, client_count);
    let mut kill_times = Vec::with_capacity(kill_count + 1);
    while kill_times.len() < kill_count {
        // A write connects the client to the leader, so the status request also goes to the leader.
        operator.increment(b"operator", 1).expect("the write failed");
        let Some(leader) = operator.status().ok().and_then(|status| status.leader) else {
            continue;
        };
        let leader = leader.number();
        kill_times.push(Instant::now());
        cluster.node(leader).kill();
        let response = operator.increment(b"operator", 1).expect("no new leader was elected");
        cluster.start_node(leader);
        wait_until("the killed node to catch up", || {
            cluster.status(leader).is_some_and(|status| status.applied >= response.id.index)
        });
    }
    // This final time closes the period of the last kill.
    kill_times.push(Instant::now());
    let client_stats = workload.stop();

    let increment_count: usize = client_stats.iter().map(|stats| stats.requests.len()).sum();
    println!(
        "{client_count} clients, {increment_count} increments, {kill_count} leaders killed; in \
         milliseconds:"
    );
    print_header();
    let (gaps, max_latencies) = measure_stalls(&client_stats, &kill_times);
    let outage = print_percentiles("longest gap between responses", gaps);
    print_percentiles("max latency per client", max_latencies);
    println!(
        "targets for the gap between responses: median {} ms {}, p99 {} ms {}",
        MEDIAN_TARGET.as_millis(),
        verdict(outage.median <= MEDIAN_TARGET),
        P99_TARGET.as_millis(),
        verdict(outage.p99 <= P99_TARGET)
    );
    assert_exactly_once(&mut operator, &client_stats);
}
