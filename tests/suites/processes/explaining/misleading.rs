//! Troubles that repeat, that come together, or that look like other ones.

use std::time::{Duration, Instant};

use raft_test_cluster::harness::{Cluster, Shape, Withheld, lead, wait_for, wait_until};
use rustix::process::Signal;

use super::{slow_down_disk, start, wait_for_cause, wait_for_words};
use crate::changing::Tapped;
use crate::load::Load;

/// Lets a trouble last for this long.
fn let_it_last(time: Duration) {
    let begin = Instant::now();
    wait_until("the time to pass", || begin.elapsed() >= time);
}

/// A cluster that node 1 leads. Its election timeout is longer than the pauses of a busy machine.
fn led_by_node_1(election_timeout: &'static str) -> Cluster {
    let cluster = Cluster::start(&Shape { election_timeout, ..Shape::default() });
    cluster.wait_until_all_have_caught_up();
    lead(&cluster, 1);
    cluster.client().put_until_done("key", "value");
    cluster
}

#[test]
fn each_pause_of_a_leader_is_named_however_soon_it_follows_the_last() {
    let (mut cluster, _) = start();
    let mut terms = Vec::new();
    for _ in 0..3 {
        lead(&cluster, 1);
        let term = cluster.wait_for_leading().term;
        cluster.node(1).signal(Signal::STOP);
        let_it_last(Duration::from_millis(2200));
        let leads = |id| cluster.status(id).filter(|it| it.term > term && it.leader.is_some());
        terms.push(wait_for("another leader", || leads(2).or_else(|| leads(3))).term.0);
        cluster.node(1).signal(Signal::CONT);
        cluster.wait_until_all_have_caught_up();
    }
    for term in terms {
        let text = cluster.try_ctl(&format!("explain --term {term}")).out;
        assert!(text.contains("node 1, the leader, stood still for "), "{text}");
    }
}

#[test]
fn a_leader_whose_certificate_was_revoked_was_not_killed() {
    let mut cluster = Cluster::secured(&Shape::STEADY, "require");
    cluster.start_all();
    wait_until("node 1 to lead", || cluster.try_ctl("transfer-leader 1 --timeout 5s").code == 0);
    cluster.ctl("tls revoke node-1");
    wait_for_words(&cluster, "stood because");
    let cause = "node 1, the leader, lost its connections because of a certificate";
    for directories in [vec![], vec![cluster.data_directory(1)]] {
        let text = wait_for_cause(&cluster, &directories, cause);
        assert!(text.contains("certificate was revoked") && !text.contains("killed"), "{text}");
    }
}

#[test]
#[ignore = "needs root and strace"]
fn slow_disks_of_both_followers_are_named() {
    let mut cluster = led_by_node_1("2s");
    let load = Load::start(&cluster, 1);
    load.wait_for_writes(3);
    let straces = [2, 3].map(|id| slow_down_disk(&mut cluster, id));
    let text = wait_for_cause(&cluster, &[], "nodes 2 and 3 waited for a slow disk");
    assert!(text.contains("Node 1 stayed the leader"), "{text}");
    for mut strace in straces {
        strace.signal(Signal::TERM);
        strace.wait();
    }
}

#[test]
fn the_time_without_writes_includes_that_in_which_a_paused_follower_could_not_vote() {
    const PAUSE: Duration = Duration::from_secs(4);
    let mut cluster = led_by_node_1("1s");
    cluster.node(3).signal(Signal::STOP);
    // Node 3 finds heartbeats when it continues, as if the leader had just sent them.
    cluster.node(1).wait_for_output("peer_silent");
    cluster.node(1).kill();
    let_it_last(PAUSE);
    cluster.node(3).signal(Signal::CONT);
    cluster.client().put_until_done("key", "value");
    let json = cluster.try_ctl("explain --json").out;
    let (_, rest) = json.split_once("\"writes_stopped_seconds\":").expect(&json);
    let seconds: f64 = rest.split(',').next().and_then(|it| it.parse().ok()).expect(&json);
    assert!(seconds >= PAUSE.as_secs_f64(), "{json}");
    assert!(json.contains("Meanwhile node 3 stood still for "), "{json}");
}

#[test]
fn a_follower_that_flaps_while_a_node_is_down_is_named() {
    let mut cluster = led_by_node_1("4s");
    cluster.node(3).kill();
    for _ in 0..2 {
        cluster.node(2).signal(Signal::STOP);
        let_it_last(Duration::from_millis(3100));
        cluster.node(2).signal(Signal::CONT);
        cluster.client_of([1]).put_until_done("key", "value");
    }
    wait_for_cause(&cluster, &[], "node 2 stood still and node 3 ");
    cluster.node(2).kill();
    let_it_last(Duration::from_millis(500));
    cluster.start_node(2);
    cluster.client_of([1]).put_until_done("key", "value");
    wait_for_cause(&cluster, &[], "node 2 ended without shutting down and node 3 ");
}

#[test]
fn a_follower_that_costs_the_leader_its_majority_again_and_again_is_named_each_time() {
    let mut cluster = led_by_node_1("1s");
    cluster.node(3).kill();
    for _ in 0..3 {
        let old = cluster.wait_for_leading();
        let (leader, term) = (old.node.id.number(), old.term.0);
        let follower = 3 - leader;
        cluster.node(follower).signal(Signal::STOP);
        wait_for("the leader to step down", || {
            cluster.status(leader).filter(|it| it.leader.is_none())
        });
        cluster.node(follower).signal(Signal::CONT);
        cluster.client_of([1, 2]).put_until_done("key", "value");
        let text = cluster.try_ctl(&format!("explain --term {}", term + 1)).out;
        assert!(text.contains(&format!("node {follower} stood still")), "{text}");
        assert!(text.contains("node 3 can't be reached"), "{text}");
    }
}

#[test]
fn writes_that_wait_are_told_although_no_event_shows_why() {
    // The follower doesn't notice a pause that is so much shorter than the timeout.
    let mut cluster = led_by_node_1("8s");
    cluster.node(3).kill();
    let load = Load::start(&cluster, 1);
    let text = wait_for("a write to wait", || {
        load.wait_for_writes(1);
        cluster.node(2).signal(Signal::STOP);
        let_it_last(Duration::from_millis(600));
        cluster.node(2).signal(Signal::CONT);
        load.wait_for_writes(1);
        let text = cluster.try_ctl("explain --all").out;
        text.contains("node 3 couldn't be reached, so every write needed nodes 1 and 2")
            .then_some(text)
    });
    assert!(text.contains("no majority stored them sooner; the events don't show why"), "{text}");
}

/// A cluster that node 1 leads, and in which nothing gets from one follower to the other.
fn with_followers_apart() -> Tapped {
    let tapped = Tapped::start(Shape::USUAL);
    lead(&tapped.cluster, 1);
    let follows = |id| tapped.cluster.status(id).is_some_and(|status| status.leader.is_some());
    wait_until("both to follow", || follows(2) && follows(3));
    tapped.taps.withhold(Some(Withheld::Between(2, 3)));
    tapped
}

#[test]
fn a_cut_link_between_followers_is_named_before_and_after_it_prevents_an_election() {
    let mut tapped = with_followers_apart();
    // A tap answers the probes by which the system finds out that an idle connection is cut.
    tapped.cluster.node(3).kill();
    tapped.start_node(3, &[]);
    let cut = "Connections between nodes 2 and 3 have failed since ";
    wait_for_words(&tapped.cluster, cut);
    lead(&tapped.cluster, 1);
    tapped.cluster.node(1).kill();
    let text = wait_for_words(&tapped.cluster, "A majority of the voters is up, but ");
    assert!(text.contains(&format!("  {cut}")), "{text}");
}

#[test]
fn followers_that_do_not_hear_each_other_are_named_although_no_connection_fails() {
    let mut tapped = with_followers_apart();
    tapped.cluster.node(1).kill();
    wait_for_words(&tapped.cluster, "Nodes 2 and 3 ask for votes, but no event shows that ");
}
