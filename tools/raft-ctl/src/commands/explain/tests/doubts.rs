//! `explain` must claim no more than the events prove. Most of these tests change one thing in a recorded
//! list of events, so that it no longer shows the same cause.
//!
//! `event(node, second, (term, role), json)` makes an event at that second after 13:00.

use super::*;

impl Recorded {
    /// Removes all events of a node that have this name.
    fn without(mut self, node: u16, name: &str) -> Recorded {
        let before = self.events.len();
        self.events.retain(|event| event.node.number() != node || event.name != name);
        assert!(self.events.len() < before, "node {node} has no {name}");
        self
    }

    /// Adds an event of a node, so many milliseconds after its last event with the name `after`.
    fn with(mut self, node: u16, (after, millis): (&str, u64), rest: &str) -> Recorded {
        let is_own = |event: &Event| event.node.number() == node;
        let anchor = self.events.iter().rfind(|event| is_own(event) && event.name == after);
        let anchor = anchor.expect(after);
        let role = (anchor.term.unwrap_or_default(), anchor.role.as_deref().unwrap_or_default());
        let time = anchor.time + Duration::from_millis(millis);
        let added = Event { time, ..event(node, 0, role, rest) };
        let previous = self.events.iter().rposition(|event| is_own(event) && event.time <= time);
        self.events.insert(previous.expect(after) + 1, added);
        self
    }

    #[track_caller]
    fn says(&self, words: &str) -> &Recorded {
        let told = self.told().join("\n");
        assert!(told.contains(words), "{told}");
        self
    }

    #[track_caller]
    fn never_says(&self, words: &str) -> &Recorded {
        let told = self.told().join("\n");
        assert!(!told.contains(words), "{told}");
        self
    }
}

/// An event with which a follower gives up node 1 after a second.
pub(super) const SILENT: &str = "\"leader_silent\",\"leader\":1,\"seconds\":1,\"connected\":true";

/// Node 1 leads and the others follow, from 13:00 on. Then come these events.
pub(super) fn after_an_election(later: Vec<Event>) -> Recorded {
    let mut events = vec![event(1, 0, (1, "leader"), WON)];
    for (node, role) in [(1, "leader"), (2, "follower"), (3, "follower")] {
        events.push(event(node, 0, (1, role), "\"leader\",\"leader\":1"));
    }
    events.push(event(1, 0, (1, "leader"), "\"leader_ready\""));
    events.extend(later);
    Recorded { events, running: [1, 2, 3].into(), ..Recorded::default() }
}

/// Node 2 is elected in this second.
pub(super) fn elected(second: u32) -> Vec<Event> {
    vec![event(2, second, (2, "leader"), WON), event(2, second, (2, "leader"), "\"leader_ready\"")]
}

#[test]
fn a_leader_that_shows_no_sign_of_life_does_not_prove_that_the_network_failed() {
    let list = recorded("paused").without(1, "was_away");
    list.says("lost contact with ").says("the events don't show why").never_says("network");
}

#[test]
fn closed_connections_alone_do_not_prove_that_a_process_has_ended() {
    let mut list = recorded("killed_and_down");
    list.events.retain(|event| !event.line.contains("Connection refused"));
    list.says("the events don't show whether it has ended").never_says("killed");
}

#[test]
fn the_directory_of_a_node_that_hangs_does_not_prove_that_it_was_killed() {
    let mut list = recorded("paused");
    let is_back = |event: &&Event| event.node.number() == 1 && event.name == "was_away";
    let back_at = list.events.iter().find(is_back).expect("it was paused").time;
    list.events.retain(|event| event.time < back_at - Duration::from_millis(100));
    list.running = [2, 3].into();
    list.hanging = [1].into();
    list.says("node 1, the leader, fell silent").never_says("killed");
    list.running = [].into();
    list.hanging = [1, 2, 3].into();
    list.never_says("ended without shutting down");
}

#[test]
fn a_full_disk_does_not_explain_a_silence() {
    let list =
        recorded("paused").without(1, "was_away").with(1, ("leader_ready", 1), "\"disk_full\"");
    let told = list.told();
    let election = told.iter().find(|line| line.starts_with("term 2 ")).expect("there was one");
    assert!(!election.contains("disk"), "{election}");
}

#[test]
fn a_leader_that_steps_down_for_its_disk_is_not_taken_for_a_silent_one() {
    let stalled = "\"role\",\"reason\":\"the local disk is stalled and no other node took over\"";
    let events =
        vec![event(1, 10, (1, "follower"), stalled), event(2, 11, (1, "follower"), SILENT)];
    after_an_election([events, elected(11)].concat())
        .says("the disk of node 1, the leader, was stuck");
}

#[test]
fn a_leader_that_said_goodbye_was_not_killed_although_it_did_not_record_its_end() {
    let mut list = recorded("failed").without(1, "stopped");
    list.says("node 1, the leader, ended with an error").never_says("killed");
    list.events.retain(|event| event.name != "connection_dropped");
    list.says("killed");
}

#[test]
fn nodes_that_ended_in_different_ways_are_told_apart() {
    let list = recorded("restart").without(2, "stopping").without(2, "stopped");
    list.says("nodes 1 and 3 shut down and node 2 ended without shutting down");
}

#[test]
fn a_silent_follower_is_named_although_another_one_is_down() {
    let mut list = recorded("both_directions");
    list.events.retain(|event| event.node.number() != 3);
    list.running.remove(&3);
    list.says("node 3 can't be reached and node 2 didn't answer; no event says why not");
}

#[test]
fn a_follower_that_was_paused_can_not_tell_since_when_writes_stopped() {
    let list = recorded("paused_follower").without(2, "leader_silent");
    list.says("no event says since when not").never_says("Writes stopped for");
}

#[test]
fn writes_went_on_while_only_one_follower_missed_the_leader() {
    let lost = "\"leader_lost\"";
    let events = vec![
        event(2, 10, (1, "follower"), SILENT),
        event(2, 10, (1, "pre_candidate"), lost),
        event(3, 50, (2, "follower"), lost),
    ];
    after_an_election([events, elected(50)].concat()).says("no event says since when not");
}

#[test]
fn a_silence_that_has_ended_does_not_date_a_later_election() {
    let events = vec![
        event(2, 10, (1, "follower"), SILENT),
        event(2, 11, (1, "follower"), "\"leader\",\"leader\":1"),
    ];
    after_an_election([events, elected(50)].concat()).says("no event says why").never_says("41");
}

#[test]
fn a_leader_that_never_committed_does_not_shorten_the_time_without_writes() {
    let list = recorded("both_directions").without(1, "leader_ready");
    list.says("no event says since when not");
}

#[test]
fn one_slow_follower_stops_no_writes_and_neither_does_a_learner() {
    let slow = "\"slow_sync\",\"last_seconds\":2";
    let one = vec![event(2, 10, (1, "follower"), slow)];
    after_an_election(one.clone()).never_says("Writes stopped");
    let members = "\"configuration\",\"index\":5,\"members\":\"1 voter a:1, 2 voter b:1, 3 voter c:1, \
                   4 learner d:1\"";
    let learner = vec![event(1, 1, (1, "leader"), members), event(4, 10, (1, "follower"), slow)];
    after_an_election([one.clone(), learner].concat()).never_says("Writes stopped");
    let other = vec![event(3, 11, (1, "follower"), slow)];
    after_an_election([one, other].concat())
        .says("Writes stopped for 1.0 s from 2026-11-23T13:00:09");
}

#[test]
fn full_disks_of_both_followers_stop_writes_until_one_has_room() {
    let full = [2, 3].map(|node| event(node, 10, (1, "follower"), "\"disk_full\"")).to_vec();
    let cause = ": no majority stored them, because nodes 2 and 3 had a full disk.";
    after_an_election(full.clone()).says("Writes have been waiting since ").says(cause);
    let room = vec![event(3, 15, (1, "follower"), "\"disk_has_room\"")];
    after_an_election([full, room].concat()).says("Writes stopped for 5.0 s ").says(cause);
}

#[test]
fn a_disk_that_is_still_stuck_is_remarked() {
    let waits = vec![event(2, 10, (1, "follower"), "\"disk_waits\",\"since_seconds\":1")];
    after_an_election(waits).says("The disk of node 2 was stuck from 13:00:09.000 on");
}

#[test]
fn a_connection_that_was_replaced_is_no_cut_link() {
    let dropped = |node, peer, reason: &str| {
        let rest = format!("\"connection_dropped\",\"peer\":{peer},\"reason\":\"{reason}\"");
        event(node, 10, (1, "follower"), &rest)
    };
    let closed = dropped(3, 2, "the other side has closed the connection");
    let replaced = dropped(2, 3, "a newer connection to the same node replaces it");
    after_an_election(vec![closed.clone(), replaced]).never_says("Connections");
    let lost = dropped(2, 3, "Connection timed out (os error 110)");
    after_an_election(vec![closed, lost]).says("Connections between nodes 2 and 3 have failed");
}

#[test]
fn a_process_that_ran_and_waited_in_turns_was_not_stopped() {
    let away = "\"was_away\",\"seconds\":1,\"ran_seconds\":0.45,\"waited_seconds\":0.45";
    let list = after_an_election(vec![event(1, 10, (1, "leader"), away)]);
    list.says("stood still for 1.0 s.");
}

#[test]
fn the_certificate_of_one_follower_hides_no_trouble_of_the_other() {
    let revoked = "\"connection_dropped\",\"peer\":3,\"reason\":\"its certificate was revoked\"";
    let lost = "\"quorum_lost\",\"seconds\":1,\"silent\":\"2, 3\"";
    let events = vec![
        event(1, 5, (1, "leader"), revoked),
        event(1, 20, (1, "leader"), lost),
        event(2, 21, (1, "follower"), "\"was_away\",\"seconds\":2"),
    ];
    after_an_election([events, elected(22)].concat())
        .says("node 2 stood still and node 3 lost the connection because of a certificate");
}

/// Node 2 waits for a second, and misses node 1, which sends heartbeats with this interval.
fn with_heartbeats(seconds: f64) -> Vec<Event> {
    let ready = format!("\"leader_ready\",\"heartbeat_seconds\":{seconds}");
    let silent = format!("{SILENT},\"election_timeout_seconds\":1");
    vec![event(1, 0, (1, "leader"), &ready), event(2, 10, (1, "follower"), &silent)]
}

#[test]
fn heartbeats_are_blamed_only_if_their_interval_reaches_the_timeout() {
    let follows = vec![event(1, 10, (2, "follower"), "\"leader\",\"leader\":2")];
    let list = |seconds| {
        after_an_election([with_heartbeats(seconds), elected(10), follows.clone()].concat())
    };
    list(0.1).says("the network ").never_says("HeartbeatInterval");
    list(2.0).says("has a HeartbeatInterval of 2.0 s, but node 2 has").never_says("network");
}

#[test]
fn rare_heartbeats_are_remarked_before_they_cause_an_election() {
    after_an_election(with_heartbeats(2.0)).says("Node 1, the leader, has a HeartbeatInterval of ");
}

#[test]
fn writes_that_waited_for_scripts_did_not_wait_for_a_majority() {
    let script = |second, name: &str, took: f64| {
        let rest =
            format!(r#""slow_execution","seconds":1,"script":"{name}","script_seconds":{took}"#);
        event(1, second, (1, "leader"), &rest)
    };
    let commit = event(1, 12, (1, "leader"), "\"slow_commit\",\"seconds\":2");
    let events = vec![script(10, "aa", 0.1), script(11, "bb", 0.9), script(12, "aa", 0.2), commit];
    after_an_election(events.clone())
        .says("Writes were held up for at least 3.0 s from 2026-11-23T13:00:09.000Z on")
        .says("the script bb (up to 900 ms a call) and the script aa (up to 200 ms a call).")
        .never_says("majority");
    let away = vec![event(1, 12, (1, "leader"), "\"was_away\",\"seconds\":3")];
    after_an_election([events, away].concat()).says("stood still").never_says("script");
}

#[test]
fn a_slow_machine_is_named() {
    let slow =
        |node, role| event(node, 12, (1, role), r#""slow_machine","seconds":2,"method":"query""#);
    after_an_election(vec![slow(1, "leader")])
        .says("Writes were held up for at least 2.0 s")
        .says("slow calls of its state machine's `query`");
    after_an_election(vec![slow(2, "follower")]).never_says("Writes were held up");
    let chunks = r#""slow_machine","seconds":2,"method":"snapshot_chunks""#;
    after_an_election(vec![event(1, 12, (1, "leader"), chunks)]).never_says("Writes were held up");
}

#[test]
fn the_earlier_events_of_a_node_that_is_gone_change_no_cause() {
    for name in ["killed_and_down", "stopped"] {
        let mut list = recorded(name);
        let causes = |list: &Recorded| {
            let incidents = list.incidents(Scope::Latest);
            incidents.iter().map(|incident| incident.cause().code).collect::<Vec<_>>()
        };
        let expected = causes(&list);
        list.events.retain(|event| event.node.number() != 1);
        let mut led = event(1, 0, (1, "leader"), WON);
        led.time = list.events.iter().find(|event| event.name == "leader").expect("it led").time;
        list.events.push(led);
        list.running.remove(&1);
        list.missing = vec![with_closed_port(1)];
        assert_eq!(causes(&list), expected, "{name}");
        list.says("The last events of node 1 are missing");
    }
}

#[test]
fn a_follower_whose_last_events_are_missing_is_not_said_to_have_crashed() {
    let lost = event(1, 20, (1, "leader"), "\"quorum_lost\",\"seconds\":1,\"silent\":\"2, 3\"");
    let mut list = after_an_election(vec![lost, event(1, 20, (1, "follower"), "\"role\"")]);
    list.running = [1].into();
    list.missing = vec![with_closed_port(2), with_closed_port(3)];
    list.says("nodes 2 and 3 can't be reached").never_says("without shutting down");
}

fn with_closed_port(node: u16) -> Missing {
    let reason = CONNECTION_REFUSED.to_owned();
    Missing { node: Some(node), name: format!("node {node}"), reason, is_port_closed: true }
}

const STARTED: &str = "\"node_started\"";
const STOPPED: &str = "\"stopped\",\"code\":0";

/// Node 3 records these events in term 1, one a second, and misses term 2. Its leader and node 1 shut
/// down. Then all three are started again.
fn restart_after_a_missed_term(events_of_node_3: &[&str]) -> Recorded {
    let seconds = (1..).zip(events_of_node_3);
    let mut events: Vec<Event> =
        seconds.map(|(second, json)| event(3, second, (1, "follower"), json)).collect();
    events.extend(elected(10));
    events.push(event(1, 10, (2, "follower"), "\"leader\",\"leader\":2"));
    events.extend([1, 2].map(|node| event(node, 11, (0, ""), STOPPED)));
    events.extend([1, 2, 3].map(|node| event(node, 20, (0, ""), STARTED)));
    events.push(event(2, 21, (3, "leader"), WON));
    events.extend([1, 3].map(|node| event(node, 21, (3, "follower"), "\"leader\",\"leader\":2")));
    after_an_election(events)
}

#[test]
fn a_node_that_shut_down_in_an_earlier_term_is_not_said_to_have_crashed() {
    restart_after_a_missed_term(&[STOPPED]).says("all nodes were told to stop");
    let failed = "\"stopped\",\"code\":1,\"reason\":\"a sync failed\"";
    restart_after_a_missed_term(&[failed]).says("node 3 said: a sync failed");
}

#[test]
fn the_shutdown_of_an_earlier_process_does_not_show_how_the_last_one_ended() {
    let mut list = restart_after_a_missed_term(&[STOPPED, STARTED]);
    list.says("node 3 ended without shutting down");
    // The same if no event of node 3 reaches the term that it has missed.
    list.events.retain(|event| event.node.number() != 3 || event.term != Some(3));
    list.says("node 3 ended without shutting down");
}

#[test]
fn followers_whose_events_begin_later_do_not_prove_that_the_network_failed() {
    let lost = r#""quorum_lost","seconds":1,"silent":"2, 3""#;
    let steps_down = event(1, 10, (1, "follower"), r#""role""#);
    let mut list = after_an_election(vec![event(1, 10, (1, "leader"), lost), steps_down]);
    list.events.retain(|event| event.node.number() == 1);
    list.events.extend([2, 3].map(|node| event(node, 20, (0, "forming"), r#""node_started""#)));
    list.says("the events don't show why").never_says("network");
}

#[test]
fn an_empty_process_beside_a_running_member_does_not_show_that_data_is_lost() {
    let refusal = r#""connection_dropped","peer":3,"reason":"refused, wiped: node 3 is ...""#;
    let mut list = after_an_election(vec![event(1, 10, (1, "leader"), refusal)]);
    list.never_says("lacks its data");
    list.events.retain(|event| event.node.number() != 3);
    list.events.push(event(3, 9, (0, "forming"), r#""node_started""#));
    list.says("Node 3 lacks its data");
}

#[test]
fn an_earlier_version_that_blames_its_disk_for_descriptors_is_corrected() {
    let reason = "can't open log: Too many open files (os error 24); the disk failed";
    let stopped = format!(r#""stopped","code":74,"reason":"{reason}""#);
    let mut list = after_an_election(vec![event(1, 10, (1, "leader"), &stopped)]);
    list.events.extend(elected(11));
    list.running.remove(&1);
    list.says("LimitNOFILE").never_says("disk");
}
