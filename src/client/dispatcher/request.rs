//! A request in the dispatcher's queue, and its present *attempt*: one sending of it to one node.

use std::mem::take;
use std::time::Duration;

use raft_model::Time;
use raft_wire::ReplyBody;

use crate::reopening::Bond;
use crate::run::Run;
use crate::{Ask, Failure};

/// A request that hasn't ended. `T` is the caller's tag, which comes back with the outcome.
#[derive(Debug)]
pub(super) struct Request<T> {
    /// Its number on the wire. It is never sent twice on a connection without a reply in between.
    pub(super) id: u64,
    /// What is asked, its deadline, and what earlier attempts have shown.
    pub(super) run: Run,
    /// The attempt in flight. `None` while the request waits to be sent, or sent again.
    pub(super) sent: Option<Sent>,
    /// The parts of a long answer that this attempt has got so far. Only a request that the leader executes,
    /// for Redis or etcd, collects them.
    pub(super) partial_answer: Vec<u8>,
    pub(super) tag: T,
}

/// A change of a pipeline that was left out at the end of its session.
#[derive(Debug)]
pub(crate) struct LeftOut<T> {
    pub(crate) tag: T,
    pub(crate) ask: Ask,
    pub(crate) bond: Bond,
    pub(crate) failure: Failure,
}

/// An attempt that awaits its reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) at: Time,
    /// How long the node may be silent before the attempt times out.
    pub(super) attempt_timeout: Duration,
}

impl<T> Request<T> {
    pub(super) const fn is_in_flight(&self) -> bool {
        self.sent.is_some()
    }

    /// When its attempt times out, or the request itself if it has none.
    pub(super) fn times_out_at(&self, last_reply_at: Time) -> Time {
        let Some(sent) = self.sent else { return self.run.deadline };
        // A node that answers other requests isn't silent. But an attempt has a last moment even then.
        let silent_since = sent.at.max(last_reply_at);
        (silent_since + sent.attempt_timeout).min(self.run.last_moment())
    }

    /// Whether this reply is a part that makes the answer too long to be joined.
    pub(super) fn is_outgrown_by(&self, body: &ReplyBody) -> bool {
        let ReplyBody::Part { answer, .. } = body else { return false };
        self.partial_answer.len() + answer.len() > self.run.max_joined_bytes
    }

    /// Joins the parts of an executed request's answer, and returns `None` while more are to come. Any other
    /// reply is returned as it is.
    pub(super) fn join_parts(&mut self, mut body: ReplyBody) -> Option<ReplyBody> {
        match &mut body {
            ReplyBody::Part { answer, .. } if self.run.ask.is_executed() => {
                self.partial_answer.extend_from_slice(answer);
                return None;
            }
            // The final reply has the last part.
            ReplyBody::Done { answer, .. } | ReplyBody::Answer { answer, .. }
                if !self.partial_answer.is_empty() =>
            {
                self.partial_answer.extend_from_slice(answer);
                *answer = take(&mut self.partial_answer).into();
            }
            _ => {}
        }
        Some(body)
    }
}
