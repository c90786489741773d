//! The JSON API on top of HTTP: objects follow each other in a body, and errors have a status.

use hyper::StatusCode;
use raft_commands::etcd::TxnLimit;
use raft_commands::etcd::error::{BUSY, Code, EtcdError, NO_SPACE};
use serde_json::Value;

use super::request_reader::malformed_request;
use crate::etcd::json_codec::{JsonCodec, Nullable};

pub(super) const CONTENT_TYPE: &str = "application/json";

/// The longest request: 1.5 MiB, the limit of etcd, in base64.
pub(super) const MAX_REQUEST_BYTES: usize = 2 << 20;

/// [`JsonCodec::write`] takes the name of a field's enumeration. A whole message has none.
const NO_ENUMERATION: &str = "";

/// Finds the end of an object that arrives in pieces, by matching the braces outside of strings. It keeps its
/// place between calls, so it looks at each byte once. It validates nothing: [`decode`] does that.
#[derive(Default)]
pub(super) struct ObjectScanner {
    /// How many bytes of the buffer it has looked at.
    scanned_len: usize,
    /// How many objects are open there.
    depth: usize,
    is_in_string: bool,
    /// Whether the last byte was a backslash in a string, so the next one has no meaning of its own.
    is_escaped: bool,
}

impl ObjectScanner {
    /// The length of the first object, if all of it has arrived. The caller then removes it from `bytes`.
    pub(super) fn first_object_len(&mut self, bytes: &[u8]) -> Option<usize> {
        for byte in &bytes[self.scanned_len..] {
            self.scanned_len += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => self.is_escaped = *byte == b'\\',
                b'{' => self.depth += 1,
                b'}' if self.depth > 1 => self.depth -= 1,
                b'}' => {
                    let length = self.scanned_len;
                    *self = ObjectScanner::default();
                    return Some(length);
                }
                _ => {}
            }
        }
        None
    }
}

/// Reads the first object, if there is one.
pub(super) fn decode<Q: JsonCodec>(bytes: &[u8], limit: TxnLimit) -> Result<Option<Q>, EtcdError> {
    // An empty object takes two bytes here, and hundreds in memory. Keys and values don't count, since
    // base64 has no braces.
    if memchr::memchr_iter(b'{', bytes).count() > limit.max_submessages() {
        let text = format!("a request has at most {} objects", limit.max_submessages());
        return Err(EtcdError::new(Code::InvalidArgument, text));
    }
    for value in serde_json::Deserializer::from_slice(bytes).into_iter::<Nullable<Q>>() {
        // A `null` is skipped.
        if let Nullable(Some(request)) = value.map_err(malformed_request)? {
            return Ok(Some(request));
        }
    }
    Ok(None)
}

pub(super) fn encode(message: &impl JsonCodec) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.write(NO_ENUMERATION, &mut bytes);
    bytes
}

/// A message of a stream.
pub(super) fn encode_streamed(message: &impl JsonCodec) -> Vec<u8> {
    let mut bytes = br#"{"result":"#.to_vec();
    message.write(NO_ENUMERATION, &mut bytes);
    bytes.extend_from_slice(b"}\n");
    bytes
}

/// The gRPC code that a JSON client gets for a problem. Every temporary problem is `Unavailable`, also where
/// etcd has another code. Patroni then tries again or asks another gate; after other errors, its primary
/// gives up.
fn grpc_code(error: &EtcdError) -> Code {
    if [NO_SPACE, BUSY].contains(error) { Code::Unavailable } else { error.code }
}

/// The status that etcd's gateway gives an answer with this code.
pub(super) fn http_status(error: &EtcdError) -> StatusCode {
    match grpc_code(error) {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// The body of a response that is an error.
pub(super) fn encode_error(error: &EtcdError) -> Vec<u8> {
    // As a value of JSON, the text is written with its quotes and escapes.
    let text = Value::from(&*error.message);
    let code = grpc_code(error) as i32;
    format!(r#"{{"error":{text},"message":{text},"code":{code}}}"#).into()
}

/// The last message of a stream that fails. etcd gives it other fields than an [`encode_error`].
pub(super) fn encode_streamed_error(error: &EtcdError) -> Vec<u8> {
    let text = Value::from(&*error.message);
    let code = grpc_code(error) as i32;
    let http_code = http_status(error).as_u16();
    let reason = http_status(error).canonical_reason().unwrap_or_default();
    let codes = format!(r#""grpc_code":{code},"http_code":{http_code}"#);
    format!(r#"{{"error":{{{codes},"message":{text},"http_status":"{reason}"}}}}"#).into()
}
