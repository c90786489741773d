//! Reads the earlier values of a key from the changes that the leader still retains.
//!
//! The blocking and the async client both drive a [`HistoryCollector`], which produces the requests
//! to send. It fetches the changes with *polls*: reads that return the changes to a key from some
//! log entry on, as etcd events.

use std::collections::VecDeque;
use std::mem;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use prost::Message;
use raft_model::Index;
use raft_state::etcd::messages::{Event, EventType, KeyValue};
use raft_state::etcd::{ChangeOrigin, KeySpan, PollRequest, PollResponse};
use raft_state::kv::Query;
use raft_wire::{Consistency, ReplyBody};

use super::keys::extract_values;
use crate::request::outcome::{UNEXPECTED_RESPONSE, response_decoder};
use crate::{Client, ClientError, ClientRequest, ReadResponse, Value};

/// The memory limit of a [`KeyHistory`]. It is exceeded only if the last value alone is larger.
const MAX_HISTORY_BYTES: usize = 16 << 20;

/// The start index that makes a poll return the earliest retained changes.
const FROM_EARLIEST: u64 = 0;

/// The latest changes of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyHistory {
    /// The state of the key is known as of this entry and all later ones. Between this entry and
    /// the first change, the key didn't exist.
    pub known_since: Index,
    /// The changes, oldest first.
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
    /// The leader's wall clock at the change; `None` if the leader no longer knows it.
    pub date: Option<SystemTime>,
    /// The user who made the change, if the leader knows one. An expiry has none, and neither has a
    /// change that was made while permissions were off.
    pub user: Option<String>,
}

/// The state of a key as of some log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ValueAt {
    /// The key had this value; `None` if it didn't exist.
    Known(Option<Value>),
    /// The leader no longer retains that state. The key's history starts at this later entry.
    KnownSince(Index),
    /// The entry isn't committed yet. [`ReadResponse::read_index`] is the last committed entry.
    Future,
}

impl Client {
    /// Reads the changes to a key that the leader still retains, up to the latest 16 MiB. The
    /// leader retains the changes in its last `RecentBytes` of entries, and the last write of every
    /// existing key. A Redis collection appears as an empty value.
    ///
    /// The read is always linearizable. It requires the `history` feature.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::{Client, ValueAt};
    ///
    /// # let nodes = lone_node::start().0.to_string();
    /// let mut client = Client::connect(nodes)?;
    /// let written = client.put(b"user:1", b"ann")?.id.index;
    /// client.delete(b"user:1")?;
    /// assert_eq!(client.history(b"user:1")?.answer.changes.len(), 2);
    /// let then = client.get_at(b"user:1", written)?.answer;
    /// assert!(matches!(then, ValueAt::Known(Some(found)) if found.value == b"ann"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn history(&mut self, key: &[u8]) -> Result<ReadResponse<KeyHistory>, ClientError> {
        self.collect_history(HistoryCollector::new(key, None))
    }

    /// Reads a key as it was after the entry `index`. This reaches as far back as
    /// [`Client::history`], however many changes have followed.
    pub fn get_at(
        &mut self,
        key: &[u8],
        index: Index,
    ) -> Result<ReadResponse<ValueAt>, ClientError> {
        let history = self.collect_history(HistoryCollector::new(key, Some(index)))?;
        Ok(value_at(history, index))
    }

    fn collect_history(
        &mut self,
        mut collector: HistoryCollector<'_>,
    ) -> Result<ReadResponse<KeyHistory>, ClientError> {
        self.with_shared_deadline(|client| {
            loop {
                let reply = client.execute(collector.next_request()?)?;
                if let Some(history) =
                    client.disconnect_if_unreadable(collector.handle_reply(reply))?
                {
                    return Ok(history);
                }
            }
        })
    }
}

/// Extracts the state of the key as of entry `index` from its history.
pub(crate) fn value_at(response: ReadResponse<KeyHistory>, index: Index) -> ReadResponse<ValueAt> {
    let ReadResponse {
        read_index,
        log_time,
        heard_ago,
        answer: KeyHistory { known_since, changes },
    } = response;
    let answer = if index > read_index {
        ValueAt::Future
    } else if index < known_since {
        ValueAt::KnownSince(known_since)
    } else {
        let last_change = changes.into_iter().rfind(|change| change.index <= index);
        ValueAt::Known(last_change.and_then(|change| change.value))
    };
    ReadResponse { read_index, log_time, heard_ago, answer }
}

/// A sans-I/O state machine that collects the history of a key. It makes these requests:
///
/// 1. One poll for the earliest changes that the leader retains. Polls also serve etcd watches.
/// 2. A read of the key's current value.
/// 3. More polls, until they reach the index of that read.
///
/// A poll silently omits a key that the user may not read, whereas the read is rejected. With this
/// order, a poll also reveals whether the permissions changed between the two.
#[derive(Debug, Default)]
pub(crate) struct HistoryCollector<'a> {
    key: &'a [u8],
    /// Set if the caller only wants the value after this entry. Then only the last change up to it
    /// is kept.
    target_index: Option<Index>,
    /// `None` until the first poll completes.
    last_poll: Option<PollPosition>,
    /// The key's current value. `None` until the read completes.
    current: Option<ReadResponse<Option<Value>>>,
    /// Becomes [`KeyHistory::known_since`]. It increases when old changes are dropped.
    known_since: Index,
    /// Whether a poll has reported a change.
    has_seen_change: bool,
    /// The changes so far, oldest first.
    changes: VecDeque<KeyChange>,
    /// The memory used by `changes`.
    changes_bytes: usize,
}

/// Where a poll has ended.
#[derive(Clone, Copy, Debug)]
struct PollPosition {
    /// The last entry that the poll has covered.
    through: u64,
    /// Changes whenever any user's permissions change.
    permissions_index: u64,
}

impl<'a> HistoryCollector<'a> {
    pub(crate) fn new(key: &'a [u8], target_index: Option<Index>) -> HistoryCollector<'a> {
        HistoryCollector { key, target_index, ..HistoryCollector::default() }
    }

    /// Whether the read comes next, and not a poll.
    const fn is_read_next(&self) -> bool {
        self.last_poll.is_some() && self.current.is_none()
    }

    pub(crate) fn next_request(&self) -> Result<ClientRequest, ClientError> {
        if self.is_read_next() {
            return ClientRequest::query(
                &Query::Get { keys: vec![self.key] },
                Consistency::Linearizable,
            );
        }
        Ok(ClientRequest::poll(&PollRequest {
            from: self.last_poll.map_or(FROM_EARLIEST, |poll| poll.through.saturating_add(1)),
            spans: vec![KeySpan { key: Bytes::copy_from_slice(self.key), ..KeySpan::default() }],
            // Only the value before the first change is of interest.
            prev_kv: !self.has_seen_change,
            // With this flag, a compaction by an etcd client doesn't hide changes that the node
            // still retains.
            is_synced: true,
            with_origins: self.target_index.is_none(),
        }))
    }

    /// Handles the reply to the last request. Returns the history once it is complete.
    pub(crate) fn handle_reply(
        &mut self,
        reply: ReplyBody,
    ) -> Result<Option<ReadResponse<KeyHistory>>, ClientError> {
        if self.is_read_next() {
            self.current = Some(ReadResponse::decode(
                reply,
                response_decoder(|response| extract_values(response, 1)?.pop()),
            )?);
        } else {
            let poll_response = ReadResponse::decode(reply, |bytes| {
                PollResponse::decode(bytes).map_err(|_| UNEXPECTED_RESPONSE)
            })?;
            self.handle_poll(poll_response.answer);
        }
        Ok(self.try_finish())
    }

    /// Returns the history if the polls have reached the read index.
    fn try_finish(&mut self) -> Option<ReadResponse<KeyHistory>> {
        let polled_through = self.last_poll?.through;
        let current = self.current.take_if(|current| current.read_index.0 <= polled_through)?;
        let ReadResponse { read_index, log_time, heard_ago, answer: current_value } = current;
        // If there were no changes, the current value is the whole history.
        if !self.has_seen_change
            && let Some(value) = current_value
        {
            self.push_initial_value(value);
        }
        let changes = mem::take(&mut self.changes).into();
        let history = KeyHistory { known_since: self.known_since, changes };
        Some(ReadResponse { read_index, log_time, heard_ago, answer: history })
    }

    /// Handles a poll response, which has the changes of the entries `from..=through`.
    fn handle_poll(&mut self, response: PollResponse) {
        let PollResponse {
            events,
            origins,
            from,
            through,
            compact_revision,
            permissions_index,
            ..
        } = response;
        // The node no longer has the entry at which the poll should have started.
        let is_compacted = compact_revision != 0;
        let permissions_changed =
            self.last_poll.is_some_and(|last| last.permissions_index != permissions_index);
        if is_compacted || permissions_changed {
            // Changes may be missing between the two polls, so start over.
            *self = HistoryCollector::new(self.key, self.target_index);
            return;
        }
        if self.last_poll.is_none() {
            self.known_since = Index(from.saturating_sub(1));
        }
        self.last_poll = Some(PollPosition { through, permissions_index });
        let mut origins = origins.into_iter();
        for event in events {
            self.handle_event(event, origins.next().unwrap_or_default());
        }
    }

    /// Adds one polled change. The first one also decides how far back the key is known.
    fn handle_event(&mut self, event: Event, origin: ChangeOrigin) {
        let is_put = event.r#type() == EventType::Put;
        let new_value = value_from_etcd(event.kv.unwrap_or_default());
        let change = KeyChange {
            index: new_value.mod_index,
            value: is_put.then_some(new_value),
            date: origin.unix_nanos.map(|nanos| UNIX_EPOCH + Duration::from_nanos(nanos)),
            user: origin.user,
        };
        // The history ends at the read index.
        if self.current.as_ref().is_some_and(|current| change.index > current.read_index) {
            return;
        }
        if !self.has_seen_change {
            self.has_seen_change = true;
            let creates_key = change.value.as_ref().is_some_and(|value| value.version == 1);
            match event.prev_kv {
                Some(previous) => self.push_initial_value(value_from_etcd(previous)),
                // The key didn't exist before, so it is known since the beginning of the first poll.
                None if creates_key => {}
                // The key had an earlier value, but the leader no longer retains it.
                None => self.known_since = change.index,
            }
        }
        self.push(change);
    }

    /// Adds the value that the key had before the polled entries.
    fn push_initial_value(&mut self, value: Value) {
        self.known_since = value.mod_index;
        self.push(KeyChange { index: value.mod_index, value: Some(value), date: None, user: None });
    }

    /// Adds a change, and drops the oldest ones that aren't needed or don't fit.
    fn push(&mut self, change: KeyChange) {
        if self.target_index.is_some_and(|index| change.index > index) {
            return;
        }
        self.changes_bytes += memory_size(&change);
        self.changes.push_back(change);
        let needs_only_last = self.target_index.is_some();
        while self.changes.len() > 1 && (needs_only_last || self.changes_bytes > MAX_HISTORY_BYTES)
        {
            self.changes_bytes -= memory_size(&self.changes[0]);
            self.changes.pop_front();
            self.known_since = self.changes[0].index;
        }
    }
}

fn value_from_etcd(KeyValue { value, version, mod_revision, .. }: KeyValue) -> Value {
    let mod_index = Index(mod_revision.cast_unsigned());
    Value { value: value.to_vec(), version: version.cast_unsigned(), mod_index }
}

fn memory_size(change: &KeyChange) -> usize {
    size_of::<KeyChange>()
        + change.value.as_ref().map_or(0, |value| value.value.len())
        + change.user.as_ref().map_or(0, String::len)
}
