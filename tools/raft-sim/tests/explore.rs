//! Tests the model checker on small scopes, and checks that it reports the shortest counterexample
//! for a violation.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use raft_sim::explore::{
    Counterexample, ExploreOptions, ExploreReport, Scope, explore, predefined_scopes,
};
use raft_sim::script;

const UNLIMITED: ExploreOptions<'_> =
    ExploreOptions { max_states: usize::MAX, on_progress: &|_| {} };

#[test]
fn two_elections_and_one_entry_are_safe_in_every_interleaving() {
    let scope = Scope { max_entries: 1, ..Scope::two_elections() };
    let report = explore(&scope, &UNLIMITED).unwrap();
    assert!(report.is_complete());
    // Fewer states would mean that some transitions are no longer explored.
    assert!(report.reached_states > 100_000, "{report:?}");
}

#[test]
fn first_states_of_every_scope_have_no_violation() {
    for named in predefined_scopes() {
        let options = ExploreOptions { max_states: 1_000, ..UNLIMITED };
        let report = explore(&named.scope, &options).unwrap_or_else(|counterexample| {
            panic!("{}: {}\n{}", named.name, counterexample.message, counterexample.script);
        });
        assert!(report.visited_states == 1_000, "{}: {report:?}", named.name);
    }
}

/// Node 2 acknowledges an entry and then loses its disk. A three-node cluster can't tolerate that
/// while node 3 also lacks the entry.
const LOST_DISK_SCRIPT: &[&str] = &[
    "cluster 3 election=40ms pre-vote=off",
    "quietly campaign 1",
    "quietly stabilize",
    "cut 3",
    "quietly propose 1 x",
    "quietly stabilize 1 2",
    "heal 3",
    "node 2 term=1 election=40ms pre-vote=off",
];

#[test]
fn violation_includes_shortest_reproducing_script() {
    let scope = Scope { max_elections: 1, ..Scope::with_setup(&LOST_DISK_SCRIPT.join("\n\n")) };
    let Counterexample { message, script } = explore(&scope, &UNLIMITED).unwrap_err();
    assert_eq!(message, "node 3 leads term 2 without an entry that was committed before");
    assert_eq!(script::run(&script), script, "the script reproduces its own output");
    let commands: Vec<&str> = script.split("\n\n").filter_map(|part| part.lines().next()).collect();
    let expected = [
        "timeout 3",
        "persist 3 count=1",
        "deliver 3->2 at=1 count=1",
        "persist 2 count=1",
        "deliver 2->3 at=1 count=1",
    ];
    assert_eq!(commands[commands.len() - expected.len()..], expected, "{script}");
    assert_eq!(commands.len(), LOST_DISK_SCRIPT.len() + expected.len());
}

#[test]
fn run_of_entries_is_one_step_and_counts_each_entry_towards_the_limit() {
    // The leader is cut off, so only its own disk makes progress.
    let setup = ["cluster 3 pre-vote=off", "quietly campaign 1", "quietly stabilize", "cut 1"];
    let count_states = |max_entries| {
        let scope = Scope { max_entries, ..Scope::with_setup(&setup.join("\n\n")) };
        explore(&scope, &UNLIMITED).unwrap().reached_states
    };
    // The limit 1 allows no entry, a pending one, or a durable one. Of two entries that were
    // appended singly, 0, 1 or 2 are durable. A run is one write and one message in flight, and of
    // its entries 0 or 2 are durable.
    assert_eq!([1, 2].map(count_states), [3, 3 + 3 + 2]);
}

#[test]
fn scope_without_events_has_one_state() {
    let scope = Scope::with_setup("cluster 3");
    let expected =
        ExploreReport { reached_states: 1, visited_states: 1, ..ExploreReport::default() };
    let report = explore(&scope, &UNLIMITED).unwrap();
    assert_eq!(ExploreReport { node_state_count: 0, core_runs: 0, ..report }, expected);
}
