//! Turns the result of a call into an HTTP response, in gRPC or JSON.
//!
//! Each call has one [`Answers`], and consumes it with a method such as `single`, `page`, `stream` or `error`.
//! The encoded bytes count against the gate's memory until hyper has sent them, and the client has a time
//! limit for reading them.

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
use raft_commands::etcd::problem::{Code, Problem, TIMED_OUT};

use super::connection::{Peer, TimeLimit};
use super::{MAX_WHOLE_RANGE_BYTES, Protocol, SHORT_MESSAGE_BYTES, grpc, json};
use crate::etcd::api::{Messages, User};
use crate::etcd::failure::unreadable;
use crate::etcd::fields::Json;
use crate::etcd::messages::RangeResponse;
use crate::etcd::quota::Permit;
use crate::etcd::range::{Missing, Range};

/// How a call that waits ends when the gate stops. Clients then try another gate.
pub(super) const STOPPED: Problem = Problem {
    code: Code::Unavailable,
    text: std::borrow::Cow::Borrowed("etcdserver: server stopped"),
};

/// [`Peer::start_time_limit`] or [`Peer::start_lenient_time_limit`].
type StartTimeLimit = fn(&Peer) -> TimeLimit;

pub(super) type Body = UnsyncBoxBody<Bytes, Infallible>;
pub(super) type Response = hyper::Response<Body>;

/// The direction of a call from the gate to the client.
pub(super) struct Answers {
    pub(super) peer: Arc<Peer>,
    pub(super) user: User,
    pub(super) protocol: Protocol,
    /// The memory that the open call counts as. `None` if the gate has none left, or refuses the whole
    /// connection; the call is then refused.
    pub(super) permit: Option<Permit>,
}

/// The owner of bytes that were given to hyper. hyper drops it when it has sent them, which releases their
/// memory and stops their time limit.
struct Unsent<B, H> {
    bytes: B,
    /// A [`Held`], or a share in one.
    _held: H,
}

/// What a message holds until all of it is sent.
struct Held {
    /// For its memory, or for one of the ranges that are passed on in parts.
    _permit: Permit,
    _time_limit: TimeLimit,
}

impl<B: AsRef<[u8]>, H> AsRef<[u8]> for Unsent<B, H> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl Answers {
    /// Answers a unary call.
    pub(super) fn single<A: Message + Json>(self, answer: Result<A, Problem>) -> Response {
        if self.protocol == Protocol::Json {
            return self.page(json::CONTENT_TYPE, answer.map(|answer| json::encode(&answer)));
        }
        let message =
            answer.and_then(|answer| self.track(grpc::encode(&answer), Peer::start_time_limit));
        self.grpc_message(message.map(|bytes| [bytes]))
    }

    /// Answers a Range call whose response has arrived only in part.
    pub(super) async fn long_range(self, mut range: Range) -> Response {
        if self.protocol == Protocol::Grpc
            && let Some(permit) = self.peer.shared.ranges_in_parts.take()
        {
            return self.range_in_parts(range, permit);
        }
        // JSON needs the whole response. So does gRPC while slow clients have all permits.
        match self.complete(&mut range).await {
            Ok(()) => self.whole_range(range),
            Err(problem) => self.error(&problem),
        }
    }

    /// Reads the rest of a range into memory, if there is enough.
    async fn complete(&self, range: &mut Range) -> Result<(), Problem> {
        if range.field_bytes() > MAX_WHOLE_RANGE_BYTES {
            // At its next attempt, the client may get it in parts.
            if self.protocol == Protocol::Grpc {
                return Err(TIMED_OUT);
            }
            let mebibytes = MAX_WHOLE_RANGE_BYTES >> 20;
            let text = format!("an answer in JSON has at most {mebibytes} MiB: use limit, or gRPC");
            return Err(Problem::new(Code::ResourceExhausted, text));
        }
        let _memory = self.peer.shared.reserve(range.field_bytes()).ok_or(TIMED_OUT)?;
        range.complete().await.map_err(|_| TIMED_OUT)
    }

    /// Sends one gRPC message while it arrives. hyper asks for a part only when it has sent most of the last one.
    fn range_in_parts(self, range: Range, permit: Permit) -> Response {
        let start = grpc::encode_start(&range.headed, range.field_bytes());
        let arrived = stream::iter([start.into(), range.arrived]);
        // All parts share one time limit. Otherwise a slow client could hold the node's memory for hours.
        let held = Arc::new(Held { _permit: permit, _time_limit: self.peer.start_time_limit() });
        let track = move |bytes| Bytes::from_owner(Unsent { bytes, _held: Arc::clone(&held) });
        let missing = stream::unfold((self, range.missing), |(answers, mut missing)| async move {
            let part = answers.next_part(&mut missing).await?;
            Some((part, (answers, missing)))
        });
        let data = arrived.chain(missing).map(track).map(Frame::data);
        let end = stream::iter([Frame::trailers(grpc::status(None))]);
        streamed(grpc::CONTENT_TYPE, data.chain(end))
    }

    /// The next part of a message that has begun. If the node fails, this closes the connection and never returns.
    async fn next_part(&self, missing: &mut Missing) -> Option<Bytes> {
        let cause = match missing.next().await {
            Ok(part) => return part,
            Err(cause) => cause,
        };
        // If a stream ends within a message, Go's gRPC ignores the status, and reports an error that nobody retries.
        // A lost connection is `Unavailable` to every client, as when a member of etcd dies.
        self.count_error(&TIMED_OUT);
        self.peer.break_off(&cause);
        pending().await
    }

    /// Answers a Range call whose whole response has arrived. A gRPC client gets the fields after the header
    /// without their being decoded.
    pub(super) fn whole_range(self, range: Range) -> Response {
        let Range { headed, arrived: rest, .. } = range;
        if self.protocol == Protocol::Json {
            let rest = RangeResponse::decode(rest).map_err(|_| unreadable());
            return self.single(rest.map(|rest| RangeResponse { header: headed.header, ..rest }));
        }
        let start = grpc::encode_start(&headed, rest.len());
        // `rest` is a slice of a buffer that it shares with other answers of the node. A short one is copied,
        // so that it doesn't keep that whole buffer alive.
        if rest.len() <= SHORT_MESSAGE_BYTES {
            let message = self.track([&start[..], &rest].concat(), Peer::start_time_limit);
            return self.grpc_message(message.map(|bytes| [bytes]));
        }
        let rest = self.track(rest, Peer::start_time_limit);
        self.grpc_message(rest.map(|rest| [start.into(), rest]))
    }

    /// An answer of gRPC with one message, which has these pieces.
    fn grpc_message<const N: usize>(self, pieces: Result<[Bytes; N], Problem>) -> Response {
        match pieces {
            Ok(pieces) => {
                let end = std::iter::once_with(|| Frame::trailers(grpc::status(None)));
                let frames = pieces.into_iter().map(Frame::data).chain(end);
                streamed(grpc::CONTENT_TYPE, stream::iter(frames))
            }
            Err(problem) => self.error(&problem),
        }
    }

    /// Answers with a plain HTTP body of a known length.
    pub(super) fn page(
        self,
        content_type: &'static str,
        page: Result<Vec<u8>, Problem>,
    ) -> Response {
        match page.and_then(|page| self.track(page, Peer::start_time_limit)) {
            Ok(bytes) => response(content_type, Full::new(bytes).boxed_unsync()),
            Err(problem) => self.error(&problem),
        }
    }

    pub(super) fn error(self, problem: &Problem) -> Response {
        self.error_as(problem, json::error)
    }

    /// Answers with an error. `encode_json` writes its body if the client speaks JSON.
    pub(super) fn error_as(
        self,
        problem: &Problem,
        encode_json: fn(&Problem) -> Vec<u8>,
    ) -> Response {
        self.count_error(problem);
        if self.protocol == Protocol::Grpc {
            return grpc_error(problem);
        }
        let body = Full::from(encode_json(problem)).boxed_unsync();
        let mut response = response(json::CONTENT_TYPE, body);
        *response.status_mut() = json::status(problem);
        response
    }

    /// A future that resolves to [`STOPPED`] when the gate begins to stop.
    pub(super) fn stop(&self) -> impl Future<Output = Problem> + use<> {
        self.peer.shared.stopping().map(|()| STOPPED)
    }

    /// Passes the messages on, and yields the error [`STOPPED`] when the gate begins to stop.
    pub(super) fn until_stop<A: 'static>(&self, mut messages: Messages<A>) -> Messages<A> {
        let mut stopping = self.peer.shared.stopping().boxed().fuse();
        let next = stream::poll_fn(move |context| match stopping.poll_unpin(context) {
            Poll::Ready(()) => Poll::Ready(Some(Err(STOPPED))),
            Poll::Pending => messages.poll_next_unpin(context),
        });
        next.boxed()
    }

    /// Answers with a stream of messages, up to the first error. Each message gets a frame of its own, since
    /// clients of the JSON API parse each chunk alone.
    pub(super) fn stream<A: Message + Json + 'static>(self, messages: Messages<A>) -> Response {
        let content_type = match self.protocol {
            Protocol::Grpc => grpc::CONTENT_TYPE,
            Protocol::Json => json::CONTENT_TYPE,
        };
        // The state is `None` after the last frame.
        let next_frame = |state: Option<(Answers, Messages<A>)>| async move {
            let (answers, mut messages) = state?;
            let problem = match messages.next().await {
                Some(message) => {
                    match message.and_then(|message| answers.encode_streamed(&message)) {
                        Ok(bytes) => return Some((Frame::data(bytes), Some((answers, messages)))),
                        Err(problem) => Some(problem),
                    }
                }
                None => None,
            };
            Some((answers.last_frame(problem)?, None))
        };
        streamed(content_type, stream::unfold(Some((self, messages)), next_frame).fuse())
    }

    fn encode_streamed(&self, message: &(impl Message + Json)) -> Result<Bytes, Problem> {
        match self.protocol {
            // An exceeded time limit closes the connection, which a gRPC stream shares with other calls.
            Protocol::Grpc => self.track(grpc::encode(message), Peer::start_lenient_time_limit),
            Protocol::Json => self.track(json::encode_streamed(message), Peer::start_time_limit),
        }
    }

    /// The frame that ends a stream, if it needs one.
    fn last_frame(self, problem: Option<Problem>) -> Option<Frame<Bytes>> {
        if let Some(problem) = &problem {
            self.count_error(problem);
        }
        match self.protocol {
            Protocol::Grpc => Some(Frame::trailers(grpc::status(problem.as_ref()))),
            Protocol::Json => {
                // A stop sends no error: clients of the JSON API reconnect when a stream just ends.
                let problem = problem.filter(|problem| *problem != STOPPED)?;
                Some(Frame::data(json::streamed_error(&problem).into()))
            }
        }
    }

    /// Wraps bytes for hyper. Until they are sent, they count against the gate's memory, and the client's time
    /// limit runs.
    fn track(
        &self,
        bytes: impl AsRef<[u8]> + Send + 'static,
        start_time_limit: StartTimeLimit,
    ) -> Result<Bytes, Problem> {
        // The call has run, and `BUSY` would tell the client that it had no effect. `TIMED_OUT` leaves that
        // open.
        let memory = self.peer.shared.reserve(bytes.as_ref().len()).ok_or(TIMED_OUT)?;
        let time_limit = start_time_limit(&self.peer);
        let held = Held { _permit: memory, _time_limit: time_limit };
        Ok(Bytes::from_owner(Unsent { bytes, _held: held }))
    }

    fn count_error(&self, problem: &Problem) {
        self.peer.shared.api.note_refusal(&self.user, self.peer.address, problem);
        self.peer.shared.metrics.errors.fetch_add(1, Ordering::Relaxed);
    }
}

/// An answer of gRPC that has only a status.
pub(super) fn grpc_error(problem: &Problem) -> Response {
    let mut response = response(grpc::CONTENT_TYPE, Body::default());
    response.headers_mut().extend(grpc::status(Some(problem)));
    response
}

pub(super) fn fixed_page(content_type: &'static str, page: &'static str) -> Response {
    response(content_type, Full::new(Bytes::from_static(page.as_bytes())).boxed_unsync())
}

fn response(content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn streamed(
    content_type: &'static str,
    frames: impl Stream<Item = Frame<Bytes>> + Send + 'static,
) -> Response {
    response(content_type, StreamBody::new(frames.map(Ok)).boxed_unsync())
}
