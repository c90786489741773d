//! The latest applied entries, with the [changes](Change) that they have made to keys.
//!
//! Entries get here in two steps. [`History::apply`] applies one entry and collects its changes. After
//! the last entry of a batch, [`History::append_and_evict`] adds the batch with these changes. Only then do
//! watches, polls and the gates' links see them.
//!
//! This costs little memory of its own: the entries share their buffers with the log in memory, and the
//! changes point into the entries.

use std::collections::VecDeque;

use bytes::BytesMut;
use raft_commands::redis::notifications::Notifications;
use raft_model::{Batch, EntryRef, Index};
use raft_state::kv::{
    Applied, ApplyError, BatchChanges, Change, ChangeBuffer, ChangeKind, DetailedEvent, Executed,
    Machine,
};
use raft_state::machine::users::command_of;

/// The overhead of an [`AppliedBatch`] in memory, for the limit of the history.
const BATCH_BYTES: usize = 256;

/// The latest applied entries.
#[derive(Debug)]
pub(crate) struct History {
    batches: VecDeque<AppliedBatch>,
    /// What `batches` take in memory, roughly.
    bytes: usize,
    /// The last entry in `batches`, or the one after which the history begins.
    last: Index,
    /// The changes of the entries that are being applied. They aren't in `batches` yet.
    changes: ChangeBuffer,
    /// The answer to the last of these entries.
    answer: BytesMut,
    /// The keyspace notifications that were on before the first of them; `None` between two batches.
    notifications: Option<Notifications>,
}

/// Consecutive entries that were applied together.
#[derive(Debug)]
pub(crate) struct AppliedBatch {
    entries: Batch,
    changes: BatchChanges,
    /// The keyspace notifications that were on before its first entry.
    pub(crate) notifications: Notifications,
}

impl History {
    /// An empty history that begins after the entry `last`.
    pub(crate) fn after(last: Index) -> History {
        History {
            batches: VecDeque::new(),
            bytes: 0,
            last,
            changes: ChangeBuffer::default(),
            answer: BytesMut::new(),
            notifications: None,
        }
    }

    /// Applies the next entry to `machine`, and takes over its changes.
    #[inline(always)]
    pub(crate) fn apply(
        &mut self,
        machine: &mut Machine,
        entry: EntryRef<'_>,
    ) -> Result<Applied, ApplyError> {
        self.answer.clear();
        self.notifications.get_or_insert_with(|| Notifications::of(machine.store_mut()));
        let applied = machine.apply(entry, &mut self.answer)?;
        self.changes.append(&mut machine.store_mut().changes);
        Ok(applied)
    }

    /// The answer to the last entry. Empty if the entry wasn't a command.
    pub(crate) fn answer(&self) -> &[u8] {
        &self.answer
    }

    /// Adds `entries`, which were all applied. Drops the oldest batches while the history takes
    /// more than `most_bytes`, but always keeps the new one.
    pub(crate) fn append_and_evict(&mut self, entries: &Batch, most_bytes: usize) {
        self.last = entries.last().index;
        let batch = AppliedBatch {
            entries: entries.clone(),
            changes: self.changes.take(),
            notifications: self.notifications.take().unwrap_or_default(),
        };
        self.bytes += batch.bytes();
        self.batches.push_back(batch);
        while self.bytes > most_bytes
            && self.batches.len() > 1
            && let Some(oldest) = self.batches.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }

    /// What the history takes in memory, roughly.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The first entry of the history. If the history is empty, the next entry to be applied.
    pub(crate) fn first(&self) -> Index {
        self.batches.front().map_or(self.last.next(), AppliedBatch::first)
    }

    /// The last entry that was applied.
    pub(crate) const fn last(&self) -> Index {
        self.last
    }

    /// The batch that holds the entry at `index`.
    pub(crate) fn batch_with(&self, index: Index) -> Option<&AppliedBatch> {
        let at = self.batches.partition_point(|batch| batch.last() < index);
        self.batches.get(at).filter(|batch| batch.first() <= index)
    }

    /// The batch that was applied last.
    pub(crate) fn latest(&self) -> Option<&AppliedBatch> {
        self.batches.back()
    }
}

impl AppliedBatch {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = EntryRef<'_>> {
        self.entries.iter()
    }

    pub(crate) fn first(&self) -> Index {
        self.entries.first().index
    }

    pub(crate) fn last(&self) -> Index {
        self.entries.last().index
    }

    /// What the batch takes in memory, roughly.
    pub(crate) fn bytes(&self) -> usize {
        self.entries.bytes_len() + self.changes.bytes() + BATCH_BYTES
    }

    /// The changes of the entries from `first` on, in the order in which they were recorded.
    pub(crate) fn changes(&self, first: Index) -> impl Iterator<Item = Change<'_>> {
        self.entries_from(first).flat_map(|(_, changes)| changes)
    }

    /// The changes of the entries from `first` on, as the events that a watch reports.
    pub(crate) fn events(&self, first: Index) -> Vec<DetailedEvent<'_>> {
        let mut events = Vec::with_capacity(self.entries.len());
        let mut of_entry = Vec::new();
        for (entry, changes) in self.entries_from(first) {
            of_entry.extend(changes);
            if command_of(entry).is_some_and(Executed::is_kind_of) {
                of_entry = as_executed(of_entry);
            }
            events.extend(of_entry.drain(..).filter_map(|change| change.event()));
        }
        events
    }

    /// The entries from `first` on, each with its changes.
    pub(crate) fn entries_from(
        &self,
        first: Index,
    ) -> impl Iterator<Item = (EntryRef<'_>, impl Iterator<Item = Change<'_>> + Clone)> {
        let all = self.changes.by_entry(self.entries.iter());
        all.skip_while(move |(entry, _)| entry.id().index < first)
    }
}

/// Rearranges the changes of an executed command, of Redis or etcd, as docs/state-machine.md promises them to
/// watches: sorted by key, and without a write that the same entry has deleted again.
///
/// The record itself has the changes of an etcd transaction in the order of its operations, because etcd's own
/// watches expect that.
fn as_executed(mut changes: Vec<Change<'_>>) -> Vec<Change<'_>> {
    changes.sort_by_key(Place::of);
    let mut shown: Vec<Change<'_>> = Vec::with_capacity(changes.len());
    for change in changes {
        let is_deleted_by_change = |earlier: &mut Change<'_>| {
            change.kind == ChangeKind::Deleted
                && earlier.kind.is_write()
                && earlier.key == change.key
        };
        // If this change deletes what the previous one has written, drop that write.
        let deleted_write = shown.pop_if(is_deleted_by_change).and_then(|earlier| earlier.written);
        // If that write has created the key, no client has seen the key, so drop the deletion, too.
        let is_worth_showing = deleted_write.is_none_or(|written| written.version > 1);
        if is_worth_showing {
            shown.push(change);
        }
    }
    shown
}

/// The sort key for the changes of an executed command: the derived order is the order of the events.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Place<'a> {
    ExpiredBefore,
    OwnChange { key: &'a [u8] },
    ExpiredAfter,
}

impl<'a> Place<'a> {
    fn of(change: &Change<'a>) -> Place<'a> {
        match change.kind {
            ChangeKind::ExpiredBefore => Place::ExpiredBefore,
            ChangeKind::ExpiredAfter => Place::ExpiredAfter,
            _ => Place::OwnChange { key: change.key },
        }
    }
}
