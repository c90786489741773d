//! Tests follower reads and lease reads.

use raft_model::LogTime;
use raft_state::kv::Query;
use raft_wire::{Consistency, ReplyBody, RequestBody};

use super::cluster::{Cluster, ClusterSpec, id};

const LINEARIZABLE: Consistency = Consistency::Linearizable;

/// Reads at a node, and returns the log time of the response.
fn read_log_time(cluster: &mut Cluster, node_id: u16) -> LogTime {
    let get = cluster.send_get(node_id, "k", LINEARIZABLE);
    match cluster.wait_for_reply(get) {
        ReplyBody::Answer { log_time, .. } => log_time,
        other => panic!("not a read response: {other:?}"),
    }
}

/// A cluster with its leader and one of its followers.
fn start_cluster() -> (Cluster, u16, u16) {
    let (cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    (cluster, leader, leader % 3 + 1)
}

#[test]
fn follower_read_sees_every_acknowledged_write() {
    let (mut cluster, leader, follower) = start_cluster();
    for index in 0..50 {
        let value = index.to_string();
        assert_eq!(cluster.write(leader, "k", &value), "done");
        assert_eq!(cluster.read(follower, "k", LINEARIZABLE), value);
    }
}

#[test]
fn log_time_never_goes_back_from_the_leader_to_a_follower() {
    let (mut cluster, leader, follower) = start_cluster();
    for _ in 0..30 {
        assert!(read_log_time(&mut cluster, leader) <= read_log_time(&mut cluster, follower));
    }
}

#[test]
fn disconnected_follower_rejects_reads_immediately() {
    let (mut cluster, leader, follower) = start_cluster();
    let pending_read = cluster.send_get(follower, "k", LINEARIZABLE);
    cluster.step();
    cluster.cut_link(follower, leader);
    let later_read = cluster.send_get(follower, "k", LINEARIZABLE);
    cluster.step();
    assert_eq!(cluster.outcome(pending_read).as_deref(), Some("leadership_lost"));
    assert_eq!(cluster.outcome(later_read).as_deref(), Some("not_leader"));
    let ReplyBody::Refused { leader: Some(hint), .. } = &cluster.replies[&later_read].body else {
        panic!("expected a leader hint");
    };
    assert_eq!(hint.id, id(leader));
}

#[test]
fn follower_rejects_reads_until_it_knows_the_new_leader() {
    let (mut cluster, leader, follower) = start_cluster();
    cluster.kill(leader);
    assert_eq!(cluster.read(follower, "k", LINEARIZABLE), "not_leader");
    cluster.run_until("no leader is known", |cluster| {
        cluster.nodes[&follower].driver.raft().term_and_leader().1.is_none()
    });
    assert_eq!(cluster.read(follower, "k", LINEARIZABLE), "no_leader");
    let new_leader = cluster.wait_for_leader();
    cluster.run_ms(20);
    assert_eq!(cluster.write(new_leader, "k", "new"), "done");
    for node_id in [1, 2, 3].into_iter().filter(|node_id| *node_id != leader) {
        assert_eq!(cluster.read(node_id, "k", LINEARIZABLE), "new");
    }
}

#[test]
fn lease_read_skips_quorum_round_only_if_leases_are_enabled() {
    for lease_reads in [true, false] {
        let (mut cluster, leader) =
            Cluster::start_and_elect(ClusterSpec { lease_reads, ..ClusterSpec::default() });
        cluster.run_ms(30);
        assert_eq!(cluster.write(leader, "k", "v"), "done");
        let lease_read = cluster.send_get(leader, "k", Consistency::Lease);
        let linearizable_read = cluster.send_get(leader, "k", LINEARIZABLE);
        cluster.step();
        assert_eq!(cluster.outcome(lease_read).as_deref(), lease_reads.then_some("v"));
        assert_eq!(cluster.outcome(linearizable_read), None);
        assert_eq!(cluster.wait_for_outcome(lease_read), "v");
        assert_eq!(cluster.wait_for_outcome(linearizable_read), "v");
    }
}

#[test]
fn lease_expires_before_another_node_can_lead() {
    let (mut cluster, old_leader) =
        Cluster::start_and_elect(ClusterSpec { lease_reads: true, ..ClusterSpec::default() });
    cluster.run_ms(30);
    cluster.isolate(old_leader);
    let mut served_count = 0;
    let mut get = cluster.send_get(old_leader, "k", Consistency::Lease);
    cluster.step();
    cluster.run_until("another leader", |cluster| {
        // Only a step collects replies, so check the read that was sent before the last step.
        let is_served = cluster.outcome(get).is_some_and(|outcome| outcome == "absent");
        assert!(
            !is_served || cluster.leader() == Some(old_leader),
            "a lease read was served although there is a new leader"
        );
        served_count += usize::from(is_served);
        get = cluster.send_get(old_leader, "k", Consistency::Lease);
        cluster.leader() != Some(old_leader)
    });
    assert!(served_count > 0, "no read was served while the lease was valid");
}

#[test]
fn follower_redirects_lease_reads_to_leader() {
    let (mut cluster, leader, follower) = start_cluster();
    let get = cluster.send_get(follower, "k", Consistency::Lease);
    assert_eq!(cluster.wait_for_outcome(get), "not_leader");
    let ReplyBody::Refused { leader: Some(hint), .. } = &cluster.replies[&get].body else {
        panic!("expected a leader hint");
    };
    assert_eq!(hint.id, id(leader));
}

#[test]
fn large_queries_are_spread_over_several_iterations() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    cluster.run_ms(30);
    let keys: Vec<String> = (0..1024).map(|index| format!("nothing here {index}")).collect();
    let mut query = Vec::new();
    Query::Get { keys: keys.iter().map(String::as_bytes).collect() }.encode(&mut query);
    let body = RequestBody::Read { consistency: Consistency::Stale, query: query.into() };
    let requests = [(); 100].map(|()| cluster.send(leader, 0, body.clone()));
    cluster.step();
    let response_count = |cluster: &Cluster| {
        requests.iter().filter(|request| cluster.replies.contains_key(*request)).count()
    };
    assert!((1..50).contains(&response_count(&cluster)), "{}", response_count(&cluster));
    cluster.run_until("all responses", |cluster| response_count(cluster) == 100);
}
