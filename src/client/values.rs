//! The result types of client calls: owned versions of the state machine's borrowed responses.

use std::fmt;

use raft_model::{Index, LogTime};
use raft_state::kv::{self, CommandRejection, EventKind, Expiry, PreviousState, Response};

use super::WriteResponse;

/// The value of a key, with its version metadata.
#[derive(Clone, PartialEq, Eq)]
pub struct Value {
    /// The value itself.
    pub value: Vec<u8>,
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The entry that last modified the key.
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
    /// The comparison succeeded, and the key has the new value.
    Swapped {
        /// The key's new version.
        version: u64,
    },
    /// The key doesn't exist; nothing was changed.
    Absent,
    /// Mismatch: the key has this value instead; nothing was changed.
    #[doc(alias = "Mismatch")]
    Other(Value),
    /// Mismatch: the key has a value that is too large to return; nothing was changed.
    Longer {
        /// The length of the value.
        length: u32,
        /// The key's version.
        version: u64,
        /// The entry that last modified the key.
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

/// The state of a key as read by a transaction step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StepResult {
    /// The key doesn't exist.
    Absent,
    /// The key has this value.
    Value(Value),
    /// The key has a value that is too large to return.
    Longer {
        /// The length of the value.
        length: u32,
        /// The key's version.
        version: u64,
        /// The entry that last modified the key.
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

/// When a key expires.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyExpiry {
    /// The key doesn't expire.
    Permanent,
    /// The key expires at this log time. [`ReadResponse::log_time`](super::ReadResponse::log_time)
    /// is the current log time.
    Until(LogTime),
    /// The key expires with the named session.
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
    /// Whether all conditions held. If so, the first branch was executed, and otherwise the second.
    pub matched: bool,
    /// The result of each step in the executed branch. Results of nested transactions are omitted;
    /// see [`Client::transact_and`](super::Client::transact_and).
    pub answers: Vec<WriteResult>,
}

impl TransactionResult {
    /// Converts the response to a transaction. Returns `None` for any other response.
    pub(super) fn from_response(response: &Response<'_>) -> Option<TransactionResult> {
        let Response::Transacted { matched, answers } = response else { return None };
        let is_nested = |response: &&Response<'_>| {
            matches!(response, Response::Transacted { .. } | Response::Refused(_))
        };
        let steps = answers.iter().filter(|response| !is_nested(response));
        let results = steps.map(WriteResult::from_response).collect::<Option<_>>()?;
        Some(TransactionResult { matched: *matched, answers: results })
    }
}

/// The outcome of a sequence number in a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SequenceOutcome {
    /// The outcome is no longer known: the cluster doesn't have the session, or the client has
    /// declared that it no longer waits for this sequence number.
    Forgotten,
    /// No write with this sequence number was applied, but one may still be in flight. To be
    /// certain, resend the same command with the same number.
    NotDone,
    /// The state machine rejected the command permanently.
    Refused(CommandRejection),
    /// The command was applied.
    Done(WriteResponse<CommandResult>),
}

/// The result of a sequenced command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandResult {
    /// A write to a single key.
    Changed(WriteResult),
    /// A transaction.
    Transacted(TransactionResult),
}

impl SequenceOutcome {
    /// Converts a cached outcome. Returns `None` if its response doesn't belong to a write.
    pub(super) fn from_response(outcome: &kv::SequenceOutcome<'_>) -> Option<SequenceOutcome> {
        let kv::SequenceOutcome::Done { id, answer } = outcome else {
            return Some(match outcome {
                kv::SequenceOutcome::Forgotten => SequenceOutcome::Forgotten,
                _ => SequenceOutcome::NotDone,
            });
        };
        let result = match Response::decode(answer).ok()? {
            // The command was applied, but its reply was too large to cache.
            Response::Refused(CommandRejection::NumberForgotten { .. }) => {
                return Some(SequenceOutcome::Forgotten);
            }
            Response::Refused(rejection) => return Some(SequenceOutcome::Refused(rejection)),
            transaction @ Response::Transacted { .. } => {
                CommandResult::Transacted(TransactionResult::from_response(&transaction)?)
            }
            response => CommandResult::Changed(WriteResult::from_response(&response)?),
        };
        Some(SequenceOutcome::Done(WriteResponse { id: *id, answer: result }))
    }
}

/// The result of an increment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IncrementResult {
    /// The value after the increment.
    pub value: i64,
    /// The key's new version.
    pub version: u64,
}

/// A page of keys.
#[derive(Clone, PartialEq, Eq)]
pub struct Page {
    /// The keys, in order.
    pub records: Vec<Record>,
    /// The start of the next page, or `None` if this is the last page.
    pub cursor: Option<Vec<u8>>,
}

impl Page {
    /// Converts the response to a scan. Returns `None` for any other response.
    pub(super) fn from_response(response: &Response<'_>) -> Option<Page> {
        let Response::Page { items, cursor } = response else { return None };
        let records = items.iter().copied().map(Into::into).collect();
        Some(Page { records, cursor: cursor.map(<[u8]>::to_vec) })
    }
}

/// A key-value pair in a scan page.
#[derive(Clone, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Vec<u8>,
    /// The value, or `None` for a keys-only scan.
    pub value: Option<Vec<u8>>,
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The entry that last modified the key.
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

/// A batch of changes reported by a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchBatch {
    /// The changes, in log order.
    pub events: Vec<KeyEvent>,
    /// All changes up to and including this entry have been reported. The changes of one entry,
    /// such as a transaction, are always in the same batch.
    pub through: Index,
}

/// A change to a watched key.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyEvent {
    /// The entry that made the change.
    pub index: Index,
    /// The key.
    pub key: Vec<u8>,
    /// The kind of change.
    pub kind: KeyEventKind,
}

/// The kind of change to a watched key.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyEventKind {
    /// The key was written.
    Put {
        /// The key's version: the number of writes since it was created.
        version: u64,
        /// The new value.
        value: Vec<u8>,
    },
    /// The key was deleted.
    Deleted,
    /// The key expired, or the session that it was attached to ended.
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

/// The extra metadata that a detailed [`Watch`](super::Watch) reports for a written key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyDetails {
    /// The entry that created the key, or [`UNKNOWN_CREATION`](raft_state::kv::UNKNOWN_CREATION).
    pub created: Index,
    /// The key's expiry. `None` if the write left it unchanged, as an increment or a
    /// [`Replace`](raft_state::kv::Action::Replace) of an existing key does.
    #[doc(alias = "expiry")]
    pub life: Option<KeyExpiry>,
}

/// The details of a batch, with one element per event. An element is `None` if the event isn't a
/// put.
pub type EventDetails = Vec<Option<KeyDetails>>;

impl From<kv::WriteDetails<'_>> for KeyDetails {
    fn from(details: kv::WriteDetails<'_>) -> KeyDetails {
        KeyDetails { created: details.created, life: details.end.map(KeyExpiry::from) }
    }
}

/// The result of a write of any kind.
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
    /// The key's value was incremented.
    Incremented(IncrementResult),
    /// The key's expiry was set.
    LifetimeSet {
        /// Whether the key exists.
        existed: bool,
    },
    /// The state of a key as read by a transaction step.
    Found(StepResult),
}

impl WriteResult {
    /// Converts the response to a write. Returns `None` for any other response.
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

/// Formats a key or value as text, escaping unprintable bytes.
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
