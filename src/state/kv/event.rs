//! The changes of keys, as watching clients are told.
//!
//! A node makes them of its [record of changes](super::changes). A program that applies entries itself derives
//! them from each entry and its answer, with [`Event::collect_from_entry`].

use std::borrow::Cow;

use raft_model::{ByteReader, DecodeError, EntryRef, Index, LogTime, PutBytes};

use super::action::Action;
use super::command::Command;
use super::expiry::{Expiry, ExpiryPolicy};
use super::limits::{MAX_ENCODED_VALUE_BYTES, read_key};
use super::operation::Operation;
use super::response::Response;
use super::transaction::Transaction;
use crate::machine::users::extract_command;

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
    /// Appends the changes that the command of an entry made, in order. `response` is what the
    /// machine answered to this entry. Leave out retries, which get the answer to an earlier entry:
    /// they change nothing.
    ///
    /// The keys that [`DeleteRange`](super::Action::DeleteRange) deleted aren't among them, because the
    /// answer doesn't name them: [`DetailedEvent::collect_from_entry`](super::DetailedEvent::collect_from_entry) has them.
    ///
    /// ```
    /// # mod raft_node { pub use raft_state::kv; pub use raft_model as model; }
    /// use std::borrow::Cow;
    /// use bytes::BytesMut;
    /// use raft_node::kv::{Response, Command, Event, EventKind, Operation};
    /// use raft_node::model::{EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, Term};
    ///
    /// let mut command = Vec::new();
    /// let operation = Operation::Put { key: b"k", value: b"v" };
    /// Command::Change { session: None, operation }.encode(&mut command);
    /// let id = LogId::new(Term(1), Index(5));
    /// let mut entry = BytesMut::new();
    /// EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) }.encode(&command, &mut entry);
    /// let mut answer = Vec::new();
    /// Response::Put { version: 3 }.encode(&mut answer);
    ///
    /// let mut events = Vec::new();
    /// Event::collect_from_entry(EntryRef::read(&entry)?, &answer, &mut events);
    /// let kind = EventKind::Put { version: 3, value: Cow::Borrowed(b"v") };
    /// assert_eq!(events, [Event { index: Index(5), key: b"k", kind }]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn collect_from_entry(
        entry: EntryRef<'a>,
        response: &'a [u8],
        events: &mut Vec<Event<'a>>,
    ) {
        for_each_event(entry, response, &mut std::iter::empty(), &mut |event, _| {
            events.push(event)
        });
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
    pub fn encoded_len(&self) -> usize {
        let put_len = match &self.kind {
            EventKind::Put { value, .. } => 8 + 4 + value.len(),
            EventKind::Deleted | EventKind::Expired => 0,
        };
        1 + 8 + 4 + self.key.len() + put_len
    }

    /// Reads events that were encoded one after the other.
    pub fn decode_all(bytes: &'a [u8]) -> Result<Vec<Event<'a>>, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let mut events = Vec::new();
        while reader.remaining() > 0 {
            events.push(Event::decode(&mut reader)?);
        }
        Ok(events)
    }

    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<Event<'a>, DecodeError> {
        let kind = reader.u8("event")?;
        if !(PUT..=EXPIRED).contains(&kind) {
            return Err(reader.invalid("event", 1, u64::from(kind)));
        }
        let index = Index(reader.u64("index")?);
        let key = read_key(reader)?;
        let kind = match kind {
            PUT => EventKind::Put {
                version: reader.u64("version")?,
                value: Cow::Borrowed(reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?),
            },
            DELETED => EventKind::Deleted,
            _ => EventKind::Expired,
        };
        Ok(Event { index, key, kind })
    }
}

/// Calls `visit` for the changes that the command of an entry made, in order. With a write comes when
/// the key expires; `None` if the write leaves that as it is. `range_deleted_keys` has the keys that were deleted
/// with ranges, as [`Machine::range_deleted_keys`](super::Machine::range_deleted_keys) has them.
pub(super) fn for_each_event<'a>(
    entry: EntryRef<'a>,
    response: &'a [u8],
    range_deleted_keys: &mut impl Iterator<Item = &'a [u8]>,
    visit: &mut impl FnMut(Event<'a>, Option<Expiry<'a>>),
) {
    let Some(command) = extract_command(entry) else { return };
    let index = entry.id().index;
    // An applied entry can be decoded, and so can the answer, unless the session was another user's.
    let (Ok(command), Ok(response)) = (Command::decode(command), Response::decode(response)) else {
        return;
    };
    let (Command::Change { session, .. } | Command::Transact { session, .. }) = command else {
        return;
    };
    let context = ExpiryContext { time: entry.time(), session: session.map(|part| part.id.name) };
    let mut emit_event = |operation: &Operation<'a>, expiry, response: &Response<'_>| {
        if let Some(kind) = event_kind(operation, response) {
            visit(Event { index, key: operation.key(), kind }, expiry);
        }
    };
    match command {
        Command::Change { operation, .. } => {
            emit_event(&operation, context.new_expiry(&operation), &response)
        }
        Command::Transact { transaction, .. } => {
            for_each_operation(
                &transaction,
                &response,
                context,
                range_deleted_keys,
                &mut emit_event,
            );
        }
        Command::OpenSession { .. } | Command::CloseSession(_) => {}
    }
}

/// What the lifetimes in a command refer to.
#[derive(Clone, Copy)]
struct ExpiryContext<'a> {
    time: LogTime,
    session: Option<&'a [u8]>,
}

impl<'a> ExpiryContext<'a> {
    /// When the key of an operation expires from then on; `None` if that stays as it was.
    fn new_expiry(&self, operation: &Operation<'_>) -> Option<Expiry<'a>> {
        match operation {
            Operation::Put { .. } | Operation::CompareAndSwap { .. } => Some(Expiry::Never),
            Operation::PutFor { lifetime: policy, .. }
            | Operation::SetLifetime { lifetime: policy, .. } => match policy {
                ExpiryPolicy::Permanent => Some(Expiry::Never),
                ExpiryPolicy::TimeToLive(ttl) => Some(Expiry::At(self.time + *ttl)),
                ExpiryPolicy::Session => self.session.map(Expiry::WithSession),
            },
            Operation::Delete { .. } | Operation::Increment { .. } => None,
        }
    }
}

/// Calls `visit` for the operations that a transaction carried out, with the ends of their keys and
/// their answers.
fn for_each_operation<'a>(
    transaction: &Transaction<'a>,
    response: &Response<'_>,
    context: ExpiryContext<'a>,
    range_deleted_keys: &mut impl Iterator<Item = &'a [u8]>,
    visit: &mut impl FnMut(&Operation<'a>, Option<Expiry<'a>>, &Response<'_>),
) {
    let Response::Transacted { matched, answers: responses } = response else { return };
    for (action, response) in transaction.actions(*matched).zip(responses) {
        match action {
            Action::Get { .. } => {}
            Action::Change(operation) | Action::Attempt(operation) => {
                visit(&operation, context.new_expiry(&operation), response);
            }
            Action::Replace { key, value } => visit(&Operation::Put { key, value }, None, response),
            Action::PutWithSession { key, value, session } => {
                let expiry = Some(Expiry::WithSession(session));
                visit(&Operation::Put { key, value }, expiry, response);
            }
            Action::DeleteRange { .. } => {
                for key in range_deleted_keys.by_ref().take_while(|key| !key.is_empty()) {
                    visit(&Operation::Delete { key }, None, response);
                }
            }
            Action::Nested(transaction) => {
                for_each_operation(&transaction, response, context, range_deleted_keys, visit)
            }
        }
    }
}

/// What an operation did to its key, if anything, according to its answer.
fn event_kind<'a>(operation: &Operation<'a>, response: &Response<'_>) -> Option<EventKind<'a>> {
    let put = |version: &u64, value| Some(EventKind::Put { version: *version, value });
    match response {
        Response::Put { version } | Response::Swapped { version } => {
            put(version, Cow::Borrowed(operation.value()?))
        }
        Response::Incremented { value, version } => {
            put(version, Cow::Owned(value.to_string().into_bytes()))
        }
        Response::Deleted { existed: true } => Some(EventKind::Deleted),
        _ => None,
    }
}
