//! Worlds that are run for every change: some fixed ones, and those that once had a finding.
//! `tools/checks/soak` runs fresh ones.

mod cases;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use raft_sim::world::{Choices, Fault, RunReport, Scenario, marker_names, run};

/// The worlds in tests are short.
fn short() -> Choices {
    Choices { time: Some(Duration::from_secs(4)), ..Choices::default() }
}

fn run_short(seed: u64) -> RunReport {
    let scenario = Scenario::draw(seed, &short());
    catch_unwind(AssertUnwindSafe(|| run(&scenario, false))).unwrap_or_else(|_| {
        panic!("replay it with: raft-sim replay --seed {seed} --time 4000ms");
    })
}

fn finds_nothing(seed: u64) -> RunReport {
    let outcome = run_short(seed);
    if let Some(finding) = &outcome.finding {
        panic!("{finding}\nreplay it with: raft-sim replay --seed {seed} --time 4000ms");
    }
    outcome
}

#[test]
fn the_same_worlds_as_ever_find_nothing() {
    let executes = |outcome: &RunReport| outcome.markers.contains_key("executes a batch");
    let with_batches = (0..24).map(finds_nothing).filter(executes).count();
    assert!(with_batches >= 5, "only {with_batches} of them run the executor");
}

#[test]
fn a_seed_leads_to_the_same_course_of_events_each_time() {
    for seed in 100..106 {
        let (first, second) = (run_short(seed), run_short(seed));
        assert_eq!((first.hash, first.steps), (second.hash, second.steps), "seed {seed}");
    }
}

#[test]
fn different_seeds_lead_to_different_courses() {
    assert_ne!(run_short(200).hash, run_short(201).hash);
}

#[test]
fn clients_are_served_and_entries_committed_where_nothing_goes_wrong() {
    let choices = Choices { faults: Some(Vec::new()), ..short() };
    for seed in 300..304 {
        let outcome = run(&Scenario::draw(seed, &choices), false);
        assert!(outcome.finding.is_none(), "{:?}", outcome.finding);
        assert!(outcome.answered > 20 && outcome.commits > 10, "{outcome:?}");
    }
}

#[test]
fn an_archive_that_is_green_can_be_restored() {
    /// Their targets are full for longer than the kept time.
    const WITH_FULL_TARGETS: [u64; 3] = [243, 289, 350];
    let choices = Choices { faults: Some(vec![Fault::Archives]), ..Choices::default() };
    let world = |seed| run(&Scenario::draw(seed, &choices), false);
    let outcomes = Vec::from_iter((0..10).chain(WITH_FULL_TARGETS).map(world));
    for RunReport { seed, finding, .. } in &outcomes {
        assert_eq!(*finding, None, "raft-sim replay --seed {seed} --faults archives");
    }
    let markers =
        marker_names().filter(|name| name.contains("archive") || name.contains("timeline"));
    for marker in markers {
        assert!(outcomes.iter().any(|outcome| outcome.markers.contains_key(marker)), "{marker}");
    }
    assert_eq!(world(0).hash, outcomes[0].hash, "its threads take turns in the same order");
}
