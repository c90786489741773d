//! Why a command ends without its result.

use super::{Mistake, Reply, Wait};

pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The reply if the nodes have no memory for more data, in the words of Redis.
pub const MEMORY_FULL: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The reply if the user may not do that, in the words of Redis.
pub const NOT_PERMITTED: &str =
    "NOPERM this user has no permissions to access one of the keys used as arguments";

/// The same for the operator.
pub const DENIAL_REASON: &str =
    "a Redis command or script uses a key or channel without permission";

pub(super) type Result<T = Reply> = std::result::Result<T, Stop>;

#[derive(Debug)]
pub(super) enum Stop {
    /// An error that Redis has, too. What was changed before it stays.
    Error(Reply),
    /// An error where Redis would go on, such as a key that the cluster can't hold. A script may catch
    /// it. Otherwise nothing is done.
    Refused(Reply),
    /// The command found nothing, and its client waits.
    Wait(Box<Wait>),
    Halt(Halt),
}

/// Why a command, or its whole transaction or script, has no effect. No script can catch it.
#[derive(Clone, PartialEq, Debug)]
pub enum Halt {
    /// It has met a limit that Redis doesn't have. Its author couldn't expect that, so none of its changes
    /// may stay. This is the reply.
    Limit(Reply),
    /// The user lacks a right.
    Denied,
    /// It takes more work, or makes a longer reply or entry, than is left.
    Exhausted(&'static str),
    /// A read has met a key that has expired, and must wait for the entry that deletes it.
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
