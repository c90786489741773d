//! The commands that read and change keys: how they are read from a request, and what they do.
//!
//! A command is carried out in one of two ways. Most changes are one step of a transaction, which
//! the cluster decides ([`direct()`]). The others need to see keys first: they are executed here on
//! what was read ([`execute()`]), and the result is committed if nobody changed these keys meanwhile.

mod direct;
mod docs;
mod execute;
mod expiry;
mod parse;
mod range;
mod subcommand;
mod table;
mod view;
mod words;

use bytes::Bytes;

use crate::redis::resp::Reply;

pub(crate) use direct::{Direct, Told, direct};
pub(crate) use docs::docs;
pub(crate) use execute::{check_offset, execute};
pub(crate) use expiry::Expiry;
pub(crate) use parse::parse;
pub(crate) use subcommand::{help, subcommand};
pub(crate) use table::{COMMANDS, Entry, VERSION, VERSION_NUMBER, find};
pub(crate) use view::{Missing, PendingWrite, ReadSet, Record, View, WriteSet};
pub(crate) use words::{Database, Mistake, QUOTED_BYTES, Words, quoted};

/// A command that reads or changes keys, or could stand between such commands, checked and complete.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Command {
    Get {
        key: Bytes,
    },
    MultiGet {
        keys: Vec<Bytes>,
    },
    Set(Set),
    GetDelete {
        key: Bytes,
    },
    GetExpire {
        key: Bytes,
        expiry: Option<Expiry>,
    },
    MultiSet {
        pairs: Vec<(Bytes, Bytes)>,
    },
    /// Sets all keys if none of them exists.
    MultiSetAbsent {
        pairs: Vec<(Bytes, Bytes)>,
    },
    Append {
        key: Bytes,
        value: Bytes,
    },
    Length {
        key: Bytes,
    },
    GetRange {
        key: Bytes,
        start: i64,
        end: i64,
    },
    SetRange {
        key: Bytes,
        offset: usize,
        value: Bytes,
    },
    Increment {
        key: Bytes,
        by: i64,
    },
    Delete {
        keys: Vec<Bytes>,
    },
    DeleteIf {
        key: Bytes,
        condition: Condition,
    },
    Exists {
        keys: Vec<Bytes>,
    },
    Type {
        key: Bytes,
    },
    Expire {
        key: Bytes,
        expiry: Expiry,
        only: Only,
    },
    TimeToLive {
        key: Bytes,
        unit: Unit,
        is_date: bool,
    },
    Persist {
        key: Bytes,
    },
    Rename {
        from: Bytes,
        to: Bytes,
        /// Whether the new name may be that of another key, which is then gone.
        replaces: bool,
    },
    /// The index of the entry that wrote the key: a fencing token for who holds it as a lock.
    Token {
        key: Bytes,
        /// Answers only if the key has this value, so that nobody takes the token of another holder.
        value: Option<Bytes>,
    },
    /// The time of the wall clock.
    Time,
    /// One that needs no key, as `PING`, or a mistaken one of a transaction: this is the reply.
    Answer(Reply),
}

/// `SET` and its older forms.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Set {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) condition: Condition,
    pub(crate) expiry: Expiry,
    pub(crate) answer: SetAnswer,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SetAnswer {
    /// `OK`, or nothing if the condition didn't hold.
    Done,
    /// 1, or 0 if the condition didn't hold.
    Number,
    /// The value before, whether the condition held or not.
    Old,
}

/// What must hold for a key to be changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    None,
    Absent,
    Present,
    /// The key has this value.
    Equal(Bytes),
    /// The key has another value, or none.
    NotEqual(Bytes),
}

impl Condition {
    /// The length of the value that is compared.
    fn bytes(&self) -> usize {
        match self {
            Condition::Equal(value) | Condition::NotEqual(value) => value.len(),
            Condition::None | Condition::Absent | Condition::Present => 0,
        }
    }

    /// Whether it holds for a key with this value.
    pub(crate) fn holds(&self, value: Option<&Bytes>) -> bool {
        match self {
            Condition::None => true,
            Condition::Absent => value.is_none(),
            Condition::Present => value.is_some(),
            Condition::Equal(expected) => value == Some(expected),
            Condition::NotEqual(unwanted) => value != Some(unwanted),
        }
    }
}

/// When `EXPIRE` changes the time to live.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Only {
    pub(crate) if_permanent: bool,
    pub(crate) if_expiring: bool,
    pub(crate) if_later: bool,
    pub(crate) if_earlier: bool,
}

/// The unit of times in a request or reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unit {
    Seconds,
    Milliseconds,
}

impl Command {
    /// The keys whose state the command depends on.
    pub(crate) fn keys(&self) -> Vec<Bytes> {
        match self {
            Command::MultiGet { keys } | Command::Delete { keys } | Command::Exists { keys } => {
                keys.clone()
            }
            Command::MultiSetAbsent { pairs } => pairs.iter().map(|(key, _)| key.clone()).collect(),
            Command::MultiSet { .. } | Command::Time | Command::Answer(_) => Vec::new(),
            Command::Rename { from, to, .. } => vec![from.clone(), to.clone()],
            Command::Set(set) => vec![set.key.clone()],
            Command::Get { key }
            | Command::GetDelete { key }
            | Command::GetExpire { key, .. }
            | Command::Append { key, .. }
            | Command::Length { key }
            | Command::GetRange { key, .. }
            | Command::SetRange { key, .. }
            | Command::Increment { key, .. }
            | Command::DeleteIf { key, .. }
            | Command::Type { key }
            | Command::Expire { key, .. }
            | Command::TimeToLive { key, .. }
            | Command::Persist { key }
            | Command::Token { key, .. } => vec![key.clone()],
        }
    }

    /// How many steps or comparisons the command needs in a transaction, whichever are more, and
    /// about how many bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        const STEP_BYTES: usize = 32;
        match self {
            Command::MultiSet { pairs } | Command::MultiSetAbsent { pairs } => {
                let bytes = |(key, value): &(Bytes, Bytes)| key.len() + value.len() + STEP_BYTES;
                (pairs.len(), pairs.iter().map(bytes).sum())
            }
            Command::Delete { keys } => {
                (keys.len(), keys.iter().map(|key| key.len() + STEP_BYTES).sum())
            }
            Command::Set(Set { key, value, condition, .. }) => {
                (1, key.len() + value.len() + condition.bytes() + STEP_BYTES)
            }
            Command::DeleteIf { key, condition } => (1, key.len() + condition.bytes() + STEP_BYTES),
            Command::Time => (0, STEP_BYTES),
            Command::Answer(reply) => (0, reply.bytes() + STEP_BYTES),
            other => {
                let key = other.keys().first().map_or(0, Bytes::len);
                (1, key + other.longest_value() + STEP_BYTES)
            }
        }
    }

    /// The length of the longest value that the command brings.
    pub(crate) fn longest_value(&self) -> usize {
        match self {
            Command::Set(Set { value, .. })
            | Command::Append { value, .. }
            | Command::SetRange { value, .. } => value.len(),
            Command::MultiSet { pairs } | Command::MultiSetAbsent { pairs } => {
                pairs.iter().map(|(_, value)| value.len()).max().unwrap_or(0)
            }
            _ => 0,
        }
    }
}
