//! The changes of keys, as watching clients are told.
//!
//! A node makes them of its [record of changes](super::changes). A program that applies entries itself derives
//! them from each entry and its answer, with [`Event::add`].

use std::borrow::Cow;

use raft_model::{ByteReader, EntryRef, Index, LogTime, Malformed, PutBytes};

use super::action::Action;
use super::answer::Answer;
use super::command::Command;
use super::fields::{VALUE_BOUND, read_key};
use super::lifetime::{KeyEnd, Lifetime};
use super::operation::Operation;
use super::transaction::Transaction;
use crate::machine::users::command_of;

const PUT: u8 = 1;
const DELETED: u8 = 2;
const EXPIRED: u8 = 3;

/// A change of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event<'a> {
    /// The entry that made it.
    pub index: Index,
    /// The key.
    pub key: &'a [u8],
    /// What has happened to it.
    pub kind: EventKind<'a>,
}

/// What has happened to a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EventKind<'a> {
    /// It was written.
    Put {
        /// How often it was written since it was created.
        version: u64,
        /// Its value.
        value: Cow<'a, [u8]>,
    },
    /// It was deleted.
    Deleted,
    /// It has expired, or the session that it belonged to has ended.
    Expired,
}

impl<'a> Event<'a> {
    /// Appends the changes that the command of an entry made, in order. `answer` is what the
    /// machine answered to this entry. Leave out retries, which get the answer to an earlier entry:
    /// they change nothing.
    ///
    /// The keys that [`DeleteRange`](super::Action::DeleteRange) deleted aren't among them, because the
    /// answer doesn't name them: [`DetailedEvent::add`](super::DetailedEvent::add) has them.
    ///
    /// ```
    /// # mod raft_node { pub use raft_state::kv; pub use raft_model as model; }
    /// use std::borrow::Cow;
    /// use bytes::BytesMut;
    /// use raft_node::kv::{Answer, Command, Event, EventKind, Operation};
    /// use raft_node::model::{EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, Term};
    ///
    /// let mut command = Vec::new();
    /// let operation = Operation::Put { key: b"k", value: b"v" };
    /// Command::Change { session: None, operation }.encode(&mut command);
    /// let id = LogId::new(Term(1), Index(5));
    /// let mut entry = BytesMut::new();
    /// EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) }.encode(&command, &mut entry);
    /// let mut answer = Vec::new();
    /// Answer::Put { version: 3 }.encode(&mut answer);
    ///
    /// let mut events = Vec::new();
    /// Event::add(EntryRef::read(&entry)?, &answer, &mut events);
    /// let kind = EventKind::Put { version: 3, value: Cow::Borrowed(b"v") };
    /// assert_eq!(events, [Event { index: Index(5), key: b"k", kind }]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn add(entry: EntryRef<'a>, answer: &'a [u8], events: &mut Vec<Event<'a>>) {
        each_event(entry, answer, &mut std::iter::empty(), &mut |event, _| events.push(event));
    }

    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    ///
    /// # Panics
    ///
    /// If a field has 4 GiB or more: that has no encoding.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(match self.kind {
            EventKind::Put { .. } => PUT,
            EventKind::Deleted => DELETED,
            EventKind::Expired => EXPIRED,
        });
        out.put_u64_le(self.index.0);
        out.put_long_bytes(self.key);
        if let EventKind::Put { version, value } = &self.kind {
            out.put_u64_le(*version);
            out.put_long_bytes(value);
        }
    }

    /// How long the encoding is.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        let put = match &self.kind {
            EventKind::Put { value, .. } => 8 + 4 + value.len(),
            EventKind::Deleted | EventKind::Expired => 0,
        };
        1 + 8 + 4 + self.key.len() + put
    }

    /// Reads events that were encoded one after the other.
    pub fn decode_all(bytes: &'a [u8]) -> Result<Vec<Event<'a>>, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let mut events = Vec::new();
        while reader.left() > 0 {
            events.push(Event::decode(&mut reader)?);
        }
        Ok(events)
    }

    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<Event<'a>, Malformed> {
        let kind = reader.u8("event")?;
        if !(PUT..=EXPIRED).contains(&kind) {
            return Err(reader.invalid("event", 1, u64::from(kind)));
        }
        let index = Index(reader.u64("index")?);
        let key = read_key(reader)?;
        let kind = match kind {
            PUT => EventKind::Put {
                version: reader.u64("version")?,
                value: Cow::Borrowed(reader.long_bytes("value", VALUE_BOUND)?),
            },
            DELETED => EventKind::Deleted,
            _ => EventKind::Expired,
        };
        Ok(Event { index, key, kind })
    }
}

/// Calls `each` for the changes that the command of an entry made, in order. With a write comes when
/// the key expires; `None` if the write leaves that as it is. `swept` has the keys that were deleted
/// with ranges, as [`Machine::swept`](super::Machine::swept) has them.
pub(super) fn each_event<'a>(
    entry: EntryRef<'a>,
    answer: &'a [u8],
    swept: &mut impl Iterator<Item = &'a [u8]>,
    each: &mut impl FnMut(Event<'a>, Option<KeyEnd<'a>>),
) {
    let Some(command) = command_of(entry) else { return };
    let index = entry.id().index;
    // An applied entry can be decoded, and so can the answer, unless the session was another user's.
    let (Ok(command), Ok(answer)) = (Command::decode(command), Answer::decode(answer)) else {
        return;
    };
    let (Command::Change { session, .. } | Command::Transact { session, .. }) = command else {
        return;
    };
    let source = Source { time: entry.time(), session: session.map(|part| part.id.name) };
    let mut add = |operation: &Operation<'a>, end, answer: &Answer<'_>| {
        if let Some(kind) = what_happened(operation, answer) {
            each(Event { index, key: operation.key(), kind }, end);
        }
    };
    match command {
        Command::Change { operation, .. } => add(&operation, source.end(&operation), &answer),
        Command::Transact { transaction, .. } => {
            each_change(&transaction, &answer, source, swept, &mut add);
        }
        Command::OpenSession { .. } | Command::CloseSession(_) => {}
    }
}

/// What the lifetimes in a command refer to.
#[derive(Clone, Copy)]
struct Source<'a> {
    time: LogTime,
    session: Option<&'a [u8]>,
}

impl<'a> Source<'a> {
    /// When the key of an operation expires from then on; `None` if that stays as it was.
    fn end(&self, operation: &Operation<'_>) -> Option<KeyEnd<'a>> {
        match operation {
            Operation::Put { .. } | Operation::CompareAndSwap { .. } => Some(KeyEnd::Never),
            Operation::PutFor { lifetime, .. } | Operation::SetLifetime { lifetime, .. } => {
                match lifetime {
                    Lifetime::Permanent => Some(KeyEnd::Never),
                    Lifetime::TimeToLive(time) => Some(KeyEnd::At(self.time + *time)),
                    Lifetime::Session => self.session.map(KeyEnd::WithSession),
                }
            }
            Operation::Delete { .. } | Operation::Increment { .. } => None,
        }
    }
}

/// Calls `each` for the operations that a transaction carried out, with the ends of their keys and
/// their answers.
fn each_change<'a>(
    transaction: &Transaction<'a>,
    answer: &Answer<'_>,
    source: Source<'a>,
    swept: &mut impl Iterator<Item = &'a [u8]>,
    each: &mut impl FnMut(&Operation<'a>, Option<KeyEnd<'a>>, &Answer<'_>),
) {
    let Answer::Transacted { matched, answers } = answer else { return };
    for (action, answer) in transaction.actions(*matched).zip(answers) {
        match action {
            Action::Get { .. } => {}
            Action::Change(operation) | Action::Attempt(operation) => {
                each(&operation, source.end(&operation), answer);
            }
            Action::Replace { key, value } => each(&Operation::Put { key, value }, None, answer),
            Action::PutWithSession { key, value, session } => {
                let end = Some(KeyEnd::WithSession(session));
                each(&Operation::Put { key, value }, end, answer);
            }
            Action::DeleteRange { .. } => {
                for key in swept.by_ref().take_while(|key| !key.is_empty()) {
                    each(&Operation::Delete { key }, None, answer);
                }
            }
            Action::Nested(transaction) => each_change(&transaction, answer, source, swept, each),
        }
    }
}

/// What an operation did to its key, if anything, according to its answer.
fn what_happened<'a>(operation: &Operation<'a>, answer: &Answer<'_>) -> Option<EventKind<'a>> {
    let put = |version: &u64, value| Some(EventKind::Put { version: *version, value });
    match answer {
        Answer::Put { version } | Answer::Swapped { version } => {
            put(version, Cow::Borrowed(operation.value()?))
        }
        Answer::Incremented { value, version } => {
            put(version, Cow::Owned(value.to_string().into_bytes()))
        }
        Answer::Deleted { existed: true } => Some(EventKind::Deleted),
        _ => None,
    }
}
