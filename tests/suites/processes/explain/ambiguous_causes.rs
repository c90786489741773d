//! Tests of `raft-ctl explain` with faults that repeat, coincide, or resemble other faults.

use std::time::{Duration, Instant};

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, DropRule, make_leader, wait_for, wait_until,
};
use rustix::process::Signal;

use super::{slow_down_disk, start_cluster, wait_for_cause, wait_for_explanation};
use crate::load::Load;
use crate::membership::failover::ProxiedCluster;

/// Lets the current fault last for `duration`.
fn hold_fault(duration: Duration) {
    let started_at = Instant::now();
    wait_until("the time to pass", || started_at.elapsed() >= duration);
}

/// Starts a cluster that node 1 leads. `election_timeout` must exceed the pauses of a busy host.
fn cluster_led_by_node_1(election_timeout: &'static str) -> Cluster {
    let cluster = Cluster::start(&ClusterSpec { election_timeout, ..ClusterSpec::default() });
    cluster.wait_for_convergence();
    make_leader(&cluster, 1);
    cluster.client().put_until_acked("key", "value");
    cluster
}

#[test]
fn explains_each_of_several_consecutive_leader_pauses() {
    let (mut cluster, _) = start_cluster();
    let mut terms = Vec::new();
    for _ in 0..3 {
        make_leader(&cluster, 1);
        let term = cluster.wait_for_leader_status().term;
        cluster.node(1).signal(Signal::STOP);
        hold_fault(Duration::from_millis(2200));
        let status_in_new_term =
            |id| cluster.status(id).filter(|status| status.term > term && status.leader.is_some());
        terms.push(
            wait_for("another leader", || status_in_new_term(2).or_else(|| status_in_new_term(3)))
                .term
                .0,
        );
        cluster.node(1).signal(Signal::CONT);
        cluster.wait_for_convergence();
    }
    for term in terms {
        let text = cluster.try_ctl(&format!("explain --term {term}")).stdout;
        assert!(text.contains("node 1, the leader, stalled for "), "{text}");
    }
}

#[test]
fn revoked_certificate_is_not_reported_as_killed_leader() {
    let mut cluster = Cluster::with_tls(&ClusterSpec::STABLE_LEADER, "require");
    cluster.start_all();
    wait_until("node 1 to lead", || cluster.try_ctl("transfer-leader 1 --timeout 5s").code == 0);
    cluster.ctl("tls revoke --offline node-1");
    wait_for_explanation(&cluster, "campaigned because");
    let cause = "node 1, the leader, lost its connections because of a certificate";
    for data_dirs in [vec![], vec![cluster.data_directory(1)]] {
        let text = wait_for_cause(&cluster, &data_dirs, cause);
        assert!(text.contains("certificate was revoked") && !text.contains("killed"), "{text}");
    }
}

#[test]
#[ignore = "needs root and strace"]
fn explains_slow_disks_of_both_followers() {
    let mut cluster = cluster_led_by_node_1("2s");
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
fn write_outage_includes_time_when_paused_follower_could_not_vote() {
    const PAUSE: Duration = Duration::from_secs(4);
    let mut cluster = cluster_led_by_node_1("1s");
    cluster.node(3).signal(Signal::STOP);
    // When node 3 resumes, it reads buffered heartbeats as if the leader had just sent them.
    cluster.node(1).wait_for_output("peer_silent");
    cluster.node(1).kill();
    hold_fault(PAUSE);
    cluster.node(3).signal(Signal::CONT);
    cluster.client().put_until_acked("key", "value");
    let json = cluster.try_ctl("explain --json").stdout;
    let (_, rest) = json.split_once("\"writes_stopped_seconds\":").expect(&json);
    let outage_secs: f64 =
        rest.split(',').next().and_then(|digits| digits.parse().ok()).expect(&json);
    assert!(outage_secs >= PAUSE.as_secs_f64(), "{json}");
    assert!(json.contains("Meanwhile node 3 stalled for "), "{json}");
}

#[test]
fn explains_flapping_follower_while_other_node_is_down() {
    let mut cluster = cluster_led_by_node_1("4s");
    cluster.node(3).kill();
    for _ in 0..2 {
        cluster.node(2).signal(Signal::STOP);
        hold_fault(Duration::from_millis(3100));
        cluster.node(2).signal(Signal::CONT);
        cluster.client_for([1]).put_until_acked("key", "value");
    }
    wait_for_cause(&cluster, &[], "node 2 stalled and node 3 ");
    cluster.node(2).kill();
    hold_fault(Duration::from_millis(500));
    cluster.start_node(2);
    cluster.client_for([1]).put_until_acked("key", "value");
    wait_for_cause(&cluster, &[], "node 2 exited without shutting down and node 3 ");
}

#[test]
fn explains_each_quorum_loss_caused_by_same_follower() {
    let mut cluster = cluster_led_by_node_1("1s");
    cluster.node(3).kill();
    for _ in 0..3 {
        let leader_status = cluster.wait_for_leader_status();
        let (leader, term) = (leader_status.node.id.number(), leader_status.term.0);
        // Only nodes 1 and 2 are running.
        let follower = 3 - leader;
        cluster.node(follower).signal(Signal::STOP);
        wait_for("the leader to step down", || {
            cluster.status(leader).filter(|status| status.leader.is_none())
        });
        cluster.node(follower).signal(Signal::CONT);
        cluster.client_for([1, 2]).put_until_acked("key", "value");
        let text = cluster.try_ctl(&format!("explain --term {}", term + 1)).stdout;
        assert!(text.contains(&format!("node {follower} stalled")), "{text}");
        assert!(text.contains("node 3 can't be reached"), "{text}");
    }
}

#[test]
fn stalled_writes_are_reported_even_without_known_cause() {
    // The follower doesn't notice a pause that is so much shorter than the timeout.
    let mut cluster = cluster_led_by_node_1("8s");
    cluster.node(3).kill();
    let load = Load::start(&cluster, 1);
    let text = wait_for("a write to wait", || {
        load.wait_for_writes(1);
        cluster.node(2).signal(Signal::STOP);
        hold_fault(Duration::from_millis(600));
        cluster.node(2).signal(Signal::CONT);
        load.wait_for_writes(1);
        let text = cluster.try_ctl("explain --all").stdout;
        text.contains("node 3 couldn't be reached, so every write needed nodes 1 and 2")
            .then_some(text)
    });
    assert!(text.contains("no majority stored them sooner; the events don't show why"), "{text}");
}

/// Starts a cluster that node 1 leads, and drops all messages between its two followers.
fn cluster_with_partitioned_followers() -> ProxiedCluster {
    let proxied = ProxiedCluster::start(ClusterSpec::DEFAULT);
    make_leader(&proxied.cluster, 1);
    let has_leader = |id| proxied.cluster.status(id).is_some_and(|status| status.leader.is_some());
    wait_until("both followers to know the leader", || has_leader(2) && has_leader(3));
    proxied.faults.set_drop_rule(Some(DropRule::Between(2, 3)));
    proxied
}

#[test]
fn explains_follower_partition_before_and_after_it_prevents_election() {
    let mut proxied = cluster_with_partitioned_followers();
    // The proxy responds to TCP keep-alive probes, so an idle connection wouldn't fail. Restart
    // node 3 to force a new connection.
    proxied.cluster.node(3).kill();
    proxied.start_node(3, &[]);
    let partition_note = "Connections between nodes 2 and 3 have failed since ";
    wait_for_explanation(&proxied.cluster, partition_note);
    make_leader(&proxied.cluster, 1);
    proxied.cluster.node(1).kill();
    let text = wait_for_explanation(&proxied.cluster, "A majority of the voters is up, but ");
    assert!(text.contains(&format!("  {partition_note}")), "{text}");
}

#[test]
fn explains_silent_partition_between_followers() {
    let mut proxied = cluster_with_partitioned_followers();
    proxied.cluster.node(1).kill();
    wait_for_explanation(&proxied.cluster, "Nodes 2 and 3 ask for votes, but no event shows that ");
}
