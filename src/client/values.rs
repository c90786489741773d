//! The results of calls: answers of the state machine that own their bytes.

use std::fmt;

use raft_model::{Index, LogTime};
use raft_state::kv::{self, CommandRejection, EventKind, Expiry, PreviousState, Response};

use super::WriteResponse;

/// The value of a key, and when it was written.
#[derive(Clone, PartialEq, Eq)]
pub struct Value {
    /// The value itself.
    pub value: Vec<u8>,
    /// How often the key was written since it was created.
    pub version: u64,
    /// The entry that wrote the key last.
    pub mod_index: Index,
}

impl From<kv::Item<'_>> for Value {
    fn from(item: kv::Item<'_>) -> Value {
        Value { value: item.value.to_vec(), version: item.version, mod_index: item.mod_index }
    }
}

/// The result of a compare-and-swap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SwapResult {
    /// The key was as expected and has the new value.
    Swapped {
        /// The key's new version.
        version: u64,
    },
    /// The key doesn't exist; nothing was changed.
    Absent,
    /// The key has this value; nothing was changed.
    Other(Value),
    /// The key has a value that is too long to be returned; nothing was changed.
    Longer {
        /// The length of the value.
        length: u32,
        /// The key's version.
        version: u64,
        /// The entry that wrote the key last.
        mod_index: Index,
    },
}

impl From<PreviousState<'_>> for SwapResult {
    fn from(state: PreviousState<'_>) -> SwapResult {
        match state {
            PreviousState::Absent => SwapResult::Absent,
            PreviousState::Value(item) => SwapResult::Other(item.into()),
            PreviousState::Longer { length, version, mod_index } => {
                SwapResult::Longer { length, version, mod_index }
            }
        }
    }
}

/// What a step of a transaction found at a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StepResult {
    /// The key doesn't exist.
    Absent,
    /// The key has this value.
    Value(Value),
    /// The key has a value that is too long to be returned.
    Longer {
        /// The length of the value.
        length: u32,
        /// The key's version.
        version: u64,
        /// The entry that wrote the key last.
        mod_index: Index,
    },
}

impl From<PreviousState<'_>> for StepResult {
    fn from(state: PreviousState<'_>) -> StepResult {
        match state {
            PreviousState::Absent => StepResult::Absent,
            PreviousState::Value(item) => StepResult::Value(item.into()),
            PreviousState::Longer { length, version, mod_index } => {
                StepResult::Longer { length, version, mod_index }
            }
        }
    }
}

/// How long a key lives.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyExpiry {
    /// The key doesn't expire.
    Permanent,
    /// The key expires at this log time. [`ReadResponse::log_time`](super::ReadResponse::log_time) is the present
    /// one.
    Until(LogTime),
    /// The key lives as long as the session of this name.
    WithSession(Vec<u8>),
}

impl From<Expiry<'_>> for KeyExpiry {
    fn from(expiry: Expiry<'_>) -> KeyExpiry {
        match expiry {
            Expiry::Never => KeyExpiry::Permanent,
            Expiry::At(time) => KeyExpiry::Until(time),
            Expiry::WithSession(name) => KeyExpiry::WithSession(name.to_vec()),
        }
    }
}

/// The result of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransactionResult {
    /// Whether all comparisons held. If so, the first list of steps was carried out, otherwise the
    /// second.
    pub matched: bool,
    /// The result of each step of that list. Those of nested transactions are left out, see
    /// [`Client::transact_and`](super::Client::transact_and).
    pub answers: Vec<WriteResult>,
}

impl TransactionResult {
    /// Reads the answer to a transaction; `None` if it is the answer to something else.
    pub(super) fn from_response(response: &Response<'_>) -> Option<TransactionResult> {
        let Response::Transacted { matched, answers } = response else { return None };
        let is_nested = |response: &&Response<'_>| {
            matches!(response, Response::Transacted { .. } | Response::Refused(_))
        };
        let steps = answers.iter().filter(|response| !is_nested(response));
        let answers = steps.map(WriteResult::from_response).collect::<Option<_>>()?;
        Some(TransactionResult { matched: *matched, answers })
    }
}

/// The outcome of a number in a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SequenceOutcome {
    /// Nobody can tell: the cluster doesn't remember the session, or the client has said that it no
    /// longer waits for this number.
    Forgotten,
    /// No change with this number was applied. One may still be on its way. To be certain, send the
    /// same command again with the same number.
    NotDone,
    /// The state machine refused the command, for good.
    Refused(CommandRejection),
    /// The command was applied.
    Done(WriteResponse<CommandResult>),
}

/// The result of a command that has a number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandResult {
    /// A change of one key.
    Changed(WriteResult),
    /// A transaction.
    Transacted(TransactionResult),
}

impl SequenceOutcome {
    /// Returns `None` if it contains an answer that doesn't belong to a change.
    pub(super) fn from_response(outcome: &kv::SequenceOutcome<'_>) -> Option<SequenceOutcome> {
        let kv::SequenceOutcome::Done { id, answer } = outcome else {
            return Some(match outcome {
                kv::SequenceOutcome::Forgotten => SequenceOutcome::Forgotten,
                _ => SequenceOutcome::NotDone,
            });
        };
        let answer = match Response::decode(answer).ok()? {
            // The command was applied, but its reply was too long to be remembered.
            Response::Refused(CommandRejection::NumberForgotten { .. }) => {
                return Some(SequenceOutcome::Forgotten);
            }
            Response::Refused(rejection) => return Some(SequenceOutcome::Refused(rejection)),
            answer @ Response::Transacted { .. } => {
                CommandResult::Transacted(TransactionResult::from_response(&answer)?)
            }
            answer => CommandResult::Changed(WriteResult::from_response(&answer)?),
        };
        Some(SequenceOutcome::Done(WriteResponse { id: *id, answer }))
    }
}

/// The result of an increment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IncrementResult {
    /// The new number.
    pub value: i64,
    /// The key's new version.
    pub version: u64,
}

/// A page of keys.
#[derive(Clone, PartialEq, Eq)]
pub struct Page {
    /// The keys, in order.
    pub records: Vec<Record>,
    /// Where the next page begins; `None` after the last one.
    pub cursor: Option<Vec<u8>>,
}

impl Page {
    /// Reads the answer to a scan; `None` if it is the answer to something else.
    pub(super) fn from_response(response: &Response<'_>) -> Option<Page> {
        let Response::Page { items, cursor } = response else { return None };
        let records = items.iter().copied().map(Into::into).collect();
        Some(Page { records, cursor: cursor.map(<[u8]>::to_vec) })
    }
}

/// A key of a page.
#[derive(Clone, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Vec<u8>,
    /// Its value; `None` if only keys were asked for.
    pub value: Option<Vec<u8>>,
    /// How often the key was written since it was created.
    pub version: u64,
    /// The entry that wrote the key last.
    pub mod_index: Index,
}

impl From<kv::PageItem<'_>> for Record {
    fn from(item: kv::PageItem<'_>) -> Record {
        Record {
            key: item.key.to_vec(),
            value: item.value.map(<[u8]>::to_vec),
            version: item.version,
            mod_index: item.mod_index,
        }
    }
}

/// Changes that a watch reports together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchBatch {
    /// The changes, in the order of the log.
    pub events: Vec<KeyEvent>,
    /// All changes up to this entry were reported. If the next entry has too many changes for one
    /// reply, `events` ends with the first of them.
    pub through: Index,
}

/// A change of a watched key.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyEvent {
    /// The entry that made it.
    pub index: Index,
    /// The key.
    pub key: Vec<u8>,
    /// What happened to a key.
    pub kind: KeyEventKind,
}

/// What has happened to a key.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyEventKind {
    /// It was written.
    Put {
        /// The key's version: how often it was written since it was created.
        version: u64,
        /// Its value.
        value: Vec<u8>,
    },
    /// It was deleted.
    Deleted,
    /// It expired, or the session that it lived with ended.
    Expired,
}

impl From<kv::Event<'_>> for KeyEvent {
    fn from(event: kv::Event<'_>) -> KeyEvent {
        let kind = match event.kind {
            EventKind::Put { version, value } => {
                KeyEventKind::Put { version, value: value.into_owned() }
            }
            EventKind::Deleted => KeyEventKind::Deleted,
            EventKind::Expired => KeyEventKind::Expired,
        };
        KeyEvent { index: event.index, key: event.key.to_vec(), kind }
    }
}

/// What a detailed [`Watch`](super::Watch) tells of a key that was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyDetails {
    /// The entry that created the key, or [`UNKNOWN_CREATION`](raft_state::kv::UNKNOWN_CREATION).
    pub created: Index,
    /// How long the key lives. `None` if the write has left that as it was: an increment or a
    /// [`Replace`](raft_state::kv::Action::Replace) of a key that existed.
    pub life: Option<KeyExpiry>,
}

/// The details of several changes, one for each. They are `None` for a key that wasn't written.
pub type EventDetails = Vec<Option<KeyDetails>>;

impl From<kv::WriteDetails<'_>> for KeyDetails {
    fn from(details: kv::WriteDetails<'_>) -> KeyDetails {
        KeyDetails { created: details.created, life: details.end.map(KeyExpiry::from) }
    }
}

/// The result of a change of any kind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteResult {
    /// The key was written.
    Put {
        /// The key's new version.
        version: u64,
    },
    /// The key was deleted.
    Deleted {
        /// Whether the key existed.
        existed: bool,
    },
    /// The result of a compare-and-swap.
    Swap(SwapResult),
    /// The number in the key was incremented.
    Incremented(IncrementResult),
    /// The lifetime of the key was set.
    LifetimeSet {
        /// Whether the key exists.
        existed: bool,
    },
    /// What a step of a transaction found.
    Found(StepResult),
}

impl WriteResult {
    /// Reads the answer to a change; `None` if it is the answer to something else.
    pub(super) fn from_response(response: &Response<'_>) -> Option<WriteResult> {
        Some(match response {
            Response::Put { version } => WriteResult::Put { version: *version },
            Response::Deleted { existed } => WriteResult::Deleted { existed: *existed },
            Response::Swapped { version } => {
                WriteResult::Swap(SwapResult::Swapped { version: *version })
            }
            Response::NotSwapped(state) => WriteResult::Swap(SwapResult::from(*state)),
            Response::Incremented { value, version } => {
                WriteResult::Incremented(IncrementResult { value: *value, version: *version })
            }
            Response::LifetimeSet { existed } => WriteResult::LifetimeSet { existed: *existed },
            Response::Found(state) => WriteResult::Found(StepResult::from(*state)),
            _ => return None,
        })
    }
}

/// Shows keys and values as text, with escapes for bytes that aren't printable.
struct EscapedBytes<'a>(&'a [u8]);

impl fmt::Debug for EscapedBytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Value")
            .field("value", &EscapedBytes(&self.value))
            .field("version", &self.version)
            .field("mod_index", &self.mod_index)
            .finish()
    }
}

impl fmt::Debug for KeyExpiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyExpiry::Permanent => f.write_str("Permanent"),
            KeyExpiry::Until(time) => f.debug_tuple("Until").field(time).finish(),
            KeyExpiry::WithSession(name) => {
                f.debug_tuple("WithSession").field(&EscapedBytes(name)).finish()
            }
        }
    }
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Page")
            .field("records", &self.records)
            .field("cursor", &self.cursor.as_deref().map(EscapedBytes))
            .finish()
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("key", &EscapedBytes(&self.key))
            .field("value", &self.value.as_deref().map(EscapedBytes))
            .field("version", &self.version)
            .field("mod_index", &self.mod_index)
            .finish()
    }
}

impl fmt::Debug for KeyEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyEvent")
            .field("index", &self.index)
            .field("key", &EscapedBytes(&self.key))
            .field("kind", &self.kind)
            .finish()
    }
}

impl fmt::Debug for KeyEventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyEventKind::Put { version, value } => f
                .debug_struct("Put")
                .field("version", version)
                .field("value", &EscapedBytes(value))
                .finish(),
            KeyEventKind::Deleted => f.write_str("Deleted"),
            KeyEventKind::Expired => f.write_str("Expired"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_formats_keys_and_values_as_text() {
        let value = Value { value: b"hello\n".to_vec(), version: 3, mod_index: Index(7) };
        assert_eq!(format!("{value:?}"), r#"Value { value: "hello\n", version: 3, mod_index: 7 }"#);
        let record = Record { key: b"a b".to_vec(), value: None, version: 1, mod_index: Index(2) };
        assert!(format!("{record:?}").starts_with(r#"Record { key: "a b", value: None"#));
        let kind = KeyEventKind::Put { version: 1, value: vec![0xff] };
        let event = KeyEvent { index: Index(9), key: b"lamp".to_vec(), kind };
        let text = format!("{event:?}");
        assert!(text.contains(r#"key: "lamp""#) && text.contains(r#"value: "\xff""#), "{text}");
    }
}
