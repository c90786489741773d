//! Tests that a node explains an invalid frame in a goodbye message before it closes the
//! connection.

use std::io::{Read, Write};
use std::net::Shutdown;

use raft_test_cluster::harness::{Cluster, ClusterSpec, WAIT_TIMEOUT, assert_contains, raw};

use super::{decode_capture, ping_frame, request_frame};

/// Sends a hello and all of `bytes` without reading. Then returns the node's last message, decoded.
fn last_message_after(cluster: &Cluster, bytes: &[u8]) -> String {
    let mut stream = raw::connect_with_hello(cluster, 1);
    stream.set_write_timeout(Some(WAIT_TIMEOUT)).expect("a timeout can be set");
    stream.write_all(bytes).expect("the node should keep reading");
    stream.shutdown(Shutdown::Write).expect("the connection should still be open");
    let mut received = Vec::new();
    stream.read_to_end(&mut received).expect("the node closes without a reset");
    let messages = decode_capture(&received, &[]).expect_code(0);
    messages.lines().last().expect("the node should reply to the hello").to_owned()
}

/// Returns a 23-byte ping frame with one byte overwritten. The length is at offset 0, the kind at
/// 8, the flags at 9, and the request id at 10.
fn corrupt_ping(offset: usize, byte: u8) -> Vec<u8> {
    let mut frame = ping_frame();
    frame[offset] = byte;
    frame
}

#[test]
fn goodbye_describes_error_before_and_after_bootstrap() {
    let bootstrapped = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut bootstrapping = Cluster::new(&ClusterSpec::default());
    bootstrapping.start_node(1);
    bootstrapping.wait_for_status(1);
    let location = format!("frame at offset {}", raw::client_hello().len());
    for (frame, expected_error) in [
        (corrupt_ping(10, 2), "request: checksum"),
        (request_frame(&[99]), "operation at offset 22: 99 is not a value"),
        (request_frame(&[2, 7, 8]), "consistency at offset 23: 7 is not a value"),
        (request_frame(&[5, 0]), "1 unexpected bytes after the last field"),
        (corrupt_ping(8, 0x7f), "unknown kind 0x7f"),
        (corrupt_ping(8, 0x07), "unexpected heartbeat"),
        (corrupt_ping(9, 1), "unknown flags 0x01"),
        (corrupt_ping(0, 13), "length 13 isn't"),
        (corrupt_ping(0, 24), "the stream ended 23 bytes into"),
    ] {
        for cluster in [&bootstrapped, &bootstrapping] {
            assert_contains(
                &last_message_after(cluster, &frame),
                &["goodbye", &location, expected_error],
            );
        }
    }
}

#[test]
fn goodbye_reaches_client_whose_pipeline_exceeds_socket_buffers() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let put_frame = request_frame(b"\x01\x01\0\x01\0\0\0k\x01\0\0\0v");
    let pipeline =
        [ping_frame().repeat(2_000), request_frame(&[99]), put_frame.repeat(500_000)].concat();
    assert_contains(
        &last_message_after(&cluster, &pipeline),
        &["goodbye", "operation at offset 22"],
    );
    assert_eq!(
        cluster.client().get("k"),
        None,
        "no request after the invalid frame may be executed"
    );
}
