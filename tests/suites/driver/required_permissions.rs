//! Tests `RequirePermissions`: no client is served before permissions are on.

use raft_model::events::HealthCode;
use raft_server::driver::ClientIdentity;
use raft_state::kv::{KeyRange, PermissionChange, Query, Role, UserQuery};
use raft_state::machine::users::MAX_ROLES;
use raft_wire::{Consistency, RequestBody};

use super::access::{ALICE, ROOT, request_as};
use super::cluster::{CLIENT, Cluster, ClusterSpec};
use super::permissions::{encoded, permission_request, put, read, watch};

fn require_permissions(cluster: &mut Cluster, node_id: u16) {
    cluster.node(node_id).driver.require_permissions();
    cluster.authenticate(ROOT, node_id, &ClientIdentity::User("admin".to_owned()));
}

fn is_enabled(cluster: &mut Cluster, node_id: u16) -> bool {
    cluster.node(node_id).driver.state().permissions().is_enabled()
}

fn is_reported_off(cluster: &mut Cluster, node_id: u16) -> bool {
    let reasons = cluster.node(node_id).driver.status().reasons;
    reasons.iter().any(|reason| reason.has_code(HealthCode::PermissionsOff))
}

/// Sends requests of a client without rights to all nodes, and advances the time by one step.
fn step_with_stranger(cluster: &mut Cluster, requests: &mut Vec<u64>) {
    let get = Query::Get { keys: vec![b"k"] };
    for node_id in cluster.nodes.keys().copied().collect::<Vec<_>>() {
        let query = encoded(|out| get.encode(out));
        let stale_get = RequestBody::Read { consistency: Consistency::Stale, query };
        for body in [put(b"k"), read(&get), stale_get, watch(&KeyRange::all())] {
            requests.push(cluster.send_as(CLIENT, node_id, 0, body));
        }
        requests.push(cluster.send_as(CLIENT, node_id, 0, RequestBody::Snapshots));
    }
    cluster.step();
}

#[test]
fn stranger_is_never_served_whenever_the_first_leader_dies() {
    for lifetime_ms in 0.. {
        let mut cluster = Cluster::new(ClusterSpec::default());
        (1..=3).for_each(|node_id| require_permissions(&mut cluster, node_id));
        let mut requests = Vec::new();
        step_with_stranger(&mut cluster, &mut requests);
        cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        let first = cluster.leader().unwrap();
        (0..lifetime_ms).for_each(|_| step_with_stranger(&mut cluster, &mut requests));
        let was_finished = (1..=3).all(|node_id| is_enabled(&mut cluster, node_id));
        cluster.kill(first);
        cluster.run_until("permissions", |cluster| {
            step_with_stranger(cluster, &mut requests);
            cluster.leader().is_some_and(|leader| is_enabled(cluster, leader))
        });
        cluster.start(first);
        require_permissions(&mut cluster, first);
        cluster.run_until("the first leader to catch up", |cluster| {
            step_with_stranger(cluster, &mut requests);
            is_enabled(cluster, first)
        });
        cluster.converge();
        for outcome in requests.iter().filter_map(|request| cluster.outcome(*request)) {
            let rejections =
                ["not_yet", "no_leader", "not_leader", "leadership_lost", "unsupported", "busy"];
            assert!(rejections.contains(&outcome.as_str()), "after {lifetime_ms} ms: {outcome}");
        }
        let leader = cluster.wait_for_leader();
        let get = read(&Query::Get { keys: vec![b"k"] });
        assert_eq!(request_as(&mut cluster, ROOT, leader, get), "absent");
        assert_eq!(request_as(&mut cluster, ROOT, leader, put(b"k")), "done");
        if was_finished {
            return;
        }
        assert!(lifetime_ms < 100, "the first leader never finishes");
    }
}

#[test]
fn open_cluster_is_closed_without_giving_its_users_more_rights() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    for change in [
        PermissionChange::SetRole { name: "root", role: Role::default() },
        PermissionChange::SetUser { name: "alice", roles: ["root"].into() },
    ] {
        assert_eq!(cluster.request(leader, permission_request(&change)), "done");
    }
    cluster.converge();
    let follower = leader % 3 + 1;
    require_permissions(&mut cluster, follower);
    assert!(is_reported_off(&mut cluster, follower));
    // The response would tell a gate that it needn't check logins.
    let query = encoded(|out| UserQuery::default().encode(out));
    let whoami = RequestBody::Read { consistency: Consistency::Linearizable, query };
    assert_eq!(cluster.request(follower, whoami), "not_yet");

    require_permissions(&mut cluster, leader);
    cluster.run_until("permissions", |cluster| is_enabled(cluster, follower));
    assert!(!is_reported_off(&mut cluster, follower));
    cluster.authenticate(ALICE, leader, &ClientIdentity::User("alice".to_owned()));
    assert_eq!(request_as(&mut cluster, ALICE, leader, put(b"k")), "unsupported");
    assert_eq!(request_as(&mut cluster, ROOT, leader, put(b"k")), "done");
    let disable = permission_request(&PermissionChange::Disable);
    assert_eq!(request_as(&mut cluster, ROOT, leader, disable), "bad_request");
}

#[test]
fn leader_without_room_for_the_admin_stays_closed_and_appends_nothing() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::single_node());
    for number in 0..MAX_ROLES {
        let change =
            PermissionChange::SetRole { name: &format!("r{number}"), role: Role::default() };
        assert_eq!(cluster.request(leader, permission_request(&change)), "done");
    }
    let applied = cluster.applied_index(leader);
    require_permissions(&mut cluster, leader);
    cluster.run_ms(20);
    assert_eq!(cluster.request(leader, put(b"k")), "not_yet");
    assert_eq!(cluster.applied_index(leader), applied);
    assert!(is_reported_off(&mut cluster, leader));
}
