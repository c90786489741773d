//! Runs a program that was written for release 0.1, with the current library and real nodes.

mod program;

use std::net::IpAddr;
use std::time::Duration;
use std::{fs, thread};

use raft_client::{AsyncClient, ClientError, Options, RejectionReason};
use raft_state::kv::MAX_COMMAND_BYTES;
use raft_test_cluster::harness::{Cluster, ClusterSpec, NO_LOG_RETENTION, wait_until};
use raft_wire::RejectionCode;

#[test]
fn bad_arguments_get_the_released_errors() -> Result<(), ClientError> {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    program::write_with_bad_arguments(&options)?;
    program::read_with_bad_arguments(&options);
    program::administer_with_bad_arguments(&options)
}

/// Release 0.1 has no async client.
#[tokio::test]
async fn async_client_gives_the_same_errors_for_a_long_key() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let client = AsyncClient::new(cluster.retrying_options());
    let (key, ttl) = (program::LONG_KEY, Duration::from_secs(600));
    assert_eq!(program::code(client.put(key, b"").await), RejectionCode::TooLarge);
    assert_eq!(program::code(client.put_ephemeral(key, b"", ttl).await), RejectionCode::TooLarge);
    assert_eq!(program::code(client.get_one(key).await), RejectionCode::BadRequest);
    let oversized = program::reason(client.delete(&vec![0; MAX_COMMAND_BYTES]).await);
    assert!(matches!(oversized, RejectionReason::TooLarge { .. }), "{oversized:?}");
}

#[test]
fn exceeded_limits_get_the_released_errors() -> Result<(), ClientError> {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    program::send_oversized_requests(&options);
    program::exceed_limits_of_store(&options)?;
    program::misuse_sessions(&options)
}

#[test]
fn rejected_write_does_not_pass_its_sequence_number_on() -> Result<(), ClientError> {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    program::correct_a_numbered_write(&cluster.retrying_options())
}

#[test]
fn watches_end_with_the_released_errors() {
    let mut cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, NO_LOG_RETENTION);
    let options = cluster.retrying_options();
    cluster.client().put_until_acked("key", "value");
    cluster.ctl("snapshot trigger");
    cluster.node(1).shut_down();
    cluster.start_node(1);
    cluster.wait_for_leader();
    program::watch_compacted_changes(&options);
    program::watch_across_replacement(&options, || {
        cluster.node(1).kill();
        cluster.start_node_with(1, &["--data", "other"]);
        cluster.wait_for_leader();
    });
}

#[test]
fn unresponsive_node_causes_the_released_errors() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    let mut http = options.endpoints[0].clone();
    http.address.port = cluster.allocate_port();
    cluster.append_config(&format!("Http = {}", http.address));
    program::call_stopped_node(&options);
    cluster.start_node(1);
    cluster.wait_for_leader();
    program::call_http_port(&Options { endpoints: vec![http], ..options.clone() });
    program::call_frozen_node(&options, || cluster.node(1).freeze());
}

/// Whether a connection of the node has bytes that the node hasn't read.
fn has_unread_bytes(cluster: &Cluster, id: u16) -> bool {
    let (IpAddr::V4(host), port) = cluster.address(id) else { panic!("the tests use IPv4") };
    let address = format!("{:08X}:{port:04X}", u32::from_ne_bytes(host.octets()));
    let table = fs::read_to_string("/proc/net/tcp").expect("failed to read the socket table");
    let mut sockets = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    // The fifth column has the lengths of the send queue and the receive queue.
    sockets.any(|columns| columns[1] == address && !columns[4].ends_with(":00000000"))
}

#[test]
fn crash_during_a_write_causes_the_released_error() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut client = program::connect(&cluster.retrying_options());
    cluster.node(1).freeze();
    thread::scope(|scope| {
        scope.spawn(|| program::write_to_crashing_node(&mut client));
        wait_until("the write to arrive", || has_unread_bytes(&cluster, 1));
        cluster.node(1).kill();
    });
}

#[test]
fn nodes_that_do_not_lead_cause_the_released_errors() {
    let mut cluster = Cluster::new(&ClusterSpec::STABLE_LEADER);
    let all_nodes = cluster.retrying_options();
    let only = |id: u16| {
        let endpoints = vec![all_nodes.endpoints[usize::from(id - 1)].clone()];
        Options { endpoints, ..all_nodes.clone() }
    };
    cluster.start_node(1);
    cluster.wait_for_status(1);
    program::call_node_without_cluster(&only(1));
    cluster.start_all();
    cluster.wait_for_convergence();
    let follower = cluster.wait_for_followers()[0];
    program::call_only_a_follower(&only(follower));
    cluster.ids().filter(|id| *id != follower).for_each(|id| cluster.node(id).kill());
    wait_until("the leader to be missed", || cluster.wait_for_status(follower).leader.is_none());
    program::call_minority(&all_nodes);
}
