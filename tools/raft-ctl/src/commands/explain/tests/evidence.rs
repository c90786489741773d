//! Tests that `explain` claims no more than the events prove. Most tests change one thing in a
//! recorded fixture, so that it no longer supports the same cause.
//!
//! `event(node, second, (term, role), json)` builds an event at that second after 13:00. The event
//! `was_away` reports an event loop stall, and `disk_waits` a sync that hasn't finished.

use super::*;

impl ClusterEvents {
    /// Removes all events of a node that have this name.
    fn without_events(mut self, node: u16, name: &str) -> ClusterEvents {
        let len_before = self.events.len();
        self.events.retain(|event| event.node.number() != node || event.name != name);
        assert!(self.events.len() < len_before, "node {node} has no {name}");
        self
    }

    /// Adds an event for `node`, `delay_millis` after its last event named `anchor_name`.
    fn with_event(
        mut self,
        node: u16,
        (anchor_name, delay_millis): (&str, u64),
        payload: &str,
    ) -> ClusterEvents {
        let is_from_node = |event: &Event| event.node.number() == node;
        let anchor =
            self.events.iter().rfind(|event| is_from_node(event) && event.name == anchor_name);
        let anchor = anchor.expect(anchor_name);
        let term_and_role =
            (anchor.term.unwrap_or_default(), anchor.role.as_deref().unwrap_or_default());
        let time = anchor.time + Duration::from_millis(delay_millis);
        let new_event = Event { time, ..event(node, 0, term_and_role, payload) };
        let previous_index =
            self.events.iter().rposition(|event| is_from_node(event) && event.time <= time);
        self.events.insert(previous_index.expect(anchor_name) + 1, new_event);
        self
    }

    #[track_caller]
    pub(super) fn assert_mentions(&self, text: &str) -> &ClusterEvents {
        let output = self.output_lines().join("\n");
        assert!(output.contains(text), "{output}");
        self
    }

    #[track_caller]
    pub(super) fn assert_omits(&self, text: &str) -> &ClusterEvents {
        let output = self.output_lines().join("\n");
        assert!(!output.contains(text), "{output}");
        self
    }
}

/// The event in which a follower gives up on node 1 after a second of silence.
pub(super) const LEADER_SILENT: &str =
    "\"leader_silent\",\"leader\":1,\"seconds\":1,\"connected\":true";

/// A three-node cluster that node 1 has led since 13:00, followed by `later_events`.
pub(super) fn cluster_with_leader(later_events: Vec<Event>) -> ClusterEvents {
    let mut events = vec![event(1, 0, (1, "leader"), WON_ELECTION)];
    for (node, role) in [(1, "leader"), (2, "follower"), (3, "follower")] {
        events.push(event(node, 0, (1, role), "\"leader\",\"leader\":1"));
    }
    events.push(event(1, 0, (1, "leader"), "\"leader_ready\""));
    events.extend(later_events);
    ClusterEvents { events, running_nodes: [1, 2, 3].into(), ..ClusterEvents::default() }
}

/// The events in which node 2 is elected at `second`.
pub(super) fn node_2_elected(second: u32) -> Vec<Event> {
    vec![
        event(2, second, (2, "leader"), WON_ELECTION),
        event(2, second, (2, "leader"), "\"leader_ready\""),
    ]
}

#[test]
fn network_is_not_blamed_without_proof_that_leader_was_active() {
    let fixture = load_fixture("paused").without_events(1, "was_away");
    fixture
        .assert_mentions("lost contact with ")
        .assert_mentions("the events don't show why")
        .assert_omits("network");
}

#[test]
fn closed_connections_do_not_prove_process_exit() {
    let mut fixture = load_fixture("killed_and_down");
    fixture.events.retain(|event| !event.json_line.contains("Connection refused"));
    fixture.assert_mentions("the events don't show whether it has exited").assert_omits("killed");
}

#[test]
fn hung_node_is_not_reported_as_killed() {
    let mut fixture = load_fixture("paused");
    let is_stall_report = |event: &&Event| event.node.number() == 1 && event.name == "was_away";
    let resumed_at = fixture.events.iter().find(is_stall_report).expect("node 1 stalled").time;
    fixture.events.retain(|event| event.time < resumed_at - Duration::from_millis(100));
    fixture.running_nodes = [2, 3].into();
    fixture.unresponsive_nodes = [1].into();
    fixture.assert_mentions("node 1, the leader, fell silent").assert_omits("killed");
    fixture.running_nodes = [].into();
    fixture.unresponsive_nodes = [1, 2, 3].into();
    fixture.assert_omits("exited without shutting down");
}

#[test]
fn full_disk_does_not_explain_silence() {
    let fixture = load_fixture("paused").without_events(1, "was_away").with_event(
        1,
        ("leader_ready", 1),
        "\"disk_full\"",
    );
    let output = fixture.output_lines();
    let election =
        output.iter().find(|line| line.starts_with("term 2 ")).expect("the election is reported");
    assert!(!election.contains("disk"), "{election}");
}

#[test]
fn step_down_for_stalled_disk_is_not_reported_as_silence() {
    let stalled = "\"role\",\"reason\":\"the local disk is stalled and no other node took over\"";
    let events =
        vec![event(1, 10, (1, "follower"), stalled), event(2, 11, (1, "follower"), LEADER_SILENT)];
    cluster_with_leader([events, node_2_elected(11)].concat())
        .assert_mentions("the disk of node 1, the leader, was stuck");
}

#[test]
fn leader_that_announced_exit_to_peers_is_not_reported_as_killed() {
    let mut fixture = load_fixture("failed").without_events(1, "stopped");
    fixture.assert_mentions("node 1, the leader, exited with an error").assert_omits("killed");
    fixture.events.retain(|event| event.name != "connection_dropped");
    fixture.assert_mentions("killed");
}

#[test]
fn different_exit_kinds_are_distinguished() {
    let fixture =
        load_fixture("restart").without_events(2, "stopping").without_events(2, "stopped");
    fixture.assert_mentions("nodes 1 and 3 shut down and node 2 exited without shutting down");
}

#[test]
fn silent_follower_is_reported_alongside_unreachable_one() {
    let mut fixture = load_fixture("both_directions");
    fixture.events.retain(|event| event.node.number() != 3);
    fixture.running_nodes.remove(&3);
    fixture.assert_mentions("node 3 can't be reached and node 2 didn't respond; no event says why");
}

#[test]
fn stalled_follower_does_not_determine_outage_start() {
    let fixture = load_fixture("paused_follower").without_events(2, "leader_silent");
    fixture
        .assert_mentions("the start of the outage is unknown")
        .assert_omits("Writes stopped for");
}

#[test]
fn single_follower_timeout_does_not_determine_outage_start() {
    let leader_lost = "\"leader_lost\"";
    let events = vec![
        event(2, 10, (1, "follower"), LEADER_SILENT),
        event(2, 10, (1, "pre_candidate"), leader_lost),
        event(3, 50, (2, "follower"), leader_lost),
    ];
    cluster_with_leader([events, node_2_elected(50)].concat())
        .assert_mentions("the start of the outage is unknown");
}

#[test]
fn recovered_silence_is_ignored_for_later_election() {
    let events = vec![
        event(2, 10, (1, "follower"), LEADER_SILENT),
        event(2, 11, (1, "follower"), "\"leader\",\"leader\":1"),
    ];
    // Counting from the start of the earlier silence, at second 9, would give a 41 s outage.
    cluster_with_leader([events, node_2_elected(50)].concat())
        .assert_mentions("no event says why")
        .assert_omits("41");
}

#[test]
fn outage_start_is_unknown_if_old_leader_never_committed() {
    let fixture = load_fixture("both_directions").without_events(1, "leader_ready");
    fixture.assert_mentions("the start of the outage is unknown");
}

#[test]
fn slow_minority_or_learner_does_not_stop_writes() {
    let slow_sync = "\"slow_sync\",\"last_seconds\":2";
    let first_slow = vec![event(2, 10, (1, "follower"), slow_sync)];
    cluster_with_leader(first_slow.clone()).assert_omits("Writes stopped");
    let configuration = "\"configuration\",\"index\":5,\"members\":\"1 voter a:1, 2 voter b:1, 3 voter c:1, \
                   4 learner d:1\"";
    let slow_learner =
        vec![event(1, 1, (1, "leader"), configuration), event(4, 10, (1, "follower"), slow_sync)];
    cluster_with_leader([first_slow.clone(), slow_learner].concat()).assert_omits("Writes stopped");
    let second_slow = vec![event(3, 11, (1, "follower"), slow_sync)];
    cluster_with_leader([first_slow, second_slow].concat())
        .assert_mentions("Writes stopped for 1.0 s from 2026-11-23T13:00:09");
}

#[test]
fn full_disks_on_both_followers_stop_writes_until_one_recovers() {
    let disks_full = [2, 3].map(|node| event(node, 10, (1, "follower"), "\"disk_full\"")).to_vec();
    let cause = ": no majority stored them, because nodes 2 and 3 had a full disk.";
    cluster_with_leader(disks_full.clone())
        .assert_mentions("Writes have been waiting since ")
        .assert_mentions(cause);
    let disk_recovered = vec![event(3, 15, (1, "follower"), "\"disk_has_room\"")];
    cluster_with_leader([disks_full, disk_recovered].concat())
        .assert_mentions("Writes stopped for 5.0 s ")
        .assert_mentions(cause);
}

#[test]
fn stuck_disk_produces_warning() {
    let stuck_sync = vec![event(2, 10, (1, "follower"), "\"disk_waits\",\"since_seconds\":1")];
    cluster_with_leader(stuck_sync)
        .assert_mentions("The disk of node 2 was stuck from 13:00:09.000 on");
}

#[test]
fn replaced_connection_is_not_a_link_failure() {
    let dropped = |node, peer, reason: &str| {
        let payload = format!("\"connection_dropped\",\"peer\":{peer},\"reason\":\"{reason}\"");
        event(node, 10, (1, "follower"), &payload)
    };
    let closed = dropped(3, 2, "the other side has closed the connection");
    let replaced = dropped(2, 3, "a newer connection to the same node replaces it");
    cluster_with_leader(vec![closed.clone(), replaced]).assert_omits("Connections");
    let lost = dropped(2, 3, "Connection timed out (os error 110)");
    cluster_with_leader(vec![closed, lost])
        .assert_mentions("Connections between nodes 2 and 3 have failed");
}

#[test]
fn mixed_run_and_cpu_wait_time_is_not_reported_as_suspension() {
    let stall = "\"was_away\",\"seconds\":1,\"ran_seconds\":0.45,\"waited_seconds\":0.45";
    let fixture = cluster_with_leader(vec![event(1, 10, (1, "leader"), stall)]);
    fixture.assert_mentions("stalled for 1.0 s.");
}

#[test]
fn certificate_error_does_not_hide_other_follower_fault() {
    let revoked = "\"connection_dropped\",\"peer\":3,\"reason\":\"its certificate was revoked\"";
    let quorum_lost = "\"quorum_lost\",\"seconds\":1,\"silent\":\"2, 3\"";
    let events = vec![
        event(1, 5, (1, "leader"), revoked),
        event(1, 20, (1, "leader"), quorum_lost),
        event(2, 21, (1, "follower"), "\"was_away\",\"seconds\":2"),
    ];
    cluster_with_leader([events, node_2_elected(22)].concat())
        .assert_mentions("node 2 stalled and node 3 lost the connection because of a certificate");
}

/// The events in which node 2 times out after a second on node 1, whose heartbeat interval is
/// `seconds`.
fn heartbeat_timeout_events(seconds: f64) -> Vec<Event> {
    let ready = format!("\"leader_ready\",\"heartbeat_seconds\":{seconds}");
    let silent = format!("{LEADER_SILENT},\"election_timeout_seconds\":1");
    vec![event(1, 0, (1, "leader"), &ready), event(2, 10, (1, "follower"), &silent)]
}

#[test]
fn heartbeats_are_blamed_only_if_their_interval_reaches_the_timeout() {
    let follow_events = vec![event(1, 10, (2, "follower"), "\"leader\",\"leader\":2")];
    let fixture = |seconds| {
        cluster_with_leader(
            [heartbeat_timeout_events(seconds), node_2_elected(10), follow_events.clone()].concat(),
        )
    };
    fixture(0.1).assert_mentions("the network ").assert_omits("HeartbeatInterval");
    fixture(2.0)
        .assert_mentions("has a HeartbeatInterval of 2.0 s, but node 2 has")
        .assert_omits("network");
}

#[test]
fn long_heartbeat_interval_produces_warning_before_any_election() {
    cluster_with_leader(heartbeat_timeout_events(2.0))
        .assert_mentions("Node 1, the leader, has a HeartbeatInterval of ");
}

#[test]
fn slow_scripts_are_not_reported_as_commit_stall() {
    let script = |second, name: &str, script_seconds: f64| {
        let payload = format!(
            r#""slow_execution","seconds":1,"script":"{name}","script_seconds":{script_seconds}"#
        );
        event(1, second, (1, "leader"), &payload)
    };
    let commit = event(1, 12, (1, "leader"), "\"slow_commit\",\"seconds\":2");
    let events = vec![script(10, "aa", 0.1), script(11, "bb", 0.9), script(12, "aa", 0.2), commit];
    cluster_with_leader(events.clone())
        .assert_mentions("Writes were held up for at least 3.0 s from 2026-11-23T13:00:09.000Z on")
        .assert_mentions(
            "the script bb (up to 900 ms a call) and the script aa (up to 200 ms a call).",
        )
        .assert_omits("majority");
    let stall = vec![event(1, 12, (1, "leader"), "\"was_away\",\"seconds\":3")];
    cluster_with_leader([events, stall].concat()).assert_mentions("stalled").assert_omits("script");
}

#[test]
fn slow_state_machine_on_leader_is_reported() {
    let slow_query =
        |node, role| event(node, 12, (1, role), r#""slow_machine","seconds":2,"method":"query""#);
    cluster_with_leader(vec![slow_query(1, "leader")])
        .assert_mentions("Writes were held up for at least 2.0 s")
        .assert_mentions("slow calls of its state machine's `query`");
    cluster_with_leader(vec![slow_query(2, "follower")]).assert_omits("Writes were held up");
    let slow_snapshot = r#""slow_machine","seconds":2,"method":"snapshot_chunks""#;
    cluster_with_leader(vec![event(1, 12, (1, "leader"), slow_snapshot)])
        .assert_omits("Writes were held up");
}

#[test]
fn stale_events_of_unreachable_node_do_not_change_cause() {
    for name in ["killed_and_down", "stopped"] {
        let mut fixture = load_fixture(name);
        let causes = |fixture: &ClusterEvents| {
            let incidents = fixture.incidents(IncidentScope::Latest);
            incidents.iter().map(|incident| incident.cause().code).collect::<Vec<_>>()
        };
        let expected = causes(&fixture);
        fixture.events.retain(|event| event.node.number() != 1);
        let mut leader_event = event(1, 0, (1, "leader"), WON_ELECTION);
        leader_event.time = fixture
            .events
            .iter()
            .find(|event| event.name == "leader")
            .expect("node 1 was the leader")
            .time;
        fixture.events.push(leader_event);
        fixture.running_nodes.remove(&1);
        fixture.missing = vec![missing_with_closed_port(1)];
        assert_eq!(causes(&fixture), expected, "{name}");
        fixture.assert_mentions("The last events of node 1 are missing");
    }
}

#[test]
fn follower_with_missing_last_events_is_not_reported_as_crashed() {
    let quorum_lost =
        event(1, 20, (1, "leader"), "\"quorum_lost\",\"seconds\":1,\"silent\":\"2, 3\"");
    let mut fixture =
        cluster_with_leader(vec![quorum_lost, event(1, 20, (1, "follower"), "\"role\"")]);
    fixture.running_nodes = [1].into();
    fixture.missing = vec![missing_with_closed_port(2), missing_with_closed_port(3)];
    fixture.assert_mentions("nodes 2 and 3 can't be reached").assert_omits("without shutting down");
}

fn missing_with_closed_port(node: u16) -> MissingEvents {
    let reason = CONNECTION_REFUSED.to_owned();
    MissingEvents { node: Some(node), name: format!("node {node}"), reason, is_port_closed: true }
}

const STARTED: &str = "\"node_started\"";
const STOPPED: &str = "\"stopped\",\"code\":0";

/// Node 3 records `node_3_events` in term 1, one per second, and misses term 2. Nodes 1 and 2 shut
/// down. Then all three are restarted.
fn restart_after_missed_term(node_3_events: &[&str]) -> ClusterEvents {
    let timed_payloads = (1..).zip(node_3_events);
    let mut events: Vec<Event> =
        timed_payloads.map(|(second, json)| event(3, second, (1, "follower"), json)).collect();
    events.extend(node_2_elected(10));
    events.push(event(1, 10, (2, "follower"), "\"leader\",\"leader\":2"));
    events.extend([1, 2].map(|node| event(node, 11, (0, ""), STOPPED)));
    events.extend([1, 2, 3].map(|node| event(node, 20, (0, ""), STARTED)));
    events.push(event(2, 21, (3, "leader"), WON_ELECTION));
    events.extend([1, 3].map(|node| event(node, 21, (3, "follower"), "\"leader\",\"leader\":2")));
    cluster_with_leader(events)
}

#[test]
fn shutdown_in_earlier_term_is_not_reported_as_crash() {
    restart_after_missed_term(&[STOPPED]).assert_mentions("all nodes were told to stop");
    let failed = "\"stopped\",\"code\":1,\"reason\":\"a sync failed\"";
    restart_after_missed_term(&[failed]).assert_mentions("node 3 said: a sync failed");
}

#[test]
fn earlier_shutdown_does_not_hide_later_crash() {
    let mut fixture = restart_after_missed_term(&[STOPPED, STARTED]);
    fixture.assert_mentions("node 3 exited without shutting down");
    // The same if no event of node 3 reaches the term that it has missed.
    fixture.events.retain(|event| event.node.number() != 3 || event.term != Some(3));
    fixture.assert_mentions("node 3 exited without shutting down");
}

#[test]
fn network_is_not_blamed_if_follower_events_start_later() {
    let quorum_lost = r#""quorum_lost","seconds":1,"silent":"2, 3""#;
    let step_down = event(1, 10, (1, "follower"), r#""role""#);
    let mut fixture =
        cluster_with_leader(vec![event(1, 10, (1, "leader"), quorum_lost), step_down]);
    fixture.events.retain(|event| event.node.number() == 1);
    fixture.events.extend([2, 3].map(|node| event(node, 20, (0, "forming"), r#""node_started""#)));
    fixture.assert_mentions("the events don't show why").assert_omits("network");
}

#[test]
fn empty_duplicate_of_running_member_is_not_data_loss() {
    let rejection = r#""connection_dropped","peer":3,"reason":"refused, wiped: node 3 is ...""#;
    let mut fixture = cluster_with_leader(vec![event(1, 10, (1, "leader"), rejection)]);
    fixture.assert_omits("lacks its data");
    fixture.events.retain(|event| event.node.number() != 3);
    fixture.events.push(event(3, 9, (0, "forming"), r#""node_started""#));
    fixture.assert_mentions("Node 3 lacks its data");
}

#[test]
fn fd_exhaustion_in_earlier_version_is_not_blamed_on_disk() {
    let reason = "can't open log: Too many open files (os error 24); the disk failed";
    let stopped = format!(r#""stopped","code":74,"reason":"{reason}""#);
    let mut fixture = cluster_with_leader(vec![event(1, 10, (1, "leader"), &stopped)]);
    fixture.events.extend(node_2_elected(11));
    fixture.running_nodes.remove(&1);
    fixture.assert_mentions("LimitNOFILE").assert_omits("disk");
}
