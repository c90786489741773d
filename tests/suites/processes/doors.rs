//! Peers that are refused: the wrong node, the wrong cluster, the wrong protocol.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpListener;

use raft_test_cluster::harness::raw::{self, changed_hello};
use raft_test_cluster::harness::{Cluster, Shape, copy};
use raft_wire::{RequestBody, VersionRange};

#[test]
fn a_second_process_on_one_directory_is_refused() {
    let mut cluster = Cluster::elected(&Shape::default());
    let port = cluster.another_port().to_string();
    let mut second = cluster.spawn_node(1, &["--port", &port]);
    second.ends_with(75, &["another process uses this directory"]);
    cluster.client().put_until_done("greeting", "hello");
    assert!(cluster.runs(1));
}

#[test]
fn a_port_that_is_taken_is_named() {
    let mut cluster = Cluster::new(&Shape::default());
    let taken = TcpListener::bind(cluster.address(1)).expect("the port is free");
    cluster.start_node(1);
    let address = taken.local_addr().expect("it is bound").to_string();
    cluster.node(1).ends_with(75, &[&address, "nothing was changed"]);
    assert!(!cluster.data_directory(1).exists());
}

#[test]
fn a_host_that_is_another_machine_is_told_apart_from_a_port_that_is_taken() {
    let mut cluster = Cluster::new(&Shape::default());
    // This address belongs to a block that is reserved for documentation.
    cluster.start_node_with(1, &["--host", "192.0.2.1"]);
    cluster.node(1).ends_with(75, &["isn't an address of this machine"]);
    assert!(!cluster.data_directory(1).exists());
}

#[test]
fn a_node_of_another_cluster_is_refused_and_the_cluster_goes_on() {
    let mut cluster = Cluster::start(&Shape::default());
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    // A cluster with the same addresses but another name and another directory.
    let mut stranger = Cluster::new(&Shape { name: "another", ..Shape::default() });
    stranger.write_config(&cluster.config().replace("Name = test", "Name = another"));
    cluster.node(3).kill();
    let elsewhere = stranger.data_directory(3).display().to_string();
    stranger.start_node_with(3, &["--data", &elsewhere]);
    stranger.node(3).wait_for_output("another");
    // The killed node may have been the leader.
    client.put_until_done("greeting", "hello again");
    stranger.node(3).kill();
    cluster.start_node(3);
    cluster.wait_until_all_have_caught_up();
}

#[test]
fn a_node_whose_directory_was_wiped_is_refused_and_told_how_to_come_back() {
    let mut cluster = Cluster::start(&Shape::default());
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    cluster.wait_until_all_have_caught_up();
    cluster.node(2).kill();
    let kept = cluster.directory().join("kept");
    fs::rename(cluster.data_directory(2), &kept).expect("the directory can be moved");
    cluster.start_node(2);
    cluster
        .node(2)
        .ends_with(6, &["refuses this node", "a different data directory", "Put the old"]);
    client.put_until_done("greeting", "hello again");
    fs::remove_dir_all(cluster.data_directory(2)).expect("the new directory can be removed");
    fs::rename(&kept, cluster.data_directory(2)).expect("the directory can be put back");
    cluster.start_node(2);
    cluster.wait_until_all_have_caught_up();
}

#[test]
fn a_copy_of_a_directory_that_runs_beside_the_original_is_noticed() {
    let mut cluster = Cluster::start(&Shape::default());
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    cluster.wait_until_all_have_caught_up();
    cluster.node(3).kill();
    let elsewhere = cluster.directory().join("copy");
    copy(&cluster.data_directory(3), &elsewhere);
    cluster.start_node(3);
    cluster.wait_until_all_have_caught_up();
    let (port, data) = (cluster.another_port().to_string(), elsewhere.display().to_string());
    let mut second = cluster.spawn_node(3, &["--port", &port, "--data", &data]);
    // A copy that is as new as the original is reported as a clone, any other as an older copy.
    second.ends_with(6, &["copy of its directory"]);
    client.put_until_done("greeting", "hello again");
    assert!(cluster.runs(3), "the original goes on");
    cluster.wait_until_all_have_caught_up();
}

/// Sends bytes to a node and waits until it closes the connection. Returns what it answered.
fn speak(cluster: &Cluster, id: u16, bytes: &[u8]) -> Vec<u8> {
    let mut stream = raw::connect(cluster, id);
    // The node may close before it has read everything.
    let _ = stream.write_all(bytes);
    let mut answer = Vec::new();
    match stream.read_to_end(&mut answer) {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset, "not closed: {error}"),
    }
    answer
}

#[test]
fn what_is_not_our_protocol_closes_its_own_connection_and_nothing_else() {
    let mut cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    let garbage: Vec<u8> = (0..100_000_u32).map(|n| n.wrapping_mul(2_654_435_761) as u8).collect();
    let http = b"GET / HTTP/1.1\r\nHost: raft\r\n\r\n";
    let tls = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    // A valid magic byte, then a length that would take all memory.
    let long = [&[0xf7][..], &[0xff; 64]].concat();
    for bytes in [&garbage[..], http, tls, &long, &[0; 4096]] {
        for id in cluster.ids() {
            speak(&cluster, id, bytes);
        }
    }
    // A silent connection is closed, too.
    speak(&cluster, leader, b"");
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
    client.put_until_done("greeting", "hello again");
    assert!(cluster.ids().all(|id| cluster.runs(id)));
    assert_eq!(cluster.wait_for_leader(), leader, "nobody else was elected meanwhile");
}

#[test]
fn who_is_refused_and_goes_on_talking_holds_nobody_up() {
    let cluster = Cluster::start(&Shape::STEADY);
    let leader = cluster.wait_for_leader();
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    let another_version = VersionRange { lowest: 999, highest: 999 };
    let mut requests = changed_hello(|hello| hello.party.protocol = another_version);
    requests.extend(raw::requests(20_000, &RequestBody::Ping));
    for id in cluster.ids() {
        // The answer to the hello arrives, whatever the client sends after it.
        let mut stream = raw::connect(&cluster, id);
        stream.write_all(&requests).expect("the node goes on reading");
        let text = raw::answer(&mut stream).expect_err("it is refused");
        assert!(text.contains("versions"), "{text}");
    }
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
    assert_eq!(cluster.wait_for_leader(), leader, "nobody else was elected meanwhile");
}
