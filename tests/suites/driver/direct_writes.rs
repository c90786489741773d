//! Tests which writes go straight from the receive buffer to the log. The test cluster offers every
//! short write to that path, so the tests of each rejection cover it too.

use bytes::Bytes;
use raft_model::LogTime;
use raft_server::driver::{ClientId, DriverInput};
use raft_state::kv::{
    Command, ExpiryPolicy, Operation, PermissionChange, Response, SessionHeader, SessionId,
};
use raft_wire::{Consistency, ReplyBody, Request, RequestBody};

use super::access::{ALICE, ROOT, cluster_with_auth, request_as};
use super::cluster::clients::buffered;
use super::cluster::{CLIENT, Cluster, ClusterSpec};
use super::permissions::{command, permission_request, write};

const FIRST_ID: u64 = 1000;

fn put(value: &str) -> RequestBody {
    write(Operation::Put { key: b"k", value: value.as_bytes() })
}

fn connected_cluster() -> (Cluster, u16) {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.call(leader, RequestBody::Ping);
    (cluster, leader)
}

/// Returns how many of the requests the node takes.
fn offer(cluster: &mut Cluster, node: u16, bodies: Vec<RequestBody>, max_count: usize) -> usize {
    offer_as(cluster, CLIENT, node, bodies, max_count)
}

fn offer_as(
    cluster: &mut Cluster,
    client: ClientId,
    node: u16,
    bodies: Vec<RequestBody>,
    max_count: usize,
) -> usize {
    let requests = (FIRST_ID..).zip(bodies).map(|(id, body)| Request { id, timeout_ms: 0, body });
    let (now, mut reader) = (cluster.now, buffered(&requests.collect::<Vec<_>>()));
    cluster.node(node).driver.append_buffered_writes(now, client, &mut reader, max_count)
}

#[test]
fn each_write_of_a_run_gets_its_own_revision_and_reply() {
    let (mut cluster, leader) = connected_cluster();
    let last_index = cluster.node(leader).driver.raft().last_log_id().index;
    assert_eq!(offer(&mut cluster, leader, vec![put("v"); 50], 40), 40);
    for version in 1..=40 {
        let ReplyBody::Done { at, answer } = cluster.wait_for_reply(FIRST_ID + version - 1) else {
            panic!("write {version} has failed")
        };
        assert_eq!(at.index, last_index + version);
        assert_eq!(Response::decode(&answer), Ok(Response::Put { version }));
    }
}

#[test]
fn run_ends_before_an_invalid_command_or_another_request() {
    let (mut cluster, leader) = connected_cluster();
    for other in [RequestBody::Write(Bytes::from_static(b"\x01\x00")), RequestBody::Ping] {
        assert_eq!(offer(&mut cluster, leader, vec![put("a"), other, put("b")], 9), 1);
    }
}

#[test]
fn follower_takes_no_write() {
    let (mut cluster, leader) = connected_cluster();
    assert_eq!(offer(&mut cluster, leader % 3 + 1, vec![put("v")], 9), 0);
}

#[test]
fn direct_write_does_not_overtake_a_queued_proposal() {
    let (mut cluster, leader) = connected_cluster();
    let request = Request { id: FIRST_ID, timeout_ms: 0, body: put("first") };
    cluster.handle(leader, DriverInput::Request { client: CLIENT, request });
    assert_eq!(cluster.write(leader, "k", "second"), "done");
    assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), "second");
}

#[test]
fn runs_wait_for_the_growing_window_and_stop_at_the_limit_of_pending_requests() {
    let (mut cluster, leader) = connected_cluster();
    cluster.stalled_clients.insert(CLIENT);
    for expected in [1024, 4096] {
        let index = cluster.node(leader).driver.raft().last_log_id().index;
        let counts = (0..100).map(|_| offer(&mut cluster, leader, vec![put("v"); 50], 50));
        assert_eq!(counts.sum::<usize>(), 4096);
        assert_eq!(cluster.node(leader).driver.raft().last_log_id().index, index + expected);
        cluster.run_ms(50);
        cluster.converge();
    }
}

/// Sends too many puts within one iteration, and returns how many were admitted.
fn admitted_count(spec: ClusterSpec, uses_direct_path: bool) -> u64 {
    let (mut cluster, leader) = Cluster::start_and_settle(spec);
    let last_index = |cluster: &mut Cluster| cluster.node(leader).driver.raft().last_log_id().index;
    let index_before = last_index(&mut cluster);
    while uses_direct_path && offer(&mut cluster, leader, vec![put("v"); 50], 50) > 0 {}
    assert_eq!(last_index(&mut cluster) > index_before, uses_direct_path);
    for id in 0..4000 {
        let request = Request { id, timeout_ms: 0, body: put("v") };
        cluster.handle(leader, DriverInput::Request { client: CLIENT, request });
    }
    last_index(&mut cluster).0 - index_before.0
}

#[test]
fn runs_admit_as_many_writes_as_single_requests() {
    let near_memory_limit =
        ClusterSpec { max_memory: Some((24 << 20) + 100_000), ..ClusterSpec::default() };
    let near_log_limit = ClusterSpec { max_unpersisted_bytes: 9000, ..ClusterSpec::default() };
    for spec in [near_memory_limit, near_log_limit] {
        let expected = admitted_count(spec, false);
        assert!((100..1000).contains(&expected), "{expected}");
        assert_eq!(admitted_count(spec, true), expected);
    }
}

fn numbered(session: &str, number: u64, operation: Operation<'_>) -> RequestBody {
    let id = SessionId { name: session.as_bytes(), opened_at: LogTime(5) };
    command(Command::Change { session: Some(SessionHeader { id, number, lowest: 1 }), operation })
}

const PERMITTED: Operation<'static> = Operation::Put { key: b"a/b/1", value: b"1" };

/// Fills the window, so that further writes wait until the disks resume.
fn block_log(cluster: &mut Cluster, client: ClientId, leader: u16) {
    cluster.stalled_log_threads.extend([1, 2, 3]);
    for bytes in [30_000, 40_000] {
        cluster.send_as(client, leader, 60_000, put(&"v".repeat(bytes)));
    }
    cluster.step();
}

#[test]
fn run_of_a_user_ends_before_a_forbidden_key_or_session() {
    let forbidden = Operation::PutFor { key: b"x", value: b"", lifetime: ExpiryPolicy::Session };
    let endings = [
        numbered("s", 3, forbidden),
        put("v"),
        numbered("root/s", 1, PERMITTED),
        numbered("with-key", 2, PERMITTED),
    ];
    for (ending, must_wait) in endings.iter().flat_map(|ending| [(ending, false), (ending, true)]) {
        let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
        assert_eq!(
            request_as(&mut cluster, ROOT, leader, numbered("with-key", 1, forbidden)),
            "done"
        );
        if must_wait {
            block_log(&mut cluster, ROOT, leader);
        }
        let increment = numbered("s", 2, Operation::Increment { key: b"a/b/1", by: 1 });
        let run = vec![write(PERMITTED), numbered("s", 1, PERMITTED), increment, ending.clone()];
        assert_eq!(offer(&mut cluster, leader, run.clone(), 9), 0, "the client is anonymous");
        assert_eq!(offer_as(&mut cluster, ALICE, leader, run, 9), 3, "{ending:?}");
        cluster.stalled_log_threads.clear();
        assert_eq!(cluster.wait_for_outcome(FIRST_ID + 2), "done");
        assert_eq!(cluster.node(leader).driver.state().session_owner(b"s"), Some("alice"));
    }
}

#[test]
fn waiting_run_cannot_use_a_permission_that_was_revoked_meanwhile() {
    let (mut cluster, leader) = cluster_with_auth(ClusterSpec::default());
    block_log(&mut cluster, ROOT, leader);
    let long_put = write(Operation::Put { key: b"a/b/1", value: &[0; 1000] });
    assert_eq!(offer_as(&mut cluster, ALICE, leader, vec![long_put; 3], 9), 3);
    let change = PermissionChange::SetUser { name: "alice", roles: ["nobody"].into() };
    cluster.send_as(ROOT, leader, 0, permission_request(&change));
    cluster.stalled_log_threads.clear();
    assert_eq!([0, 1, 2].map(|n| cluster.wait_for_outcome(FIRST_ID + n)), ["unsupported"; 3]);
}

#[test]
fn waiting_run_keeps_its_order() {
    let (mut cluster, leader) = connected_cluster();
    block_log(&mut cluster, CLIENT, leader);
    assert_eq!(offer(&mut cluster, leader, vec![put("v"); 50], 50), 50);
    cluster.stalled_log_threads.clear();
    for number in 0..50 {
        let ReplyBody::Done { answer, .. } = cluster.wait_for_reply(FIRST_ID + number) else {
            panic!()
        };
        assert_eq!(Response::decode(&answer), Ok(Response::Put { version: 3 + number }));
    }
}

#[test]
fn deep_pipelines_are_paused_instead_of_rejected() {
    let (mut cluster, leader) = connected_cluster();
    block_log(&mut cluster, CLIENT, leader);
    for client in (1000..1100).map(ClientId) {
        cluster.handle(leader, DriverInput::ClientConnected(client));
        while cluster.node(leader).driver.can_accept_requests(client) {
            assert_eq!(offer_as(&mut cluster, client, leader, vec![put("v"); 64], 64), 64);
        }
    }
    assert!(cluster.node(leader).driver.can_accept_requests(CLIENT));
}

#[test]
fn paused_pipeline_is_read_again_once_one_of_its_writes_is_shed() {
    let (mut cluster, leader) = connected_cluster();
    block_log(&mut cluster, CLIENT, leader);
    for client in (1000..1100).map(ClientId).chain([CLIENT]) {
        if client != CLIENT {
            cluster.handle(leader, DriverInput::ClientConnected(client));
        }
        while cluster.node(leader).driver.can_accept_requests(client) {
            offer_as(&mut cluster, client, leader, vec![put("v"); 64], 64);
        }
    }
    let hurried = cluster.send(leader, 300, put("v"));
    assert_eq!(cluster.wait_for_outcome(hurried), "busy");
    assert!(cluster.node(leader).driver.can_accept_requests(CLIENT));
}
