//! A bounded history of recently applied entries, with the [changes](Change) that they made to
//! keys.
//!
//! Entries are added in two steps. [`ChangeHistory::apply`] applies one entry and collects its
//! changes. After the last entry of a batch, [`ChangeHistory::append_and_evict`] adds the batch
//! with these changes. Only then are they visible to watches, etcd polls and Redis subscribers.
//!
//! The history needs little extra memory: the entries share their buffers with the in-memory log,
//! and the changes point into the entries.

use std::collections::VecDeque;

use bytes::BytesMut;
use raft_commands::etcd::ChangeOrigin;
use raft_commands::redis::notifications::NotificationFlags;
use raft_model::{Batch, ClockOffsets, EntryKind, EntryRef, Index};
use raft_state::kv::{
    ApplyError, ApplyResult, BatchChanges, Change, ChangeBuffer, ChangeKind, DetailedEvent,
    ExecutedCommand, Machine, UserCommand,
};
use raft_state::machine::users::extract_command;

/// The fixed memory overhead of an [`AppliedBatch`], counted towards the history's size limit.
const BATCH_OVERHEAD_BYTES: usize = 256;

/// The most recently applied entries and their changes.
#[derive(Debug)]
pub(crate) struct ChangeHistory {
    batches: VecDeque<AppliedBatch>,
    /// The approximate memory usage of `batches`.
    memory_bytes: usize,
    /// The last entry in `batches`. If there is none, the entry after which the history starts.
    last_index: Index,
    /// The changes of the entries that are being applied. They aren't in `batches` yet.
    pending_changes: ChangeBuffer,
    /// The Redis keyspace notification setting before the batch that is being applied. `None`
    /// between batches.
    keyspace_flags: Option<NotificationFlags>,
    /// Dates the entries in `batches`.
    clock_offsets: ClockOffsets,
}

/// Consecutive entries that were applied together.
#[derive(Debug)]
pub(crate) struct AppliedBatch {
    entries: Batch,
    changes: BatchChanges,
    /// The Redis keyspace notification setting before the first entry of the batch.
    pub(crate) keyspace_flags: NotificationFlags,
}

impl ChangeHistory {
    /// Creates an empty history that starts after the entry `last_index`.
    pub(crate) fn starting_after(last_index: Index) -> ChangeHistory {
        ChangeHistory {
            batches: VecDeque::new(),
            memory_bytes: 0,
            last_index,
            pending_changes: ChangeBuffer::default(),
            keyspace_flags: None,
            clock_offsets: ClockOffsets::default(),
        }
    }

    /// Applies the next entry to `state_machine`, appends its response to `out`, and collects its
    /// changes.
    #[inline(always)]
    pub(crate) fn apply(
        &mut self,
        state_machine: &mut Machine,
        entry: EntryRef<'_>,
        out: &mut BytesMut,
    ) -> Result<ApplyResult, ApplyError> {
        self.keyspace_flags
            .get_or_insert_with(|| NotificationFlags::from_store(state_machine.store_mut()));
        if matches!(entry.kind(), EntryKind::CLOCK | EntryKind::CHECKPOINT) {
            self.record_clock_offset(entry);
        }
        let result = state_machine.apply(entry, out);
        if result.is_ok() {
            self.pending_changes.append(&mut state_machine.store_mut().changes);
        }
        result
    }

    #[cold]
    fn record_clock_offset(&mut self, entry: EntryRef<'_>) {
        self.clock_offsets.observe(&entry);
        if let Some(oldest) = self.batches.front() {
            self.clock_offsets.forget_before(oldest.entries.first());
        }
    }

    /// Returns the date and user of each change. `changes` has their indexes, in log order.
    pub(crate) fn origins(&self, changes: &[(Index, ChangeKind)]) -> Vec<ChangeOrigin> {
        let mut origins = Vec::with_capacity(changes.len());
        while let Some((index, _)) = changes.get(origins.len()) {
            let Some(batch) = self.batch_containing(*index) else {
                origins.push(ChangeOrigin::default());
                continue;
            };
            for entry in batch.entries() {
                while let Some((index, kind)) = changes.get(origins.len())
                    && *index == entry.id().index
                {
                    origins.push(self.origin(entry, *kind));
                }
            }
        }
        origins
    }

    fn origin(&self, entry: EntryRef<'_>, kind: ChangeKind) -> ChangeOrigin {
        // Any user's entry may be the one at which a key expires.
        let has_user = entry.kind() == EntryKind::USER_COMMAND && !kind.is_expiry();
        let command = has_user.then(|| UserCommand::decode(entry.payload()).ok()).flatten();
        ChangeOrigin {
            unix_nanos: self.clock_offsets.unix_nanos(entry.header()),
            user: command.map(|command| command.user.to_owned()),
        }
    }

    /// Adds `entries`, which must all have been applied. Evicts the oldest batches while the
    /// history exceeds `max_bytes`, but always keeps the new batch.
    pub(crate) fn append_and_evict(&mut self, entries: &Batch, max_bytes: usize) {
        self.last_index = entries.last().index;
        let batch = AppliedBatch {
            entries: entries.clone(),
            changes: self.pending_changes.take_batch(),
            keyspace_flags: self.keyspace_flags.take().unwrap_or_default(),
        };
        self.memory_bytes += batch.memory_bytes();
        self.batches.push_back(batch);
        while self.memory_bytes > max_bytes
            && self.batches.len() > 1
            && let Some(oldest) = self.batches.pop_front()
        {
            self.memory_bytes -= oldest.memory_bytes();
        }
    }

    /// The approximate memory usage of the history.
    pub(crate) const fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// The first entry of the history. If the history is empty, the next entry to be applied.
    pub(crate) fn first_index(&self) -> Index {
        self.batches.front().map_or(self.last_index.next(), AppliedBatch::first_index)
    }

    /// The last entry that was applied.
    pub(crate) const fn last_index(&self) -> Index {
        self.last_index
    }

    /// The batch that holds the entry at `index`.
    pub(crate) fn batch_containing(&self, index: Index) -> Option<&AppliedBatch> {
        let position = self.batches.partition_point(|batch| batch.last_index() < index);
        self.batches.get(position).filter(|batch| batch.first_index() <= index)
    }

    /// The batch that was applied last.
    pub(crate) fn latest_batch(&self) -> Option<&AppliedBatch> {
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

    pub(crate) fn first_index(&self) -> Index {
        self.entries.first().index
    }

    pub(crate) fn last_index(&self) -> Index {
        self.entries.last().index
    }

    /// The approximate memory usage of the batch.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.entries.bytes_len() + self.changes.memory_usage() + BATCH_OVERHEAD_BYTES
    }

    /// The changes of the entries from `first` on, in the order in which they were recorded.
    pub(crate) fn changes_from(&self, first: Index) -> impl Iterator<Item = Change<'_>> {
        self.entries_from(first).flat_map(|(_, changes)| changes)
    }

    /// The changes of the entries from `first` on, as the events that a watch reports.
    pub(crate) fn events_from(&self, first: Index) -> Vec<DetailedEvent<'_>> {
        let mut events = Vec::with_capacity(self.entries.len());
        let mut entry_changes = Vec::new();
        for (entry, changes) in self.entries_from(first) {
            entry_changes.extend(changes);
            if extract_command(entry).is_some_and(ExecutedCommand::matches_tag) {
                entry_changes = normalize_executed_changes(entry_changes);
            }
            events.extend(entry_changes.drain(..).filter_map(|change| change.to_event()));
        }
        events
    }

    /// The entries from `first` on, each with its changes.
    pub(crate) fn entries_from(
        &self,
        first: Index,
    ) -> impl Iterator<Item = (EntryRef<'_>, impl Iterator<Item = Change<'_>> + Clone)> {
        let entries = self.changes.iter_by_entry(self.entries.iter());
        entries.skip_while(move |(entry, _)| entry.id().index < first)
    }
}

/// Rearranges the changes of a Redis or etcd command into the form that docs/specs/state-machine.md
/// guarantees to watches: sorted by key, and without writes that the same entry deleted again.
///
/// The changes of an etcd transaction are recorded in operation order, because etcd watches expect
/// that order.
fn normalize_executed_changes(mut changes: Vec<Change<'_>>) -> Vec<Change<'_>> {
    changes.sort_by_key(EventOrder::from_change);
    let mut visible_changes: Vec<Change<'_>> = Vec::with_capacity(changes.len());
    for change in changes {
        let is_deleted_by_change = |previous: &mut Change<'_>| {
            change.kind == ChangeKind::Deleted
                && previous.kind.is_write()
                && previous.key == change.key
        };
        // If this change deletes the key that the previous change wrote, drop that write.
        let deleted_write =
            visible_changes.pop_if(is_deleted_by_change).and_then(|previous| previous.new_version);
        // If that write created the key, no client has seen the key, so drop the deletion too.
        let is_visible = deleted_write.is_none_or(|write| write.version > 1);
        if is_visible {
            visible_changes.push(change);
        }
    }
    visible_changes
}

/// The sort key for the changes of an executed command. The derived `Ord` is the order of the
/// events.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum EventOrder<'a> {
    /// An expired key that the entry deleted before running its command.
    ExpiredBefore,
    CommandChange {
        key: &'a [u8],
    },
    /// An expired key that the entry deleted after running its command.
    ExpiredAfter,
}

impl<'a> EventOrder<'a> {
    fn from_change(change: &Change<'a>) -> EventOrder<'a> {
        match change.kind {
            ChangeKind::ExpiredBefore => EventOrder::ExpiredBefore,
            ChangeKind::ExpiredAfter => EventOrder::ExpiredAfter,
            _ => EventOrder::CommandChange { key: change.key },
        }
    }
}
