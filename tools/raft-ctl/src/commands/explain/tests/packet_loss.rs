//! Tests that `explain` names the host or the link that loses packets.

use super::evidence::cluster_with_leader;
use super::*;

const LEADER: (u64, &str) = (1, "leader");

fn loss(second: u32, peer: u16) -> Event {
    event(1, second, LEADER, &format!(r#""packet_loss","peer":{peer},"percent":10,"seconds":5"#))
}

fn loss_ended(second: u32, peer: u16) -> Event {
    event(1, second, LEADER, &format!(r#""packet_loss_ended","peer":{peer}"#))
}

fn slow_commit(second: u32) -> Event {
    event(1, second, LEADER, r#""slow_commit","seconds":0.5"#)
}

fn assert_output(events: Vec<Event>, expected: &[&str]) {
    let output = cluster_with_leader(events).output_lines().join("\n");
    assert!(expected.iter().all(|text| output.contains(text)), "{output}");
}

#[test]
fn loss_at_the_leader_explains_slow_commits() {
    let cause = "no majority stored them sooner, because the host of node 1 lost packets.";
    let remark = "The host of node 1 has been losing packets since 13:00:15.000.";
    assert_output(vec![slow_commit(18), loss(20, 2), loss(21, 3)], &[cause, remark]);
}

#[test]
fn loss_that_spares_a_majority_explains_no_slow_commit() {
    let remark = "The link between nodes 1 and 3 has been losing packets";
    assert_output(vec![loss(20, 3), slow_commit(30)], &["the events don't show why", remark]);
}

#[test]
fn losses_at_different_times_do_not_add_up_to_a_host() {
    let events =
        vec![loss(20, 2), loss_ended(30, 2), loss(50, 3), loss_ended(60, 3), slow_commit(70)];
    let expected = [
        "the events don't show why",
        "nodes 1 and 2 lost packets from 13:00:15.000 until about 13:00:30.000.",
        "nodes 1 and 3 lost packets from 13:00:45.000 until about 13:01:00.000.",
    ];
    assert_output(events, &expected);
}

#[test]
fn faults_in_quick_succession_are_told_apart() {
    let follower = |second, payload| event(2, second, (1, "follower"), payload);
    let events = vec![
        loss(20, 2),
        loss(20, 3),
        loss_ended(60, 2),
        loss_ended(60, 3),
        follower(62, r#""packet_loss","peer":3,"percent":10,"seconds":5"#),
        follower(90, r#""packet_loss_ended","peer":3"#),
    ];
    assert_output(events, &["The host of node 1 lost", "The link between nodes 2 and 3 lost"]);
}

#[test]
fn restart_ends_a_loss() {
    let events = vec![loss(20, 2), event(1, 40, (0, "forming"), r#""node_started""#)];
    assert_output(events, &["lost packets from 13:00:15.000 until about 13:00:20.000."]);
}
