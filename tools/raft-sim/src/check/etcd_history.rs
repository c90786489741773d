//! Checks the responses to etcd API requests. An etcd *revision* is the index of a log entry.
//!
//! During a simulation, clients record their writes and all responses in an [`EtcdHistory`]. At the
//! end, [`EtcdHistory::check`] replays the committed log on a real store that has no change journal
//! and never restarts, and keeps the keys and changes of each entry as the reference:
//!
//! - The response to a transaction or a read must equal that of the [`EtcdModel`] on these keys.
//! - A *poll*, with which a gate requests the changes since some revision from a node, must return
//!   these changes.
//! - So must the responses to a watch: see [`watches`].

mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use raft_commands::etcd::messages::{Event, EventType, KeyValue};
use raft_commands::etcd::{
    EtcdResponse, PollRequest, PollResponse, Request, attached_lease_id, lease_session_name,
};
use raft_model::{EntryRef, Index};
use raft_state::kv::{ExecutedCommand, Expiry, Machine};

pub(crate) use self::watches::WatchDelivery;
use super::etcd_model::{EtcdModel, KeyValueMap, is_in_range};
use super::redis_batches::RequestId;

/// The prefix of the keys that receive both etcd writes and plain writes. The keys of all other
/// simulated clients sort before it.
pub(crate) const MIXED_PREFIX: &str = "y";

/// The prefix of the keys that receive only etcd writes.
pub(crate) const ETCD_ONLY_PREFIX: &str = "z";

/// A closed session is retained for a while, with this as its lowest sequence number.
const CLOSED_SESSION_SEQ: u64 = u64::MAX;

/// The maximum number of characters of a response to include in a violation message.
const MAX_RESPONSE_CHARS: usize = 600;

/// What an etcd client observed about a log entry, or about the state after that entry.
#[derive(Clone, Debug)]
pub(crate) enum EtcdObservation {
    /// The entry executed this request, with this response.
    Executed(RequestId, EtcdResponse),
    /// A read of the state after the entry.
    Read(Request, EtcdResponse),
    /// A poll, served by a node that had applied the log up to the entry.
    Polled(PollRequest, PollResponse),
    /// A response to a watch, whose header names the entry.
    Watched(Box<WatchDelivery>),
}

/// The writes that etcd clients sent and the responses that they received.
#[derive(Clone, Debug, Default)]
pub(crate) struct EtcdHistory {
    /// Each write that a client sent, keyed by session and sequence number.
    pub(crate) sent_writes: BTreeMap<RequestId, Request>,
    /// The index of the last write that was acknowledged to a client.
    pub(crate) last_write_index: Index,
    /// The observations, keyed by the index of the entry that they refer to.
    pub(crate) observations: BTreeMap<Index, Vec<EtcdObservation>>,
}

/// The state of a log replay. The vectors have one element per log index, starting at 0.
struct ReplayState {
    store: Machine,
    /// The keys after each entry.
    keys_by_revision: Vec<KeyValueMap>,
    /// The changes of each entry, ordered by key, with their previous values.
    events_by_revision: Vec<Vec<Event>>,
}

impl EtcdHistory {
    pub(crate) fn record(&mut self, index: Index, observation: EtcdObservation) {
        self.observations.entry(index).or_default().push(observation);
    }

    /// Returns the index of the last entry that a client observed.
    pub(crate) fn last_observed_index(&self) -> Index {
        self.observations.keys().next_back().copied().unwrap_or_default()
    }

    /// Replays all committed entries, which must be in log order. With `may_lack_space`, writes may
    /// be rejected for a full volume. The error describes the first mismatch.
    pub(crate) fn check<'a>(
        &self,
        log: impl Iterator<Item = EntryRef<'a>>,
        may_lack_space: bool,
    ) -> Result<(), String> {
        // Index 0 is the empty state before the first entry.
        let keys_by_revision = vec![KeyValueMap::new()];
        let events_by_revision = vec![Vec::new()];
        let mut replay =
            ReplayState { store: Machine::new(), keys_by_revision, events_by_revision };
        for entry in log {
            self.check_entry(&mut replay, entry, may_lack_space)
                .map_err(|error| format!("revisions: entry {}: {error}", entry.id().index))?;
        }
        match self.last_observed_index() {
            last_observed if last_observed <= replay.store.applied().index => Ok(()),
            last_observed => Err(format!(
                "revisions: a reply refers to entry {last_observed}, which isn't committed"
            )),
        }
    }

    /// Applies the next entry, then checks every observation of that entry.
    fn check_entry(
        &self,
        replay: &mut ReplayState,
        entry: EntryRef<'_>,
        may_lack_space: bool,
    ) -> Result<(), String> {
        let index = entry.id().index;
        let old_keys = replay.apply(entry)?;
        let keys_by_revision = &replay.keys_by_revision[..];
        let revision = index.0.cast_signed();
        let new_keys = keys_by_revision.last().expect("an entry was just applied");
        let lease_session = |lease| replay.store.session(&lease_session_name(lease));
        let lease_exists = |lease| {
            lease_session(lease).is_some_and(|session| session.lowest != CLOSED_SESSION_SEQ)
        };
        let model_with_keys = |keys| EtcdModel {
            keys,
            revision,
            keys_by_revision,
            lease_exists: &lease_exists,
            may_lack_space,
        };
        let executed = self.executed_request(entry);
        // A write is checked against the response stored in its entry, even if the client never
        // received that response.
        if let Some((id, response)) = &executed {
            let mut model = model_with_keys(old_keys);
            model.check(&self.sent_writes[id], response)?;
            check_equal("the state after a write", new_keys, &model.keys)?;
        }
        self.observations.get(&index).into_iter().flatten().try_for_each(|observation| {
            match observation {
                EtcdObservation::Executed(id, response) => {
                    let logged = executed.as_ref().map(|(id, response)| (id, response));
                    check_equal("the reply", &Some((id, response)), &logged)
                }
                EtcdObservation::Read(request, response) => {
                    model_with_keys(new_keys.clone()).check(request, response)
                }
                EtcdObservation::Polled(poll, poll_response) => {
                    replay.check_poll(poll, poll_response)
                }
                EtcdObservation::Watched(delivery) => delivery.check(&replay.events_by_revision),
            }
        })
    }

    /// Returns the id of the etcd request that an entry executed, and the response that its session
    /// caches.
    fn executed_request(&self, entry: EntryRef<'_>) -> Option<(RequestId, EtcdResponse)> {
        let executed = ExecutedCommand::from_entry(entry)?;
        let id = executed.session.map(|session| (session.id.name.to_vec(), session.number));
        let id = id.filter(|id| self.sent_writes.contains_key(id))?;
        Some((id, EtcdResponse::parse(Bytes::copy_from_slice(executed.response))?))
    }
}

impl ReplayState {
    /// Applies the next entry, and records its events and the keys after it. An entry first expires
    /// keys and then runs its command. Returns the keys between these two steps.
    fn apply(&mut self, entry: EntryRef<'_>) -> Result<KeyValueMap, String> {
        let revision = entry.id().index.0.cast_signed();
        self.store.apply(entry, &mut BytesMut::new()).map_err(|error| error.to_string())?;
        let mut old_keys =
            self.keys_by_revision.last().expect("the replay starts with the empty state").clone();
        let mut events: Vec<Event> = Vec::new();
        let (expired_before_command, _) = self.store.expired();
        for key in expired_before_command {
            if let Some(old) = old_keys.remove(key) {
                events.push(change_event(revision, Some(&old), None));
            }
        }
        let new_keys = self.current_keys(&old_keys);
        for key in BTreeSet::from_iter(old_keys.keys().chain(new_keys.keys())) {
            let old = old_keys.get(key);
            let new = new_keys.get(key);
            if old != new {
                events.push(change_event(revision, old, new));
            }
        }
        events.sort_by_key(revision_and_key);
        self.events_by_revision.push(events);
        self.keys_by_revision.push(new_keys);
        Ok(old_keys)
    }

    /// Returns the store's current keys as etcd would return them. `old_keys` holds the keys before
    /// the last entry: a key that existed then keeps its `create_revision`.
    fn current_keys(&self, old_keys: &KeyValueMap) -> KeyValueMap {
        // This reads all keys from `MIXED_PREFIX` onwards, which includes those under
        // `ETCD_ONLY_PREFIX`.
        let keys = self.store.range(MIXED_PREFIX.as_bytes()).map(|(key, item)| {
            let old = old_keys.get(key);
            let mod_revision = item.mod_index.0.cast_signed();
            let unchanged = old.filter(|old| old.mod_revision == mod_revision).cloned();
            unchanged.unwrap_or_else(|| KeyValue {
                key: Bytes::copy_from_slice(key),
                create_revision: old.map_or(mod_revision, |old| old.create_revision),
                mod_revision,
                version: item.version.cast_signed(),
                value: Bytes::copy_from_slice(item.value),
                lease: attached_lease_id(self.store.expiry(key).unwrap_or(Expiry::Never)),
            })
        });
        keys.map(|kv| (kv.key.clone(), kv)).collect()
    }

    /// Checks a poll response from a node that has applied as many entries as the replay. The
    /// response either claims to contain all changes of the entries `from..=through`, or reports
    /// "compacted".
    fn check_poll(&self, poll: &PollRequest, response: &PollResponse) -> Result<(), String> {
        let PollResponse { from, through, compact_revision, .. } = *response;
        if compact_revision != 0 {
            // A node may drop any revision, so "compacted" is valid whenever the poll starts before
            // `compact_revision`.
            let is_valid = compact_revision > poll.from && response.events.is_empty();
            return check_equal("whether a poll is compacted", &true, &is_valid);
        }
        let subject =
            format!("a poll from entry {}, served from {from} through {through},", poll.from);
        // A node that has no new entry responds with this empty range.
        let is_empty = through + 1 == from;
        let entry_events = self.events_by_revision.get(from as usize..=through as usize);
        let Some(entry_events) = entry_events.or(is_empty.then_some(&[])) else {
            return Err(format!("{subject} is ahead of what the node has applied"));
        };
        // A poll from 0 starts at the earliest entry whose changes the node still has.
        if poll.from != 0 && poll.from != from {
            return Err(format!("{subject} starts at the wrong entry"));
        }
        check_polled_changes(&subject, poll, &response.events, entry_events)
    }
}

/// Checks that a poll returned exactly the changes in `entries` that it requested. `subject`
/// describes the poll in the error message.
fn check_polled_changes(
    subject: &str,
    poll: &PollRequest,
    polled: &[Event],
    entries: &[Vec<Event>],
) -> Result<(), String> {
    let is_requested =
        |key: &[u8]| poll.spans.iter().any(|span| is_in_range(key, &span.key, &span.range_end));
    let mut expected = entries.iter().flatten().filter(|change| {
        let (_, key) = revision_and_key(change);
        is_requested(&key)
    });
    if !polled.is_sorted_by_key(event_revision) {
        return Err(format!("{subject} has its changes out of order"));
    }
    // The changes of one entry may come in any order.
    let mut sorted_events = polled.to_vec();
    sorted_events.sort_by_key(revision_and_key);

    // Previous values come from the node's change journal, which may lack the oldest changes of the
    // keys that share a first byte. But once a change has its previous value, so must all later
    // changes to keys with the same first byte, whichever client made them. This maps each first
    // byte to the revision of the earliest such change.
    let mut journaled_since: BTreeMap<u8, i64> = BTreeMap::new();
    for actual in sorted_events {
        let (revision, key) = revision_and_key(&actual);
        let is_journaled = journaled_since.get(&key[0]).is_some_and(|since| *since < revision);
        if actual.prev_kv.is_some() {
            journaled_since.entry(key[0]).or_insert(revision);
        }
        let expects_prev_kv = poll.prev_kv && (is_journaled || actual.prev_kv.is_some());
        let next_expected = expected
            .next()
            .cloned()
            .map(|change| Event { prev_kv: change.prev_kv.filter(|_| expects_prev_kv), ..change });
        check_equal(&format!("a change of {subject}"), &Some(actual), &next_expected)?;
    }
    check_equal(&format!("the change after the last one of {subject}"), &None, &expected.next())
}

/// The event for a change of a key from `old` to `new`. `None` means that the key is absent.
fn change_event(mod_revision: i64, old: Option<&KeyValue>, new: Option<&KeyValue>) -> Event {
    let kind = if new.is_some() { EventType::Put } else { EventType::Delete };
    let deleted =
        old.map(|old| KeyValue { key: old.key.clone(), mod_revision, ..KeyValue::default() });
    Event { r#type: kind.into(), kv: new.cloned().or(deleted), prev_kv: old.cloned() }
}

/// The revision and the key of a change.
fn revision_and_key(event: &Event) -> (i64, Bytes) {
    event.kv.as_ref().map(|kv| (kv.mod_revision, kv.key.clone())).unwrap_or_default()
}

fn event_revision(event: &Event) -> i64 {
    let (revision, _) = revision_and_key(event);
    revision
}

/// Fails unless both values are equal. The error shows both values around their first difference.
pub(super) fn check_equal<T: PartialEq + Debug>(
    subject: &str,
    actual: &T,
    expected: &T,
) -> Result<(), String> {
    if actual == expected {
        return Ok(());
    }
    let [actual, expected] = [actual, expected].map(|value| format!("{value:?}"));
    let common_prefix_len =
        actual.bytes().zip(expected.bytes()).take_while(|(left, right)| left == right).count();
    let [actual, expected] = [&actual, &expected]
        .map(|text| &text[common_prefix_len.saturating_sub(MAX_RESPONSE_CHARS / 2)..]);
    Err(format!(
        "{subject} is {actual:.MAX_RESPONSE_CHARS$}, but the model has \
         {expected:.MAX_RESPONSE_CHARS$}"
    ))
}
