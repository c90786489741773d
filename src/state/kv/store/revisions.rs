//! Historical reads from the [change journal](super::journal), the undo log that keeps the old
//! value of each recent change. A *revision* is a log index.
//!
//! - etcd range requests need the keys at an earlier revision. [`Store::range_at`] finds each key's
//!   first change since then, and [`RevisionView::keys`] yields its old value in place of the
//!   current one.
//! - The polls that feed watches need the changes since a revision: [`Store::changes_in_ranges`].

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Bound;

use raft_model::Index;

use super::Store;
use super::journal::UndoRecord;
use crate::kv::KeyRange;
use crate::kv::changes::{Change, ChangeId, KeyVersion};

/// The keys of a range at some revision.
pub struct RevisionView<'a> {
    store: &'a Store,
    range: &'a KeyRange,
    /// Changes since the revision, oldest first. They include the first one of each modified key,
    /// which holds the key's value at the revision.
    changes: Vec<&'a UndoRecord>,
    /// How many keys the range had at the revision.
    pub key_count: usize,
}

/// A change in the journal. Finding its new value requires lookups, so a reader first checks
/// [`JournaledChange::key`], and calls [`JournaledChange::to_change`] only for the keys that it
/// needs.
#[derive(Clone, Copy)]
pub struct JournaledChange<'a> {
    store: &'a Store,
    pub id: ChangeId,
    undo: &'a UndoRecord,
}

impl Store {
    /// Returns a view of `range` at the current revision.
    pub fn current_range<'a>(&'a self, range: &'a KeyRange) -> RevisionView<'a> {
        let end_rank = range.end().map_or(self.records.len(), |to| self.rank(to));
        let key_count = end_rank.saturating_sub(self.rank(range.start()));
        RevisionView { store: self, range, changes: Vec::new(), key_count }
    }

    /// Returns a view of `range` as of the entry at `index`, or `None` if that revision is
    /// compacted or the journal lacks some of the later changes.
    pub fn range_at<'a>(&'a self, range: &'a KeyRange, index: Index) -> Option<RevisionView<'a>> {
        if index < self.journal.compact_revision || index.next() < self.journal.complete_from(range)
        {
            return None;
        }
        // Start from the current state and undo each later change, including its effect on the key
        // count.
        let mut view = self.current_range(range);
        let single_key = as_single_key(range);
        for JournaledChange { undo, .. } in self.changes_from(index.next(), single_key) {
            if !range.contains(undo.key()) {
                continue;
            }
            if undo.previous().is_none_or(|old| old.mod_index <= index) {
                view.changes.push(undo);
            }
            if single_key.is_some() {
                // The key's first change has its old value, so the later ones don't matter.
                view.key_count = usize::from(undo.previous().is_some());
                break;
            }
            view.key_count = view.key_count.wrapping_add_signed(-undo.key_count_delta());
        }
        Some(view)
    }

    /// Returns the number of changes that [`Store::range_at`] would visit, so that a caller can
    /// limit its work in advance.
    pub fn undo_cost(&self, range: &KeyRange, index: Index) -> usize {
        if as_single_key(range).is_some() { 1 } else { self.journal.count_after(index) }
    }

    /// Iterates over the journaled changes in order, starting at index `from`. Yields all changes
    /// within `ranges`, and possibly changes outside them.
    pub fn changes_in_ranges<'a>(
        &'a self,
        ranges: &'a [KeyRange],
        from: Index,
    ) -> impl Iterator<Item = JournaledChange<'a>> {
        let single_key = if let [range] = ranges { as_single_key(range) } else { None };
        self.changes_from(from, single_key)
    }

    /// Iterates over the journaled changes in order, starting at index `from`. If `single_key` is
    /// set, yields only that key's changes.
    fn changes_from<'a>(
        &'a self,
        from: Index,
        single_key: Option<&'a [u8]>,
    ) -> impl Iterator<Item = JournaledChange<'a>> {
        let start = ChangeId::first_in_entry(from);
        let changes: Box<dyn Iterator<Item = _>> = match single_key {
            Some(key) => Box::new(self.journal.iter_key_from(key, start)),
            None => Box::new(self.journal.iter_from(start)),
        };
        changes.map(|(id, undo)| JournaledChange { store: self, id, undo })
    }
}

/// If the range is a single key, returns that key. Such a range ends at the key followed by a zero byte.
fn as_single_key(range: &KeyRange) -> Option<&[u8]> {
    range.end()?.strip_suffix(b"\0").filter(|key| *key == range.start())
}

/// Yields the first change of each key, in the order of the keys. It sorts lazily, because a page
/// needs only a few of them.
fn first_changes_by_key(changes: Vec<&UndoRecord>) -> impl Iterator<Item = &UndoRecord> {
    let positions = changes.iter().enumerate();
    let mut heap = BinaryHeap::from_iter(positions.map(|(at, undo)| Reverse((undo.key(), at))));
    let mut previous_key = None;
    std::iter::from_fn(move || heap.pop())
        .filter(move |Reverse((key, _))| previous_key.replace(*key) != Some(*key))
        .map(move |Reverse((_, at))| changes[at])
}

impl UndoRecord {
    /// The change's effect on the key count: 1, 0 or -1.
    fn key_count_delta(&self) -> isize {
        let exists_after = !self.kind.is_removal();
        let existed_before = self.previous().is_some();
        isize::from(exists_after) - isize::from(existed_before)
    }
}

impl<'a> JournaledChange<'a> {
    pub fn key(&self) -> &'a [u8] {
        self.undo.key()
    }

    /// Reconstructs the change as the store recorded it.
    pub fn to_change(self) -> Change<'a> {
        let kind = self.undo.kind;
        let new_version = kind.is_write().then(|| self.new_version());
        Change { id: self.id, key: self.key(), kind, new_version, is_increment: false }
    }

    /// Returns the version that this write produced: the old version in the key's next change or,
    /// if there is none, the version in the store. The next change can't be missing, because the
    /// journal evicts a key's oldest changes first, and never stops recording a key once it has
    /// started.
    fn new_version(&self) -> KeyVersion<'a> {
        let next_id = ChangeId { position: self.id.position + 1, ..self.id };
        let new_version = match self.store.journal.iter_key_from(self.key(), next_id).next() {
            Some((_, next_change)) => next_change.previous(),
            None => self.store.key_version(self.key()),
        };
        new_version.expect("the key exists after a write")
    }
}

impl<'a> RevisionView<'a> {
    /// The keys, in order.
    pub fn keys(self) -> impl Iterator<Item = KeyVersion<'a>> {
        let RevisionView { store, range, changes, .. } = self;
        let records = store.records.iter_from(Bound::Included(range.start()));
        let mut current_records = records.take_while(|(key, _)| range.contains(key)).peekable();
        let mut undo_records = first_changes_by_key(changes).peekable();
        // Merge two sorted sequences: the current keys, and the keys modified since the revision.
        std::iter::from_fn(move || {
            loop {
                let next_current_key = current_records.peek().map(|(key, _)| *key);
                let comes_first =
                    |undo: &&UndoRecord| next_current_key.is_none_or(|key| undo.key() <= key);
                let Some(undo) = undo_records.next_if(comes_first) else {
                    // The next key hasn't changed since the revision.
                    let (key, record) = current_records.next()?;
                    return Some(record.to_key_version(key, store.expiry(key)));
                };
                // The next key has changed. Skip its current version, and yield the old one if it
                // had one.
                current_records.next_if(|(key, _)| *key == undo.key());
                if let Some(old) = undo.previous() {
                    return Some(old);
                }
            }
        })
    }
}
