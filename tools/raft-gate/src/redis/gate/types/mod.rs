//! The values that the components pass to each other.

mod batch;
mod errors;
mod job;

use raft_commands::redis::{ArgError, Reply};
use raft_model::Time;
use raft_state::kv::UserQuery;

pub(crate) use self::batch::{Batch, BatchCommand, BatchItem, BatchKind, BatchWeight, ReplySource};
pub(crate) use self::errors::{
    Denial, NO_SCRIPT, NOT_LOGGED_IN, behind_others_reply, error_reply, login_required_reply,
    rest_of_pipeline_reply, timed_out_reply,
};
pub(crate) use self::job::{
    BlockingCall, CallJob, Continuation, LocalCommand, QueueId, TrackingMode, TrackingOptions,
    find_cacheable,
};
use super::users::UserId;

/// A request to send to the cluster.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all work is a batch")]
pub(crate) enum WorkItem {
    Batch(Batch),
    /// A lookup of the tokens with which clients are logging in.
    Logins(LoginBatch),
}

/// Identifies a connection. `slot`, the index in `Clients`, is reused after the connection
/// closes. `serial` is never reused, so a late reply can't reach the wrong client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct ClientId {
    pub(crate) slot: usize,
    pub(crate) serial: u64,
}

/// The reply to a command, or an argument error to send to the client.
pub(crate) type ReplyResult = Result<Reply, ArgError>;

/// The clients that are logging in, and a query with their tokens in the same order. Any further
/// tokens in it are those of earlier logins, which are checked again.
#[derive(Debug)]
pub(crate) struct LoginBatch {
    pub(crate) clients: Vec<ClientId>,
    pub(crate) query: UserQuery,
    pub(crate) deadline: Time,
}

/// The result of a command handler. The error is sent to the client.
pub(crate) type HandlerResult = Result<Disposition, ArgError>;

/// What a command handler has done with a request.
pub(crate) enum Disposition {
    /// The reply is available immediately.
    Reply(Reply),
    /// The request is on its way to the cluster, or its reply has already been sent.
    Started,
    /// The request must wait until the earlier commands have completed.
    Deferred,
}

impl WorkItem {
    /// When the oldest command of this item times out.
    pub(crate) const fn deadline(&self) -> Time {
        match self {
            WorkItem::Batch(batch) => batch.deadline,
            WorkItem::Logins(logins) => logins.deadline,
        }
    }

    /// The user on whose behalf the work is sent.
    pub(crate) const fn user(&self) -> UserId {
        match self {
            WorkItem::Batch(batch) => batch.user,
            WorkItem::Logins(_) => UserId::GATE,
        }
    }
}

impl From<Reply> for Disposition {
    fn from(reply: Reply) -> Disposition {
        Disposition::Reply(reply)
    }
}
