//! The results of calls: answers of the state machine that own their bytes.

use std::fmt;

use raft_model::{Index, LogTime};
use raft_state::kv::{self, Answer, EventKind, Found, KeyEnd, Refusal};

use super::Done;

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
pub enum Swap {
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

impl From<Found<'_>> for Swap {
    fn from(found: Found<'_>) -> Swap {
        match found {
            Found::Absent => Swap::Absent,
            Found::Value(item) => Swap::Other(item.into()),
            Found::Longer { length, version, mod_index } => {
                Swap::Longer { length, version, mod_index }
            }
        }
    }
}

/// What a step of a transaction found at a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Sight {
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

impl From<Found<'_>> for Sight {
    fn from(found: Found<'_>) -> Sight {
        match found {
            Found::Absent => Sight::Absent,
            Found::Value(item) => Sight::Value(item.into()),
            Found::Longer { length, version, mod_index } => {
                Sight::Longer { length, version, mod_index }
            }
        }
    }
}

/// How long a key lives.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyLife {
    /// The key doesn't expire.
    Permanent,
    /// The key expires at this log time. [`Seen::log_time`](super::Seen::log_time) is the present
    /// one.
    Until(LogTime),
    /// The key lives as long as the session of this name.
    WithSession(Vec<u8>),
}

impl From<KeyEnd<'_>> for KeyLife {
    fn from(end: KeyEnd<'_>) -> KeyLife {
        match end {
            KeyEnd::Never => KeyLife::Permanent,
            KeyEnd::At(time) => KeyLife::Until(time),
            KeyEnd::WithSession(name) => KeyLife::WithSession(name.to_vec()),
        }
    }
}

/// The result of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transacted {
    /// Whether all comparisons held. If so, the first list of steps was carried out, otherwise the
    /// second.
    pub matched: bool,
    /// The result of each step of that list. Those of nested transactions are left out, see
    /// [`Client::transact_and`](super::Client::transact_and).
    pub answers: Vec<Changed>,
}

impl Transacted {
    /// Reads the answer to a transaction; `None` if it is the answer to something else.
    pub(super) fn from_answer(answer: &Answer<'_>) -> Option<Transacted> {
        let Answer::Transacted { matched, answers } = answer else { return None };
        let is_nested =
            |answer: &&Answer<'_>| matches!(answer, Answer::Transacted { .. } | Answer::Refused(_));
        let steps = answers.iter().filter(|answer| !is_nested(answer));
        let answers = steps.map(Changed::from_answer).collect::<Option<_>>()?;
        Some(Transacted { matched: *matched, answers })
    }
}

/// The outcome of a number in a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NumberOutcome {
    /// Nobody can tell: the cluster doesn't remember the session, or the client has said that it no
    /// longer waits for this number.
    Forgotten,
    /// No change with this number was applied. One may still be on its way. To be certain, send the
    /// same command again with the same number.
    NotDone,
    /// The state machine refused the command, for good.
    Refused(Refusal),
    /// The command was applied.
    Done(Done<Outcome>),
}

/// The result of a command that has a number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// A change of one key.
    Changed(Changed),
    /// A transaction.
    Transacted(Transacted),
}

impl NumberOutcome {
    /// Returns `None` if it contains an answer that doesn't belong to a change.
    pub(super) fn from_answer(outcome: &kv::NumberOutcome<'_>) -> Option<NumberOutcome> {
        let kv::NumberOutcome::Done { id, answer } = outcome else {
            return Some(match outcome {
                kv::NumberOutcome::Forgotten => NumberOutcome::Forgotten,
                _ => NumberOutcome::NotDone,
            });
        };
        let answer = match Answer::decode(answer).ok()? {
            // The command was applied, but its reply was too long to be remembered.
            Answer::Refused(Refusal::NumberForgotten { .. }) => {
                return Some(NumberOutcome::Forgotten);
            }
            Answer::Refused(refusal) => return Some(NumberOutcome::Refused(refusal)),
            answer @ Answer::Transacted { .. } => {
                Outcome::Transacted(Transacted::from_answer(&answer)?)
            }
            answer => Outcome::Changed(Changed::from_answer(&answer)?),
        };
        Some(NumberOutcome::Done(Done { id: *id, answer }))
    }
}

/// The result of an increment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sum {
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
    pub(super) fn from_answer(answer: &Answer<'_>) -> Option<Page> {
        let Answer::Page { items, cursor } = answer else { return None };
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
pub struct Told {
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
    pub life: Option<KeyLife>,
}

/// The details of several changes, one for each. They are `None` for a key that wasn't written.
pub type EventDetails = Vec<Option<KeyDetails>>;

impl From<kv::Written<'_>> for KeyDetails {
    fn from(written: kv::Written<'_>) -> KeyDetails {
        KeyDetails { created: written.created, life: written.end.map(KeyLife::from) }
    }
}

/// The result of a change of any kind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Changed {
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
    Swap(Swap),
    /// The number in the key was incremented.
    Incremented(Sum),
    /// The lifetime of the key was set.
    LifetimeSet {
        /// Whether the key exists.
        existed: bool,
    },
    /// What a step of a transaction found.
    Found(Sight),
}

impl Changed {
    /// Reads the answer to a change; `None` if it is the answer to something else.
    pub(super) fn from_answer(answer: &Answer<'_>) -> Option<Changed> {
        Some(match answer {
            Answer::Put { version } => Changed::Put { version: *version },
            Answer::Deleted { existed } => Changed::Deleted { existed: *existed },
            Answer::Swapped { version } => Changed::Swap(Swap::Swapped { version: *version }),
            Answer::NotSwapped(found) => Changed::Swap(Swap::from(*found)),
            Answer::Incremented { value, version } => {
                Changed::Incremented(Sum { value: *value, version: *version })
            }
            Answer::LifetimeSet { existed } => Changed::LifetimeSet { existed: *existed },
            Answer::Found(found) => Changed::Found(Sight::from(*found)),
            _ => return None,
        })
    }
}

/// Shows keys and values as text, with escapes for bytes that aren't printable.
struct Text<'a>(&'a [u8]);

impl fmt::Debug for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Value")
            .field("value", &Text(&self.value))
            .field("version", &self.version)
            .field("mod_index", &self.mod_index)
            .finish()
    }
}

impl fmt::Debug for KeyLife {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyLife::Permanent => f.write_str("Permanent"),
            KeyLife::Until(time) => f.debug_tuple("Until").field(time).finish(),
            KeyLife::WithSession(name) => f.debug_tuple("WithSession").field(&Text(name)).finish(),
        }
    }
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Page")
            .field("records", &self.records)
            .field("cursor", &self.cursor.as_deref().map(Text))
            .finish()
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("key", &Text(&self.key))
            .field("value", &self.value.as_deref().map(Text))
            .field("version", &self.version)
            .field("mod_index", &self.mod_index)
            .finish()
    }
}

impl fmt::Debug for KeyEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyEvent")
            .field("index", &self.index)
            .field("key", &Text(&self.key))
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
                .field("value", &Text(value))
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
    fn keys_and_values_are_shown_as_text() {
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
