//! Message framing and status handling for one gRPC call on an HTTP/2 connection.
//!
//! Each message has a prefix: a one-byte compression flag, and a four-byte big-endian length. The
//! status is in the trailers, or in the headers if the call has no messages.

use std::fmt;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request};
use percent_encoding::percent_decode;
use prost::Message;
use tokio::runtime::Handle;

/// The maximum size of a received message.
pub(super) const MAX_MESSAGE_BYTES: usize = 32 << 20;

const PREFIX_BYTES: usize = 5;
const NOT_COMPRESSED: u8 = 0;

// Values of the header `grpc-status`.
const STATUS_OK: &[u8] = b"0";
const STATUS_DEADLINE_EXCEEDED: &[u8] = b"4";
const STATUS_UNAVAILABLE: &[u8] = b"14";
const STATUS_UNAUTHENTICATED: &[u8] = b"16";

/// Why a call has failed.
#[derive(Debug)]
pub(super) enum RpcError {
    /// A retry on a new connection, with a new login, may succeed.
    Transient(String),
    /// A retry would fail again.
    Permanent(String),
    /// A message is longer than [`MAX_MESSAGE_BYTES`].
    TooLarge,
}

pub(super) fn transient_error(error: impl fmt::Display) -> RpcError {
    RpcError::Transient(error.to_string())
}

/// Runs a future, and returns `None` if it doesn't complete within `timeout`.
pub(super) fn block_on_with_timeout<T>(
    runtime: &Handle,
    timeout: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    runtime.block_on(async { tokio::time::timeout(timeout, future).await.ok() })
}

/// A call in progress.
pub(super) struct GrpcStream {
    runtime: Handle,
    request_body: SendStream<Bytes>,
    response: ResponseFuture,
    /// `None` until the headers of the response have arrived.
    response_body: Option<RecvStream>,
    /// Received bytes that haven't been decoded yet.
    buffer: BytesMut,
}

impl GrpcStream {
    /// Sends the headers of the call.
    pub(super) fn open(
        mut connection: SendRequest<Bytes>,
        headers: Request<()>,
        runtime: Handle,
    ) -> Result<GrpcStream, RpcError> {
        let end_of_stream = false;
        let (response, request_body) =
            connection.send_request(headers, end_of_stream).map_err(transient_error)?;
        Ok(GrpcStream {
            runtime,
            request_body,
            response,
            response_body: None,
            buffer: BytesMut::new(),
        })
    }

    /// Sends a message. More may follow.
    pub(super) fn send(&mut self, message: &impl Message) -> Result<(), RpcError> {
        let end_of_stream = false;
        self.request_body.send_data(encode_frame(message), end_of_stream).map_err(transient_error)
    }

    /// Sends the last message, and closes the request stream.
    pub(super) fn send_last(&mut self, message: &impl Message) -> Result<(), RpcError> {
        let end_of_stream = true;
        self.request_body.send_data(encode_frame(message), end_of_stream).map_err(transient_error)
    }

    /// Returns the next message, or `None` if it hasn't arrived within `timeout`.
    pub(super) fn receive<M: Message + Default>(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<M>, RpcError> {
        let runtime = self.runtime.clone();
        let Some(result) = block_on_with_timeout(&runtime, timeout, self.next_message()) else {
            return Ok(None);
        };
        let message = M::decode(result?).map_err(|error| RpcError::Permanent(error.to_string()))?;
        Ok(Some(message))
    }

    /// Cancel safe: a timeout at any `await` loses nothing, since all state is in `self`.
    async fn next_message(&mut self) -> Result<Bytes, RpcError> {
        let body = match &mut self.response_body {
            Some(body) => body,
            None => {
                let response = (&mut self.response).await.map_err(transient_error)?;
                check_status(response.headers())?;
                self.response_body.insert(response.into_body())
            }
        };
        loop {
            if let Some(message) = take_message(&mut self.buffer)? {
                return Ok(message);
            }
            let Some(chunk) = body.data().await else {
                let trailers = body.trailers().await.map_err(transient_error)?;
                check_status(&trailers.unwrap_or_default())?;
                return Err(transient_error("it has ended the call"));
            };
            let chunk = chunk.map_err(transient_error)?;
            // Reopen the flow-control window by the bytes consumed.
            body.flow_control().release_capacity(chunk.len()).map_err(transient_error)?;
            self.buffer.extend_from_slice(&chunk);
        }
    }
}

/// Encodes a message with its prefix.
fn encode_frame(message: &impl Message) -> Bytes {
    let encoded = message.encode_to_vec();
    let length = (encoded.len() as u32).to_be_bytes();
    [&[NOT_COMPRESSED][..], &length, &encoded].concat().into()
}

/// Removes the first message from the buffer, if all of it has arrived.
fn take_message(buffer: &mut BytesMut) -> Result<Option<Bytes>, RpcError> {
    let Some(&[_is_compressed, length @ ..]) = buffer.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_MESSAGE_BYTES {
        return Err(RpcError::TooLarge);
    }
    if buffer.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    buffer.advance(PREFIX_BYTES);
    Ok(Some(buffer.split_to(length).freeze()))
}

/// Fails if these headers or trailers have a status other than OK.
fn check_status(headers: &HeaderMap) -> Result<(), RpcError> {
    let header = |name| headers.get(name).map(HeaderValue::as_bytes);
    let encoded_message = header("grpc-message").unwrap_or_default();
    let message = percent_decode(encoded_message).decode_utf8_lossy().into_owned();
    match header("grpc-status") {
        None | Some(STATUS_OK) => Ok(()),
        Some(STATUS_DEADLINE_EXCEEDED | STATUS_UNAVAILABLE) => Err(RpcError::Transient(message)),
        // The token has expired, or predates a change to etcd's users. Authenticating again fixes
        // that.
        Some(STATUS_UNAUTHENTICATED) => Err(RpcError::Transient(message)),
        Some(_) if message.contains("revision of auth store is old") => {
            Err(RpcError::Transient(message))
        }
        Some(_) => Err(RpcError::Permanent(message)),
    }
}
