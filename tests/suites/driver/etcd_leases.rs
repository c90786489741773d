//! The leases of etcd's clients: their names, their renewal, and who may see them.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_commands::etcd::{self, LeaseQuery, Request, session_name};
use raft_state::kv::{Command, KeyEnd, SessionId};

use super::access::{self, ALICE, ROOT};
use super::cluster::{Cluster, Shape};
use super::etcd::{Etcd, body, put, put_with};
use super::permissions::command;

#[test]
fn a_restart_of_all_nodes_renews_every_lease_and_an_election_does_not() {
    // The leader renews them in several rounds.
    const LEASES: i64 = 1500;
    let mut etcd = Etcd::start(Shape::default());
    let opened_at = etcd.cluster.node(etcd.node).driver.state().log_time();
    for lease in 1..=LEASES {
        let id = SessionId { name: &session_name(lease), opened_at };
        etcd.ask(command(Command::OpenSession { id, timeout: Some(Duration::from_secs(3)) }));
        etcd.cluster.run(u32::from(lease % 100 == 0));
    }
    etcd.cluster.run(2000);
    etcd.write(vec![put("a", "1")]);
    let idle_seconds = |cluster: &mut Cluster| {
        let leader = cluster.elect();
        cluster.run(50);
        let state = cluster.node(leader).driver.state();
        let leases = (1..=LEASES).map(|lease| state.session(&session_name(lease)).unwrap());
        let idle = leases.map(|lease| (state.log_time().0 - lease.active_at.0) / 1_000_000_000);
        BTreeSet::from_iter(idle)
    };
    etcd.cluster.kill(etcd.node);
    assert_eq!(idle_seconds(&mut etcd.cluster), [2].into());

    for node in (1..=3).filter(|node| *node != etcd.node) {
        etcd.cluster.kill(node);
    }
    (1..=3).for_each(|node| etcd.cluster.start(node));
    // The first leader gets no further than its first round.
    let first = etcd.cluster.elect();
    etcd.cluster.kill(first);
    assert_eq!(idle_seconds(&mut etcd.cluster), [0].into());
}

#[test]
fn only_the_name_that_a_gate_gives_is_that_of_a_lease() {
    let names = [&session_name(-26)[..], b"etcd-lease-1a", b"etcd-lease-+00000000000001a"];
    assert_eq!(names.map(|name| etcd::lease_of(KeyEnd::WithSession(name))), [-26, 0, 0]);
}

#[test]
fn a_user_lists_only_its_own_leases_and_the_keys_of_a_lease_need_the_right_to_read() {
    let mut etcd = Etcd::of(access::cluster(Shape::default()));
    for (client, lease, key) in [(ROOT, 7, "secret"), (ALICE, 8, "a/b/k")] {
        etcd.client = client;
        etcd.grant(lease, 60);
        etcd.write(vec![put_with(key, "1", lease)]);
    }
    let about = |id, keys| Request { lease: Some(LeaseQuery { id, keys }), ..Request::default() };
    assert_eq!(etcd.call(&about(8, true)).unwrap().lease.unwrap().keys, ["a/b/k"]);
    let others = etcd.call(&about(7, false)).unwrap().lease.unwrap();
    assert_eq!((others.timeout_nanos, others.keys.len()), (60_000_000_000, 0));
    let request = etcd.ask(body(&about(7, true), None));
    assert_eq!(etcd.cluster.wait_for(request), "unsupported");

    let list = Request { lists_leases: true, ..Request::default() };
    assert_eq!(etcd.call(&list).unwrap().leases, [8]);
    etcd.client = ROOT;
    assert_eq!(etcd.call(&list).unwrap().leases, [7, 8]);
}
