//! Tests that conflicting processes and unwanted connections are rejected: a directory or port in
//! use, the wrong node, the wrong cluster, or the wrong protocol.
//!
//! A node exits with 75 if a resource is unavailable, and with 6 if the cluster rejects it.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpListener;

use raft_test_cluster::harness::raw::{self, client_hello_with};
use raft_test_cluster::harness::{Cluster, ClusterSpec, copy_directory, wait_until};
use raft_wire::{RequestBody, VersionRange};

#[test]
fn second_process_on_same_directory_is_rejected() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::default());
    let port = cluster.allocate_port().to_string();
    let mut second_process = cluster.spawn_node(1, &["--port", &port]);
    second_process.expect_exit(75, &["another process uses this directory"]);
    cluster.client().put_until_acked("greeting", "hello");
    assert!(cluster.is_running(1));
}

#[test]
fn port_in_use_error_includes_address() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    let listener = TcpListener::bind(cluster.address(1)).expect("the port is free");
    cluster.start_node(1);
    let address = listener.local_addr().expect("failed to get the local address").to_string();
    cluster.node(1).expect_exit(75, &[&address, "nothing was changed"]);
    assert!(!cluster.data_directory(1).exists());
}

#[test]
fn non_local_address_is_distinguished_from_port_in_use() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    // This address belongs to a block that is reserved for documentation.
    cluster.start_node_with(1, &["--host", "192.0.2.1"]);
    cluster.node(1).expect_exit(75, &["isn't an address of this machine"]);
    assert!(!cluster.data_directory(1).exists());
}

#[test]
fn node_started_on_the_host_of_another_names_that_node() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    let mut config = cluster.config();
    // These addresses belong to a block that is reserved for documentation.
    for (id, label) in [(1, 'A'), (3, 'C')] {
        let section = |host: String| format!("[Node.{label}]\nHost = {host}\n");
        let local_section = section(cluster.address(id).0.to_string());
        assert!(config.contains(&local_section), "{config}");
        config = config.replace(&local_section, &section(format!("192.0.2.{id}")));
    }
    cluster.write_config(&config);
    cluster.start_node(3);
    cluster.node(3).expect_exit(75, &["has the address of node 2", "-n 2"]);
    assert!(!cluster.data_directory(3).exists());
}

#[test]
fn majority_of_in_memory_nodes_bootstraps_without_asking_for_the_form_flag() {
    let extra_settings = "StorageClass = InMemoryStorage";
    let mut cluster =
        Cluster::new(&ClusterSpec { node_count: 5, extra_settings, ..ClusterSpec::DEFAULT });
    (1..=3).for_each(|id| cluster.start_node(id));
    wait_until("a leader", || {
        let statuses: Vec<_> = (1..=3).filter_map(|id| cluster.status(id)).collect();
        for awaited in statuses.iter().flat_map(|status| &status.waits_for) {
            assert!(!awaited.why.contains("--form"), "{}", awaited.why);
        }
        statuses.iter().any(|status| status.leader.is_some())
    });
}

#[test]
fn node_of_other_cluster_is_rejected_without_disruption() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    // A cluster with the same addresses but another name and another directory.
    let mut other_cluster =
        Cluster::new(&ClusterSpec { name: "another", ..ClusterSpec::default() });
    other_cluster.write_config(&cluster.config().replace("Name = test", "Name = another"));
    cluster.node(3).kill();
    let data_dir = other_cluster.data_directory(3).display().to_string();
    other_cluster.start_node_with(3, &["--data", &data_dir]);
    other_cluster.node(3).wait_for_output("another");
    // The killed node may have been the leader.
    client.put_until_acked("greeting", "hello again");
    other_cluster.node(3).kill();
    cluster.start_node(3);
    cluster.wait_for_convergence();
}

#[test]
fn wiped_node_is_rejected_with_recovery_advice() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
    cluster.node(2).kill();
    let saved_dir = cluster.directory().join("kept");
    fs::rename(cluster.data_directory(2), &saved_dir).expect("failed to move the directory");
    cluster.start_node(2);
    cluster
        .node(2)
        .expect_exit(6, &["rejected this node", "a different data directory", "Put the old"]);
    client.put_until_acked("greeting", "hello again");
    fs::remove_dir_all(cluster.data_directory(2)).expect("failed to remove the directory");
    fs::rename(&saved_dir, cluster.data_directory(2)).expect("failed to move the directory");
    cluster.start_node(2);
    cluster.wait_for_convergence();
}

#[test]
fn node_running_on_copied_directory_is_detected() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
    cluster.node(3).kill();
    let copy_dir = cluster.directory().join("copy");
    copy_directory(&cluster.data_directory(3), &copy_dir);
    cluster.start_node(3);
    cluster.wait_for_convergence();
    let (port, data_dir) = (cluster.allocate_port().to_string(), copy_dir.display().to_string());
    let mut second_process = cluster.spawn_node(3, &["--port", &port, "--data", &data_dir]);
    // A copy that is as new as the original is reported as a clone, any other as an older copy.
    second_process.expect_exit(6, &["copy of its directory"]);
    client.put_until_acked("greeting", "hello again");
    assert!(cluster.is_running(3), "the original should keep running");
    cluster.wait_for_convergence();
}

/// Sends `bytes` to a node and waits until it closes the connection. Returns the node's response.
fn send_raw(cluster: &Cluster, id: u16, bytes: &[u8]) -> Vec<u8> {
    let mut stream = raw::connect(cluster, id);
    // The node may close before it has read everything.
    let _ = stream.write_all(bytes);
    let mut response = Vec::new();
    match stream.read_to_end(&mut response) {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset, "not closed: {error}"),
    }
    response
}

#[test]
fn foreign_protocol_closes_only_its_own_connection() {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    let garbage: Vec<u8> = (0..100_000_u32).map(|n| n.wrapping_mul(2_654_435_761) as u8).collect();
    let http_request = b"GET / HTTP/1.1\r\nHost: raft\r\n\r\n";
    let tls_client_hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    // A valid magic byte, then a length that would take all memory.
    let huge_frame = [&[0xf7][..], &[0xff; 64]].concat();
    for bytes in [&garbage[..], http_request, tls_client_hello, &huge_frame, &[0; 4096]] {
        for id in cluster.ids() {
            send_raw(&cluster, id, bytes);
        }
    }
    // A silent connection is closed, too.
    send_raw(&cluster, leader, b"");
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
    client.put_until_acked("greeting", "hello again");
    assert!(cluster.ids().all(|id| cluster.is_running(id)));
    assert_eq!(cluster.wait_for_leader(), leader, "the leader changed");
}

#[test]
fn rejected_client_that_keeps_sending_does_not_block_others() {
    let cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    let unsupported_version = VersionRange { lowest: 999, highest: 999 };
    let mut requests = client_hello_with(|hello| hello.party.protocol = unsupported_version);
    requests.extend(raw::repeat_request(20_000, &RequestBody::Ping));
    for id in cluster.ids() {
        // The reply to the hello must arrive regardless of what the client sends next.
        let mut stream = raw::connect(&cluster, id);
        stream.write_all(&requests).expect("the node should keep reading");
        let rejection =
            raw::read_hello_reply(&mut stream).expect_err("the request should be rejected");
        assert!(rejection.contains("versions"), "{rejection}");
    }
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
    assert_eq!(cluster.wait_for_leader(), leader, "the leader changed");
}
