//! Checks the worked example in tests/data/wire-vectors.md: its opaque bytes must decode to the
//! command and the response that docs/specs/state-machine.md describes.

use raft_state::kv::{Command, Operation, Response};
use raft_wire::{DecodedFrame, FrameReader, ReplyBody, RequestBody, TrafficKind};

const WIRE_VECTORS: &str = include_str!("../data/wire-vectors.md");

/// Decodes the message in the hex block called `name`.
fn decode_example(name: &str, traffic: TrafficKind) -> DecodedFrame {
    let fence = format!("```hex {name}");
    let block = WIRE_VECTORS.lines().skip_while(|line| *line != fence).skip(1);
    let bytes: Vec<u8> = block
        .take_while(|line| *line != "```")
        .flat_map(|line| line.split("  ").next().into_iter().flat_map(str::split_whitespace))
        .map(|digits| u8::from_str_radix(digits, 16).expect("two hexadecimal digits"))
        .collect();
    let mut reader = FrameReader::after_handshake(traffic);
    reader.fill(&mut &bytes[..], usize::MAX).expect("reading from a slice can't fail");
    reader
        .next_frame()
        .expect("invalid frame")
        .expect("incomplete frame")
        .decode()
        .expect("invalid frame body")
}

#[test]
fn example_request_decodes_to_put() {
    let DecodedFrame::Request(request) = decode_example("request write", TrafficKind::Requests)
    else {
        panic!("not a request");
    };
    let RequestBody::Write(command) = request.body else { panic!("not a write") };
    let put = Operation::Put { key: b"user:1", value: b"ann" };
    let expected = Command::Change { session: None, operation: put };
    assert_eq!(Command::decode(&command), Ok(expected));
}

#[test]
fn example_reply_contains_key_version() {
    let DecodedFrame::Reply(reply) = decode_example("reply done", TrafficKind::Replies) else {
        panic!("not a reply");
    };
    let ReplyBody::Done { answer: response, .. } = reply.body else {
        panic!("not a write acknowledgement")
    };
    assert_eq!(Response::decode(&response), Ok(Response::Put { version: 3 }));
}
