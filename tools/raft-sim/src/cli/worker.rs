//! One process of a pool. It simulates its share of the seeds and reports each in a line.

use std::collections::BTreeMap;
use std::panic;
use std::time::Duration;

use raft_sim::world::{Scenario, run};
use serde::{Deserialize, Serialize};

use super::output::say;
use super::{FINE, WorkerArgs};

/// What a worker reports about a seed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SeedReport {
    pub(super) steps: u64,
    pub(super) simulated: Duration,
    pub(super) cpu_ms: u64,
    pub(super) commits: u64,
    pub(super) answered: u64,
    /// How many checks were given up.
    pub(super) undecided: usize,
    /// How often each marker was reached.
    pub(super) markers: BTreeMap<String, u64>,
    pub(super) finding: Option<String>,
    /// Whether the finding is only that the simulation died or timed out. The machine may be the cause.
    pub(super) is_unfinished: bool,
    /// When it was found, in simulated time, if the simulation could still tell.
    pub(super) found_at: Option<Duration>,
}

pub(super) fn work(args: &WorkerArgs) -> u8 {
    let choices = args.choices.choices();
    tell_panics(|text| {
        print_report(&SeedReport { finding: Some(text.to_owned()), ..SeedReport::default() })
    });
    for seed in (args.first..=args.last).step_by(args.step) {
        let begun_ms = cpu_milliseconds();
        let outcome = run(&Scenario::draw(seed, &choices), false);
        print_report(&SeedReport {
            steps: outcome.steps,
            simulated: outcome.simulated,
            cpu_ms: cpu_milliseconds().saturating_sub(begun_ms),
            commits: outcome.commits,
            answered: outcome.answered,
            undecided: outcome.undecided.len(),
            markers: outcome
                .markers
                .into_iter()
                .map(|(name, count)| (name.into(), count))
                .collect(),
            finding: outcome.finding.as_ref().map(ToString::to_string),
            is_unfinished: false,
            found_at: outcome.finding.map(|finding| finding.at),
        });
    }
    FINE
}

/// Reports a panic before it ends the process.
pub(super) fn tell_panics(print_report: impl Fn(&str) + Send + Sync + 'static) {
    panic::set_hook(Box::new(move |panic| {
        print_report(&format!("a panic: {panic}"));
        std::process::exit(i32::from(super::FINDING));
    }));
}

fn print_report(report: &SeedReport) {
    // If nobody reads this any more, there is nothing left to do.
    if say([serde_json::json!(report)]).is_err() {
        std::process::exit(i32::from(super::USAGE));
    }
}

/// The processor time of this process, in milliseconds.
pub(super) fn cpu_milliseconds() -> u64 {
    let text = std::fs::read_to_string("/proc/self/schedstat").unwrap_or_default();
    let nanoseconds: u64 =
        text.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or_default();
    nanoseconds / 1_000_000
}
