//! Replays the conversation in tests/data/client-vectors.md against a real node.

use std::io::Write;

use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, raw};

use super::{MAGIC_BYTES, decode_capture, read_message};

const VECTORS: &str = include_str!("../../../data/client-vectors.md");

struct Vector {
    name: &'static str,
    bytes: Vec<u8>,
    /// For each byte, whether a real node may send another value.
    varies: Vec<bool>,
}

fn vectors() -> impl Iterator<Item = Vector> {
    VECTORS.split("```hex ").skip(1).map(|block| {
        let mut lines = block.lines().take_while(|line| *line != "```");
        let name = lines.next().expect("a vector has a name");
        let (mut bytes, mut varies) = (Vec::new(), Vec::new());
        for line in lines {
            let (hex, comment) = line.split_once("  ").unwrap_or((line, ""));
            bytes.extend(hex.split(' ').map(|digits| u8::from_str_radix(digits, 16).expect(line)));
            varies.resize(bytes.len(), comment.ends_with("(varies)"));
        }
        Vector { name, bytes, varies }
    })
}

#[test]
fn node_replies_as_the_client_vectors_say() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut stream = raw::connect(&cluster, 1);
    let mut reply_count = 0;
    for Vector { name, bytes, varies } in vectors() {
        if name.starts_with("reply ") {
            let mut reply = read_message(&stream, 0).expect(name);
            assert_eq!(reply.len(), bytes.len(), "{name}: {reply:02x?}");
            (0..reply.len()).filter(|&i| varies[i]).for_each(|i| reply[i] = bytes[i]);
            assert_eq!(reply, bytes, "{name}");
            reply_count += 1;
            continue;
        }
        stream.write_all(&bytes).expect(name);
        if name == "hello" {
            let response = read_message(&stream, MAGIC_BYTES).expect(name);
            assert_contains(&decode_capture(&response, &[]).expect_code(0), &["verdict=accepted"]);
        }
    }
    assert_eq!(reply_count, 15);
}

/// The comparison with a real node skips the checksums of the replies.
#[test]
fn replies_in_the_client_vectors_are_valid_frames() {
    let replies = vectors().filter(|vector| vector.name.starts_with("reply "));
    let capture: Vec<u8> = replies.flat_map(|vector| vector.bytes).collect();
    assert_eq!(decode_capture(&capture, &[]).expect_code(0).lines().count(), 15);
}
