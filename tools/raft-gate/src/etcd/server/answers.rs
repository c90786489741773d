//! Writes the answer to a call.

use std::convert::Infallible;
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
use raft_node::etcd::problem::{Code, Problem, TIMED_OUT};

use super::connection::Peer;
use super::{Protocol, SHORT_MESSAGE_BYTES, grpc, json};
use crate::etcd::api::{Messages, User};
use crate::etcd::failure::unreadable;
use crate::etcd::fields::Json;
use crate::etcd::messages::{Headed, RangeResponse};
use crate::etcd::quota::Permit;

/// How a call that waits ends when the gate stops. Clients then try another gate.
pub(super) const STOPPED: Problem = Problem {
    code: Code::Unavailable,
    text: std::borrow::Cow::Borrowed("etcdserver: server stopped"),
};

/// [`Peer::deadline`] or [`Peer::lenient_deadline`].
type Deadline = fn(&Peer) -> Option<Permit>;
pub(super) type Body = UnsyncBoxBody<Bytes, Infallible>;
pub(super) type Response = hyper::Response<Body>;

/// The direction of a call from the gate to the client.
pub(super) struct Answers {
    pub(super) peer: Arc<Peer>,
    pub(super) user: User,
    pub(super) protocol: Protocol,
    /// The memory of the call. `None` if there are too many calls.
    pub(super) permit: Option<Permit>,
}

/// Bytes that hyper drops when it has sent them. That frees their memory, and meets their deadline.
struct Unsent<B> {
    bytes: B,
    _memory: Permit,
    _deadline: Option<Permit>,
}

impl<B: AsRef<[u8]>> AsRef<[u8]> for Unsent<B> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl Answers {
    /// The answer of a call that has only one.
    pub(super) fn only<A: Message + Json>(self, answer: Result<A, Problem>) -> Response {
        if self.protocol == Protocol::Json {
            return self.page(json::CONTENT_TYPE, answer.map(|answer| json::encode(&answer)));
        }
        let message = answer.and_then(|answer| self.unsent(grpc::encode(&answer), Peer::deadline));
        self.message(message.map(|bytes| [bytes]))
    }

    /// The same for a range, whose fields after the header are encoded. gRPC passes them on as they are.
    pub(super) fn range(self, answer: Result<(Headed, Bytes), Problem>) -> Response {
        let (headed, rest) = match answer {
            Ok(answer) => answer,
            Err(problem) => return self.error(&problem),
        };
        if self.protocol == Protocol::Json {
            let rest = RangeResponse::decode(rest).map_err(|_| unreadable());
            return self.only(rest.map(|rest| RangeResponse { header: headed.header, ..rest }));
        }
        let start = grpc::encode_start(&headed, rest.len());
        // A short answer is copied. Otherwise it would keep alive the buffer that it shares with others.
        if rest.len() <= SHORT_MESSAGE_BYTES {
            let message = self.unsent([&start[..], &rest].concat(), Peer::deadline);
            return self.message(message.map(|bytes| [bytes]));
        }
        let rest = self.unsent(rest, Peer::deadline);
        self.message(rest.map(|rest| [start.into(), rest]))
    }

    /// An answer of gRPC with one message, which has these pieces.
    fn message<const N: usize>(self, pieces: Result<[Bytes; N], Problem>) -> Response {
        match pieces {
            Ok(pieces) => {
                let end = std::iter::once_with(|| Frame::trailers(grpc::status(None)));
                let frames = pieces.into_iter().map(Frame::data).chain(end);
                streamed(grpc::CONTENT_TYPE, stream::iter(frames))
            }
            Err(problem) => self.error(&problem),
        }
    }

    /// An answer with a known length.
    pub(super) fn page(self, kind: &'static str, page: Result<Vec<u8>, Problem>) -> Response {
        match page.and_then(|page| self.unsent(page, Peer::deadline)) {
            Ok(bytes) => response(kind, Full::new(bytes).boxed_unsync()),
            Err(problem) => self.error(&problem),
        }
    }

    pub(super) fn error(self, problem: &Problem) -> Response {
        self.error_as(problem, json::error)
    }

    /// An error that has this form in JSON.
    pub(super) fn error_as(self, problem: &Problem, form: fn(&Problem) -> Vec<u8>) -> Response {
        self.count_error(problem);
        if self.protocol == Protocol::Grpc {
            return grpc_error(problem);
        }
        let body = Full::from(form(problem)).boxed_unsync();
        let mut response = response(json::CONTENT_TYPE, body);
        *response.status_mut() = json::status(problem);
        response
    }

    /// Gives the error for streams when the gate begins to stop.
    pub(super) fn stop(&self) -> impl Future<Output = Problem> + use<> {
        self.peer.shared.stopping().map(|()| STOPPED)
    }

    /// The messages, until the gate stops.
    pub(super) fn until_stop<A: 'static>(&self, mut messages: Messages<A>) -> Messages<A> {
        let mut stopping = self.peer.shared.stopping().boxed().fuse();
        let next = stream::poll_fn(move |context| match stopping.poll_unpin(context) {
            Poll::Ready(()) => Poll::Ready(Some(Err(STOPPED))),
            Poll::Pending => messages.poll_next_unpin(context),
        });
        next.boxed()
    }

    /// Sends each message in a frame of its own, since clients of the JSON API parse each chunk alone.
    pub(super) fn all<A: Message + Json + 'static>(self, messages: Messages<A>) -> Response {
        let kind = match self.protocol {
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
        streamed(kind, stream::unfold(Some((self, messages)), next_frame).fuse())
    }

    fn encode_streamed(&self, message: &(impl Message + Json)) -> Result<Bytes, Problem> {
        match self.protocol {
            Protocol::Grpc => self.unsent(grpc::encode(message), Peer::lenient_deadline),
            Protocol::Json => self.unsent(json::encode_streamed(message), Peer::deadline),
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

    /// Counts the bytes as memory, and gives the client a deadline to read them.
    fn unsent(
        &self,
        bytes: impl AsRef<[u8]> + Send + 'static,
        deadline: Deadline,
    ) -> Result<Bytes, Problem> {
        // Unlike `BUSY`, this error says that the call may have taken effect.
        let memory = self.peer.shared.reserve(bytes.as_ref().len()).ok_or(TIMED_OUT)?;
        Ok(Bytes::from_owner(Unsent { bytes, _memory: memory, _deadline: deadline(&self.peer) }))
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

pub(super) fn fixed_page(kind: &'static str, page: &'static str) -> Response {
    response(kind, Full::new(Bytes::from_static(page.as_bytes())).boxed_unsync())
}

fn response(kind: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn streamed(
    kind: &'static str,
    frames: impl Stream<Item = Frame<Bytes>> + Send + 'static,
) -> Response {
    response(kind, StreamBody::new(frames.map(Ok)).boxed_unsync())
}
