//! The ways in which a command can end without its normal reply.
//!
//! A *call* is a single command, a script or a transaction.
//!
//! | Variant | Can a script catch it? | The earlier changes of the call |
//! |---|---|---|
//! | `Stop::Error` | yes | are kept, as in Redis |
//! | `Stop::Refused` | yes | are rolled back, unless a script catches it and then succeeds |
//! | `Stop::Halt` | no | are always rolled back |

use super::parts::LongReply;
use super::{Mistake, Reply, Wait};

pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The reply if the nodes have no memory for more data, in the words of Redis.
pub const MEMORY_FULL: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The reply if the leader's volume has no room for more data.
pub const VOLUME_FULL: &str =
    "OOM the leader's disk is too small for more data: delete keys, or enlarge the volume";

/// The reply if the node has no memory for executing a call, or for its reply.
pub const NO_MEMORY: &str =
    "OOM the command needs more memory than the node has left (MaxMemory); nothing was done";

/// The reply if the user may not do that, in the words of Redis.
pub const NOT_PERMITTED: &str =
    "NOPERM this user has no permissions to access one of the keys used as arguments";

/// How a node explains [`NOT_PERMITTED`] to the operator.
pub const DENIAL_REASON: &str =
    "a Redis command or script uses a key or channel without permission";

pub(super) type Result<T = Reply> = std::result::Result<T, Stop>;

/// Why a command has returned early.
#[derive(Debug)]
pub(super) enum Stop {
    /// An error that Redis would also return, such as `WRONGTYPE`. Earlier changes of the call are kept.
    Error(Reply),
    /// Redis would accept this command, but the cluster doesn't support it: its key is too long, for
    /// example. A script can catch the error with `redis.pcall` and continue. If the error ends the
    /// call instead, it becomes a [`Halt::Limit`], and the whole call is rolled back.
    Refused(Reply),
    /// A blocking command, such as `BLPOP`, has found no element, so its client must wait.
    Wait(Box<Wait>),
    /// A read outside transactions and scripts has succeeded, and its reply will be encoded in parts.
    Long(Box<LongReply>),
    /// The whole call is aborted and rolled back.
    Halt(Halt),
}

/// Why a whole call is aborted and rolled back. No script can catch this.
#[derive(Clone, PartialEq, Debug)]
pub enum Halt {
    /// The call fails with this reply, usually at a limit such as `MaxValueSize` or `MaxScriptTime`. Code
    /// that was written for Redis doesn't expect to stop there, so it must not be left half done.
    Limit(Reply),
    /// The user lacks the permission for a key or channel.
    Denied,
    /// The batch has used up its budget of work, reply bytes or changes. The executor retries the call if
    /// it can give it a larger budget. Otherwise the text completes the error "the command ...".
    Exhausted(&'static str),
    /// The batch has used up the memory that the node has given it. As after `Exhausted`, the call may get
    /// another attempt. Otherwise its reply is [`NO_MEMORY`].
    NoMemory,
    /// A read has found a key that has expired since the last entry. The read is retried after the next
    /// entry, which makes the expiry final on all nodes.
    Expired,
}

impl Stop {
    pub(super) const WRONG_TYPE: Stop =
        Stop::Error(Reply::Error(std::borrow::Cow::Borrowed(WRONG_TYPE)));

    /// An error with the code `ERR`.
    pub(super) fn error(text: impl std::fmt::Display) -> Stop {
        Stop::Error(Reply::error(text))
    }
}

impl From<Mistake> for Stop {
    fn from(mistake: Mistake) -> Stop {
        if mistake.is_limit() { Stop::Refused(mistake.into()) } else { Stop::Error(mistake.into()) }
    }
}

impl From<Halt> for Stop {
    fn from(halt: Halt) -> Stop {
        Stop::Halt(halt)
    }
}
