//! Tests etcd leases: their names, their renewal, and who may see them. A lease is stored as a
//! client session that is named after the lease id.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_commands::etcd::{self, LeaseQuery, Request, lease_session_name};
use raft_state::kv::{Command, Expiry, SessionId};

use super::access::{self, ALICE, ROOT};
use super::cluster::{Cluster, ClusterSpec};
use super::etcd::{EtcdClient, put, put_with_lease, request_body};
use super::permissions::command;

#[test]
fn full_restart_renews_every_lease_but_election_does_not() {
    // Enough leases that the leader needs several rounds to renew them.
    const LEASE_COUNT: i64 = 1500;
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    let opened_at = etcd.cluster.node(etcd.node_id).driver.state().log_time();
    for lease in 1..=LEASE_COUNT {
        let id = SessionId { name: &lease_session_name(lease), opened_at };
        etcd.send(command(Command::OpenSession { id, timeout: Some(Duration::from_secs(3)) }));
        etcd.cluster.run_ms(u32::from(lease % 100 == 0));
    }
    etcd.cluster.run_ms(2000);
    etcd.write(vec![put("a", "1")]);
    let idle_seconds = |cluster: &mut Cluster| {
        let leader = cluster.wait_for_leader();
        cluster.run_ms(50);
        let state = cluster.node(leader).driver.state();
        let leases =
            (1..=LEASE_COUNT).map(|lease| state.session(&lease_session_name(lease)).unwrap());
        let idle_times =
            leases.map(|lease| (state.log_time().0 - lease.active_at.0) / 1_000_000_000);
        BTreeSet::from_iter(idle_times)
    };
    etcd.cluster.kill(etcd.node_id);
    assert_eq!(idle_seconds(&mut etcd.cluster), [2].into());

    for node in (1..=3).filter(|node| *node != etcd.node_id) {
        etcd.cluster.kill(node);
    }
    (1..=3).for_each(|node| etcd.cluster.start(node));
    // The first leader gets no further than its first round.
    let first_leader = etcd.cluster.wait_for_leader();
    etcd.cluster.kill(first_leader);
    assert_eq!(idle_seconds(&mut etcd.cluster), [0].into());
}

#[test]
fn only_canonical_session_name_maps_to_a_lease() {
    let names = [&lease_session_name(-26)[..], b"etcd-lease-1a", b"etcd-lease-+00000000000001a"];
    assert_eq!(names.map(|name| etcd::attached_lease_id(Expiry::WithSession(name))), [-26, 0, 0]);
}

#[test]
fn user_lists_only_own_leases_and_needs_read_permission_for_lease_keys() {
    let mut etcd = EtcdClient::new(access::cluster_with_auth(ClusterSpec::default()));
    for (client, lease, key) in [(ROOT, 7, "secret"), (ALICE, 8, "a/b/k")] {
        etcd.client = client;
        etcd.grant_lease(lease, 60);
        etcd.write(vec![put_with_lease(key, "1", lease)]);
    }
    let lease_query =
        |id, keys| Request { lease: Some(LeaseQuery { id, keys }), ..Request::default() };
    assert_eq!(etcd.call(&lease_query(8, true)).unwrap().lease.unwrap().keys, ["a/b/k"]);
    let root_lease = etcd.call(&lease_query(7, false)).unwrap().lease.unwrap();
    assert_eq!((root_lease.timeout_nanos, root_lease.keys.len()), (60_000_000_000, 0));
    let request = etcd.send(request_body(&lease_query(7, true), None));
    assert_eq!(etcd.cluster.wait_for_outcome(request), "unsupported");

    let list = Request { lists_leases: true, ..Request::default() };
    assert_eq!(etcd.call(&list).unwrap().leases, [8]);
    etcd.client = ROOT;
    assert_eq!(etcd.call(&list).unwrap().leases, [7, 8]);
}
