//! Measures how long clients that write have to wait during a leadership transfer.
//!
//! `cargo bench --bench transfers` starts three nodes of `raft` on the loopback network, with the
//! default timings and their data in the build directory. 16 clients increment numbers, with one
//! request at a time each, while leadership is transferred 50 times. A first number changes the
//! clients, a second one the transfers.
//!
//! After that it tries ten times to transfer leadership to a paused node, so that the transfer
//! fails.
//!
//! Each client has a session, so each addition must take effect exactly once. That is checked at
//! the end. For comparison, the same figures are taken before for as many periods without a
//! transfer: they show how long the machine itself delays a client.

mod clients;
mod processes;

use std::env;
use std::thread;
use std::time::{Duration, Instant};

use clients::{Adders, NODES, check, heading, pauses, spread, verdict};
use processes::harness::Cluster;
use raft_client::Client;
use raft_model::NodeId;
use rustix::process::Signal;

/// The default of ElectionTimeout.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// The length of a period with one transfer, and of one with a failing transfer.
const STRETCH: Duration = Duration::from_millis(300);
const STRETCH_OF_FAILURE: Duration = Duration::from_millis(1500);

/// How many transfers fail.
const FAILURES: usize = 10;

/// The goals for the median and for the longest pause.
const MEDIAN: Duration = Duration::from_millis(50);
const MAX_TIME: Duration = ELECTION_TIMEOUT.saturating_mul(2);

/// Transfers leadership once in each period. Returns when each transfer began, and how long it
/// took.
fn transfers(client: &mut Client, count: usize) -> Vec<(Instant, Duration)> {
    let mut begun = Vec::with_capacity(count);
    for _ in 0..count {
        let leader = client.status().ok().and_then(|status| status.leader);
        let next = leader.and_then(|leader| NodeId::new(leader.number() % NODES + 1));
        let start = Instant::now();
        if let Err(failure) = client.transfer_leadership(next) {
            println!("  a transfer has failed: {failure}");
        }
        begun.push((start, start.elapsed()));
        thread::sleep(STRETCH.saturating_sub(start.elapsed()));
    }
    begun
}

/// Transfers leadership to a paused node. Returns when each attempt began, and how long it took.
fn failing(client: &mut Client, cluster: &mut Cluster) -> Vec<(Instant, Duration)> {
    let mut begun = Vec::with_capacity(FAILURES);
    while begun.len() < FAILURES {
        // Only a leader answers this, so the client asks the leader for the rest, too.
        client.increment(b"before a failure", 1).expect("the cluster serves");
        let leader = client.status().ok().and_then(|status| status.leader);
        let Some(next) = leader.and_then(|leader| NodeId::new(leader.number() % NODES + 1)) else {
            continue;
        };
        let paused = cluster.node(next.number());
        paused.signal(Signal::STOP);
        let start = Instant::now();
        let taken_over = client.transfer_leadership(Some(next)).is_ok();
        begun.push((start, start.elapsed()));
        assert!(!taken_over, "a paused node can't take over");
        paused.signal(Signal::CONT);
        thread::sleep(STRETCH_OF_FAILURE.saturating_sub(start.elapsed()));
    }
    begun
}

fn main() {
    let numbers: Vec<usize> = env::args().skip(1).filter_map(|word| word.parse().ok()).collect();
    let number = |place: usize, default| numbers.get(place).copied().unwrap_or(default);
    let (clients, count) = (number(0, 16), number(1, 50));
    let mut cluster = processes::cluster(NODES, "");
    cluster.start_all();
    let mut operator = cluster.patient_client();
    operator.increment(b"operator", 0).expect("the cluster forms");

    let adders = Adders::start(&cluster, clients);
    thread::sleep(Duration::from_secs(1));
    let quiet: Vec<Instant> = (0..=count)
        .map(|_| {
            let begin = Instant::now();
            thread::sleep(STRETCH);
            begin
        })
        .collect();
    let handed = transfers(&mut operator, count);
    let failed = failing(&mut operator, &mut cluster);
    let end = Instant::now();
    let all = adders.stop();

    let answered: usize = all.iter().map(|seen| seen.calls.len()).sum();
    println!("{clients} clients, {answered} additions, {count} transfers; in milliseconds:");
    heading();
    let (of_all, of_each) = pauses(&all, &quiet);
    spread("without: no client is answered", of_all);
    spread("without: the longest call of a client", of_each);
    let begun = |of: &[(Instant, Duration)], end| {
        of.iter().map(|(begin, _)| *begin).chain([end]).collect::<Vec<Instant>>()
    };
    let (of_all, of_each) = pauses(&all, &begun(&handed, failed[0].0));
    spread("transfer: no client is answered", of_all);
    let handover = spread("transfer: the longest call of a client", of_each);
    spread("transfer: as its caller sees it", handed.into_iter().map(|(_, took)| took).collect());
    let (of_all, of_each) = pauses(&all, &begun(&failed, end));
    spread("failed: no client is answered", of_all);
    let failed_ones = spread("failed: the longest call of a client", of_each);
    let longest = failed_ones.longest.max(handover.longest);
    spread("failed: as its caller sees it", failed.into_iter().map(|(_, took)| took).collect());
    println!(
        "the goals for the longest call of a client: {} ms in the median {}, 2 election timeouts \
         ({} ms) always {}",
        MEDIAN.as_millis(),
        verdict(handover.median < MEDIAN),
        MAX_TIME.as_millis(),
        verdict(longest < MAX_TIME)
    );
    check(&mut operator, &all);
}
