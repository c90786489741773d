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

use clients::{Adders, NODES, check, heading, pauses, spread, verdict};
use processes::harness::wait_until;

/// Election timeouts are random, from 150 ms to twice that.
const TIMINGS: &str = "ElectionTimeout = 150ms\nHeartbeatInterval = 15ms";

/// The goals for the time without any answer: for the median, and for 99 in 100.
const MEDIAN: Duration = Duration::from_millis(450);
const RARE: Duration = Duration::from_millis(1200);

fn main() {
    let numbers: Vec<usize> = env::args().skip(1).filter_map(|word| word.parse().ok()).collect();
    let number = |place: usize, default| numbers.get(place).copied().unwrap_or(default);
    let (clients, count) = (number(0, 16), number(1, 100));
    let mut cluster = processes::cluster(NODES, TIMINGS);
    cluster.start_all();
    let mut operator = cluster.patient_client();
    operator.open_session(b"operator").expect("the cluster forms");

    let adders = Adders::start(&cluster, clients);
    let mut kills = Vec::with_capacity(count + 1);
    while kills.len() < count {
        // Only a leader answers this, so the client asks the leader for its status, too.
        operator.increment(b"operator", 1).expect("the cluster serves");
        let Some(leader) = operator.status().ok().and_then(|status| status.leader) else {
            continue;
        };
        let leader = leader.number();
        kills.push(Instant::now());
        cluster.node(leader).kill();
        let served = operator.increment(b"operator", 1).expect("another one leads");
        cluster.start_node(leader);
        wait_until("the killed node to catch up", || {
            cluster.status(leader).is_some_and(|status| status.applied >= served.id.index)
        });
    }
    kills.push(Instant::now());
    let all = adders.stop();

    let answered: usize = all.iter().map(|seen| seen.calls.len()).sum();
    println!("{clients} clients, {answered} additions, {count} leaders killed; in milliseconds:");
    heading();
    let (of_all, of_each) = pauses(&all, &kills);
    let silence = spread("no client is answered", of_all);
    spread("the longest call of a client", of_each);
    println!(
        "the goals for the time in which nobody is answered: {} ms in the median {}, {} ms in 99 of \
         100 {}",
        MEDIAN.as_millis(),
        verdict(silence.median <= MEDIAN),
        RARE.as_millis(),
        verdict(silence.rare <= RARE)
    );
    check(&mut operator, &all);
}
