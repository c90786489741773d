//! Measures how snapshots affect concurrent writes. It compares write throughput and the CPU time
//! per event loop iteration without snapshots and with back-to-back snapshots.
//!
//! Usage: `cargo bench --bench snapshots -- [KEYS] [SECONDS] [ROUNDS]`. The defaults are one
//! million keys, 10 seconds per measurement, and 3 rounds.
//!
//! The cluster is a single node, consisting of its driver, log thread and file thread, on a real
//! disk in the build directory. There is no network: the benchmark creates the requests and counts
//! the replies itself, outside the measured time.

mod node;
mod timing;

use std::env;
use std::path::Path;
use std::time::Duration;

use mimalloc::MiMalloc;
use node::{BenchNode, RunStats, VALUE_BYTES, WRITES_IN_FLIGHT};
use raft_test_cluster::driver_setup;
use timing::Percentiles;

/// The same allocator as in `raft`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn print_percentiles(name: &str, percentiles: &Percentiles) {
    println!(
        "    {name}: median {:.2} ms, p99.9 {:.2} ms, max {:.2} ms",
        milliseconds(percentiles.median),
        milliseconds(percentiles.p999),
        milliseconds(percentiles.max)
    );
}

/// Prints the results of one measurement, and returns the maximum overhead of an iteration in
/// milliseconds. `time_per_entry` is the baseline cost of one entry without snapshots.
fn print_report(name: &str, stats: &RunStats, time_per_entry: Duration) -> f64 {
    println!(
        "  {name:7} snapshots: {:.0} writes/s, {:.0} ns of event loop CPU time per write; {} \
         snapshots in {:.1} s",
        stats.writes_per_second(),
        stats.cpu_nanos_per_write(),
        stats.snapshot_count,
        stats.elapsed.as_secs_f64()
    );
    print_percentiles("iteration", &timing::cpu_time_percentiles(&stats.iterations));
    let overhead = timing::overhead_percentiles(&stats.iterations, time_per_entry);
    print_percentiles(
        &format!("overhead above {} ns per entry", time_per_entry.as_nanos()),
        &overhead,
    );
    milliseconds(overhead.max)
}

fn prefilled_node(data_dir: &Path, key_count: u64) -> BenchNode {
    let mut node = BenchNode::start_as_leader(&data_dir.join("1"));
    let stats = node.write_until(
        |index| index,
        |progress| progress.write_count + WRITES_IN_FLIGHT >= key_count,
    );
    println!("{key_count} keys of 16 bytes with values of {VALUE_BYTES} bytes");
    println!("  filled at {:.0} writes/s", stats.writes_per_second());
    print_percentiles("iteration", &timing::cpu_time_percentiles(&stats.iterations));
    node
}

fn run_rounds(data_dir: &Path, key_count: u64, duration: Duration, round_count: u64) {
    let mut node = prefilled_node(data_dir, key_count);
    let (mut max_overheads, mut throughput_percents) = (Vec::new(), Vec::new());
    for _ in 0..round_count {
        let baseline = node.overwrite_random_keys(key_count, duration, false);
        let time_per_entry = timing::time_per_entry(&baseline.iterations);
        let baseline_overhead = print_report("without", &baseline, time_per_entry);
        let with_snapshots = node.overwrite_random_keys(key_count, duration, true);
        max_overheads
            .push((print_report("with", &with_snapshots, time_per_entry), baseline_overhead));
        throughput_percents
            .push(with_snapshots.writes_per_second() / baseline.writes_per_second() * 100.0);
        let median_iteration = timing::cpu_time_percentiles(&baseline.iterations).median;
        print_percentiles(
            "fixed computation (host jitter)",
            &timing::measure_host_jitter(median_iteration, duration),
        );
    }
    let (snapshot_overheads, baseline_overheads): (Vec<f64>, Vec<f64>) =
        max_overheads.into_iter().unzip();
    println!(
        "median: {:.0} % of the throughput without snapshots; max overhead per iteration {:.2} \
         ms with snapshots, {:.2} ms without",
        median(throughput_percents),
        median(snapshot_overheads),
        median(baseline_overheads)
    );
    node.stop();
}

fn main() {
    let args: Vec<u64> = env::args().skip(1).filter_map(|arg| arg.parse().ok()).collect();
    let arg_or = |index: usize, default: u64| args.get(index).copied().unwrap_or(default);
    let data_dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))
        .expect("failed to create a temporary directory");
    let duration = Duration::from_secs(arg_or(1, 10));
    run_rounds(data_dir.path(), arg_or(0, 1_000_000), duration, arg_or(2, 3));
}
