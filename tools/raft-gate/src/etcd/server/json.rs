//! Framing for etcd's JSON API over HTTP: a body is a sequence of objects, and errors map to HTTP
//! status codes.

use hyper::StatusCode;
use raft_commands::etcd::TxnLimit;
use raft_commands::etcd::error::{Code, EtcdError, NO_SPACE, TOO_MANY_REQUESTS};
use raft_model::LoginReason;
use serde_json::Value;

use super::request_reader::malformed_request;
use crate::etcd::json_codec::{JsonCodec, Nullable};

pub(super) const CONTENT_TYPE: &str = "application/json";

/// The member that follows a request to log in, if the message has no advice.
const LOGIN_HINT: &str =
    r#","hint":"send a token from `raft-ctl user token NAME` in the header Authorization""#;

/// The maximum request size: etcd's limit of 1.5 MiB, after base64 encoding.
pub(super) const MAX_REQUEST_BYTES: usize = 2 << 20;

/// [`JsonCodec::write`] takes the name of a field's enumeration. A whole message has none.
const NO_ENUMERATION: &str = "";

/// Finds the end of a JSON object that arrives in chunks, by matching the braces outside of
/// strings. It keeps its position between calls, so each byte is scanned once. Validation is left
/// to [`decode`].
#[derive(Default)]
pub(super) struct ObjectScanner {
    /// How many bytes of the buffer have been scanned.
    scanned_len: usize,
    /// The object nesting depth at that position.
    depth: usize,
    is_in_string: bool,
    /// Whether the last byte was a backslash in a string, which escapes the next byte.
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

/// Decodes the first object, if there is one.
pub(super) fn decode<Req: JsonCodec>(
    bytes: &[u8],
    limit: TxnLimit,
) -> Result<Option<Req>, EtcdError> {
    // An empty object takes two bytes here, and hundreds in memory. Keys and values don't count, since
    // base64 has no braces.
    if memchr::memchr_iter(b'{', bytes).count() > limit.max_submessages() {
        let message = format!("a request has at most {} objects", limit.max_submessages());
        return Err(EtcdError::new(Code::InvalidArgument, message));
    }
    for value in serde_json::Deserializer::from_slice(bytes).into_iter::<Nullable<Req>>() {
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

/// Encodes one message of a response stream.
pub(super) fn encode_streamed(message: &impl JsonCodec) -> Vec<u8> {
    let mut bytes = br#"{"result":"#.to_vec();
    message.write(NO_ENUMERATION, &mut bytes);
    bytes.extend_from_slice(b"}\n");
    bytes
}

/// The gRPC code that a JSON client gets for an error. Every transient error is `Unavailable`, even
/// where etcd uses another code. Patroni then retries or fails over to another gate; after other
/// errors, its primary gives up.
fn grpc_code(error: &EtcdError) -> Code {
    if [NO_SPACE, TOO_MANY_REQUESTS].contains(error) { Code::Unavailable } else { error.code }
}

/// The HTTP status that etcd's gateway uses for this error's code.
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

/// Encodes the body of an error response.
pub(super) fn encode_error(error: &EtcdError) -> Vec<u8> {
    // As a JSON value, the text is formatted with quotes and escapes.
    let message = Value::from(&*error.message);
    let code = grpc_code(error) as i32;
    // Clients match on the message, so it can't say this.
    let hint = if error.login_reason == Some(LoginReason::Configured) { LOGIN_HINT } else { "" };
    format!(r#"{{"error":{message},"message":{message},"code":{code}{hint}}}"#).into()
}

/// Encodes the last message of a failed stream. etcd uses different fields here than in
/// [`encode_error`].
pub(super) fn encode_streamed_error(error: &EtcdError) -> Vec<u8> {
    let message = Value::from(&*error.message);
    let code = grpc_code(error) as i32;
    let http_code = http_status(error).as_u16();
    let reason = http_status(error).canonical_reason().unwrap_or_default();
    let codes = format!(r#""grpc_code":{code},"http_code":{http_code}"#);
    format!(r#"{{"error":{{{codes},"message":{message},"http_status":"{reason}"}}}}"#).into()
}
