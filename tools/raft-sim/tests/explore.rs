//! Explores small scopes, and checks that a finding comes with the shortest way there.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use raft_sim::explore::{Finding, Limits, Report, Scope, explore, named};
use raft_sim::script;

const ALL: Limits<'_> = Limits { states: usize::MAX, progress: &|_| {} };

#[test]
fn nothing_is_wrong_in_any_order_of_two_elections_and_an_entry() {
    let scope = Scope { entries: 1, ..Scope::two_elections() };
    let report = explore(&scope, &ALL).unwrap();
    assert!(report.is_complete());
    // Fewer states would mean that something isn't tried any more.
    assert!(report.states > 100_000, "{report:?}");
}

#[test]
fn nothing_is_wrong_near_the_beginning_of_any_scope() {
    for it in named() {
        let limits = Limits { states: 1_000, ..ALL };
        let report = explore(&it.scope, &limits).unwrap_or_else(|finding| {
            panic!("{}: {}\n{}", it.name, finding.text, finding.script);
        });
        assert!(report.visited == 1_000, "{}: {report:?}", it.name);
    }
}

/// Node 2 has acknowledged an entry and then lost its disk, which no cluster of three survives
/// while node 3 lacks the entry too.
const LOST: &[&str] = &[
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
fn a_finding_comes_with_the_shortest_script_that_leads_there() {
    let scope = Scope { elections: 1, ..Scope::after(&LOST.join("\n\n")) };
    let Finding { text, script } = explore(&scope, &ALL).unwrap_err();
    assert_eq!(text, "node 3 leads term 2 without an entry that was committed before");
    assert_eq!(script::run(&script), script, "it can be kept as it is");
    let commands: Vec<&str> = script.split("\n\n").filter_map(|part| part.lines().next()).collect();
    let expected = [
        "timeout 3",
        "persist 3 count=1",
        "deliver 3->2 at=1 count=1",
        "persist 2 count=1",
        "deliver 2->3 at=1 count=1",
    ];
    assert_eq!(commands[commands.len() - expected.len()..], expected, "{script}");
    assert_eq!(commands.len(), LOST.len() + expected.len());
}

#[test]
fn a_scope_without_events_has_one_state() {
    let scope = Scope::after("cluster 3");
    let one = Report { states: 1, visited: 1, ..Report::default() };
    let report = explore(&scope, &ALL).unwrap();
    assert_eq!(Report { node_states: 0, core_runs: 0, ..report }, one);
}
