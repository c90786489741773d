//! Tests that many minor incidents don't hide an important one in the output of `explain`.
//!
//! `event(node, second, (term, role), json)` builds an event at that second after 13:00. The event
//! `was_away` reports an event loop stall.

use super::evidence::{LEADER_SILENT, cluster_with_leader, node_2_elected};
use super::*;

/// Builds `count` short stalls of `leader`, ten seconds apart, starting at `first_second`.
fn short_pauses(count: u32, leader: u16, first_second: u32) -> Vec<Event> {
    // In these tests, node N leads term N.
    let term_and_role = (leader.into(), "leader");
    let stall = |index| {
        event(leader, first_second + 10 * index, term_and_role, "\"was_away\",\"seconds\":0.4")
    };
    (0..count).map(stall).collect()
}

/// The events in which node 1 is lost, and node 2 takes over at `second`.
fn failover(second: u32) -> Vec<Event> {
    [vec![event(2, second, (1, "follower"), LEADER_SILENT)], node_2_elected(second)].concat()
}

fn explain_ranked(events: Vec<Event>) -> Vec<Vec<String>> {
    let fixture = cluster_with_leader(events);
    ranked_paragraphs(&fixture.incidents(IncidentScope::ALL))
}

#[test]
fn leader_loss_ranks_above_summarized_short_pauses() {
    let output = explain_ranked([short_pauses(44, 1, 10), failover(500)].concat());
    let [election, pauses] = &output[..] else { panic!("{output:?}") };
    assert!(election[0].starts_with("term 2 began"), "{output:?}");
    let summary = "That was the longest of 44 such incidents from 2026-11-23T13:00:09.600Z to \
               2026-11-23T13:07:19.600Z, which stopped writes for 17.6 s in all; --all lists them.";
    assert_eq!(pauses.last().unwrap(), summary);
}

#[test]
fn ongoing_and_long_pauses_rank_above_short_ones() {
    let long_stall = event(1, 100, (1, "leader"), "\"was_away\",\"seconds\":20");
    let disk_full = event(1, 200, (1, "leader"), "\"disk_full\"");
    let output = explain_ranked([short_pauses(5, 1, 10), vec![long_stall, disk_full]].concat());
    let expected =
        ["Writes have been rejected", "Writes stopped for 20.0 s", "Writes stopped for 400 ms"];
    assert_eq!(output.len(), expected.len(), "{output:?}");
    for (paragraph, prefix) in output.iter().zip(expected) {
        assert!(paragraph[0].starts_with(prefix), "{output:?}");
    }
}

#[test]
fn short_pauses_do_not_displace_elections_in_ui() {
    let fixture = cluster_with_leader([failover(10), short_pauses(70, 2, 20)].concat());
    let (outages, _) = recent_outages(&fixture, 50);
    let ranks: Vec<_> = outages.iter().map(|outage| (outage.severity, outage.group)).collect();
    assert_eq!(ranks, [&[(Severity::Minor, 1); 50][..], &[(Severity::Major, 0)]].concat());
}
