//! gRPC framing on top of HTTP/2: each message has a five-byte prefix, and the trailers carry the
//! status.

use std::any::TypeId;

use bytes::{Buf, Bytes};
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;
use raft_commands::etcd::error::{Code, EtcdError, REQUEST_TOO_LARGE, TOO_MANY_OPS};
use raft_commands::etcd::messages::TxnRequest;
use raft_commands::etcd::{MAX_REQUEST_BYTES, TxnLimit};

use super::request_reader::malformed_request;

pub(super) const CONTENT_TYPE: &str = "application/grpc";

/// The prefix is a one-byte compression flag followed by the message length as a big-endian `u32`.
const PREFIX_BYTES: usize = 5;
const UNCOMPRESSED: u8 = 0;

/// gRPC allows only printable ASCII in `grpc-message`, and escapes all else as in a URL.
const ESCAPED_IN_MESSAGE: &AsciiSet = &CONTROLS.add(b'%');

/// The length of the first message with its prefix, if all of it has arrived.
pub(super) fn first_message_len(bytes: &[u8]) -> Result<Option<usize>, EtcdError> {
    let Some(&[compression_flag, ref length @ ..]) = bytes.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    if compression_flag != UNCOMPRESSED {
        return Err(EtcdError::new(
            Code::Unimplemented,
            "raft-gate doesn't read compressed requests",
        ));
    }
    let message_bytes = u32::from_be_bytes(*length) as usize;
    if message_bytes > MAX_REQUEST_BYTES {
        return Err(REQUEST_TOO_LARGE);
    }
    let total_bytes = PREFIX_BYTES + message_bytes;
    Ok((total_bytes <= bytes.len()).then_some(total_bytes))
}

/// Decodes one complete message including its prefix, as delimited by [`first_message_len`].
pub(super) fn decode<Req: Message + Default + 'static>(
    mut bytes: Bytes,
    limit: TxnLimit,
) -> Result<Req, EtcdError> {
    bytes.advance(PREFIX_BYTES);
    // The operations of a transaction are counted before they are decoded: an empty one takes two bytes on
    // the wire, and hundreds in memory.
    if TypeId::of::<Req>() == TypeId::of::<TxnRequest>() && !limit.allows(&bytes) {
        return Err(TOO_MANY_OPS);
    }
    Req::decode(bytes).map_err(malformed_request)
}

pub(super) fn encode(message: &impl Message) -> Vec<u8> {
    encode_head(message, 0)
}

/// Encodes the prefix and the first fields of a message. The caller appends `rest_bytes` of further fields
/// that are encoded already; the length in the prefix includes them.
pub(super) fn encode_head(message: &impl Message, rest_bytes: usize) -> Vec<u8> {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.push(UNCOMPRESSED);
    // A message never exceeds 4 GiB, because a node's response has at most 2 GiB.
    bytes.extend(u32::try_from(length + rest_bytes).unwrap_or(u32::MAX).to_be_bytes());
    message.encode_raw(&mut bytes);
    bytes
}

/// Builds the trailers of a call that ends with `error`, or successfully if that is `None`.
pub(super) fn status_trailers(error: Option<&EtcdError>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    let ok = HeaderValue::from_static("0");
    let code = error.map_or(ok, |error| (error.code as i32).into());
    trailers.insert(const { HeaderName::from_static("grpc-status") }, code);
    if let Some(error) = error {
        let message = utf8_percent_encode(&error.message, ESCAPED_IN_MESSAGE)
            .to_string()
            .try_into()
            .expect("percent-encoded text is printable ASCII");
        trailers.insert("grpc-message", message);
    }
    trailers
}
