//! Measures how long clients that write get no answer after the loss of a leader.
//!
//! `cargo bench --bench failover` starts three nodes of `raft` on the loopback network, with
//! election timeouts of 150 to 300 ms and their data in the build directory. 16 clients increment
//! numbers, with one request at a time each, while the leader is killed 100 times. Each time it is
//! started again and catches up before the next leader is killed. A first number changes the
//! clients, a second one the kills.
//!
//! Each client has a session, so each addition must take effect exactly once. That is checked at
//! the end.

mod clients;
mod processes;

use std::env;
use std::time::{Duration, Instant};

use clients::{
    CounterWorkload, NODES, assert_exactly_once, measure_stalls, print_header, print_percentiles,
    verdict,
};
use processes::harness::wait_until;

/// Election timeouts are random, from 150 ms to twice that.
const TIMINGS: &str = "ElectionTimeout = 150ms\nHeartbeatInterval = 15ms";

/// The goals for the time without any answer: for the median, and for 99 in 100.
const MEDIAN_TARGET: Duration = Duration::from_millis(450);
const P99_TARGET: Duration = Duration::from_millis(1200);

fn main() {
    let args: Vec<usize> = env::args().skip(1).filter_map(|arg| arg.parse().ok()).collect();
    let arg_or = |index: usize, default| args.get(index).copied().unwrap_or(default);
    let (client_count, kill_count) = (arg_or(0, 16), arg_or(1, 100));
    let mut cluster = processes::cluster(NODES, TIMINGS);
    cluster.start_all();
    let mut operator = cluster.retrying_client();
    operator.open_session(b"operator").expect("the cluster forms");

    let workload = CounterWorkload::start(&cluster, client_count);
    let mut kill_times = Vec::with_capacity(kill_count + 1);
    while kill_times.len() < kill_count {
        // Only a leader answers this, so the client asks the leader for its status, too.
        operator.increment(b"operator", 1).expect("the cluster serves");
        let Some(leader) = operator.status().ok().and_then(|status| status.leader) else {
            continue;
        };
        let leader = leader.number();
        kill_times.push(Instant::now());
        cluster.node(leader).kill();
        let response = operator.increment(b"operator", 1).expect("another one leads");
        cluster.start_node(leader);
        wait_until("the killed node to catch up", || {
            cluster.status(leader).is_some_and(|status| status.applied >= response.id.index)
        });
    }
    kill_times.push(Instant::now());
    let client_stats = workload.stop();

    let completed: usize = client_stats.iter().map(|stats| stats.requests.len()).sum();
    println!(
        "{client_count} clients, {completed} additions, {kill_count} leaders killed; in \
         milliseconds:"
    );
    print_header();
    let (gaps, max_latencies) = measure_stalls(&client_stats, &kill_times);
    let outage = print_percentiles("no client is answered", gaps);
    print_percentiles("the longest call of a client", max_latencies);
    println!(
        "the goals for the time in which nobody is answered: {} ms in the median {}, {} ms in 99 \
         of 100 {}",
        MEDIAN_TARGET.as_millis(),
        verdict(outage.median <= MEDIAN_TARGET),
        P99_TARGET.as_millis(),
        verdict(outage.p99 <= P99_TARGET)
    );
    assert_exactly_once(&mut operator, &client_stats);
}
