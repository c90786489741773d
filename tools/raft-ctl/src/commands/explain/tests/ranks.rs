//! Many small incidents hide no important one.

use super::doubts::{SILENT, after_an_election, elected};
use super::*;

/// So many short pauses of this leader, ten seconds apart, from this second on.
fn short_pauses(count: u32, leader: u16, first: u32) -> Vec<Event> {
    let role = (leader.into(), "leader");
    let away = |number| event(leader, first + 10 * number, role, "\"was_away\",\"seconds\":0.4");
    (0..count).map(away).collect()
}

/// Node 1 is lost, and node 2 takes over in this second.
fn lost_leader(second: u32) -> Vec<Event> {
    [vec![event(2, second, (1, "follower"), SILENT)], elected(second)].concat()
}

fn paragraphs(events: Vec<Event>) -> Vec<Vec<String>> {
    let list = after_an_election(events);
    ranked(&list.incidents(Scope::ALL))
}

#[test]
fn a_lost_leader_comes_before_short_pauses_which_are_summed_up() {
    let told = paragraphs([short_pauses(44, 1, 10), lost_leader(500)].concat());
    let [election, pauses] = &told[..] else { panic!("{told:?}") };
    assert!(election[0].starts_with("term 2 began"), "{told:?}");
    let sum = "That was the longest of 44 such incidents from 2026-11-23T13:00:09.600Z to \
               2026-11-23T13:07:19.600Z, which cost writes 17.6 s in all; --all lists them.";
    assert_eq!(pauses.last().unwrap(), sum);
}

#[test]
fn what_lasts_comes_first_and_a_long_pause_is_not_lost_among_short_ones() {
    let long = event(1, 100, (1, "leader"), "\"was_away\",\"seconds\":20");
    let full = event(1, 200, (1, "leader"), "\"disk_full\"");
    let told = paragraphs([short_pauses(5, 1, 10), vec![long, full]].concat());
    let expected =
        ["Writes have been refused", "Writes stopped for 20.0 s", "Writes stopped for 400 ms"];
    assert_eq!(told.len(), expected.len(), "{told:?}");
    for (paragraph, beginning) in told.iter().zip(expected) {
        assert!(paragraph[0].starts_with(beginning), "{told:?}");
    }
}

#[test]
fn short_pauses_push_no_election_off_the_page() {
    let list = after_an_election([lost_leader(10), short_pauses(70, 2, 20)].concat());
    let (outages, _) = outages(&list, 50);
    let ranks: Vec<_> = outages.iter().map(|outage| (outage.severity, outage.group)).collect();
    assert_eq!(ranks, [&[(Severity::Minor, 1); 50][..], &[(Severity::Major, 0)]].concat());
}
