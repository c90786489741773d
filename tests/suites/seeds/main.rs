//! The simulator runs that are part of the regular tests: a fixed range of seeds, and seeds that
//! once exposed a violation. `tools/checks/soak` runs fresh seeds.

mod pinned;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use raft_sim::simulation::{Fault, RunReport, Scenario, ScenarioOverrides, marker_names, run};

/// Returns the overrides for a run that is short enough for the regular tests.
fn short_run_overrides() -> ScenarioOverrides {
    ScenarioOverrides { duration: Some(Duration::from_secs(4)), ..ScenarioOverrides::default() }
}

fn run_short(seed: u64) -> RunReport {
    let scenario = Scenario::generate(seed, &short_run_overrides());
    catch_unwind(AssertUnwindSafe(|| run(&scenario, false))).unwrap_or_else(|_| {
        panic!("replay it with: raft-sim replay --seed {seed} --time 4000ms");
    })
}

fn assert_no_violation(seed: u64) -> RunReport {
    let report = run_short(seed);
    if let Some(violation) = &report.violation {
        panic!("{violation}\nreplay it with: raft-sim replay --seed {seed} --time 4000ms");
    }
    report
}

#[test]
fn fixed_seeds_have_no_violations() {
    // A marker is a named coverage point that the run has reached.
    let uses_executor = |report: &RunReport| report.markers.contains_key("executes a batch");
    let executor_runs = (0..24).map(assert_no_violation).filter(uses_executor).count();
    assert!(executor_runs >= 5, "only {executor_runs} runs used the executor");
}

#[test]
fn same_seed_produces_same_run() {
    for seed in 100..106 {
        let (first, second) = (run_short(seed), run_short(seed));
        assert_eq!(
            (first.trace_hash, first.steps),
            (second.trace_hash, second.steps),
            "seed {seed}"
        );
    }
}

#[test]
fn different_seeds_produce_different_runs() {
    assert_ne!(run_short(200).trace_hash, run_short(201).trace_hash);
}

#[test]
fn fault_free_runs_serve_clients_and_commit_entries() {
    let overrides = ScenarioOverrides { faults: Some(Vec::new()), ..short_run_overrides() };
    for seed in 300..304 {
        let report = run(&Scenario::generate(seed, &overrides), false);
        assert!(report.violation.is_none(), "{:?}", report.violation);
        assert!(report.response_count > 20 && report.commit_count > 10, "{report:?}");
    }
}

/// Runs an overload with these other faults, and returns the markers that it reaches.
fn run_overload(seed: u64, other_faults: &[Fault]) -> Vec<&'static str> {
    let faults = [&[Fault::Overloads], other_faults].concat();
    let names = Vec::from_iter(faults.iter().map(|fault| fault.name())).join(",");
    let overrides = ScenarioOverrides { faults: Some(faults), ..short_run_overrides() };
    let report = run(&Scenario::generate(seed, &overrides), false);
    assert_eq!(report.violation, None, "raft-sim replay --seed {seed} --time 4s --faults {names}");
    report.markers.into_keys().collect()
}

#[test]
fn overloaded_cluster_keeps_its_throughput_and_serves_bystanders() {
    // Seeds 0 and 1 have native and Redis clients, 3 only Redis clients, and the others only native
    // ones.
    let cases = [(0, "link"), (1, "disk"), (2, "state machine"), (3, "link"), (7, "disk")];
    for (seed, bottleneck) in cases {
        let marker = format!("copes with an overloaded {bottleneck}");
        assert!(run_overload(seed, &[]).contains(&marker.as_str()), "seed {seed}: {marker}");
    }
}

#[test]
fn overload_among_other_faults_gives_clients_true_outcomes() {
    for seed in 1..3 {
        let markers = run_overload(seed, &[Fault::Breaks, Fault::Cuts, Fault::Crashes]);
        assert!(markers.contains(&"is overloaded among other faults"), "seed {seed}");
    }
}

#[test]
fn archive_reported_as_healthy_can_be_restored() {
    /// Seeds in which the backup target is full for longer than the retention period.
    const FULL_TARGET_SEEDS: [u64; 3] = [21, 1012, 1028];
    /// The target loses the marker of a clock step, and the dates of the entries before it.
    const LOST_MARKER_SEED: u64 = 9_810_252;
    let overrides =
        ScenarioOverrides { faults: Some(vec![Fault::Archives]), ..ScenarioOverrides::default() };
    let run_seed = |seed| run(&Scenario::generate(seed, &overrides), false);
    let seeds = (0..11).chain(FULL_TARGET_SEEDS).chain([LOST_MARKER_SEED]);
    let reports = Vec::from_iter(seeds.map(run_seed));
    for RunReport { seed, violation, .. } in &reports {
        assert_eq!(*violation, None, "raft-sim replay --seed {seed} --faults archives");
    }
    let markers =
        marker_names().filter(|name| name.contains("archive") || name.contains("timeline"));
    for marker in markers {
        assert!(reports.iter().any(|report| report.markers.contains_key(marker)), "{marker}");
    }
    assert_eq!(
        run_seed(0).trace_hash,
        reports[0].trace_hash,
        "the archiver's threads should be scheduled deterministically"
    );
}
