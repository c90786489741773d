//! Tests how `explain` reports overloads, and long series of slow commits.
//!
//! `event(node, second, (term, role), json)` builds an event at that second after 13:00.

use serde_json::json;

use super::evidence::{cluster_with_leader, node_2_elected};
use super::*;

const LEADER: (u64, &str) = (1, "leader");

/// The fields of an overload of the network that began at second 10, and rejects ten writes a
/// second.
fn fields(second: u32) -> String {
    let seconds = second - 10;
    format!(r#""resource":"network","seconds":{seconds},"rejected":{}"#, 10 * seconds)
}

fn overloaded(second: u32) -> Event {
    event(1, second, LEADER, &format!("\"overloaded\",{}", fields(second)))
}

fn ended(second: u32, term_and_role: (u64, &str)) -> Event {
    event(1, second, term_and_role, &format!("\"overload_ended\",{}", fields(second)))
}

fn slow_commit(second: u32, repeated: u32) -> Event {
    event(1, second, LEADER, &format!(r#""slow_commit","seconds":0.5,"repeated":{repeated}"#))
}

/// The JSON output for the pauses in `scope`.
fn pauses(cluster: &ClusterEvents, scope: IncidentScope) -> Vec<Value> {
    let incidents = cluster.incidents(scope);
    let pauses = incidents.iter().filter(|incident| matches!(incident, Incident::Pause(_)));
    pauses.map(|pause| serde_json::to_value(pause).expect("an incident is valid JSON")).collect()
}

#[track_caller]
fn only_pause(cluster: &ClusterEvents) -> Value {
    let mut pauses = pauses(cluster, IncidentScope::Latest);
    assert_eq!(pauses.len(), 1, "{pauses:?}");
    pauses.remove(0)
}

#[test]
fn overload_is_reported_with_duration_resource_rejections_and_advice() {
    let cluster = cluster_with_leader(vec![overloaded(12), overloaded(22), ended(80, LEADER)]);
    cluster
        .assert_mentions("The cluster was overloaded for 1m 10s from 2026-11-23T13:00:10.000Z on: ")
        .assert_mentions("the network from the leader to its followers is full; ")
        .assert_mentions("run `raft-ctl transfer-leader`.")
        .assert_mentions("node 1, the leader, rejected 700 writes without effect.");
    let pause = only_pause(&cluster);
    assert_eq!(pause["cause"]["code"], "write_overload");
    assert_eq!(pause["writes_stopped_seconds"].as_f64(), Some(0.0));
    let overload = &pause["overload"];
    assert_eq!(overload["resource"], "network");
    assert_eq!(overload["seconds"].as_f64(), Some(70.0));
    assert_eq!(overload["rejected_writes"], 700);
}

#[test]
fn overload_keeps_its_start_after_earlier_reports_were_evicted() {
    let pause = only_pause(&cluster_with_leader(vec![ended(80, LEADER)]));
    assert_eq!(pause["time"], "2026-11-23T13:00:10.000Z");
}

#[test]
fn overload_of_running_leader_is_ongoing() {
    let cluster = cluster_with_leader(vec![overloaded(12), overloaded(22), slow_commit(25, 0)]);
    cluster
        .assert_mentions("has been overloaded since 2026-11-23T13:00:10.000Z, for at least 15.0 s")
        .assert_mentions("by 13:00:22.000 node 1, the leader, had rejected 120 writes");
    assert_eq!(only_pause(&cluster)["writes_stopped_seconds"], Value::Null);
}

#[test]
fn overload_of_crashed_leader_lasts_until_its_last_event() {
    let events = [vec![overloaded(12), slow_commit(19, 0)], node_2_elected(30)].concat();
    let mut down = cluster_with_leader(events.clone());
    down.running_nodes.remove(&1);
    let restart = vec![event(1, 40, (0, "forming"), "\"node_started\"")];
    for cluster in [down, cluster_with_leader([events, restart].concat())] {
        cluster
            .assert_mentions("was overloaded for at least 9.0 s from 2026-11-23T13:00:10.000Z on")
            .assert_mentions("still overloaded at 13:00:19.000; no event says when that ended.");
        assert_eq!(only_pause(&cluster)["overload"]["seconds"].as_f64(), Some(9.0));
    }
}

#[test]
fn overload_that_ends_with_leader_change_belongs_to_old_term() {
    let events = [vec![overloaded(12), ended(30, (2, "follower"))], node_2_elected(30)].concat();
    let cluster = cluster_with_leader(events);
    cluster
        .assert_mentions("was overloaded for 20.0 s from ")
        .assert_mentions("Node 1 was still overloaded when it stopped being the leader.");
    let pause = only_pause(&cluster);
    assert_eq!((&pause["term"], &pause["leader"]), (&json!(1), &json!(1)));
}

#[test]
fn overload_that_ended_before_latest_election_is_out_of_scope() {
    let events = vec![overloaded(12), ended(20, LEADER), event(1, 50, LEADER, "\"connected\"")];
    let cluster = cluster_with_leader([events, node_2_elected(51)].concat());
    assert_eq!(pauses(&cluster, IncidentScope::ALL).len(), 1);
    assert_eq!(pauses(&cluster, IncidentScope::Latest).len(), 0);
}

#[test]
fn successive_overloads_are_separate_incidents() {
    let report = |second, name: &str, resource: &str, seconds: u32| {
        let fields = format!(r#""resource":"{resource}","seconds":{seconds},"rejected":0"#);
        event(1, second, LEADER, &format!("\"{name}\",{fields}"))
    };
    let cluster = cluster_with_leader(vec![
        overloaded(12),
        ended(20, LEADER),
        report(32, "overloaded", "disk", 2),
        report(35, "overload_ended", "of_a_later_release", 5),
    ]);
    cluster
        .assert_mentions("for 10.0 s from 2026-11-23T13:00:10.000Z on: the network ")
        .assert_mentions("for 5.0 s from 2026-11-23T13:00:30.000Z on: the resource `of_a_later_")
        .assert_mentions("Earlier, the leader reported that the disks can't store ")
        .assert_mentions("rejected none.");
}

#[test]
fn delays_during_overload_are_not_reported_again() {
    let script = r#""slow_execution","seconds":1,"script":"aa","script_seconds":0.2"#;
    let mut events = vec![
        overloaded(12),
        slow_commit(13, 0),
        event(1, 15, LEADER, script),
        slow_commit(23, 500),
        ended(30, LEADER),
    ];
    let cluster = cluster_with_leader(events.clone());
    cluster.assert_mentions("Meanwhile node 1, the leader, was running the script aa ");
    assert_eq!(only_pause(&cluster)["cause"]["code"], "write_overload");

    events.extend([slow_commit(33, 500), event(1, 60, LEADER, script)]);
    cluster_with_leader(events)
        .assert_mentions("Writes waited for 500 ms from 2026-11-23T13:00:32.500Z on")
        .assert_mentions("Writes were held up for at least 1.0 s from 2026-11-23T13:00:59.000Z");
}

#[test]
fn slow_script_is_part_of_the_cause_if_state_machine_is_overloaded() {
    let script = r#""slow_execution","seconds":1,"script":"aa","script_seconds":0.2"#;
    let report = r#""overloaded","resource":"state_machine","seconds":2,"rejected":0"#;
    cluster_with_leader(vec![event(1, 11, LEADER, script), event(1, 12, LEADER, report)])
        .assert_mentions("any faster; node 1, the leader, was running the script aa ")
        .assert_omits("Meanwhile");
}

#[test]
fn overload_does_not_hide_lost_majority() {
    let stall = |node| event(node, 20, (1, "follower"), "\"was_away\",\"seconds\":2");
    cluster_with_leader(vec![overloaded(12), ended(30, LEADER), stall(2), stall(3)])
        .assert_mentions("because nodes 2 and 3 stalled");
}

#[test]
fn rate_limited_slow_commits_count_towards_the_wait() {
    let series = |repeated| {
        let mut events = vec![slow_commit(10, 0)];
        events.extend((2..=8).map(|index| slow_commit(10 * index, repeated)));
        cluster_with_leader(events)
    };
    series(900).assert_mentions("on, for about 1m 10s in all");
    series(2).assert_mentions("on, for about 11.0 s in all");
    series(0).assert_mentions("on, for 4.0 s in all");
}

#[test]
fn recorded_or_old_repeats_of_slow_commits_add_no_wait() {
    let recorded = vec![slow_commit(10, 0), slow_commit(11, 0), slow_commit(20, 1)];
    cluster_with_leader(recorded).assert_mentions("on, for 1.5 s in all");
    let old = vec![slow_commit(10, 0), slow_commit(35, 900)];
    cluster_with_leader(old).assert_mentions("on, for 1.0 s in all");
}
