//! The ways in which a command can finish without its normal reply.
//!
//! A *call* is a single command, a script or a transaction. Calls arrive in batches, and the calls
//! of a batch share one budget.
//!
//! | Variant | Can a script catch it? | The call's earlier writes |
//! |---|---|---|
//! | `CommandError::Redis` | yes | are kept, as in Redis |
//! | `CommandError::Unsupported` | yes | are rolled back, unless a script catches it and succeeds |
//! | `CommandError::Abort` | no | are always rolled back |

use super::chunked::LongReply;
use super::{ArgError, Reply, WaitCondition};

pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The reply if the nodes have no memory for more data. The wording is that of Redis.
pub const MEMORY_FULL: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The reply if the leader's volume has no space for more data.
pub const VOLUME_FULL: &str =
    "OOM the leader's disk is too small for more data: delete keys, or enlarge the volume";

/// The reply if the node has no memory for executing a call, or for its reply.
pub const NO_MEMORY: &str =
    "OOM the command needs more memory than the node has left (MaxMemory); nothing was done";

/// The reply if the user lacks a permission. The wording is that of Redis.
pub const NOT_PERMITTED: &str =
    "NOPERM this user has no permissions to access one of the keys used as arguments";

/// How a node explains [`NOT_PERMITTED`] to the operator.
pub const DENIAL_REASON: &str =
    "a Redis command or script uses a key or channel without permission";

pub(super) type Result<T = Reply> = std::result::Result<T, CommandError>;

/// Why a command returned early. `Blocked` and `ChunkedReply` are not failures, but propagate in
/// the same way.
#[derive(Debug)]
pub(super) enum CommandError {
    /// An error that Redis would also return, such as `WRONGTYPE`. The call's earlier writes are
    /// kept.
    Redis(Reply),
    /// Redis would accept this command, but the cluster doesn't support it: its key is too long,
    /// for example. A script can catch the error with `redis.pcall` and continue. If the error ends
    /// the call instead, it becomes an [`AbortError::WithReply`], and the whole call is rolled
    /// back.
    Unsupported(Reply),
    /// A blocking command, such as `BLPOP`, has found no element, so its client must wait.
    Blocked(Box<WaitCondition>),
    /// A read outside transactions and scripts has succeeded, and its reply will be encoded in
    /// chunks.
    ChunkedReply(Box<LongReply>),
    /// The whole call is aborted and rolled back.
    Abort(AbortError),
}

/// Why a whole call is aborted and rolled back. No script can catch this.
#[derive(Clone, PartialEq, Debug)]
pub enum AbortError {
    /// The call fails with this reply, usually at a limit such as `MaxValueSize` or `MaxScriptTime`. Code
    /// that was written for Redis doesn't expect to stop there, so it must not be left half done.
    WithReply(Reply),
    /// The user lacks the permission for a key or channel.
    PermissionDenied,
    /// The batch has used up its budget of work, reply bytes or changes. The executor retries the call if
    /// it can give it a larger budget. Otherwise the text completes the error "the command ...".
    BudgetExhausted(&'static str),
    /// The batch has used up the memory that the node granted it. As with `BudgetExhausted`, the
    /// call may be retried. Otherwise its reply is [`NO_MEMORY`].
    OutOfMemory,
    /// A read has found a key that has expired since the last log entry. The read is retried after
    /// the next entry, which makes the expiry final on all nodes.
    PendingExpiry,
}

impl CommandError {
    pub(super) const WRONG_TYPE: CommandError =
        CommandError::Redis(Reply::Error(std::borrow::Cow::Borrowed(WRONG_TYPE)));

    /// Creates an error with the generic code `ERR`.
    pub(super) fn generic(message: impl std::fmt::Display) -> CommandError {
        CommandError::Redis(Reply::error(message))
    }
}

impl From<ArgError> for CommandError {
    fn from(error: ArgError) -> CommandError {
        if error.is_cluster_limit() {
            CommandError::Unsupported(error.into())
        } else {
            CommandError::Redis(error.into())
        }
    }
}

impl From<AbortError> for CommandError {
    fn from(error: AbortError) -> CommandError {
        CommandError::Abort(error)
    }
}
