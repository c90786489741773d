// Clients that increment numbers in a cluster of three processes, one request at a time. They are
// for benchmarks that measure how long clients wait while the leader changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use raft_client::{Client, Failure};

use crate::processes::harness::Cluster;

pub(crate) const NODES: u16 = 3;

/// The measurements of a client.
#[derive(Default)]
pub(crate) struct Seen {
    /// When each call began and was answered.
    pub(crate) calls: Vec<(Instant, Instant)>,
    refused: u64,
    unknown: u64,
}

/// Clients that increment one number each until they are stopped.
pub(crate) struct Adders {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Seen>>,
}

impl Adders {
    pub(crate) fn start(cluster: &Cluster, count: usize) -> Adders {
        let stop = Arc::new(AtomicBool::default());
        let adding = |number| adding(cluster.patient_client(), number, Arc::clone(&stop));
        let threads = (0..count).map(adding).collect();
        Adders { stop, threads }
    }

    pub(crate) fn stop(self) -> Vec<Seen> {
        self.stop.store(true, Ordering::Relaxed);
        let join = |thread: JoinHandle<Seen>| thread.join().expect("it doesn't fail");
        self.threads.into_iter().map(join).collect()
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("number {number}").into_bytes()
}

fn adding(mut client: Client, number: usize, stop: Arc<AtomicBool>) -> JoinHandle<Seen> {
    thread::spawn(move || {
        client.open_session(format!("client {number}").as_bytes()).expect("the cluster serves");
        let (key, mut seen) = (key(number), Seen::default());
        while !stop.load(Ordering::Relaxed) {
            let called = Instant::now();
            match client.increment(&key, 1) {
                Ok(_) => seen.calls.push((called, Instant::now())),
                Err(Failure::Refused(_)) => seen.refused += 1,
                Err(Failure::Unknown(_)) => seen.unknown += 1,
            }
        }
        seen
    })
}

/// For each period, the longest time without any answer, and the longest call of each client. A
/// call belongs to the period in which it began, and to those that it outlasts.
pub(crate) fn pauses(all: &[Seen], stretches: &[Instant]) -> (Vec<Duration>, Vec<Duration>) {
    let mut answers: Vec<Instant> =
        all.iter().flat_map(|seen| &seen.calls).map(|(_, end)| *end).collect();
    answers.sort_unstable();
    let (mut of_all, mut of_each) = (Vec::new(), Vec::new());
    for pair in stretches.windows(2) {
        let (begin, end) = (pair[0], pair[1]);
        let first = answers.partition_point(|at| *at < begin);
        let last = answers.partition_point(|at| *at < end);
        // From the last answer before the period to the first one after it.
        let around = &answers[first.saturating_sub(1)..answers.len().min(last + 1)];
        of_all.extend(around.windows(2).map(|two| two[1] - two[0]).max());
        for seen in all {
            let first = seen.calls.partition_point(|(_, ended)| *ended < begin);
            let within = seen.calls[first..].iter().take_while(|(called, _)| *called < end);
            of_each.extend(within.map(|(called, ended)| *ended - *called).max());
        }
    }
    (of_all, of_each)
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// The spread of some times.
pub(crate) struct Spread {
    pub(crate) median: Duration,
    /// The value that 99 in 100 don't exceed.
    pub(crate) rare: Duration,
    pub(crate) longest: Duration,
}

/// Prints the column titles for [`spread`].
pub(crate) fn heading() {
    println!("  {:42} {:>8} {:>8} {:>8} {:>8}", "", "least", "median", "99 %", "most");
}

/// Prints the spread of these times.
pub(crate) fn spread(name: &str, mut times: Vec<Duration>) -> Spread {
    times.sort_unstable();
    let at = |share: usize| times[(times.len() * share / 100).min(times.len() - 1)];
    let spread = Spread { median: at(50), rare: at(99), longest: at(100) };
    println!(
        "  {name:42} {:8.1} {:8.1} {:8.1} {:8.1}",
        milliseconds(at(0)),
        milliseconds(spread.median),
        milliseconds(spread.rare),
        milliseconds(spread.longest)
    );
    spread
}

pub(crate) fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "MISSED" }
}

/// Checks that each acknowledged addition took effect once, and no other did.
pub(crate) fn check(client: &mut Client, all: &[Seen]) {
    let (mut lost, mut doubled, mut unknown) = (0, 0, 0);
    for (number, seen) in all.iter().enumerate() {
        let found = client.get(&[&key(number)]).expect("the cluster serves").answer;
        let value = found.into_iter().next().flatten().map(|value| value.value);
        let text = String::from_utf8(value.unwrap_or_default()).expect("a number is text");
        let sum: u64 = text.parse().unwrap_or(0);
        let done = seen.calls.len() as u64;
        lost += done.saturating_sub(sum);
        doubled += sum.saturating_sub(done + seen.unknown);
        unknown += seen.unknown + seen.refused;
    }
    println!("lost {lost}, doubled {doubled}, refused or unknown to their clients {unknown}");
    assert!(lost == 0 && doubled == 0, "an addition wasn't done exactly once");
}
