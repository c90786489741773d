//! Watch events: the changes to keys that are sent to watching clients.
//!
//! A node builds events from the store's [change records](super::changes). A program that applies
//! entries itself derives them from each entry and its response with [`Event::collect_from_entry`].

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

const PUT_TAG: u8 = 1;
const DELETED_TAG: u8 = 2;
const EXPIRED_TAG: u8 = 3;

/// A change to a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event<'a> {
    /// The index of the entry that made the change.
    pub index: Index,
    /// The key.
    pub key: &'a [u8],
    /// What happened to the key.
    pub kind: EventKind<'a>,
}

/// What happened to a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EventKind<'a> {
    /// The key was written.
    Put {
        /// The number of writes to the key since it was created.
        version: u64,
        /// The new value.
        value: Cow<'a, [u8]>,
    },
    /// The key was deleted.
    Deleted,
    /// The key's TTL elapsed, or the session that it was attached to ended.
    Expired,
}

impl<'a> Event<'a> {
    /// Appends the changes made by an entry's command to `events`, in order. `response` is the
    /// state machine's response to this entry. Don't call this for retries: they get the response
    /// to an earlier entry, and change nothing.
    ///
    /// Keys deleted by [`DeleteRange`](super::Action::DeleteRange) are omitted, because the
    /// response doesn't list them.
    /// [`DetailedEvent::collect_from_entry`](super::DetailedEvent::collect_from_entry) includes
    /// them.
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
    /// let mut response = Vec::new();
    /// Response::Put { version: 3 }.encode(&mut response);
    ///
    /// let mut events = Vec::new();
    /// Event::collect_from_entry(EntryRef::read(&entry)?, &response, &mut events);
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

    /// Appends the encoding to `out`. docs/specs/state-machine.md specifies the format.
    ///
    /// # Panics
    ///
    /// Panics if a field is 4 GiB or larger.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(match self.kind {
            EventKind::Put { .. } => PUT_TAG,
            EventKind::Deleted => DELETED_TAG,
            EventKind::Expired => EXPIRED_TAG,
        });
        out.put_u64_le(self.index.0);
        out.put_long_bytes(self.key);
        if let EventKind::Put { version, value } = &self.kind {
            out.put_u64_le(*version);
            out.put_long_bytes(value);
        }
    }

    /// The length of the encoding, in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        // Every event has a tag, an index and a length-prefixed key. A put adds a version and a
        // length-prefixed value.
        let put_len = match &self.kind {
            EventKind::Put { value, .. } => 8 + 4 + value.len(),
            EventKind::Deleted | EventKind::Expired => 0,
        };
        1 + 8 + 4 + self.key.len() + put_len
    }

    /// Decodes a sequence of concatenated events.
    pub fn decode_all(bytes: &'a [u8]) -> Result<Vec<Event<'a>>, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let mut events = Vec::new();
        while reader.remaining() > 0 {
            events.push(Event::decode(&mut reader)?);
        }
        Ok(events)
    }

    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<Event<'a>, DecodeError> {
        let tag = reader.u8("event")?;
        if !(PUT_TAG..=EXPIRED_TAG).contains(&tag) {
            return Err(reader.invalid("event", 1, u64::from(tag)));
        }
        let index = Index(reader.u64("index")?);
        let key = read_key(reader)?;
        let kind = match tag {
            PUT_TAG => EventKind::Put {
                version: reader.u64("version")?,
                value: Cow::Borrowed(reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?),
            },
            DELETED_TAG => EventKind::Deleted,
            _ => EventKind::Expired,
        };
        Ok(Event { index, key, kind })
    }
}

/// Calls `visit` for each change made by an entry's command, in order. For a write, it also passes
/// the key's new expiry, or `None` if the expiry is unchanged. `range_deleted_keys` has the format
/// of [`Machine::range_deleted_keys`](super::Machine::range_deleted_keys).
pub(super) fn for_each_event<'a>(
    entry: EntryRef<'a>,
    response: &'a [u8],
    range_deleted_keys: &mut impl Iterator<Item = &'a [u8]>,
    visit: &mut impl FnMut(Event<'a>, Option<Expiry<'a>>),
) {
    let Some(command) = extract_command(entry) else { return };
    let index = entry.id().index;
    // An applied entry can be decoded, and so can its response, unless the session belonged to
    // another user.
    let (Ok(command), Ok(response)) = (Command::decode(command), Response::decode(response)) else {
        return;
    };
    let (Command::Change { session, .. } | Command::Transact { session, .. }) = command else {
        return;
    };
    let context =
        ExpiryContext { time: entry.time(), session: session.map(|header| header.id.name) };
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

/// The log time and the session against which a command's expiry policies are resolved.
#[derive(Clone, Copy)]
struct ExpiryContext<'a> {
    time: LogTime,
    session: Option<&'a [u8]>,
}

impl<'a> ExpiryContext<'a> {
    /// The expiry that `operation` gives its key, or `None` if it leaves the expiry unchanged.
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

/// Calls `visit` for each operation that a transaction executed, with the key's new expiry and the
/// operation's response.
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
                // An empty key terminates the keys of each range deletion.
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

/// Derives from an operation's response what happened to its key. Returns `None` if there is no
/// event.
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
