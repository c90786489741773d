//! Fuzzes the parsing of etcd request bodies in the gate.

use raft_gate::fuzzing::{EtcdProtocol, parse_etcd_stream};
use serde_json::{Deserializer, Map, Value};

use super::assert_printable;

/// Parses the body of a gRPC call.
///
/// Input layout: the request type (1 byte), the size of the chunks in which the body arrives (1
/// byte), and the body.
pub fn etcd_grpc(input: &[u8]) {
    check_body(EtcdProtocol::Grpc, input);
}

/// Parses a JSON request body. The input layout is the same as for [`etcd_grpc`].
pub fn etcd_json(input: &[u8]) {
    check_body(EtcdProtocol::Json, input);
}

fn check_body(protocol: EtcdProtocol, input: &[u8]) {
    let [request_type, chunk_size, body @ ..] = input else { return };
    let parse_unchunked = |protocol, bytes: &[u8]| {
        parse_etcd_stream(*request_type, protocol, bytes, bytes.len().max(1))
    };
    let unchunked = parse_unchunked(protocol, body);
    let chunked = parse_etcd_stream(*request_type, protocol, body, 1 + usize::from(*chunk_size));
    assert_eq!(unchunked, chunked, "the result depends on chunk boundaries");
    let messages = match unchunked {
        Ok(messages) => messages,
        Err(error) => return assert_printable(&error.message),
    };
    if protocol == EtcdProtocol::Json
        && let Some(object_count) = count_objects(body)
    {
        assert_eq!(messages.len(), object_count, "the end of an object was missed");
    }
    for message in messages {
        let expected = Ok(vec![message.clone()]);
        assert_eq!(parse_unchunked(EtcdProtocol::Grpc, &message.grpc), expected);
        // Protobuf allows unknown enum values and deeper nesting, which the JSON parser rejects.
        let from_json = parse_unchunked(EtcdProtocol::Json, &message.json);
        if protocol == EtcdProtocol::Json || from_json.is_ok() {
            assert_eq!(from_json, expected);
        }
    }
}

/// Counts the objects that `serde_json` finds in a body. Returns `None` if the body contains
/// anything else.
fn count_objects(body: &[u8]) -> Option<usize> {
    let objects = Deserializer::from_slice(body).into_iter::<Map<String, Value>>();
    objects.map(|object| object.ok().map(|_| 1)).sum()
}
