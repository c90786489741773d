//! Checks the calls of etcd's API. A *revision* of etcd is the index of an entry.
//!
//! While a world runs, its clients record their writes and all answers in [`Revisions`]. When it ends,
//! [`Revisions::check`] replays the committed log on a real store that has no journal and never restarts, and
//! keeps the keys and the changes of each entry. These are the reference:
//!
//! - The answer to a transaction or a read must equal that of the [`Model`] of etcd on these keys.
//! - A *poll*, with which a gate asks a node for the changes since some revision, must return these changes.
//! - So must the responses to a watch: see [`watches`].

mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use raft_commands::etcd::messages::{Event, EventType, KeyValue};
use raft_commands::etcd::{Answer, Changes, Poll, Request, lease_of, session_name};
use raft_model::{EntryRef, Index};
use raft_state::kv::{Executed, KeyEnd, Machine};

pub(crate) use self::watches::Delivery;
use super::batches::RequestId;
use super::etcd_model::{Keys, Model, is_within};

/// The prefix of the keys that get both etcd's writes and plain ones. The keys of all other simulated
/// clients sort before it.
pub(crate) const MIXED: &str = "y";

/// The prefix of the keys that get only etcd's writes.
pub(crate) const ONLY_ETCD: &str = "z";

/// A closed session is remembered for a while, with this as its lowest request number.
const CLOSED_SESSION: u64 = u64::MAX;

/// The most characters of an answer that a finding shows.
const SHOWN_CHARACTERS: usize = 600;

/// What a client of etcd's API was told about an entry, or about the state after it.
#[derive(Clone, Debug)]
pub(crate) enum EtcdObservation {
    /// The entry has executed this request.
    Executed(RequestId, Answer),
    /// A read of the state after the entry.
    Read(Request, Answer),
    /// A poll, answered by a node that had applied the log up to the entry.
    Polled(Poll, Changes),
    /// A response to a watch, whose header names the entry.
    Watched(Box<Delivery>),
}

/// The writes of etcd's clients, and what these clients were told.
#[derive(Clone, Debug, Default)]
pub(crate) struct Revisions {
    /// Each write that a client has sent, by its session and number.
    pub(crate) sent: BTreeMap<RequestId, Request>,
    /// The last entry with a write that a client was told of.
    pub(crate) written: Index,
    /// The answers, by the entry that each is about.
    pub(crate) observations: BTreeMap<Index, Vec<EtcdObservation>>,
}

/// The state of a replay. Its lists have an element for each index, from 0 on.
struct Replay {
    machine: Machine,
    /// The keys after each entry.
    states: Vec<Keys>,
    /// The changes of each entry, ordered by key, with their previous values.
    events: Vec<Vec<Event>>,
}

impl Revisions {
    pub(crate) fn record(&mut self, index: Index, observation: EtcdObservation) {
        self.observations.entry(index).or_default().push(observation);
    }

    /// The last entry that a client was told of.
    pub(crate) fn latest(&self) -> Index {
        self.observations.keys().next_back().copied().unwrap_or_default()
    }

    /// Replays all committed entries, which are given in order, and describes the first difference.
    pub(crate) fn check<'a>(
        &self,
        log: impl Iterator<Item = EntryRef<'a>>,
        may_lack_space: bool,
    ) -> Result<(), String> {
        // Index 0 is the empty state before the first entry.
        let states = vec![Keys::new()];
        let events = vec![Vec::new()];
        let mut replay = Replay { machine: Machine::new(), states, events };
        for entry in log {
            self.check_entry(&mut replay, entry, may_lack_space)
                .map_err(|text| format!("revisions: entry {}: {text}", entry.id().index))?;
        }
        match self.latest() {
            latest if latest <= replay.machine.applied().index => Ok(()),
            latest => {
                Err(format!("revisions: a reply shows entry {latest}, which isn't committed"))
            }
        }
    }

    /// Applies the next entry, and then checks all that clients were told about that entry.
    fn check_entry(
        &self,
        replay: &mut Replay,
        entry: EntryRef<'_>,
        may_lack_space: bool,
    ) -> Result<(), String> {
        let index = entry.id().index;
        let before = replay.apply(entry)?;
        let states = &replay.states[..];
        let revision = index.0.cast_signed();
        let after = states.last().expect("it has applied an entry");
        let session = |lease| replay.machine.session(&session_name(lease));
        let is_open = |lease| session(lease).is_some_and(|found| found.lowest != CLOSED_SESSION);
        let model = |keys| Model { keys, revision, states, is_open: &is_open, may_lack_space };
        let executed = self.executed(entry);
        // A write is checked with the answer in its entry, so also if its client never got that answer.
        if let Some((id, answer)) = &executed {
            let mut model = model(before);
            model.check(&self.sent[id], answer)?;
            same("the state after a write", after, &model.keys)?;
        }
        self.observations.get(&index).into_iter().flatten().try_for_each(|observation| {
            match observation {
                EtcdObservation::Executed(id, answer) => {
                    let in_log = executed.as_ref().map(|(id, answer)| (id, answer));
                    same("the reply", &Some((id, answer)), &in_log)
                }
                EtcdObservation::Read(request, answer) => {
                    model(after.clone()).check(request, answer)
                }
                EtcdObservation::Polled(poll, changes) => replay.check_poll(poll, changes),
                EtcdObservation::Watched(delivery) => delivery.check(&replay.events),
            }
        })
    }

    /// The request of etcd's API that an entry has executed, and the answer that its session remembers.
    fn executed(&self, entry: EntryRef<'_>) -> Option<(RequestId, Answer)> {
        let executed = Executed::of(entry)?;
        let id = executed.session.map(|part| (part.id.name.to_vec(), part.number));
        let id = id.filter(|id| self.sent.contains_key(id))?;
        Some((id, Answer::read(Bytes::copy_from_slice(executed.answer))?))
    }
}

impl Replay {
    /// Applies the next entry, and records its events and the keys after it. An entry first expires keys and
    /// then runs its command. Returns the keys between these two steps.
    fn apply(&mut self, entry: EntryRef<'_>) -> Result<Keys, String> {
        let revision = entry.id().index.0.cast_signed();
        self.machine.apply(entry, &mut BytesMut::new()).map_err(|error| error.to_string())?;
        let mut before = self.states.last().expect("there is an empty state").clone();
        let mut events: Vec<Event> = Vec::new();
        let (expired_before_command, _) = self.machine.expired();
        for key in expired_before_command {
            if let Some(old) = before.remove(key) {
                events.push(event(revision, Some(&old), None));
            }
        }
        let after = self.keys(&before);
        for key in BTreeSet::from_iter(before.keys().chain(after.keys())) {
            let old = before.get(key);
            let new = after.get(key);
            if old != new {
                events.push(event(revision, old, new));
            }
        }
        events.sort_by_key(revision_and_key);
        self.events.push(events);
        self.states.push(after);
        Ok(before)
    }

    /// The store's current keys, as etcd would return them. `before` has the keys before the last entry:
    /// a key that existed then keeps its `create_revision`.
    fn keys(&self, before: &Keys) -> Keys {
        // This reads all keys from `MIXED` on, which includes those of `ONLY_ETCD`.
        let keys = self.machine.range(MIXED.as_bytes()).map(|(key, item)| {
            let old = before.get(key);
            let mod_revision = item.mod_index.0.cast_signed();
            let unchanged = old.filter(|old| old.mod_revision == mod_revision).cloned();
            unchanged.unwrap_or_else(|| KeyValue {
                key: Bytes::copy_from_slice(key),
                create_revision: old.map_or(mod_revision, |old| old.create_revision),
                mod_revision,
                version: item.version.cast_signed(),
                value: Bytes::copy_from_slice(item.value),
                lease: lease_of(self.machine.key_end(key).unwrap_or(KeyEnd::Never)),
            })
        });
        keys.map(|kv| (kv.key.clone(), kv)).collect()
    }

    /// Checks a poll's answer from a node that has applied as many entries as the replay. The answer claims to
    /// have all changes of the entries `from..=through`, or else says "compacted".
    fn check_poll(&self, poll: &Poll, changes: &Changes) -> Result<(), String> {
        let Changes { from, through, compact_revision, .. } = *changes;
        if compact_revision != 0 {
            // A node may drop any revision, so "compacted" is right whenever the poll needs an earlier one.
            let is_later = compact_revision > poll.from && changes.events.is_empty();
            return same("whether a poll is compacted", &true, &is_later);
        }
        let what =
            format!("a poll from entry {}, answered from {from} through {through},", poll.from);
        // A node that has no new entry answers with this empty range.
        let is_empty = through + 1 == from;
        let entries = self.events.get(from as usize..=through as usize);
        let Some(entries) = entries.or(is_empty.then_some(&[])) else {
            return Err(format!("{what} is ahead of what the node has applied"));
        };
        // A poll from 0 begins at the earliest entry whose changes the node knows.
        if poll.from != 0 && poll.from != from {
            return Err(format!("{what} begins elsewhere"));
        }
        check_polled_changes(&what, poll, &changes.events, entries)
    }
}

/// Checks that a poll has returned exactly those changes of `entries` that it has asked for. `what` describes
/// the poll in a finding.
fn check_polled_changes(
    what: &str,
    poll: &Poll,
    polled: &[Event],
    entries: &[Vec<Event>],
) -> Result<(), String> {
    let is_asked =
        |key: &[u8]| poll.spans.iter().any(|span| is_within(key, &span.key, &span.range_end));
    let mut expected = entries.iter().flatten().filter(|change| {
        let (_, key) = revision_and_key(change);
        is_asked(&key)
    });
    if !polled.is_sorted_by_key(revision_of) {
        return Err(format!("{what} has its changes out of order"));
    }
    // The changes of one entry may come in any order.
    let mut sorted = polled.to_vec();
    sorted.sort_by_key(revision_and_key);

    // Previous values come from the node's journal, which may lack the oldest changes of the keys with some
    // first byte. But once a change has its previous value, all later changes of keys with that first byte must
    // have theirs, whoever has made them. This map has the revision of that first change for each first byte.
    let mut journaled_since: BTreeMap<u8, i64> = BTreeMap::new();
    for found in sorted {
        let (revision, key) = revision_and_key(&found);
        let is_journaled = journaled_since.get(&key[0]).is_some_and(|since| *since < revision);
        if found.prev_kv.is_some() {
            journaled_since.entry(key[0]).or_insert(revision);
        }
        let has_previous = poll.prev_kv && (is_journaled || found.prev_kv.is_some());
        let next_expected = expected
            .next()
            .cloned()
            .map(|change| Event { prev_kv: change.prev_kv.filter(|_| has_previous), ..change });
        same(&format!("a change of {what}"), &Some(found), &next_expected)?;
    }
    same(&format!("the change after the last one of {what}"), &None, &expected.next())
}

/// The event for a change of a key from `old` to `new`. `None` means that the key is absent.
fn event(mod_revision: i64, old: Option<&KeyValue>, new: Option<&KeyValue>) -> Event {
    let kind = if new.is_some() { EventType::Put } else { EventType::Delete };
    let deleted =
        old.map(|old| KeyValue { key: old.key.clone(), mod_revision, ..KeyValue::default() });
    Event { r#type: kind.into(), kv: new.cloned().or(deleted), prev_kv: old.cloned() }
}

/// The revision and the key of a change.
fn revision_and_key(event: &Event) -> (i64, Bytes) {
    event.kv.as_ref().map(|kv| (kv.mod_revision, kv.key.clone())).unwrap_or_default()
}

fn revision_of(event: &Event) -> i64 {
    let (revision, _) = revision_and_key(event);
    revision
}

/// Fails unless both are equal. The text shows them around their first difference.
pub(super) fn same<T: PartialEq + Debug>(
    what: &str,
    found: &T,
    expected: &T,
) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    let [found, expected] = [found, expected].map(|value| format!("{value:?}"));
    let equal = found.bytes().zip(expected.bytes()).take_while(|(one, other)| one == other).count();
    let [found, expected] =
        [&found, &expected].map(|text| &text[equal.saturating_sub(SHOWN_CHARACTERS / 2)..]);
    Err(format!(
        "{what} is {found:.SHOWN_CHARACTERS$}, and in the model {expected:.SHOWN_CHARACTERS$}"
    ))
}
