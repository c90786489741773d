//! Tests which writes go straight from the receive buffer to the log. The test cluster offers every
//! short write to that path, so the tests of each rejection cover it too.

use bytes::Bytes;
use raft_server::driver::DriverInput;
use raft_state::kv::{Operation, Response};
use raft_wire::{Consistency, ReplyBody, Request, RequestBody};

use super::cluster::clients::buffered;
use super::cluster::{CLIENT, Cluster, ClusterSpec};
use super::permissions::write;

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
    let requests = (FIRST_ID..).zip(bodies).map(|(id, body)| Request { id, timeout_ms: 0, body });
    let (now, mut reader) = (cluster.now, buffered(&requests.collect::<Vec<_>>()));
    cluster.node(node).driver.append_buffered_writes(now, CLIENT, &mut reader, max_count)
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
fn runs_stop_at_the_growing_window_and_at_the_limit_of_pending_requests() {
    let (mut cluster, leader) = connected_cluster();
    cluster.stalled_clients.insert(CLIENT);
    for expected in [1024, 2048, 4096, 4096] {
        let counts = (0..100).map(|_| offer(&mut cluster, leader, vec![put("v"); 50], 50));
        assert_eq!(counts.sum::<usize>(), expected);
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
fn runs_admit_as_many_writes_as_the_general_path() {
    let near_memory_limit =
        ClusterSpec { max_memory: Some((24 << 20) + 100_000), ..ClusterSpec::default() };
    let near_log_limit = ClusterSpec { max_unpersisted_bytes: 9000, ..ClusterSpec::default() };
    for spec in [near_memory_limit, near_log_limit] {
        let expected = admitted_count(spec, false);
        assert!((100..1000).contains(&expected), "{expected}");
        assert_eq!(admitted_count(spec, true), expected);
    }
}
