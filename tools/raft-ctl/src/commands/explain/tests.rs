//! Explains recorded events. `tests/elections/` has a list for each kind of trouble, as nodes have
//! recorded it, and what `explain` says of it. With `UPDATE_GOLDEN=1`, this writes the latter anew.

mod doubts;
mod ranks;

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use super::timeline::TimedEvent;
use super::*;
use crate::commands::events::{Event, Missing, Recorded, example as event};

/// The event with which a node becomes the leader.
const WON: &str = "\"role\",\"reason\":\"won the vote\"";

/// The reason that the lists give for a node whose port is closed.
const CONNECTION_REFUSED: &str = "connection refused";

impl Recorded {
    /// Besides events, a file has lines about nodes that didn't answer. There may be events of them
    /// even so, from their directories.
    fn read(path: &Path) -> Recorded {
        let text = fs::read_to_string(path).expect("the list is there");
        let parse_missing = |line: &str| {
            let line: BTreeMap<String, Value> = serde_json::from_str(line).ok()?;
            let node = u16::try_from(line.get("missing")?.as_u64()?).ok()?;
            let reason = line.get("reason")?.as_str()?.to_owned();
            let is_port_closed = reason == CONNECTION_REFUSED;
            Some(Missing { node: Some(node), name: format!("node {node}"), reason, is_port_closed })
        };
        let events: Vec<Event> = text.lines().filter_map(Event::parse).collect();
        let mut missing: Vec<Missing> = text.lines().filter_map(parse_missing).collect();
        let recorded: HashSet<u16> = events.iter().map(|event| event.node.number()).collect();
        let mut running = recorded.clone();
        running.retain(|node| missing.iter().all(|missing| missing.node != Some(*node)));
        let hanging = missing.iter().filter_map(Missing::hanging_node).collect();
        missing.retain(|missing| missing.node.is_none_or(|node| !recorded.contains(&node)));
        Recorded { events, missing, running, hanging, full_leader: None }
    }

    fn incidents(&self, scope: Scope) -> Vec<Incident> {
        explain(&Timeline::new(self), scope).incidents
    }

    /// The lines that `explain --all --since` prints for the list.
    fn told(&self) -> Vec<String> {
        let Explanation { incidents, remarks } = explain(&Timeline::new(self), Scope::ALL);
        let lines = lines(&in_order(&incidents), &remarks);
        lines.iter().map(|line| anstream::adapter::strip_str(line).to_string()).collect()
    }
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/elections")
}

fn recorded(name: &str) -> Recorded {
    Recorded::read(&folder().join(name).with_extension("jsonl"))
}

fn lists() -> Vec<PathBuf> {
    let files = fs::read_dir(folder()).expect("the folder is there");
    let paths = files.map(|file| file.expect("a file").path());
    let mut lists: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|ending| ending == "jsonl")).collect();
    lists.sort();
    assert!(lists.len() > 12, "{lists:?}");
    lists
}

#[test]
fn each_kind_of_trouble_is_explained() {
    for path in lists() {
        let said = Recorded::read(&path).told().join("\n") + "\n";
        let golden = path.with_extension("txt");
        if env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(&golden, &said).expect("the file can be written");
        }
        let expected = fs::read_to_string(&golden).unwrap_or_default();
        assert_eq!(said, expected, "{}", path.display());
    }
}

#[test]
fn clocks_that_differ_by_seconds_change_neither_the_causes_nor_the_order() {
    let mut random = SmallRng::seed_from_u64(1);
    for path in lists() {
        let mut list = Recorded::read(&path);
        let causes = |list: &Recorded| {
            let incidents = list.incidents(Scope::ALL);
            let causes = incidents.iter().filter_map(|incident| match incident {
                Incident::Election(Election { term, leader, cause, .. }) => {
                    Some((*term, *leader, cause.code, cause.node))
                }
                Incident::Pause(_) => None,
            });
            causes.collect::<Vec<_>>()
        };
        let expected = causes(&list);
        let recorded = list.events.clone();
        for _ in 0..20 {
            let ahead = [0; 4].map(|_| Duration::from_millis(random.random_range(0..8000)));
            list.events.clone_from(&recorded);
            for event in &mut list.events {
                event.time += ahead[usize::from(event.node.number()) % ahead.len()];
            }
            assert_eq!(causes(&list), expected, "{}, {ahead:?}", path.display());
        }
    }
}

#[test]
fn a_full_disk_stops_writes_until_another_node_leads() {
    let old = (1, "leader");
    let new = (2, "leader");
    let transfer = "\"transfer\",\"to\":2,\"what\":\"begins\",\
                    \"reason\":\"a client asked for it\"";
    let stands = "\"role\",\"reason\":\"the leader transfers leadership\"";
    let events = vec![
        event(1, 0, old, WON),
        event(1, 0, old, "\"leader_ready\""),
        event(1, 10, old, "\"disk_full\""),
        event(1, 310, old, transfer),
        event(1, 311, (2, "follower"), "\"leader\",\"leader\":2"),
        event(2, 0, (1, "follower"), "\"leader\",\"leader\":1"),
        event(2, 310, (2, "candidate"), stands),
        event(2, 311, new, WON),
        event(2, 311, new, "\"leader_ready\""),
    ];
    let told = Recorded { events, running: [1, 2].into(), ..Recorded::default() }.told();
    let expected = "Writes stopped for 5m 0s from 2026-11-23T13:00:10.000Z on: the disk of node 1, \
                    the leader, has been full since 13:00:10.000.";
    assert_eq!(told[0], expected);
    assert!(told[2].contains(": a client asked node 1 "), "{told:?}");
}

#[test]
fn nodes_that_all_end_with_an_error_were_not_told_to_stop() {
    let forming = (0, "forming");
    let events = vec![
        event(1, 0, (1, "leader"), WON),
        event(1, 10, (1, "leader"), "\"stopped\",\"code\":134,\"reason\":\"a bug\""),
        event(1, 12, forming, "\"node_started\""),
        event(1, 14, (2, "follower"), "\"leader\",\"leader\":2"),
        event(2, 0, (1, "follower"), "\"leader\",\"leader\":1"),
        event(2, 11, (1, "follower"), "\"stopped\",\"code\":134,\"reason\":\"a bug\""),
        event(2, 12, forming, "\"node_started\""),
        event(2, 13, (2, "leader"), WON),
    ];
    let told = Recorded { events, running: [1, 2].into(), ..Recorded::default() }.told();
    let expected = ": all nodes ended with an error, and were started again; node 1 said: a bug.";
    assert!(told[0].ends_with(expected), "{told:?}");
}

#[test]
fn data_that_is_still_refused_is_named_although_another_node_leads_since() {
    let events = vec![
        event(1, 0, (1, "leader"), WON),
        event(2, 20, (2, "leader"), WON),
        event(3, 10, (1, "follower"), "\"memory_full\""),
    ];
    let list = Recorded { events, running: [1, 2, 3].into(), ..Recorded::default() };
    let incidents = list.incidents(Scope::Latest);
    let Incident::Pause(pause) = &incidents[0] else { panic!("{incidents:?}") };
    let expected = "Writes that add data may have been refused since 2026-11-23T13:00:10.000Z: node 3 \
                    has little or no memory for more data.";
    assert_eq!(pause.sentences[0], expected);
    assert_eq!((pause.leader, incidents.len()), (Some(1), 2));
}

#[test]
fn a_disk_that_was_full_before_its_node_was_started_again_is_not_blamed() {
    let mut list = recorded("slow_disk");
    let expected = list.told();
    list.events.insert(0, event(1, 0, (0, "follower"), "\"disk_full\""));
    assert_eq!(list.told(), expected);
}

#[test]
fn a_killed_leader_is_named_although_its_next_start_began_with_another_event() {
    let mut list = recorded("killed");
    let expected = list.told();
    let is_start = |event: &Event| event.node.number() == 1 && event.name == "node_started";
    let place = list.events.iter().rposition(is_start).expect("it was started again");
    let early = Event { name: "host_not_found".to_owned(), ..list.events[place].clone() };
    list.events.insert(place, early);
    assert_eq!(list.told(), expected);
}

#[test]
fn the_reason_for_an_end_counts_although_another_thread_recorded_something_later() {
    let mut list = recorded("failed");
    let expected = list.told();
    let is_end = |event: &Event| event.node.number() == 1 && event.name == "stopped";
    let place = list.events.iter().position(is_end).expect("it has ended");
    let name = "client_gone".to_owned();
    let role = Some("leader".to_owned());
    let later = Event { name, role, term: Some(1), ..list.events[place].clone() };
    list.events.insert(place + 1, later);
    assert_eq!(list.told(), expected);
}

#[test]
fn times_before_a_clock_was_set_from_1970_are_corrected() {
    let mut first = event(1, 0, (1, "follower"), "\"connected\"");
    first.time = UNIX_EPOCH + Duration::from_secs(5);
    let set = event(1, 10, (1, "follower"), "\"clock_set\",\"by_seconds\":1.7e9");
    let list = Recorded { events: vec![first, set], running: [1].into(), ..Recorded::default() };
    assert_eq!(Timeline::new(&list).events_of(1)[0].at, 1_700_000_005_000);
}

#[test]
fn a_slow_sync_is_not_taken_for_an_earlier_one_that_its_event_counts() {
    let details = "\"slow_sync\",\"took_seconds\":3.1,\"last_seconds\":0.12,\"repeated\":1";
    let event = event(1, 60, (1, "leader"), details);
    let sync = TimedEvent { at: 60_000, recorded: &event }.slow_sync();
    assert_eq!(sync.map(|sync| sync.span.length()), Some(120));
}

#[test]
fn the_directory_of_one_node_does_not_tell_that_another_one_is_down() {
    let mut list = recorded("transfer");
    list.events.retain(|event| event.node.number() == 3);
    list.running.clear();
    let told = list.told();
    assert!(told.iter().all(|line| !line.contains("There is no leader")), "{told:?}");
}

#[test]
fn a_term_that_has_not_begun_is_not_explained() {
    let list = recorded("no_majority");
    let found = |term| list.incidents(Scope::Term(term)).len();
    assert_eq!((found(1), found(99)), (1, 0));
}

#[test]
fn no_event_is_so_odd_that_it_ends_the_command() {
    let mut random = SmallRng::seed_from_u64(2);
    let all: Vec<Event> = lists().iter().flat_map(|path| Recorded::read(path).events).collect();
    for _ in 0..300 {
        let mut events: Vec<Event> =
            (0..60).map(|_| all[random.random_range(0..all.len())].clone()).collect();
        for event in &mut events {
            match random.random_range(0..6) {
                0 => event.term = Some(random.random()),
                1 => event.time = UNIX_EPOCH + Duration::from_secs(random.random_range(0..1 << 37)),
                2 => {
                    let odd = [Value::Null, Value::from(-1e300), Value::from(u64::MAX), "".into()];
                    for (_, value) in &mut event.details {
                        *value = odd[random.random_range(0..odd.len())].clone();
                    }
                }
                _ => {}
            }
        }
        let missing = Missing {
            node: Some(1),
            name: String::new(),
            reason: String::new(),
            is_port_closed: false,
        };
        let list = Recorded {
            events,
            missing: vec![missing],
            running: [2, 3].into(),
            ..Recorded::default()
        };
        assert!(!list.told().is_empty());
        ranked(&list.incidents(Scope::ALL));
    }
}
