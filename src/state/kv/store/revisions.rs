//! Reads of the [journal](super::journal), the undo log that has the old value of each recent change. A *revision*
//! is the index of an entry.
//!
//! - etcd's ranges need the keys at an earlier revision. [`Store::range_at`] finds the first change of each key since
//!   then, and [`RevisionView::keys`] shows its old value in place of the present one.
//! - The polls that feed watches need the changes since a revision: [`Store::changes_in_ranges`].

use std::collections::BTreeMap;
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
    /// For each key that has changed since the revision, its first change. That has the key's value at the
    /// revision.
    undo_by_key: BTreeMap<&'a [u8], &'a UndoRecord>,
    /// How many keys the range had at the revision.
    pub count: usize,
}

/// A change in the journal. Finding its new value takes look-ups, so a reader first checks [`JournaledChange::key`],
/// and calls [`JournaledChange::to_change`] only for the keys that it wants.
#[derive(Clone, Copy)]
pub struct JournaledChange<'a> {
    store: &'a Store,
    pub id: ChangeId,
    undo: &'a UndoRecord,
}

impl Store {
    /// The keys of a range as they are now.
    pub fn current_range<'a>(&'a self, range: &'a KeyRange) -> RevisionView<'a> {
        let end = range.end().map_or(self.records.len(), |to| self.rank(to));
        let count = end.saturating_sub(self.rank(range.start()));
        RevisionView { store: self, range, undo_by_key: BTreeMap::new(), count }
    }

    /// The keys of a range after the entry `index`; `None` if that revision is compacted, or the
    /// journal lacks some of the changes since.
    pub fn range_at<'a>(&'a self, range: &'a KeyRange, index: Index) -> Option<RevisionView<'a>> {
        if index < self.journal.compact_revision || index.next() < self.journal.complete_from(range)
        {
            return None;
        }
        // Start with the present, and undo each later change, including what it has done to the count.
        let mut view = self.current_range(range);
        let single_key = as_single_key(range);
        for JournaledChange { undo, .. } in self.changes_from(index.next(), single_key) {
            if !range.contains(undo.key()) {
                continue;
            }
            view.undo_by_key.entry(undo.key()).or_insert(undo);
            if single_key.is_some() {
                // The key's first change has its old value, so the later ones don't matter.
                view.count = usize::from(undo.previous().is_some());
                break;
            }
            view.count = view.count.wrapping_add_signed(-undo.key_count_delta());
        }
        Some(view)
    }

    /// How many changes [`Store::range_at`] looks at, so that a caller can limit its work beforehand.
    pub fn undo_cost(&self, range: &KeyRange, index: Index) -> usize {
        if as_single_key(range).is_some() { 1 } else { self.journal.count_after(index) }
    }

    /// The journal's changes from this entry on, in order. They include all changes within the ranges, and
    /// may include others.
    pub fn changes_in_ranges<'a>(
        &'a self,
        ranges: &'a [KeyRange],
        from: Index,
    ) -> impl Iterator<Item = JournaledChange<'a>> {
        let single_key = if let [range] = ranges { as_single_key(range) } else { None };
        self.changes_from(from, single_key)
    }

    /// The journal's changes from this entry on, in order: those of `single_key`, or else those of all keys.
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

impl UndoRecord {
    /// How the change has altered the number of keys: 1, 0 or -1.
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

    /// The change as the store has recorded it.
    pub fn to_change(&self) -> Change<'a> {
        let kind = self.undo.kind;
        let new_version = kind.is_write().then(|| self.new_version());
        Change { id: self.id, key: self.key(), kind, new_version, is_increment: false }
    }

    /// The version that this write has made. It is the old version in the key's next change, or, without a next
    /// change, the version in the store. The journal can't lack that next change: it evicts a key's oldest
    /// changes first, and a key stays covered.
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
        let RevisionView { store, range, undo_by_key, .. } = self;
        let records = store.records.iter_from(Bound::Included(range.start()));
        let mut current = records.take_while(|(key, _)| range.contains(key)).peekable();
        let mut undo_by_key = undo_by_key.into_values().peekable();
        // Merges the two sorted lists: the present keys, and the keys that have changed since the revision.
        std::iter::from_fn(move || {
            loop {
                let next_current = current.peek().map(|(key, _)| *key);
                let comes_first =
                    |undo: &&UndoRecord| next_current.is_none_or(|key| undo.key() <= key);
                let Some(undo) = undo_by_key.next_if(comes_first) else {
                    // The next key hasn't changed since the revision.
                    let (key, record) = current.next()?;
                    return Some(record.to_key_version(key, store.expiry(key)));
                };
                // The next key has changed. Skip its present version, and yield the old one if it had one.
                current.next_if(|(key, _)| *key == undo.key());
                if let Some(old) = undo.previous() {
                    return Some(old);
                }
            }
        })
    }
}
