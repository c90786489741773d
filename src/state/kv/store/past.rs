//! Reads of the [journal](super::journal), the undo log that has the old value of each recent change. A *revision*
//! is the index of an entry.
//!
//! - etcd's ranges need the keys at an earlier revision. [`Store::past`] finds the first change of each key since
//!   then, and [`Revision::keys`] shows its old value in place of the present one.
//! - The polls that feed watches need the changes since a revision: [`Store::journaled_within`].

use std::collections::BTreeMap;
use std::ops::Bound;

use raft_model::Index;

use super::Store;
use super::journal::Undo;
use crate::kv::KeyRange;
use crate::kv::changes::{Change, ChangeId, KeyVersion};

/// The keys of a range at some revision.
pub struct Revision<'a> {
    store: &'a Store,
    range: &'a KeyRange,
    /// For each key that has changed since the revision, its first change. That has the key's value at the
    /// revision.
    undone: BTreeMap<&'a [u8], &'a Undo>,
    /// How many keys the range had at the revision.
    pub count: usize,
}

/// A change in the journal. Finding its new value takes look-ups, so a reader first checks [`Journaled::key`],
/// and calls [`Journaled::change`] only for the keys that it wants.
#[derive(Clone, Copy)]
pub struct Journaled<'a> {
    store: &'a Store,
    pub id: ChangeId,
    undo: &'a Undo,
}

impl Store {
    /// The keys of a range as they are now.
    pub fn present<'a>(&'a self, range: &'a KeyRange) -> Revision<'a> {
        let end = range.to().map_or(self.map.len(), |to| self.rank(to));
        let count = end.saturating_sub(self.rank(range.from()));
        Revision { store: self, range, undone: BTreeMap::new(), count }
    }

    /// The keys of a range after the entry `index`; `None` if that revision is compacted, or the
    /// journal lacks some of the changes since.
    pub fn past<'a>(&'a self, range: &'a KeyRange, index: Index) -> Option<Revision<'a>> {
        if index < self.journal.compacted || index.next() < self.journal.complete_from(range) {
            return None;
        }
        // Start with the present, and undo each later change, including what it has done to the count.
        let mut past = self.present(range);
        let only_key = only_key(range);
        for Journaled { undo, .. } in self.journaled_from(index.next(), only_key) {
            if !range.contains(undo.key()) {
                continue;
            }
            past.undone.entry(undo.key()).or_insert(undo);
            if only_key.is_some() {
                // The key's first change has its old value, so the later ones don't matter.
                past.count = usize::from(undo.before().is_some());
                break;
            }
            past.count = past.count.wrapping_add_signed(-undo.growth());
        }
        Some(past)
    }

    /// How many changes [`Store::past`] looks at, so that a caller can limit its work beforehand.
    pub fn changes_to_undo(&self, range: &KeyRange, index: Index) -> usize {
        if only_key(range).is_some() { 1 } else { self.journal.count_after(index) }
    }

    /// The journal's changes from this entry on, in order. They include all changes within the ranges, and
    /// may include others.
    pub fn journaled_within<'a>(
        &'a self,
        ranges: &'a [KeyRange],
        from: Index,
    ) -> impl Iterator<Item = Journaled<'a>> {
        let only_key = if let [range] = ranges { only_key(range) } else { None };
        self.journaled_from(from, only_key)
    }

    /// The journal's changes from this entry on, in order: those of `only_key`, or else those of all keys.
    fn journaled_from<'a>(
        &'a self,
        from: Index,
        only_key: Option<&'a [u8]>,
    ) -> impl Iterator<Item = Journaled<'a>> {
        let start = ChangeId::first_of(from);
        let changes: Box<dyn Iterator<Item = _>> = match only_key {
            Some(key) => Box::new(self.journal.of_key_from(key, start)),
            None => Box::new(self.journal.from(start)),
        };
        changes.map(|(id, undo)| Journaled { store: self, id, undo })
    }
}

/// If the range is a single key, returns that key. Such a range ends at the key followed by a zero byte.
fn only_key(range: &KeyRange) -> Option<&[u8]> {
    range.to()?.strip_suffix(b"\0").filter(|key| *key == range.from())
}

impl Undo {
    /// How the change has altered the number of keys: 1, 0 or -1.
    fn growth(&self) -> isize {
        let exists_after = !self.kind.is_removal();
        let existed_before = self.before().is_some();
        isize::from(exists_after) - isize::from(existed_before)
    }
}

impl<'a> Journaled<'a> {
    pub fn key(&self) -> &'a [u8] {
        self.undo.key()
    }

    /// The change as the store has recorded it.
    pub fn change(&self) -> Change<'a> {
        let kind = self.undo.kind;
        let written = kind.is_write().then(|| self.written());
        Change { id: self.id, key: self.key(), kind, written, is_increment: false }
    }

    /// The version that this write has made. It is the old version in the key's next change, or, without a next
    /// change, the version in the store. The journal can't lack that next change: it evicts a key's oldest
    /// changes first, and a key stays covered.
    fn written(&self) -> KeyVersion<'a> {
        let after_this = ChangeId { position: self.id.position + 1, ..self.id };
        let written = match self.store.journal.of_key_from(self.key(), after_this).next() {
            Some((_, next_change)) => next_change.before(),
            None => self.store.version_of(self.key()),
        };
        written.expect("the key exists after a write")
    }
}

impl<'a> Revision<'a> {
    /// The keys, in order.
    pub fn keys(self) -> impl Iterator<Item = KeyVersion<'a>> {
        let Revision { store, range, undone, .. } = self;
        let all = store.map.from(Bound::Included(range.from()));
        let mut present = all.take_while(|(key, _)| range.contains(key)).peekable();
        let mut undone = undone.into_values().peekable();
        // Merges the two sorted lists: the present keys, and the keys that have changed since the revision.
        std::iter::from_fn(move || {
            loop {
                let next_present = present.peek().map(|(key, _)| *key);
                let comes_first = |undo: &&Undo| next_present.is_none_or(|key| undo.key() <= key);
                let Some(undo) = undone.next_if(comes_first) else {
                    // The next key hasn't changed since the revision.
                    let (key, record) = present.next()?;
                    return Some(record.version_of(key, store.end_of(key)));
                };
                // The next key has changed. Skip its present version, and yield the old one if it had one.
                present.next_if(|(key, _)| *key == undo.key());
                if let Some(old) = undo.before() {
                    return Some(old);
                }
            }
        })
    }
}
