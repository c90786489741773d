//! A request in the dispatcher's queue, and its current attempt.

use std::mem::take;
use std::time::Duration;

use raft_model::Time;
use raft_wire::ReplyBody;

use crate::request::tracker::RequestTracker;
use crate::session::reopen::SessionDependency;
use crate::{ClientError, ClientRequest};

/// A request that hasn't completed. `T` is the caller's tag, which is returned with the outcome.
#[derive(Debug)]
pub(super) struct PendingRequest<T> {
    /// The request id on the wire. It is never sent twice on a connection without a reply in
    /// between.
    pub(super) id: u64,
    /// The request itself, its deadline, and the results of earlier attempts.
    pub(super) tracker: RequestTracker,
    /// The attempt in flight. `None` while the request waits to be sent or resent.
    pub(super) attempt: Option<InFlightAttempt>,
    /// The parts of a large response that this attempt has received so far. Only Redis and etcd
    /// requests buffer them.
    pub(super) partial_response: Vec<u8>,
    pub(super) tag: T,
}

/// A pipelined write that had no effect because its session had ended.
#[derive(Debug)]
pub(crate) struct OrphanedWrite<T> {
    pub(crate) tag: T,
    pub(crate) request: ClientRequest,
    pub(crate) dependency: SessionDependency,
    pub(crate) error: ClientError,
}

/// An attempt that awaits its reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct InFlightAttempt {
    pub(super) sent_at: Time,
    /// How long the node may be unresponsive before the attempt times out.
    pub(super) attempt_timeout: Duration,
}

impl<T> PendingRequest<T> {
    pub(super) const fn is_in_flight(&self) -> bool {
        self.attempt.is_some()
    }

    /// When the in-flight attempt times out, or the request's deadline if there is no such attempt.
    pub(super) fn timeout_at(&self, last_reply_at: Time) -> Time {
        let Some(attempt) = self.attempt else { return self.tracker.send_deadline() };
        // Replies to other requests show that the node is responsive, but the hard deadline still
        // applies.
        let idle_since = attempt.sent_at.max(last_reply_at);
        (idle_since + attempt.attempt_timeout).min(self.tracker.hard_deadline())
    }

    /// Whether `body` is a part that makes the response too large to buffer.
    pub(super) fn exceeds_join_limit(&self, body: &ReplyBody) -> bool {
        let ReplyBody::Part { answer, .. } = body else { return false };
        self.partial_response.len() + answer.len() > self.tracker.limits.max_buffered_bytes
    }

    /// Joins the parts of a Redis or etcd response, and returns `None` while more are expected. Any
    /// other reply is returned unchanged.
    pub(super) fn join_parts(&mut self, mut body: ReplyBody) -> Option<ReplyBody> {
        match &mut body {
            ReplyBody::Part { answer, .. } if self.tracker.request.is_redis_or_etcd() => {
                self.partial_response.extend_from_slice(answer);
                return None;
            }
            // The final reply has the last part.
            ReplyBody::Done { answer, .. } | ReplyBody::Answer { answer, .. }
                if !self.partial_response.is_empty() =>
            {
                self.partial_response.extend_from_slice(answer);
                *answer = take(&mut self.partial_response).into();
            }
            _ => {}
        }
        Some(body)
    }
}
