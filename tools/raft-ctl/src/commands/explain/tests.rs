//! Tests `explain` on recorded events. For each kind of fault, `tests/elections/` has a fixture
//! with the events that nodes recorded, and a golden file with the expected output.
//! `UPDATE_GOLDEN=1` regenerates the golden files.
//!
//! `event(node, second, (term, role), json)` builds an event at that second after 13:00.

mod evidence;
mod overload;
mod packet_loss;
mod priority;

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use super::timeline::TimedEvent;
use super::*;
use crate::commands::events::{
    ClusterEvents, Event, LeaderSighting, MissingEvents, test_event as event,
};

/// The event with which a node becomes the leader.
const WON_ELECTION: &str = "\"role\",\"reason\":\"won the vote\"";

/// The reason that fixtures give for a node whose port is closed.
const CONNECTION_REFUSED: &str = "connection refused";

impl ClusterEvents {
    /// Besides events, a fixture has a line for each node that didn't respond. Such a node may
    /// still have events, read from its directory.
    fn from_fixture(path: &Path) -> ClusterEvents {
        let text = fs::read_to_string(path).expect("the fixture exists");
        let parse_missing = |line: &str| {
            let line: BTreeMap<String, Value> = serde_json::from_str(line).ok()?;
            let node = u16::try_from(line.get("missing")?.as_u64()?).ok()?;
            let reason = line.get("reason")?.as_str()?.to_owned();
            let is_port_closed = reason == CONNECTION_REFUSED;
            Some(MissingEvents {
                node: Some(node),
                name: format!("node {node}"),
                reason,
                is_port_closed,
            })
        };
        let events: Vec<Event> = text.lines().filter_map(Event::parse).collect();
        let mut missing: Vec<MissingEvents> = text.lines().filter_map(parse_missing).collect();
        let nodes_with_events: HashSet<u16> =
            events.iter().map(|event| event.node.number()).collect();
        let mut running_nodes = nodes_with_events.clone();
        running_nodes.retain(|node| missing.iter().all(|missing| missing.node != Some(*node)));
        let unresponsive_nodes =
            missing.iter().filter_map(MissingEvents::unresponsive_node).collect();
        missing
            .retain(|missing| missing.node.is_none_or(|node| !nodes_with_events.contains(&node)));
        ClusterEvents {
            events,
            missing,
            running_nodes,
            unresponsive_nodes,
            ..ClusterEvents::default()
        }
    }

    fn incidents(&self, scope: IncidentScope) -> Vec<Incident> {
        explain(&Timeline::new(self), scope).incidents
    }

    /// The lines that `explain --all --since` prints for these events.
    fn output_lines(&self) -> Vec<String> {
        let Explanation { incidents, remarks } = explain(&Timeline::new(self), IncidentScope::ALL);
        let lines = render_lines(&chronological_paragraphs(&incidents), &remarks);
        lines.iter().map(|line| anstream::adapter::strip_str(line).to_string()).collect()
    }
}

fn fixture_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/elections")
}

fn load_fixture(name: &str) -> ClusterEvents {
    ClusterEvents::from_fixture(&fixture_dir().join(name).with_extension("jsonl"))
}

fn fixture_paths() -> Vec<PathBuf> {
    let files = fs::read_dir(fixture_dir()).expect("the fixture directory exists");
    let paths = files.map(|file| file.expect("the directory entry is readable").path());
    let mut fixtures: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "jsonl"))
        .collect();
    fixtures.sort();
    assert!(fixtures.len() > 12, "{fixtures:?}");
    fixtures
}

#[test]
fn fixtures_match_golden_output() {
    for path in fixture_paths() {
        let actual = ClusterEvents::from_fixture(&path).output_lines().join("\n") + "\n";
        let golden_path = path.with_extension("txt");
        if env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(&golden_path, &actual).expect("the file can be written");
        }
        let expected = fs::read_to_string(&golden_path).unwrap_or_default();
        assert_eq!(actual, expected, "{}", path.display());
    }
}

#[test]
fn clock_skew_changes_neither_causes_nor_order() {
    let mut rng = SmallRng::seed_from_u64(1);
    for path in fixture_paths() {
        let mut fixture = ClusterEvents::from_fixture(&path);
        let causes = |fixture: &ClusterEvents| {
            let incidents = fixture.incidents(IncidentScope::ALL);
            let causes = incidents.iter().filter_map(|incident| match incident {
                Incident::Election(Election { term, leader, cause, .. }) => {
                    Some((*term, *leader, cause.code, cause.node))
                }
                Incident::Pause(_) => None,
            });
            causes.collect::<Vec<_>>()
        };
        let expected = causes(&fixture);
        let original_events = fixture.events.clone();
        for _ in 0..20 {
            let clock_offsets = [0; 4].map(|_| Duration::from_millis(rng.random_range(0..8000)));
            fixture.events.clone_from(&original_events);
            for event in &mut fixture.events {
                event.time += clock_offsets[usize::from(event.node.number()) % clock_offsets.len()];
            }
            assert_eq!(causes(&fixture), expected, "{}, {clock_offsets:?}", path.display());
        }
    }
}

#[test]
fn full_disk_stops_writes_until_leader_changes() {
    let old_leader = (1, "leader");
    let new_leader = (2, "leader");
    let transfer = "\"transfer\",\"to\":2,\"what\":\"begins\",\
                    \"reason\":\"a client asked for it\"";
    let campaign = "\"role\",\"reason\":\"the leader transfers leadership\"";
    let events = vec![
        event(1, 0, old_leader, WON_ELECTION),
        event(1, 0, old_leader, "\"leader_ready\""),
        event(1, 10, old_leader, "\"disk_full\""),
        event(1, 310, old_leader, transfer),
        event(1, 311, (2, "follower"), "\"leader\",\"leader\":2"),
        event(2, 0, (1, "follower"), "\"leader\",\"leader\":1"),
        event(2, 310, (2, "candidate"), campaign),
        event(2, 311, new_leader, WON_ELECTION),
        event(2, 311, new_leader, "\"leader_ready\""),
    ];
    let output = ClusterEvents { events, running_nodes: [1, 2].into(), ..ClusterEvents::default() }
        .output_lines();
    let expected = "Writes stopped for 5m 0s from 2026-11-23T13:00:10.000Z on: the disk of node 1, \
                    the leader, has been full since 13:00:10.000.";
    assert_eq!(output[0], expected);
    assert!(output[2].contains(": a client asked node 1 "), "{output:?}");
}

#[test]
fn error_exit_of_all_nodes_is_not_reported_as_shutdown() {
    let forming = (0, "forming");
    let events = vec![
        event(1, 0, (1, "leader"), WON_ELECTION),
        event(1, 10, (1, "leader"), "\"stopped\",\"code\":134,\"reason\":\"a bug\""),
        event(1, 12, forming, "\"node_started\""),
        event(1, 14, (2, "follower"), "\"leader\",\"leader\":2"),
        event(2, 0, (1, "follower"), "\"leader\",\"leader\":1"),
        event(2, 11, (1, "follower"), "\"stopped\",\"code\":134,\"reason\":\"a bug\""),
        event(2, 12, forming, "\"node_started\""),
        event(2, 13, (2, "leader"), WON_ELECTION),
    ];
    let output = ClusterEvents { events, running_nodes: [1, 2].into(), ..ClusterEvents::default() }
        .output_lines();
    let expected = ": all nodes exited with an error, and were restarted; node 1 said: a bug.";
    assert!(output[0].ends_with(expected), "{output:?}");
}

#[test]
fn crash_of_all_nodes_has_an_unknown_start_unless_a_poll_saw_it() {
    let mut fixture = load_fixture("power_failure");
    let latest = |fixture: &ClusterEvents| recent_outages(fixture, 1).0.remove(0);
    let Outage { unknown_since_ms, from_ms, .. } = latest(&fixture);
    let last_event_ms = unknown_since_ms.expect("no event shows the crash");
    assert!(last_event_ms + 1000 < from_ms);

    let seen_at = UNIX_EPOCH + Duration::from_millis(last_event_ms as u64 + 100);
    let sighting = LeaderSighting { node: 1, seen_at, has_exited: false };
    fixture.sightings.insert(1, sighting);
    assert_eq!(
        latest(&fixture).unknown_since_ms,
        Some(last_event_ms + 100),
        "only contact was lost"
    );

    fixture.sightings.insert(1, LeaderSighting { has_exited: true, ..sighting });
    let outage = latest(&fixture);
    assert_eq!((outage.unknown_since_ms, outage.from_ms), (None, last_event_ms + 100));
    assert!(outage.incident.downtime_millis() > 900);
}

#[test]
fn ongoing_memory_shortage_is_reported_after_leader_change() {
    let events = vec![
        event(1, 0, (1, "leader"), WON_ELECTION),
        event(2, 20, (2, "leader"), WON_ELECTION),
        event(3, 10, (1, "follower"), "\"memory_full\""),
    ];
    let fixture =
        ClusterEvents { events, running_nodes: [1, 2, 3].into(), ..ClusterEvents::default() };
    let incidents = fixture.incidents(IncidentScope::Latest);
    let Incident::Pause(pause) = &incidents[0] else { panic!("{incidents:?}") };
    let expected = "Writes that add data may have been rejected since 2026-11-23T13:00:10.000Z: \
                    node 3 has little or no memory for more data.";
    assert_eq!(pause.sentences[0], expected);
    assert_eq!((pause.leader, incidents.len()), (Some(1), 2));
}

#[test]
fn full_disk_before_restart_is_not_blamed() {
    let mut fixture = load_fixture("slow_disk");
    let expected = fixture.output_lines();
    fixture.events.insert(0, event(1, 0, (0, "follower"), "\"disk_full\""));
    assert_eq!(fixture.output_lines(), expected);
}

#[test]
fn killed_leader_is_detected_despite_event_before_node_started() {
    let mut fixture = load_fixture("killed");
    let expected = fixture.output_lines();
    let is_start = |event: &Event| event.node.number() == 1 && event.name == "node_started";
    let index = fixture.events.iter().rposition(is_start).expect("node 1 was restarted");
    let early_event = Event { name: "host_not_found".to_owned(), ..fixture.events[index].clone() };
    fixture.events.insert(index, early_event);
    assert_eq!(fixture.output_lines(), expected);
}

#[test]
fn exit_reason_is_used_despite_later_event_from_another_thread() {
    let mut fixture = load_fixture("failed");
    let expected = fixture.output_lines();
    let is_exit = |event: &Event| event.node.number() == 1 && event.name == "stopped";
    let index = fixture.events.iter().position(is_exit).expect("node 1 stopped");
    let name = "client_gone".to_owned();
    let role = Some("leader".to_owned());
    let later_event = Event { name, role, term: Some(1), ..fixture.events[index].clone() };
    fixture.events.insert(index + 1, later_event);
    assert_eq!(fixture.output_lines(), expected);
}

#[test]
fn times_before_clock_step_from_epoch_are_corrected() {
    let mut early_event = event(1, 0, (1, "follower"), "\"connected\"");
    early_event.time = UNIX_EPOCH + Duration::from_secs(5);
    let clock_step = event(1, 10, (1, "follower"), "\"clock_set\",\"by_seconds\":1.7e9");
    let fixture = ClusterEvents {
        events: vec![early_event, clock_step],
        running_nodes: [1].into(),
        ..ClusterEvents::default()
    };
    assert_eq!(Timeline::new(&fixture).node_events(1)[0].at, 1_700_000_005_000);
}

#[test]
fn aggregated_slow_sync_event_uses_last_duration() {
    let details = "\"slow_sync\",\"took_seconds\":3.1,\"last_seconds\":0.12,\"repeated\":1";
    let event = event(1, 60, (1, "leader"), details);
    let sync = TimedEvent { at: 60_000, raw: &event }.slow_sync();
    assert_eq!(sync.map(|sync| sync.span.duration_millis()), Some(120));
}

#[test]
fn single_directory_does_not_imply_that_leader_is_down() {
    let mut fixture = load_fixture("transfer");
    fixture.events.retain(|event| event.node.number() == 3);
    fixture.running_nodes.clear();
    let output = fixture.output_lines();
    assert!(output.iter().all(|line| !line.contains("There is no leader")), "{output:?}");
}

#[test]
fn future_term_is_not_explained() {
    let fixture = load_fixture("no_majority");
    let incident_count = |term| fixture.incidents(IncidentScope::Term(term)).len();
    assert_eq!((incident_count(1), incident_count(99)), (1, 0));
}

#[test]
fn arbitrary_events_do_not_panic() {
    let mut rng = SmallRng::seed_from_u64(2);
    let all_events: Vec<Event> =
        fixture_paths().iter().flat_map(|path| ClusterEvents::from_fixture(path).events).collect();
    for _ in 0..300 {
        let mut events: Vec<Event> =
            (0..60).map(|_| all_events[rng.random_range(0..all_events.len())].clone()).collect();
        for event in &mut events {
            match rng.random_range(0..6) {
                0 => event.term = Some(rng.random()),
                1 => event.time = UNIX_EPOCH + Duration::from_secs(rng.random_range(0..1 << 37)),
                2 => {
                    let extreme_values =
                        [Value::Null, Value::from(-1e300), Value::from(u64::MAX), "".into()];
                    for (_, value) in &mut event.details {
                        *value = extreme_values[rng.random_range(0..extreme_values.len())].clone();
                    }
                }
                _ => {}
            }
        }
        let missing = MissingEvents {
            node: Some(1),
            name: String::new(),
            reason: String::new(),
            is_port_closed: false,
        };
        let fixture = ClusterEvents {
            events,
            missing: vec![missing],
            running_nodes: [2, 3].into(),
            ..ClusterEvents::default()
        };
        assert!(!fixture.output_lines().is_empty());
        ranked_paragraphs(&fixture.incidents(IncidentScope::ALL));
    }
}
