//! A client that sends an invalid frame is told why.

use std::io::{Read, Write};
use std::net::Shutdown;

use raft_test_cluster::harness::{Cluster, PATIENCE, Shape, assert_contains, raw};

use super::{decode, ping, request};

/// Sends a hello and all these bytes before it reads. Returns the node's last message.
fn last_message(cluster: &Cluster, bytes: &[u8]) -> String {
    let mut stream = raw::greet(cluster, 1);
    stream.set_write_timeout(Some(PATIENCE)).expect("a timeout can be set");
    stream.write_all(bytes).expect("the node goes on reading");
    stream.shutdown(Shutdown::Write).expect("it is still connected");
    let mut received = Vec::new();
    stream.read_to_end(&mut received).expect("the node closes without a reset");
    let messages = decode(&received, &[]).expect(0);
    messages.lines().last().expect("the hello is answered").to_owned()
}

fn ping_with(offset: usize, byte: u8) -> Vec<u8> {
    let mut frame = ping();
    frame[offset] = byte;
    frame
}

#[test]
fn the_goodbye_names_the_mistake_before_and_after_the_cluster_forms() {
    let formed = Cluster::elected(&Shape::LONE);
    let mut forming = Cluster::new(&Shape::default());
    forming.start_node(1);
    forming.wait_for_status(1);
    let place = format!("frame at offset {}", raw::client_hello().len());
    for (frame, mistake) in [
        (ping_with(10, 2), "request: checksum"),
        (request(&[99]), "operation at offset 22: 99 is not a value"),
        (request(&[2, 7, 8]), "consistency at offset 23: 7 is not a value"),
        (request(&[5, 0]), "1 unexpected bytes after the last field"),
        (ping_with(8, 0x7f), "unknown kind 0x7f"),
        (ping_with(8, 0x07), "unexpected heartbeat"),
        (ping_with(9, 1), "unknown flags 0x01"),
        (ping_with(0, 13), "length 13 isn't"),
        (ping_with(0, 24), "the stream ended 23 bytes into"),
    ] {
        for cluster in [&formed, &forming] {
            assert_contains(&last_message(cluster, &frame), &["goodbye", &place, mistake]);
        }
    }
}

#[test]
fn the_goodbye_reaches_a_client_whose_pipeline_exceeds_the_buffers_of_the_sockets() {
    let cluster = Cluster::elected(&Shape::LONE);
    let put = request(b"\x01\x01\0\x01\0\0\0k\x01\0\0\0v");
    let pipeline = [ping().repeat(2_000), request(&[99]), put.repeat(500_000)].concat();
    assert_contains(&last_message(&cluster, &pipeline), &["goodbye", "operation at offset 22"]);
    assert_eq!(cluster.client().get("k"), None, "nothing after the mistake is carried out");
}
