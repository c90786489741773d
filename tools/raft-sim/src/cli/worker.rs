//! A worker process of the pool. It simulates its share of the seeds, and prints one line of JSON
//! for each.

use std::collections::BTreeMap;
use std::panic;
use std::time::Duration;

use raft_sim::simulation::{Scenario, run};
use serde::{Deserialize, Serialize};

use super::output::print_lines;
use super::{EXIT_OK, WorkerArgs};

/// The result of simulating one seed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SeedReport {
    pub(super) steps: u64,
    pub(super) simulated_time: Duration,
    pub(super) cpu_ms: u64,
    pub(super) commits: u64,
    pub(super) completed_calls: u64,
    /// The number of checks that reached their step limit.
    pub(super) undecided: usize,
    /// How often each coverage marker was reached.
    pub(super) markers: BTreeMap<String, u64>,
    /// The violation that was found, if any.
    pub(super) violation: Option<String>,
    /// Whether the only failure is that the simulation died or timed out, which the host may have
    /// caused.
    pub(super) is_unfinished: bool,
    /// The simulated time of the violation, if the simulation was able to report it.
    pub(super) found_at: Option<Duration>,
}

pub(super) fn run_worker(args: &WorkerArgs) -> u8 {
    let overrides = args.overrides.to_overrides();
    set_panic_reporter(|message| {
        print_report(&SeedReport { violation: Some(message.to_owned()), ..SeedReport::default() })
    });
    for seed in (args.first..=args.last).step_by(args.step) {
        let start_cpu_ms = cpu_time_ms();
        let record_timeline = false;
        let report = run(&Scenario::generate(seed, &overrides), record_timeline);
        print_report(&SeedReport {
            steps: report.steps,
            simulated_time: report.simulated_time,
            cpu_ms: cpu_time_ms().saturating_sub(start_cpu_ms),
            commits: report.commit_count,
            completed_calls: report.response_count,
            undecided: report.undecided_checks.len(),
            markers: report.markers.into_iter().map(|(name, count)| (name.into(), count)).collect(),
            violation: report.violation.as_ref().map(ToString::to_string),
            is_unfinished: false,
            found_at: report.violation.map(|violation| violation.at),
        });
    }
    EXIT_OK
}

/// Installs a panic hook that reports the panic and exits the process.
pub(super) fn set_panic_reporter(report_panic: impl Fn(&str) + Send + Sync + 'static) {
    panic::set_hook(Box::new(move |info| {
        report_panic(&format!("a panic: {info}"));
        std::process::exit(i32::from(super::EXIT_VIOLATION));
    }));
}

fn print_report(report: &SeedReport) {
    // If the pool has stopped reading, there is no reason to continue.
    if print_lines([serde_json::json!(report)]).is_err() {
        std::process::exit(i32::from(super::EXIT_USAGE));
    }
}

/// Returns the CPU time of this process, in milliseconds.
pub(super) fn cpu_time_ms() -> u64 {
    let schedstat = std::fs::read_to_string("/proc/self/schedstat").unwrap_or_default();
    let nanoseconds: u64 =
        schedstat.split(' ').next().and_then(|field| field.parse().ok()).unwrap_or_default();
    nanoseconds / 1_000_000
}
