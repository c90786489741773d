//! What clients of etcd send to the gate.

use raft_gate::fuzzing::{EtcdProtocol, read_etcd};
use serde_json::{Deserializer, Map, Value};

use super::assert_printable;

/// Reads the body of a call over gRPC.
///
/// The input: the type of the requests (1 byte), into how long pieces the body is cut (1 byte), and the body.
pub fn etcd_grpc(input: &[u8]) {
    read_body(EtcdProtocol::Grpc, input);
}

/// Reads the body of a call in JSON. The input is that of [`etcd_grpc`].
pub fn etcd_json(input: &[u8]) {
    read_body(EtcdProtocol::Json, input);
}

fn read_body(protocol: EtcdProtocol, input: &[u8]) {
    let [request_type, length, body @ ..] = input else { return };
    let read_whole =
        |protocol, bytes: &[u8]| read_etcd(*request_type, protocol, bytes, bytes.len().max(1));
    let whole = read_whole(protocol, body);
    let in_pieces = read_etcd(*request_type, protocol, body, 1 + usize::from(*length));
    assert_eq!(whole, in_pieces, "it depends on how it is cut");
    let messages = match whole {
        Ok(messages) => messages,
        Err(problem) => return assert_printable(&problem.text),
    };
    if protocol == EtcdProtocol::Json
        && let Some(objects) = count_objects(body)
    {
        assert_eq!(messages.len(), objects, "the end of an object was missed");
    }
    for message in messages {
        let same = Ok(vec![message.clone()]);
        assert_eq!(read_whole(EtcdProtocol::Grpc, &message.grpc), same);
        // Protobuf admits unknown values of enumerations and deeper nesting, which JSON refuses.
        let from_json = read_whole(EtcdProtocol::Json, &message.json);
        if protocol == EtcdProtocol::Json || from_json.is_ok() {
            assert_eq!(from_json, same);
        }
    }
}

/// How many objects `serde_json` reads in a body. `None` if it has anything else.
fn count_objects(body: &[u8]) -> Option<usize> {
    let objects = Deserializer::from_slice(body).into_iter::<Map<String, Value>>();
    objects.map(|object| object.ok().map(|_| 1)).sum()
}
