//! Checks the calls of etcd's API. A *revision* of etcd is the index of an entry.
//!
//! While a world runs, its clients record their writes and all answers in [`EtcdHistory`]. When it ends,
//! [`EtcdHistory::check`] replays the committed log on a real store that has no journal and never restarts, and
//! keeps the keys and the changes of each entry. These are the reference:
//!
//! - The answer to a transaction or a read must equal that of the [`EtcdModel`] of etcd on these keys.
//! - A *poll*, with which a gate asks a node for the changes since some revision, must return these changes.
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

/// The prefix of the keys that get both etcd's writes and plain ones. The keys of all other simulated
/// clients sort before it.
pub(crate) const MIXED_PREFIX: &str = "y";

/// The prefix of the keys that get only etcd's writes.
pub(crate) const ETCD_ONLY_PREFIX: &str = "z";

/// A closed session is remembered for a while, with this as its lowest request number.
const CLOSED_SESSION_SEQ: u64 = u64::MAX;

/// The most characters of an answer that a finding shows.
const MAX_RESPONSE_CHARS: usize = 600;

/// What a client of etcd's API was told about an entry, or about the state after it.
#[derive(Clone, Debug)]
pub(crate) enum EtcdObservation {
    /// The entry has executed this request.
    Executed(RequestId, EtcdResponse),
    /// A read of the state after the entry.
    Read(Request, EtcdResponse),
    /// A poll, answered by a node that had applied the log up to the entry.
    Polled(PollRequest, PollResponse),
    /// A response to a watch, whose header names the entry.
    Watched(Box<WatchDelivery>),
}

/// The writes of etcd's clients, and what these clients were told.
#[derive(Clone, Debug, Default)]
pub(crate) struct EtcdHistory {
    /// Each write that a client has sent, by its session and number.
    pub(crate) sent: BTreeMap<RequestId, Request>,
    /// The last entry with a write that a client was told of.
    pub(crate) last_write_index: Index,
    /// The answers, by the entry that each is about.
    pub(crate) observations: BTreeMap<Index, Vec<EtcdObservation>>,
}

/// The state of a replay. Its lists have an element for each index, from 0 on.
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

    /// The last entry that a client was told of.
    pub(crate) fn last_observed_index(&self) -> Index {
        self.observations.keys().next_back().copied().unwrap_or_default()
    }

    /// Replays all committed entries, which are given in order, and describes the first difference.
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
                "revisions: a reply shows entry {last_observed}, which isn't committed"
            )),
        }
    }

    /// Applies the next entry, and then checks all that clients were told about that entry.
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
        let new_keys = keys_by_revision.last().expect("it has applied an entry");
        let lease_session = |lease| replay.store.session(&lease_session_name(lease));
        let is_open = |lease| {
            lease_session(lease).is_some_and(|session| session.lowest != CLOSED_SESSION_SEQ)
        };
        let model = |keys| EtcdModel {
            keys,
            revision,
            keys_by_revision,
            lease_exists: &is_open,
            may_lack_space,
        };
        let executed = self.executed_request(entry);
        // A write is checked with the answer in its entry, so also if its client never got that answer.
        if let Some((id, response)) = &executed {
            let mut model = model(old_keys);
            model.check(&self.sent[id], response)?;
            check_equal("the state after a write", new_keys, &model.keys)?;
        }
        self.observations.get(&index).into_iter().flatten().try_for_each(|observation| {
            match observation {
                EtcdObservation::Executed(id, response) => {
                    let logged = executed.as_ref().map(|(id, response)| (id, response));
                    check_equal("the reply", &Some((id, response)), &logged)
                }
                EtcdObservation::Read(request, response) => {
                    model(new_keys.clone()).check(request, response)
                }
                EtcdObservation::Polled(poll, changes) => replay.check_poll(poll, changes),
                EtcdObservation::Watched(delivery) => delivery.check(&replay.events_by_revision),
            }
        })
    }

    /// The request of etcd's API that an entry has executed, and the answer that its session remembers.
    fn executed_request(&self, entry: EntryRef<'_>) -> Option<(RequestId, EtcdResponse)> {
        let executed = ExecutedCommand::from_entry(entry)?;
        let id = executed.session.map(|session| (session.id.name.to_vec(), session.number));
        let id = id.filter(|id| self.sent.contains_key(id))?;
        Some((id, EtcdResponse::parse(Bytes::copy_from_slice(executed.response))?))
    }
}

impl ReplayState {
    /// Applies the next entry, and records its events and the keys after it. An entry first expires keys and
    /// then runs its command. Returns the keys between these two steps.
    fn apply(&mut self, entry: EntryRef<'_>) -> Result<KeyValueMap, String> {
        let revision = entry.id().index.0.cast_signed();
        self.store.apply(entry, &mut BytesMut::new()).map_err(|error| error.to_string())?;
        let mut old_keys = self.keys_by_revision.last().expect("there is an empty state").clone();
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

    /// The store's current keys, as etcd would return them. `old_keys` has the keys before the last entry:
    /// a key that existed then keeps its `create_revision`.
    fn current_keys(&self, old_keys: &KeyValueMap) -> KeyValueMap {
        // This reads all keys from `MIXED` on, which includes those of `ETCD_ONLY_PREFIX`.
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

    /// Checks a poll's answer from a node that has applied as many entries as the replay. The answer claims to
    /// have all changes of the entries `from..=through`, or else says "compacted".
    fn check_poll(&self, poll: &PollRequest, changes: &PollResponse) -> Result<(), String> {
        let PollResponse { from, through, compact_revision, .. } = *changes;
        if compact_revision != 0 {
            // A node may drop any revision, so "compacted" is right whenever the poll needs an earlier one.
            let is_valid = compact_revision > poll.from && changes.events.is_empty();
            return check_equal("whether a poll is compacted", &true, &is_valid);
        }
        let subject =
            format!("a poll from entry {}, answered from {from} through {through},", poll.from);
        // A node that has no new entry answers with this empty range.
        let is_empty = through + 1 == from;
        let entries = self.events_by_revision.get(from as usize..=through as usize);
        let Some(entries) = entries.or(is_empty.then_some(&[])) else {
            return Err(format!("{subject} is ahead of what the node has applied"));
        };
        // A poll from 0 begins at the earliest entry whose changes the node knows.
        if poll.from != 0 && poll.from != from {
            return Err(format!("{subject} begins elsewhere"));
        }
        check_polled_changes(&subject, poll, &changes.events, entries)
    }
}

/// Checks that a poll has returned exactly those changes of `entries` that it has asked for. `subject` describes
/// the poll in a finding.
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
    let mut sorted = polled.to_vec();
    sorted.sort_by_key(revision_and_key);

    // Previous values come from the node's journal, which may lack the oldest changes of the keys with some
    // first byte. But once a change has its previous value, all later changes of keys with that first byte must
    // have theirs, whoever has made them. This map has the revision of that first change for each first byte.
    let mut journaled_since: BTreeMap<u8, i64> = BTreeMap::new();
    for actual in sorted {
        let (revision, key) = revision_and_key(&actual);
        let is_journaled = journaled_since.get(&key[0]).is_some_and(|since| *since < revision);
        if actual.prev_kv.is_some() {
            journaled_since.entry(key[0]).or_insert(revision);
        }
        let has_previous = poll.prev_kv && (is_journaled || actual.prev_kv.is_some());
        let next_expected = expected
            .next()
            .cloned()
            .map(|change| Event { prev_kv: change.prev_kv.filter(|_| has_previous), ..change });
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

/// Fails unless both are equal. The text shows them around their first difference.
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
        "{subject} is {actual:.MAX_RESPONSE_CHARS$}, and in the model \
         {expected:.MAX_RESPONSE_CHARS$}"
    ))
}
