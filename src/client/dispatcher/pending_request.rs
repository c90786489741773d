//! A request in the dispatcher's queue, and its present *attempt*: one sending of it to one node.

use std::mem::take;
use std::time::Duration;

use raft_model::Time;
use raft_wire::ReplyBody;

use crate::request_tracker::RequestTracker;
use crate::session_reopen::SessionDependency;
use crate::{ClientError, ClientRequest};

/// A request that hasn't ended. `T` is the caller's tag, which comes back with the outcome.
#[derive(Debug)]
pub(super) struct PendingRequest<T> {
    /// Its number on the wire. It is never sent twice on a connection without a reply in between.
    pub(super) id: u64,
    /// What is asked, its deadline, and what earlier attempts have shown.
    pub(super) tracker: RequestTracker,
    /// The attempt in flight. `None` while the request waits to be sent, or sent again.
    pub(super) attempt: Option<InFlightAttempt>,
    /// The parts of a long answer that this attempt has got so far. Only a request that the leader executes,
    /// for Redis or etcd, collects them.
    pub(super) partial_response: Vec<u8>,
    pub(super) tag: T,
}

/// A change of a pipeline that was left out at the end of its session.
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
    /// How long the node may be silent before the attempt times out.
    pub(super) attempt_timeout: Duration,
}

impl<T> PendingRequest<T> {
    pub(super) const fn is_in_flight(&self) -> bool {
        self.attempt.is_some()
    }

    /// When its attempt times out, or the request itself if it has none.
    pub(super) fn timeout_at(&self, last_reply_at: Time) -> Time {
        let Some(attempt) = self.attempt else { return self.tracker.deadline };
        // A node that answers other requests isn't silent. But an attempt has a last moment even then.
        let idle_since = attempt.sent_at.max(last_reply_at);
        (idle_since + attempt.attempt_timeout).min(self.tracker.hard_deadline())
    }

    /// Whether this reply is a part that makes the answer too long to be joined.
    pub(super) fn exceeds_join_limit(&self, body: &ReplyBody) -> bool {
        let ReplyBody::Part { answer, .. } = body else { return false };
        self.partial_response.len() + answer.len() > self.tracker.max_joined_bytes
    }

    /// Joins the parts of an executed request's answer, and returns `None` while more are to come. Any other
    /// reply is returned as it is.
    pub(super) fn join_parts(&mut self, mut body: ReplyBody) -> Option<ReplyBody> {
        match &mut body {
            ReplyBody::Part { answer, .. } if self.tracker.request.is_executed() => {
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
