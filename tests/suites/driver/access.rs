//! Tests when changes to users and roles take effect across a cluster.
//!
//! The test users come from permissions.rs: `root` is an admin, and `alice` may read `a/` and write
//! `a/b/`. `CLIENT` is anonymous. A denied request has the rejection code `unsupported`.

use raft_model::{CertificateId, Incarnation, Index, LogId, Member};
use raft_server::driver::{ClientCertificates, ClientId, ClientIdentity, DriverInput, NodeEvent};
use raft_state::kv::{
    FEATURE_LEVEL, KeyRange, Operation, PermissionChange, Query, Scan, TokenHash, UserQuery,
    UserQueryResponse,
};
use raft_state::machine::users::{Holder, Revocation};
use raft_wire::{AdminRequest, Consistency, LogRequest, ReplyBody, RequestBody};

use super::cluster::{CLIENT, Cluster, ClusterSpec, member};
use super::permissions::{
    encoded, permission_request, put, read, token, user_setup_changes, watch, write,
};
use super::snapshots::{frequent_snapshots, install_count};

pub(super) const ALICE: ClientId = ClientId(100);
pub(super) const ROOT: ClientId = ClientId(101);

/// Returns a cluster with the test users and permissions enabled, and its leader. `ALICE` and
/// `ROOT` are authenticated on all nodes.
pub(super) fn cluster_with_auth(spec: ClusterSpec) -> (Cluster, u16) {
    let (mut cluster, leader) = cluster_with_users(spec);
    authenticate_clients(&mut cluster);
    let enable = permission_request(&PermissionChange::Enable { by: "root" });
    assert_eq!(request_as(&mut cluster, ROOT, leader, enable), "done");
    cluster.converge();
    (cluster, leader)
}

/// Returns a cluster with the test users and permissions disabled, and its leader.
fn cluster_with_users(spec: ClusterSpec) -> (Cluster, u16) {
    let (mut cluster, leader) = Cluster::start_and_elect(spec);
    cluster
        .run_until("users are supported", |cluster| cluster.feature_level(leader) == FEATURE_LEVEL);
    for change in user_setup_changes() {
        assert_eq!(request_as(&mut cluster, CLIENT, leader, permission_request(&change)), "done");
    }
    (cluster, leader)
}

pub(super) fn authenticate_clients(cluster: &mut Cluster) {
    for node_id in cluster.nodes.keys().copied().collect::<Vec<_>>() {
        cluster.authenticate(ALICE, node_id, &ClientIdentity::Token(token("alice")));
        cluster.authenticate(ROOT, node_id, &ClientIdentity::Token(token("root")));
    }
}

/// Sends a request as `client`, and waits for its outcome.
pub(super) fn request_as(
    cluster: &mut Cluster,
    client: ClientId,
    node_id: u16,
    body: RequestBody,
) -> String {
    let request = cluster.send_as(client, node_id, 0, body);
    cluster.wait_for_outcome(request)
}

fn get(key: &[u8]) -> RequestBody {
    read(&Query::Get { keys: vec![key] })
}

/// A request that revokes all of alice's permissions.
fn revoke_alice() -> RequestBody {
    permission_request(&PermissionChange::SetUser { name: "alice", roles: [].into() })
}

#[test]
fn requests_that_wait_behind_the_revocation_of_their_certificate_have_no_effect() {
    let (mut cluster, leader) = cluster_with_users(ClusterSpec::default());
    authenticate_clients(&mut cluster);
    let certificate = CertificateId::new(b"CA", &[1]);
    let certificates = ClientCertificates { own: Some(certificate), forwarded: None };
    cluster.handle(leader, DriverInput::ClientCertificates { client: ALICE, certificates });
    assert_eq!(request_as(&mut cluster, ALICE, leader, put(b"a/b/before")), "done");

    let revocation = Revocation { certificate, holder: Holder::User("alice") };
    let revoke = permission_request(&PermissionChange::RevokeCertificates(vec![revocation]));
    let revoke_id = cluster.send_as(ROOT, leader, 0, revoke);
    cluster.send_as(ALICE, leader, 0, put(b"a/b/after"));
    let watch_id = cluster.send_as(ALICE, leader, 0, watch(&KeyRange::all()));
    assert_eq!(cluster.wait_for_outcome(revoke_id), "done");
    cluster.replies.remove(&watch_id);
    assert_eq!(request_as(&mut cluster, ROOT, leader, put(b"secret")), "done");
    cluster.converge();
    assert_ne!(request_as(&mut cluster, ROOT, leader, get(b"a/b/after")), "v");
    assert!(!cluster.replies.contains_key(&watch_id), "the watch has seen a later write");
}

#[test]
fn node_serves_no_file_until_it_has_replayed_a_revocation() {
    let (mut cluster, leader) = cluster_with_users(ClusterSpec::default());
    let revocation =
        Revocation { certificate: CertificateId::new(b"CA", &[1]), holder: Holder::Unknown };
    let revoke = permission_request(&PermissionChange::RevokeCertificates(vec![revocation]));
    assert_eq!(request_as(&mut cluster, CLIENT, leader, revoke), "done");
    cluster.converge();
    let follower = leader % 3 + 1;
    cluster.kill(follower);
    cluster.stalled_file_threads.insert(follower);
    cluster.start(follower);
    let commit = cluster.applied_index(leader);
    cluster.run_until("the commit is known", |cluster| {
        cluster.nodes[&follower].driver.raft().commit_index() >= commit
    });
    assert_eq!(request_as(&mut cluster, CLIENT, follower, RequestBody::Snapshots), "not_yet");
    cluster.stalled_file_threads.clear();
    cluster.converge();
    assert_eq!(request_as(&mut cluster, CLIENT, follower, RequestBody::Snapshots), "Snapshots([])");
}

#[test]
fn certificate_of_a_successor_does_not_hide_that_of_the_voter() {
    let (mut cluster, leader) = cluster_with_users(ClusterSpec::default());
    let voter = member(leader % 3 + 1);
    let successor = Member { incarnation: Incarnation(999), ..voter };
    let [old, new] = [1, 2].map(|serial| CertificateId::new(b"CA", &[serial]));
    for (node, certificate) in [(voter, Some(old)), (successor, Some(new))] {
        cluster.handle(leader, DriverInput::NodeCertificate { node, certificate });
    }
    let revocation = Revocation { certificate: old, holder: Holder::Node(voter.id) };
    let revoke = permission_request(&PermissionChange::RevokeCertificates(vec![revocation]));
    assert_eq!(request_as(&mut cluster, CLIENT, leader, revoke), "bad_members");
}

#[test]
fn enabling_permissions_requires_an_authenticated_admin() {
    let (mut cluster, leader) = cluster_with_users(ClusterSpec::default());
    authenticate_clients(&mut cluster);
    let enable = |by| permission_request(&PermissionChange::Enable { by });
    let follower = leader % 3 + 1;
    assert_eq!(
        request_as(&mut cluster, CLIENT, follower, enable("root")),
        "not_leader",
        "a follower's state may be stale"
    );
    assert_eq!(request_as(&mut cluster, CLIENT, leader, enable("root")), "unsupported");
    assert_eq!(request_as(&mut cluster, ALICE, leader, enable("root")), "unsupported");
    let non_admin_request = cluster.send_as(ALICE, leader, 0, enable("alice"));
    assert_eq!(
        cluster.wait_for_outcome(non_admin_request),
        "done",
        "the rejection is up to the state machine"
    );
    let ReplyBody::Done { answer: response, .. } = &cluster.replies[&non_admin_request].body else {
        panic!()
    };
    assert!(PermissionChange::decode_response(response).unwrap().is_err());
    assert_eq!(
        request_as(&mut cluster, CLIENT, leader, put(b"k")),
        "done",
        "everybody may still write"
    );
    let watch_id = cluster.send_as(CLIENT, leader, 0, watch(&KeyRange::all()));
    assert_eq!(request_as(&mut cluster, ROOT, leader, enable("root")), "done");
    assert_eq!(
        cluster.wait_for_outcome(watch_id),
        "unsupported",
        "an anonymous client's watch is closed"
    );
    assert_eq!(request_as(&mut cluster, CLIENT, leader, put(b"k")), "unsupported");
    assert_eq!(request_as(&mut cluster, CLIENT, leader, get(b"k")), "unsupported");
    assert_eq!(request_as(&mut cluster, ROOT, leader, get(b"k")), "v");
    assert_eq!(request_as(&mut cluster, ALICE, leader, put(b"a/b/1")), "done");
    assert_eq!(request_as(&mut cluster, ALICE, leader, put(b"a/1")), "unsupported");
}

#[test]
fn any_client_may_query_its_own_identity() {
    let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
    let tokens = vec![token("root"), TokenHash::from_token(b"guessed")];
    let query = encoded(|out| UserQuery { tokens }.encode(out));
    let consistency = Consistency::Linearizable;
    for (client, user) in [(ALICE, Some("alice")), (CLIENT, None)] {
        for node_id in [leader, leader % 3 + 1] {
            let body = RequestBody::Read { consistency, query: query.clone() };
            let request = cluster.send_as(client, node_id, 0, body);
            let ReplyBody::Answer { answer: response, .. } = &cluster.wait_for_reply(request)
            else {
                panic!()
            };
            let user_info = UserQueryResponse::decode(response).unwrap();
            assert_eq!((user_info.is_enabled, user_info.client.as_deref()), (true, user));
            assert_eq!(cluster.node(node_id).driver.user_name(client).as_deref(), user);
            assert_eq!(user_info.owners, [Some("root".to_owned()), None]);
        }
    }
}

#[test]
fn admin_requests_require_a_privilege() {
    let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
    let query = encoded(|out| AdminRequest::Clients.encode(out));
    let list_clients =
        || RequestBody::Read { consistency: Consistency::Stale, query: query.clone() };
    for node_id in [leader, leader % 3 + 1] {
        assert_eq!(request_as(&mut cluster, ALICE, node_id, list_clients()), "unsupported");
        let request = cluster.send_as(ROOT, node_id, 0, list_clients());
        let ReplyBody::Answer { answer: response, .. } = &cluster.wait_for_reply(request) else {
            panic!()
        };
        // The harness responds to an admin request with its `Debug` text.
        assert_eq!(response, &b"Clients"[..]);
    }
}

#[test]
fn follower_reads_use_the_latest_permissions() {
    let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
    for round in 0..20 {
        let roles = if round % 2 == 0 { ["reader"].into() } else { [].into() };
        let change = permission_request(&PermissionChange::SetUser { name: "alice", roles });
        assert_eq!(request_as(&mut cluster, ROOT, leader, change), "done");
        let follower = leader % 3 + 1;
        assert_eq!(request_as(&mut cluster, ALICE, follower, put(b"k")), "not_leader");
        let expected = if round % 2 == 0 { "absent" } else { "unsupported" };
        assert_eq!(request_as(&mut cluster, ALICE, follower, get(b"k")), expected, "round {round}");
    }
}

#[test]
fn revocation_closes_watches_and_scans() {
    let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
    for index in 0..20 {
        let key = format!("a/b/{index}");
        let operation = Operation::Put { key: key.as_bytes(), value: &[7; 60_000] };
        assert_eq!(request_as(&mut cluster, ROOT, leader, write(operation)), "done");
    }
    let keys = KeyRange::prefix(b"a/b/");
    let watch_id = cluster.send_as(ALICE, leader, 0, watch(&keys));
    let root_watch_id = cluster.send_as(ROOT, leader, 0, watch(&keys));
    cluster.run_ms(5);
    cluster.stalled_clients.insert(ALICE);
    let query = encoded(|out| Query::Scan(Scan { prefix: b"a/b/", ..Scan::ALL }).encode(out));
    let consistency = Consistency::Linearizable;
    let scan_id = cluster.send_as(ALICE, leader, 0, RequestBody::Scan { consistency, query });
    cluster.run_until("a page waits for the client", |cluster| cluster.unread_bytes() > 100_000);
    assert_eq!(request_as(&mut cluster, ROOT, leader, revoke_alice()), "done");
    assert_eq!(request_as(&mut cluster, ROOT, leader, put(b"a/b/secret")), "done");
    cluster.resume_client(ALICE);
    assert_eq!(cluster.wait_for_outcome(watch_id), "unsupported");
    assert_eq!(cluster.wait_for_outcome(scan_id), "unsupported");
    let received = format!("{:?}", cluster.received_replies(watch_id));
    assert!(!received.contains("secret"), "{received}");
    let root_saw_write = |cluster: &Cluster| {
        format!("{:?}", cluster.received_replies(root_watch_id)).contains("secret")
    };
    cluster.run_until("root's watch continues", |cluster| root_saw_write(cluster));
    assert_eq!(request_as(&mut cluster, ALICE, leader, watch(&keys)), "unsupported");
}

#[test]
fn watch_closed_by_revocation_is_audited() {
    let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
    let watch_id = cluster.send_as(ALICE, leader, 0, watch(&KeyRange::prefix(b"a/b/")));
    cluster.run_ms(5);
    assert_eq!(request_as(&mut cluster, ROOT, leader, revoke_alice()), "done");
    assert_eq!(cluster.wait_for_outcome(watch_id), "unsupported");
    let reasons = cluster.node_events(leader).filter_map(|event| match event {
        NodeEvent::ClientRejected(record) => Some(record.reason.as_str()),
        _ => None,
    });
    let reasons: Vec<&str> = reasons.collect();
    assert_eq!(reasons, ["user alice may not read the keys from (hidden)"]);
}

#[test]
fn new_leader_rejects_write_with_revoked_permission() {
    for seed in 1..20 {
        let (mut cluster, leader) =
            cluster_with_auth(ClusterSpec { seed, ..ClusterSpec::default() });
        assert_eq!(request_as(&mut cluster, ROOT, leader, revoke_alice()), "done");
        // The followers have the entry, but may not know yet that it is committed.
        cluster.kill(leader);
        cluster.run_until("another leader", |cluster| cluster.leader().is_some());
        let new_leader = cluster.leader().unwrap();
        let first_outcome = request_as(&mut cluster, ALICE, new_leader, put(b"a/b/1"));
        assert!(["not_yet", "unsupported"].contains(&first_outcome.as_str()), "{first_outcome}");
        cluster.wait_for_leader();
        cluster.run_ms(20);
        assert_eq!(request_as(&mut cluster, ALICE, new_leader, put(b"a/b/1")), "unsupported");
        assert_eq!(request_as(&mut cluster, ROOT, new_leader, get(b"a/b/1")), "absent");
    }
}

#[test]
fn write_is_rejected_while_permission_change_is_pending() {
    let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
    let change = cluster.send_as(ROOT, leader, 0, revoke_alice());
    let write = cluster.send_as(ALICE, leader, 0, put(b"a/b/1"));
    assert_eq!(cluster.wait_for_outcome(write), "not_yet");
    assert_eq!(cluster.wait_for_outcome(change), "done");
    assert_eq!(request_as(&mut cluster, ALICE, leader, put(b"a/b/1")), "unsupported");
    let follower = leader % 3 + 1;
    assert_eq!(request_as(&mut cluster, ROOT, follower, revoke_alice()), "not_leader");
    cluster.run_ms(50);
    let snapshots = request_as(&mut cluster, ROOT, follower, RequestBody::Snapshots);
    assert_eq!(snapshots, "Snapshots([])", "a rejected change blocks nothing");
}

#[test]
fn permissions_cannot_be_enabled_while_last_admin_token_is_being_removed() {
    let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
    assert_eq!(
        request_as(&mut cluster, ROOT, leader, permission_request(&PermissionChange::Disable)),
        "done"
    );
    let remove = PermissionChange::RemoveToken { user: "root", token: token("root") };
    let remove_id = cluster.send_as(ROOT, leader, 0, permission_request(&remove));
    let enable = permission_request(&PermissionChange::Enable { by: "root" });
    let enable_id = cluster.send_as(ROOT, leader, 0, enable);
    assert_eq!(cluster.wait_for_outcome(remove_id), "done");
    assert_eq!(cluster.wait_for_outcome(enable_id), "not_yet");
}

#[test]
fn permission_change_replaced_by_snapshot_does_not_block_writes() {
    let (mut cluster, old_leader) = cluster_with_auth(frequent_snapshots());
    cluster.isolate(old_leader);
    // These writes put the permission change beyond the end of the next leader's log.
    for _ in 0..400 {
        cluster.send_as(ROOT, old_leader, 0, put(b"lost"));
    }
    cluster.send_as(ROOT, old_leader, 0, revoke_alice());
    cluster.run_until("another leader", |cluster| {
        cluster.leader().is_some_and(|leader| leader != old_leader)
    });
    let new_leader = cluster.wait_for_leader();
    for _ in 0..100 {
        let operation = Operation::Put { key: b"k", value: &[7; 400] };
        assert_eq!(request_as(&mut cluster, ROOT, new_leader, write(operation)), "done");
    }
    request_as(&mut cluster, ROOT, new_leader, RequestBody::TakeSnapshot);
    cluster.run_ms(50);
    let last_index =
        |cluster: &Cluster, node_id| cluster.nodes[&node_id].driver.raft().last_log_id().index;
    assert!(last_index(&cluster, old_leader) > last_index(&cluster, new_leader) + 10);
    cluster.heal();
    cluster.converge();
    assert_eq!(install_count(&cluster, old_leader), 1);
    let transfer = RequestBody::Transfer(Some(member(old_leader).id));
    assert_eq!(
        request_as(&mut cluster, ROOT, new_leader, transfer),
        format!("leader {old_leader}")
    );
    assert_eq!(request_as(&mut cluster, ROOT, old_leader, put(b"k")), "done");
}

#[test]
fn restarted_node_does_not_authorize_from_stale_state() {
    let (mut cluster, _) = cluster_with_auth(ClusterSpec::single_node());
    cluster.kill(1);
    cluster.start(1);
    assert_eq!(cluster.applied_index(1), Index::ZERO, "the node hasn't replayed its log yet");
    let stale_read = RequestBody::Read {
        consistency: Consistency::Stale,
        query: encoded(|out| Query::Get { keys: vec![b"k"] }.encode(out)),
    };
    for request in [stale_read, watch(&KeyRange::all()), RequestBody::Snapshots] {
        assert_eq!(request_as(&mut cluster, CLIENT, 1, request), "no_leader");
    }
    cluster.authenticate(ALICE, 1, &ClientIdentity::Node);
    let snapshots = request_as(&mut cluster, ALICE, 1, RequestBody::Snapshots);
    assert_eq!(snapshots, "Snapshots([])", "a peer may need the snapshots to start");
    cluster.wait_for_leader();
    cluster.run_until("the log is applied", |cluster| cluster.applied_index(1) > Index(20));
    cluster.run_ms(5);
    assert_eq!(request_as(&mut cluster, CLIENT, 1, put(b"k")), "unsupported");
    authenticate_clients(&mut cluster);
    assert_eq!(request_as(&mut cluster, ROOT, 1, put(b"k")), "done");
}

#[test]
fn node_without_quorum_responds_if_permissions_were_never_enabled() {
    let (mut cluster, _) = cluster_with_users(ClusterSpec::default());
    cluster.converge();
    for node_id in 1..=3 {
        cluster.kill(node_id);
    }
    cluster.start(3);
    assert_eq!(request_as(&mut cluster, CLIENT, 3, RequestBody::Snapshots), "Snapshots([])");
    let log_request = LogRequest { behind: vec![LogId::ORIGIN], until: None };
    let entries = request_as(&mut cluster, CLIENT, 3, RequestBody::Log(log_request));
    assert!(entries.starts_with("Log"), "{entries}");
}

#[test]
fn ignoring_permissions_lets_locked_out_operator_recover() {
    let (mut cluster, _) = cluster_with_auth(ClusterSpec::single_node());
    assert_eq!(request_as(&mut cluster, CLIENT, 1, revoke_alice()), "unsupported");
    cluster.node(1).driver.ignore_permissions();
    let add_token =
        PermissionChange::AddToken { user: "root", token: TokenHash::from_token(b"new") };
    assert_eq!(request_as(&mut cluster, CLIENT, 1, permission_request(&add_token)), "done");
}
