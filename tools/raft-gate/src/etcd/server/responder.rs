//! Converts the result of an etcd call into an HTTP response, in gRPC or JSON.
//!
//! Each call has one [`Responder`], and consumes it with a method such as `unary`, `plain`,
//! `stream` or `error`. The encoded bytes count against the gate's memory budget until hyper has
//! sent them, and the client must read them within a time limit.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use prost::Message;
use raft_commands::etcd::error::{Code, EtcdError, TIMED_OUT};

use super::connection::{ClientConnection, TimeLimitGuard};
use super::{MAX_BUFFERED_RANGE_BYTES, MAX_SMALL_MESSAGE_BYTES, Protocol, grpc, json};
use crate::etcd::api::{MessageStream, UserIdentity};
use crate::etcd::errors::invalid_response_error;
use crate::etcd::json_codec::JsonCodec;
use crate::etcd::messages::RangeResponse;
use crate::etcd::quota::Permit;
use crate::etcd::range::{EncodedRange, RangeRemainder};

/// The error that ends a waiting call when the gate shuts down. Clients then try another gate.
pub(super) const STOPPED: EtcdError = EtcdError {
    code: Code::Unavailable,
    message: std::borrow::Cow::Borrowed("etcdserver: server stopped"),
    login_reason: None,
};

/// [`ClientConnection::start_time_limit`] or [`ClientConnection::start_lenient_time_limit`].
type StartTimeLimit = fn(&ClientConnection) -> TimeLimitGuard;

pub(super) type ResponseBody = UnsyncBoxBody<Bytes, Infallible>;
pub(super) type HttpResponse = hyper::Response<ResponseBody>;

/// The sending half of a call.
pub(super) struct Responder {
    pub(super) conn: Arc<ClientConnection>,
    pub(super) user: UserIdentity,
    pub(super) protocol: Protocol,
    /// The memory reserved for the open call. `None` if the budget is exhausted or the whole
    /// connection is rejected; the call is then rejected.
    pub(super) permit: Option<Permit>,
}

/// The owner of bytes that were given to hyper. hyper drops it when it has sent them, which releases their
/// memory and stops their time limit.
struct TrackedBytes<B, G> {
    bytes: B,
    /// A [`SendGuard`], or an `Arc` of one.
    _guard: G,
}

/// The resources that a message holds until it has been sent completely.
struct SendGuard {
    /// A permit for the message's memory, or for one streamed range.
    _permit: Permit,
    _time_limit: TimeLimitGuard,
}

impl<B: AsRef<[u8]>, G> AsRef<[u8]> for TrackedBytes<B, G> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl Responder {
    /// Responds to a unary call.
    pub(super) fn unary<Resp: Message + JsonCodec>(
        self,
        result: Result<Resp, EtcdError>,
    ) -> HttpResponse {
        if self.protocol == Protocol::Json {
            return self.plain(json::CONTENT_TYPE, result.map(|result| json::encode(&result)));
        }
        let message = result.and_then(|result| {
            self.track_bytes(grpc::encode(&result), ClientConnection::start_time_limit)
        });
        self.grpc_message(message.map(|bytes| [bytes]))
    }

    /// Responds to a Range call whose result has only partly arrived from the node. Uses
    /// `stream_range` if possible, and otherwise reads the rest for `buffered_range`.
    pub(super) async fn long_range(self, mut range: EncodedRange) -> HttpResponse {
        if self.protocol == Protocol::Grpc
            && let Some(permit) = self.conn.shared.streamed_ranges.try_acquire()
        {
            return self.stream_range(range, permit);
        }
        // JSON needs the complete response. So does gRPC while slow clients hold all streaming
        // permits.
        match self.read_range_to_end(&mut range).await {
            Ok(()) => self.buffered_range(range),
            Err(error) => self.error(&error),
        }
    }

    /// Reads the rest of a range into memory, if the budget allows it.
    async fn read_range_to_end(&self, range: &mut EncodedRange) -> Result<(), EtcdError> {
        if range.payload_len() > MAX_BUFFERED_RANGE_BYTES {
            // When the client retries, a streaming permit may be available.
            if self.protocol == Protocol::Grpc {
                return Err(TIMED_OUT);
            }
            let max_mib = MAX_BUFFERED_RANGE_BYTES >> 20;
            let message =
                format!("a JSON response can have at most {max_mib} MiB: use limit, or gRPC");
            return Err(EtcdError::new(Code::ResourceExhausted, message));
        }
        let _memory_permit =
            self.conn.shared.reserve_memory(range.payload_len()).ok_or(TIMED_OUT)?;
        range.read_to_end().await.map_err(|_| TIMED_OUT)
    }

    /// Forwards one gRPC message as it arrives. hyper polls for the next part only when it has sent
    /// most of the previous one.
    fn stream_range(self, range: EncodedRange, permit: Permit) -> HttpResponse {
        let prefix = grpc::encode_head(&range.head, range.payload_len());
        let received = stream::iter([prefix.into(), range.received]);
        // All parts share one time limit. Otherwise a slow client could hold the node's memory for hours.
        let guard =
            Arc::new(SendGuard { _permit: permit, _time_limit: self.conn.start_time_limit() });
        let track =
            move |bytes| Bytes::from_owner(TrackedBytes { bytes, _guard: Arc::clone(&guard) });
        let remainder =
            stream::unfold((self, range.remainder), |(responder, mut remainder)| async move {
                let part = responder.next_part(&mut remainder).await?;
                Some((part, (responder, remainder)))
            });
        let data = received.chain(remainder).map(track).map(Frame::data);
        let trailers = stream::iter([Frame::trailers(grpc::status_trailers(None))]);
        streaming_response(grpc::CONTENT_TYPE, data.chain(trailers))
    }

    /// Returns the next part of a partly sent message. If the node fails, this closes the
    /// connection and never returns.
    async fn next_part(&self, remainder: &mut RangeRemainder) -> Option<Bytes> {
        let cause = match remainder.next_part().await {
            Ok(part) => return part,
            Err(cause) => cause,
        };
        // If a stream ends in the middle of a message, Go's gRPC ignores the status and reports an
        // error that no client retries. Every client treats a lost connection as `Unavailable`, as
        // when an etcd member dies.
        self.record_error(&TIMED_OUT);
        self.conn.abort(&cause);
        pending().await
    }

    /// Responds to a Range call whose result has arrived completely. For gRPC, the fields after the
    /// header are forwarded without being decoded.
    pub(super) fn buffered_range(self, range: EncodedRange) -> HttpResponse {
        let EncodedRange { head, received: payload, .. } = range;
        if self.protocol == Protocol::Json {
            let payload = RangeResponse::decode(payload).map_err(|_| invalid_response_error());
            return self
                .unary(payload.map(|payload| RangeResponse { header: head.header, ..payload }));
        }
        let prefix = grpc::encode_head(&head, payload.len());
        // `payload` is a slice of a buffer that it shares with other responses from the node. A
        // small payload is copied, so that it doesn't keep that whole buffer alive.
        if payload.len() <= MAX_SMALL_MESSAGE_BYTES {
            let message = self
                .track_bytes([&prefix[..], &payload].concat(), ClientConnection::start_time_limit);
            return self.grpc_message(message.map(|bytes| [bytes]));
        }
        let payload = self.track_bytes(payload, ClientConnection::start_time_limit);
        self.grpc_message(payload.map(|payload| [prefix.into(), payload]))
    }

    /// Builds a gRPC response with one message, which consists of `chunks`.
    fn grpc_message<const N: usize>(self, chunks: Result<[Bytes; N], EtcdError>) -> HttpResponse {
        match chunks {
            Ok(chunks) => {
                let trailers =
                    std::iter::once_with(|| Frame::trailers(grpc::status_trailers(None)));
                let frames = chunks.into_iter().map(Frame::data).chain(trailers);
                streaming_response(grpc::CONTENT_TYPE, stream::iter(frames))
            }
            Err(error) => self.error(&error),
        }
    }

    /// Responds with a plain HTTP body of known length.
    pub(super) fn plain(
        self,
        content_type: &'static str,
        body: Result<Vec<u8>, EtcdError>,
    ) -> HttpResponse {
        match body.and_then(|body| self.track_bytes(body, ClientConnection::start_time_limit)) {
            Ok(bytes) => build_response(content_type, Full::new(bytes).boxed_unsync()),
            Err(error) => self.error(&error),
        }
    }

    pub(super) fn error(self, error: &EtcdError) -> HttpResponse {
        self.error_with(error, json::encode_error)
    }

    /// Responds with an error. `encode_json` builds the body for a JSON client.
    pub(super) fn error_with(
        self,
        error: &EtcdError,
        encode_json: fn(&EtcdError) -> Vec<u8>,
    ) -> HttpResponse {
        self.record_error(error);
        if self.protocol == Protocol::Grpc {
            return grpc_error(error);
        }
        let body = Full::from(encode_json(error)).boxed_unsync();
        let mut response = build_response(json::CONTENT_TYPE, body);
        *response.status_mut() = json::http_status(error);
        response
    }

    /// Returns a future that resolves to [`STOPPED`] when the gate starts to shut down.
    pub(super) fn shutdown_error(&self) -> impl Future<Output = EtcdError> + use<> {
        self.conn.shared.shutdown_signal().map(|()| STOPPED)
    }

    /// Forwards the messages, and yields the error [`STOPPED`] when the gate starts to shut down.
    pub(super) fn until_shutdown<Resp: 'static>(
        &self,
        mut messages: MessageStream<Resp>,
    ) -> MessageStream<Resp> {
        let mut shutdown = self.conn.shared.shutdown_signal().boxed().fuse();
        let forwarded = stream::poll_fn(move |context| match shutdown.poll_unpin(context) {
            Poll::Ready(()) => Poll::Ready(Some(Err(STOPPED))),
            Poll::Pending => messages.poll_next_unpin(context),
        });
        forwarded.boxed()
    }

    /// Responds with a stream of messages, up to the first error. Each message gets its own frame,
    /// since JSON clients parse each chunk separately.
    pub(super) fn stream<Resp: Message + JsonCodec + 'static>(
        self,
        messages: MessageStream<Resp>,
    ) -> HttpResponse {
        let content_type = match self.protocol {
            Protocol::Grpc => grpc::CONTENT_TYPE,
            Protocol::Json => json::CONTENT_TYPE,
        };
        // The state is `None` after the last frame.
        let next_frame = |state: Option<(Responder, MessageStream<Resp>)>| async move {
            let (responder, mut messages) = state?;
            let error = match messages.next().await {
                Some(message) => {
                    match message.and_then(|message| responder.encode_streamed(&message)) {
                        Ok(bytes) => {
                            return Some((Frame::data(bytes), Some((responder, messages))));
                        }
                        Err(error) => Some(error),
                    }
                }
                None => None,
            };
            Some((responder.last_frame(error)?, None))
        };
        streaming_response(content_type, stream::unfold(Some((self, messages)), next_frame).fuse())
    }

    fn encode_streamed(&self, message: &(impl Message + JsonCodec)) -> Result<Bytes, EtcdError> {
        match self.protocol {
            // An exceeded time limit closes the connection, which a gRPC stream shares with other
            // calls. So its limit is lenient: it applies only while the gate is low on memory.
            Protocol::Grpc => {
                self.track_bytes(grpc::encode(message), ClientConnection::start_lenient_time_limit)
            }
            Protocol::Json => {
                self.track_bytes(json::encode_streamed(message), ClientConnection::start_time_limit)
            }
        }
    }

    /// The frame that ends a stream, if it needs one.
    fn last_frame(self, error: Option<EtcdError>) -> Option<Frame<Bytes>> {
        if let Some(error) = &error {
            self.record_error(error);
        }
        match self.protocol {
            Protocol::Grpc => Some(Frame::trailers(grpc::status_trailers(error.as_ref()))),
            Protocol::Json => {
                // A shutdown sends no error: JSON clients reconnect when a stream simply ends.
                let error = error.filter(|error| *error != STOPPED)?;
                Some(Frame::data(json::encode_streamed_error(&error).into()))
            }
        }
    }

    /// Wraps bytes for hyper. Until they are sent, they count against the gate's memory, and the client's time
    /// limit runs.
    fn track_bytes(
        &self,
        bytes: impl AsRef<[u8]> + Send + 'static,
        start_time_limit: StartTimeLimit,
    ) -> Result<Bytes, EtcdError> {
        // The call has been executed, and `TOO_MANY_REQUESTS` would imply that it had no effect.
        // `TIMED_OUT` leaves the outcome open.
        let permit = self.conn.shared.reserve_memory(bytes.as_ref().len()).ok_or(TIMED_OUT)?;
        let time_limit = start_time_limit(&self.conn);
        let guard = SendGuard { _permit: permit, _time_limit: time_limit };
        Ok(Bytes::from_owner(TrackedBytes { bytes, _guard: guard }))
    }

    fn record_error(&self, error: &EtcdError) {
        self.conn.shared.api.audit_denial(&self.user, self.conn.client_addr, error);
        self.conn.shared.metrics.errors.fetch_add(1, Ordering::Relaxed);
    }
}

/// Builds a gRPC response that consists only of a status.
pub(super) fn grpc_error(error: &EtcdError) -> HttpResponse {
    let mut response = build_response(grpc::CONTENT_TYPE, ResponseBody::default());
    response.headers_mut().extend(grpc::status_trailers(Some(error)));
    response
}

pub(super) fn static_response(content_type: &'static str, body: &'static str) -> HttpResponse {
    build_response(content_type, Full::new(Bytes::from_static(body.as_bytes())).boxed_unsync())
}

fn build_response(content_type: &'static str, body: ResponseBody) -> HttpResponse {
    let mut response = HttpResponse::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn streaming_response(
    content_type: &'static str,
    frames: impl Stream<Item = Frame<Bytes>> + Send + 'static,
) -> HttpResponse {
    build_response(content_type, StreamBody::new(frames.map(Ok)).boxed_unsync())
}
