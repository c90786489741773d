//! Tests that a session belongs to the user who opened it. A session numbers a client's writes, so
//! that each takes effect once. A denied request has the rejection code `unsupported`.

use raft_model::LogTime;
use raft_server::driver::{ClientId, ClientIdentity};
use raft_state::kv::{
    Command, KeyRange, Operation, PermissionChange, Query, SessionHeader, SessionId,
};
use raft_wire::{FOREIGN_SESSION, ReplyBody, RequestBody};

use super::access::{ALICE, ROOT, authenticate_clients, cluster_with_auth, request_as};
use super::cluster::{Cluster, ClusterSpec};
use super::permissions::{command, permission_request, read, token, user_setup_changes, watch};

/// A user who may read and write all keys.
const READ_WRITE_USER: ClientId = ClientId(102);

fn start_cluster() -> (Cluster, u16) {
    let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
    cluster.authenticate(READ_WRITE_USER, leader, &ClientIdentity::Token(token("both")));
    (cluster, leader)
}

const fn session_id(name: &[u8]) -> SessionId<'_> {
    SessionId { name, opened_at: LogTime(5) }
}

fn put_in_session(name: &[u8], seq: u64, value: &[u8]) -> RequestBody {
    let session = Some(SessionHeader { id: session_id(name), number: seq, lowest: 1 });
    command(Command::Change { session, operation: Operation::Put { key: b"a/b/1", value } })
}

fn call_as(cluster: &mut Cluster, client: ClientId, node_id: u16, body: RequestBody) -> ReplyBody {
    let request = cluster.send_as(client, node_id, 0, body);
    cluster.wait_for_reply(request)
}

fn is_foreign_session_error(reply: &ReplyBody) -> bool {
    matches!(reply, ReplyBody::Refused { text, .. } if text == FOREIGN_SESSION)
}

#[test]
fn second_user_to_open_same_session_name_is_rejected() {
    let (mut cluster, leader) = start_cluster();
    let watch_id = cluster.send_as(ROOT, leader, 0, watch(&KeyRange::all()));
    cluster.run_ms(5);
    let first_put = cluster.send_as(ALICE, leader, 0, put_in_session(b"job", 1, b"first"));
    assert!(is_foreign_session_error(&call_as(
        &mut cluster,
        READ_WRITE_USER,
        leader,
        put_in_session(b"job", 1, b"second")
    )));
    assert_eq!(cluster.wait_for_outcome(first_put), "done");
    assert_eq!(
        request_as(&mut cluster, ALICE, leader, put_in_session(b"job", 2, b"third")),
        "done"
    );
    let received = |cluster: &Cluster| format!("{:?}", cluster.received_replies(watch_id));
    cluster.run_until("the watch reports the write", |cluster| received(cluster).contains("third"));
    assert!(received(&cluster).contains("first") && !received(&cluster).contains("second"));
    cluster.converge();
}

#[test]
fn admin_may_only_read_and_close_session_of_another_user() {
    let (mut cluster, leader) = start_cluster();
    assert_eq!(request_as(&mut cluster, ALICE, leader, put_in_session(b"job", 1, b"v")), "done");
    let open = command(Command::OpenSession { id: session_id(b"job"), timeout: None });
    let close = command(Command::CloseSession(session_id(b"job")));
    let outcome_query = read(&Query::Outcome { name: b"job", number: 1 });
    for (request, [is_user_allowed, is_admin_allowed]) in [
        (put_in_session(b"job", 2, b"v"), [false, false]),
        (open, [false, false]),
        (read(&Query::Session { name: b"job" }), [true, true]),
        (outcome_query, [false, true]),
        (close, [false, true]),
    ] {
        for (client, is_allowed) in [(READ_WRITE_USER, is_user_allowed), (ROOT, is_admin_allowed)] {
            let reply = call_as(&mut cluster, client, leader, request.clone());
            let is_success = matches!(reply, ReplyBody::Done { .. } | ReplyBody::Answer { .. });
            assert_eq!(
                (is_success, is_foreign_session_error(&reply)),
                (is_allowed, !is_allowed),
                "{request:?}: {reply:?}"
            );
        }
    }
    assert!(cluster.node(leader).driver.state().session(b"job").unwrap().is_closed());
}

#[test]
fn restarted_leader_enforces_session_ownership() {
    // Permissions are enabled long before the session is opened, so the replaying leader applies
    // that entry first.
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    authenticate_clients(&mut cluster);
    for change in user_setup_changes().into_iter().chain([PermissionChange::Enable { by: "root" }])
    {
        assert_eq!(request_as(&mut cluster, ROOT, leader, permission_request(&change)), "done");
    }
    for _ in 0..2000 {
        cluster.send_as(ALICE, leader, 0, put_in_session(b"earlier", 1, b"v"));
    }
    cluster.converge();
    assert_eq!(request_as(&mut cluster, ALICE, leader, put_in_session(b"job", 1, b"v")), "done");
    cluster.converge();
    (1..=3).for_each(|node_id| cluster.kill(node_id));
    (1..=3).for_each(|node_id| cluster.start(node_id));
    authenticate_clients(&mut cluster);
    let leader = cluster.wait_for_leader();
    let attempts: Vec<u64> = (0..100)
        .map(|_| {
            cluster.step();
            cluster.send_as(ROOT, leader, 0, put_in_session(b"job", 2, b"v"))
        })
        .collect();
    let outcomes: Vec<String> =
        attempts.into_iter().map(|request| cluster.wait_for_outcome(request)).collect();
    assert!(
        !outcomes.contains(&"done".to_owned()) && outcomes[99] == "unsupported",
        "{outcomes:?}"
    );
}

/// The sessions of a gate are recognized by their names.
#[test]
fn only_gate_sessions_are_shared_between_users() {
    let (mut cluster, leader) = start_cluster();
    for (name, second_outcome) in [
        ("gate-0123456789abcdef-1", "done"),
        ("gate-etcd-0123456789abcdef", "done"),
        ("gate-1", "unsupported"),
        ("gate-of-the-payments1", "unsupported"),
    ] {
        assert_eq!(
            request_as(&mut cluster, ALICE, leader, put_in_session(name.as_bytes(), 1, b"v")),
            "done"
        );
        assert_eq!(
            request_as(
                &mut cluster,
                READ_WRITE_USER,
                leader,
                put_in_session(name.as_bytes(), 2, b"v")
            ),
            second_outcome
        );
    }
}
