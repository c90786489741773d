//! The earlier values of a key, from the changes that the leader still knows.

use std::collections::VecDeque;
use std::mem::{replace, take};

use bytes::Bytes;
use prost::Message;

use super::keys::values;
use super::outcome::{UNEXPECTED, answer};
use super::{Ask, Client, Failure, Seen, Value};
use crate::etcd::messages::{Event, EventType, KeyValue};
use crate::etcd::{Changes, Poll, Span};
use crate::kv::Query;
use crate::model::Index;
use crate::wire::{Consistency, ReplyBody};

/// The most memory that a [`History`] takes, unless its last value alone has more.
const MAX_HISTORY_BYTES: usize = 16 << 20;

/// The latest changes of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct History {
    /// The key is known as it was after this entry and after all later ones. Between this entry and
    /// the first change, it didn't exist.
    pub known_since: Index,
    /// The changes, the oldest first.
    pub changes: Vec<KeyChange>,
}

/// A write or a deletion of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyChange {
    /// The entry that made the change.
    pub index: Index,
    /// The new value; `None` if the key was deleted or has expired.
    pub value: Option<Value>,
}

/// A key as it was after some entry.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ValueAt {
    /// The key had this value; `None` if it didn't exist.
    Known(Option<Value>),
    /// The leader no longer knows. It knows the key from this later entry on.
    KnownSince(Index),
    /// The entry isn't committed yet. [`Seen::read_index`] is the last one that is.
    Future,
}

impl Client {
    /// Reads the changes of a key that the leader still knows, or the latest 16 MiB of them. It knows
    /// those in its last `RecentBytes` of entries, and the last write of a key that exists. A
    /// collection shows as an empty value.
    ///
    /// The read is always linearizable. It needs the feature `history`, and nodes of version 0.7.
    ///
    /// ```
    /// # mod lone_node { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lone_node/mod.rs")); }
    /// use raft_node::client::{Client, Endpoint, Options, ValueAt};
    ///
    /// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
    /// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
    /// let mut client = Client::new(Options::new(vec![endpoint]));
    /// let written = client.put(b"user:1", b"ann")?.id.index;
    /// client.delete(b"user:1")?;
    /// assert_eq!(client.history(b"user:1")?.answer.changes.len(), 2);
    /// let then = client.get_at(b"user:1", written)?.answer;
    /// assert!(matches!(then, ValueAt::Known(Some(it)) if it.value == b"ann"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn history(&mut self, key: &[u8]) -> Result<Seen<History>, Failure> {
        self.collect(Collector::new(key, None))
    }

    /// Reads a key as it was after the entry `index`. This reaches as far back as
    /// [`Client::history`], however many changes have followed.
    pub fn get_at(&mut self, key: &[u8], index: Index) -> Result<Seen<ValueAt>, Failure> {
        Ok(value_at(self.collect(Collector::new(key, Some(index)))?, index))
    }

    fn collect(&mut self, mut collector: Collector<'_>) -> Result<Seen<History>, Failure> {
        self.as_one_call(|client| {
            loop {
                let reply = client.run(collector.ask()?)?;
                if let Some(history) = client.checked(collector.take(reply))? {
                    return Ok(history);
                }
            }
        })
    }
}

/// What a history says of the key after an entry.
pub(super) fn value_at(seen: Seen<History>, index: Index) -> Seen<ValueAt> {
    let Seen { read_index, log_time, heard_ago, answer: History { known_since, changes } } = seen;
    let answer = if index > read_index {
        ValueAt::Future
    } else if index < known_since {
        ValueAt::KnownSince(known_since)
    } else {
        ValueAt::Known(changes.into_iter().rfind(|it| it.index <= index).and_then(|it| it.value))
    };
    Seen { read_index, log_time, heard_ago, answer }
}

/// Collects a history, without socket or clock: it polls for the earliest changes, reads the key, and
/// polls on up to the index of that read.
///
/// A poll silently leaves out a key that the user may not read, while the read is refused. In this
/// order, a poll also shows whether rights have changed between the two.
#[derive(Debug, Default)]
pub(super) struct Collector<'a> {
    key: &'a [u8],
    /// The only entry that matters, if there is one. Then only the last change up to it is kept.
    focus: Option<Index>,
    /// The `through` and `rights` of the last poll.
    polled: Option<(u64, u64)>,
    present: Option<Seen<Option<Value>>>,
    known_since: Index,
    /// Whether a poll has told a change.
    has_changed: bool,
    changes: VecDeque<KeyChange>,
    bytes: usize,
}

impl<'a> Collector<'a> {
    pub(super) fn new(key: &'a [u8], focus: Option<Index>) -> Collector<'a> {
        Collector { key, focus, ..Collector::default() }
    }

    const fn reads_next(&self) -> bool {
        self.polled.is_some() && self.present.is_none()
    }

    /// The next request.
    pub(super) fn ask(&self) -> Result<Ask, Failure> {
        if self.reads_next() {
            return Ask::query(&Query::Get { keys: vec![self.key] }, Consistency::Linearizable);
        }
        let from = self.polled.map_or(0, |(through, _)| through.saturating_add(1));
        let span = Span { key: Bytes::copy_from_slice(self.key), ..Span::default() };
        // With `is_in_step`, a compaction by a client of etcd hides nothing that the node still has.
        let (spans, prev_kv) = (vec![span], !self.has_changed);
        Ok(Ask::poll(&Poll { from, spans, prev_kv, is_in_step: true }))
    }

    /// Takes the reply to that request. Returns the history once it is complete.
    pub(super) fn take(&mut self, reply: ReplyBody) -> Result<Option<Seen<History>>, Failure> {
        if self.reads_next() {
            self.present = Some(Seen::decode(reply, answer(|it| values(it, 1)?.pop()))?);
        } else {
            let polled = Seen::decode(reply, |it| Changes::decode(it).map_err(|_| UNEXPECTED))?;
            self.take_changes(polled.answer);
        }
        let through = self.polled.map(|(through, _)| through);
        let present = self.present.take_if(|it| Some(it.read_index.0) <= through);
        Ok(present.map(|Seen { read_index, log_time, heard_ago, answer }| {
            if let Some(value) = answer.filter(|_| !self.has_changed) {
                self.begin_with(value);
            }
            let changes = take(&mut self.changes).into();
            let answer = History { known_since: self.known_since, changes };
            Seen { read_index, log_time, heard_ago, answer }
        }))
    }

    fn take_changes(&mut self, changes: Changes) {
        let Changes { events, from, through, compact_revision, rights, .. } = changes;
        if compact_revision != 0 || self.polled.is_some_and(|(_, earlier)| earlier != rights) {
            // Changes may be missing between the two polls.
            return *self = Collector::new(self.key, self.focus);
        }
        if self.polled.replace((through, rights)).is_none() {
            self.known_since = Index(from.saturating_sub(1));
        }
        for event in events {
            self.take_event(event);
        }
    }

    fn take_event(&mut self, event: Event) {
        let is_put = event.r#type() == EventType::Put;
        let written = value_of(event.kv.unwrap_or_default());
        let change = KeyChange { index: written.mod_index, value: is_put.then_some(written) };
        if self.present.as_ref().is_some_and(|present| change.index > present.read_index) {
            return;
        }
        if !replace(&mut self.has_changed, true) {
            let creates = change.value.as_ref().is_some_and(|value| value.version == 1);
            match event.prev_kv {
                Some(previous) => self.begin_with(value_of(previous)),
                None if creates => {}
                None => self.known_since = change.index,
            }
        }
        self.push(change);
    }

    /// Adds the value that the key had before the polled entries.
    fn begin_with(&mut self, value: Value) {
        self.known_since = value.mod_index;
        self.push(KeyChange { index: value.mod_index, value: Some(value) });
    }

    fn push(&mut self, change: KeyChange) {
        if self.focus.is_some_and(|focus| change.index > focus) {
            return;
        }
        self.bytes += bytes_of(&change);
        self.changes.push_back(change);
        while self.changes.len() > 1
            && (self.focus.is_some() || self.bytes > MAX_HISTORY_BYTES)
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= bytes_of(&oldest);
            self.known_since = self.changes[0].index;
        }
    }
}

fn value_of(KeyValue { value, version, mod_revision, .. }: KeyValue) -> Value {
    let mod_index = Index(mod_revision.cast_unsigned());
    Value { value: value.to_vec(), version: version.cast_unsigned(), mod_index }
}

fn bytes_of(change: &KeyChange) -> usize {
    size_of::<KeyChange>() + change.value.as_ref().map_or(0, |it| it.value.len())
}
