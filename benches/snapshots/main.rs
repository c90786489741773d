//! Measures what snapshots cost the clients that write meanwhile: the processor time of each turn
//! of the event loop, and the writes per second, without snapshots and with one after the other.
//!
//! `cargo bench --bench snapshots -- 10000000` uses this many keys (a million by default). A second
//! number is the duration of each measurement in seconds (10), a third the number of rounds (3).
//!
//! The cluster is one node: its driver, its log thread and its file thread, on a real disk (in the
//! build directory). There is no network: the loop itself gives requests to the driver and counts
//! the replies, both outside the measured turn.

mod node;
mod turns;

use std::env;
use std::path::Path;
use std::time::Duration;

use mimalloc::MiMalloc;
use node::{Figures, Node, UNDER_WAY, VALUE_BYTES};
use raft_test_cluster::driver_setup;
use turns::Spread;

/// The same allocator as in `raft`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn median(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    numbers[numbers.len() / 2]
}

fn milliseconds(took: Duration) -> f64 {
    took.as_secs_f64() * 1e3
}

fn show(name: &str, found: &Spread) {
    println!(
        "    {name}: median {:.2} ms, 99.9 % {:.2} ms, longest {:.2} ms",
        milliseconds(found.median),
        milliseconds(found.rare),
        milliseconds(found.longest)
    );
}

/// Prints the results. `each` is the time of one entry without snapshots. Returns the longest time
/// that a turn took beyond that.
fn report(name: &str, found: &Figures, each: Duration) -> f64 {
    println!(
        "  {name:7} snapshots: {:.0} writes a second, {:.0} ns of the loop for each; {} snapshots \
         in {:.1} s",
        found.writes_per_second(),
        found.processor_each(),
        found.snapshots,
        found.took.as_secs_f64()
    );
    show("a turn", &turns::spread(&found.turns));
    let beyond = turns::spread_beyond(&found.turns, each);
    show(&format!("beyond {} ns for each entry", each.as_nanos()), &beyond);
    milliseconds(beyond.longest)
}

fn filled(data: &Path, keys: u64) -> Node {
    let mut node = Node::leading(&data.join("1"));
    let found = node.write(|place| place, |now| now.writes + UNDER_WAY >= keys);
    println!("{keys} keys of 16 bytes with values of {VALUE_BYTES}");
    println!("  filled at {:.0} writes a second", found.writes_per_second());
    show("a turn", &turns::spread(&found.turns));
    node
}

fn measure_turns(data: &Path, keys: u64, seconds: Duration, rounds: u64) {
    let mut node = filled(data, keys);
    let (mut longest, mut shares) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let without = node.overwrite(keys, seconds, false);
        let each = turns::time_of_entry(&without.turns);
        let beyond_without = report("without", &without, each);
        let with = node.overwrite(keys, seconds, true);
        longest.push((report("with", &with, each), beyond_without));
        shares.push(with.writes_per_second() / without.writes_per_second() * 100.0);
        let usual = turns::spread(&without.turns).median;
        show("the same computation", &turns::spread_of_machine(usual, seconds));
    }
    let (with, without): (Vec<f64>, Vec<f64>) = longest.into_iter().unzip();
    println!(
        "median: {:.0} % of the writes without snapshots; longest time beyond that of its entries \
         {:.2} ms of a turn with snapshots, {:.2} ms without",
        median(shares),
        median(with),
        median(without)
    );
    node.end();
}

fn main() {
    let numbers: Vec<u64> = env::args().skip(1).filter_map(|word| word.parse().ok()).collect();
    let number = |place: usize, default: u64| numbers.get(place).copied().unwrap_or(default);
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("there is room");
    let seconds = Duration::from_secs(number(1, 10));
    measure_turns(data.path(), number(0, 1_000_000), seconds, number(2, 3));
}
