//! The journal: what keys were before and after the changes of etcd's clients. Undoing it gives earlier
//! revisions. It isn't replicated state: a snapshot has none, and nodes may keep different amounts.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::Store;
use crate::kv::records::{Record, RecordRef};
use crate::kv::value::{Value, ValueRef};
use crate::kv::{KeyEnd, KeyRange};
use crate::machine::key::Key;
use crate::machine::tree::{self, Tree};
use crate::model::Index;

/// What a change takes in memory beside its key and values.
const CHANGE_BYTES: usize = 256;

/// Cloning it takes no time.
#[derive(Clone, Debug)]
pub(crate) struct Journal {
    /// By their entries, then in the order in which they were made.
    changes: Tree<(Index, u64), Arc<Change>>,
    /// How many were ever recorded.
    pub(super) count: u64,
    bytes: usize,
    pub(crate) max_bytes: usize,
    /// No change of this entry or a later one was dropped.
    pub(crate) first: Index,
    /// The revision of the last compaction that a client has asked for.
    pub(crate) compacted: Index,
    /// The entry that is being applied.
    pub(in crate::kv) index: Index,
    /// For each first byte of keys, the last entry with a change that wasn't recorded. Noting that is all
    /// that the journal costs other clients.
    pub(super) gaps: [Index; 256],
}

#[derive(Debug)]
pub(crate) struct Change {
    key: Key,
    old: Option<Kept>,
    new: Option<Kept>,
}

#[derive(Debug)]
struct Kept {
    record: Record<Value>,
    session: Option<Key>,
}

/// A key at some revision.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyVersion<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: ValueRef<'a>,
    pub(crate) version: u64,
    pub(crate) mod_index: Index,
    pub(crate) created: Index,
    /// Of an earlier version, only a session is known.
    pub(crate) end: KeyEnd<'a>,
}

/// The keys of a range at some revision.
pub(crate) struct Revision<'a> {
    store: &'a Store,
    range: &'a KeyRange,
    /// The first change of each key since then.
    undone: BTreeMap<&'a [u8], &'a Change>,
    /// How many keys the range had.
    pub(crate) count: usize,
}

impl tree::Value for Arc<Change> {}

impl Default for Journal {
    /// Outside a node, it keeps nothing and tells nothing.
    fn default() -> Journal {
        Journal::after(Index(u64::MAX - 1))
    }
}

impl Journal {
    /// An empty journal that begins after this entry. It needs [`Journal::max_bytes`].
    pub(crate) fn after(index: Index) -> Journal {
        let (changes, first, compacted) = (Tree::default(), index.next(), Index::ZERO);
        let gaps = [Index::ZERO; 256];
        Journal { changes, count: 0, bytes: 0, max_bytes: 0, first, compacted, index, gaps }
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The entry from which on it has every change of these keys.
    pub(crate) fn complete_from(&self, range: &KeyRange) -> Index {
        let last = match range.to() {
            None => u8::MAX,
            Some(&[byte]) => byte.saturating_sub(1),
            Some(to) => to[0],
        };
        let gaps = self.gaps.get(bucket(range.from())..=usize::from(last)).unwrap_or_default();
        gaps.iter().map(|gap| gap.next()).fold(self.first, Index::max)
    }

    /// The changes of this entry and later ones, in order.
    pub(crate) fn from(&self, index: Index) -> impl Iterator<Item = (Index, &Change)> {
        let changes = self.changes.from(Bound::Included(&(index.max(self.first), 0)));
        changes.map(|((index, _), change)| (*index, &**change))
    }

    /// Drops up to `most` of the changes before the last compaction.
    pub(crate) fn trim(&mut self, most: usize) {
        for _ in 0..most {
            if self.changes.first().is_none_or(|((index, _), _)| *index >= self.compacted) {
                break;
            }
            self.drop_first();
        }
    }

    /// The present entry changes this key without a record.
    pub(in crate::kv) fn skip(&mut self, key: &[u8]) {
        self.gaps[bucket(key)] = self.index;
    }

    fn record(&mut self, change: Change) {
        (self.bytes, self.count) = (self.bytes + change.bytes(), self.count + 1);
        self.changes.insert((self.index, self.count), Arc::new(change));
        while self.bytes > self.max_bytes {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        let (&place, change) = self.changes.first().expect("its bytes are counted");
        (self.bytes, self.first) = (self.bytes - change.bytes(), self.first.max(place.0.next()));
        self.changes.remove(&place);
    }
}

fn bucket(key: &[u8]) -> usize {
    key.first().copied().unwrap_or(0).into()
}

impl Change {
    pub(crate) fn key(&self) -> &[u8] {
        self.key.bytes()
    }

    pub(crate) fn before(&self) -> Option<KeyVersion<'_>> {
        self.old.as_ref().map(|it| it.version(self.key()))
    }

    pub(crate) fn after(&self) -> Option<KeyVersion<'_>> {
        self.new.as_ref().map(|it| it.version(self.key()))
    }

    fn bytes(&self) -> usize {
        let values =
            self.old.iter().chain(&self.new).map(|it| it.record.value.as_ref().bytes().len());
        CHANGE_BYTES + self.key().len() + values.sum::<usize>()
    }
}

impl Kept {
    fn version<'a>(&'a self, key: &'a [u8]) -> KeyVersion<'a> {
        let end = self.session.as_ref().map(|name| KeyEnd::WithSession(name.bytes()));
        self.record.as_ref().version_of(key, end.unwrap_or(KeyEnd::Never))
    }
}

impl<'a> RecordRef<'a> {
    const fn version_of(self, key: &'a [u8], end: KeyEnd<'a>) -> KeyVersion<'a> {
        let Record { value, version, mod_index, created } = self;
        KeyVersion { key, value, version, mod_index, created, end }
    }
}

impl Store {
    /// Makes a change of one key, and records it.
    pub(in crate::kv) fn journaled(&mut self, key: &[u8], change: impl FnOnce(&mut Store)) {
        let (old, gap) = (self.kept(key), self.journal.gaps[bucket(key)]);
        change(self);
        self.journal.gaps[bucket(key)] = gap;
        let new = self.kept(key);
        if old.is_some() || new.is_some() {
            self.journal.record(Change { key: Key::new(key), old, new });
        }
    }

    /// Removes a key that [no longer expires](super::Expirations::take_session) with this lease, and records
    /// that. It seeks the key only once, since one entry may do this for very many.
    pub(in crate::kv) fn remove_with_lease(&mut self, key: Key, lease: Key) {
        let Some(mut record) = self.map.take(key.bytes()) else { return };
        self.subtract(key.bytes(), record.as_ref());
        if record.value.as_ref().map().is_some() {
            std::mem::take(&mut record.value).discard(&mut self.garbage);
        }
        let old = Some(Kept { record, session: Some(lease) });
        self.journal.record(Change { key, old, new: None });
    }

    fn kept(&self, key: &[u8]) -> Option<Kept> {
        let KeyVersion { value, version, mod_index, created, end, .. } = self.version_of(key)?;
        // Clients of etcd see a map as an empty value.
        let value = if value.map().is_some() { Value::Empty } else { value.to_owned() };
        let session = if let KeyEnd::WithSession(name) = end { Some(Key::new(name)) } else { None };
        Some(Kept { record: Record { value, version, mod_index, created }, session })
    }

    /// A key as it is now.
    pub(crate) fn version_of<'a>(&'a self, key: &'a [u8]) -> Option<KeyVersion<'a>> {
        Some(self.map.get(key)?.version_of(key, self.end_of(key)))
    }

    /// The keys of a range as they are now.
    pub(crate) fn present<'a>(&'a self, range: &'a KeyRange) -> Revision<'a> {
        let end = range.to().map_or(self.map.len(), |to| self.rank(to));
        let count = end.saturating_sub(self.rank(range.from()));
        Revision { store: self, range, undone: BTreeMap::new(), count }
    }

    /// The keys of a range after the entry `index`; `None` if the journal doesn't tell. That takes a step
    /// for each [change since](Store::changes_since).
    pub(crate) fn past<'a>(&'a self, range: &'a KeyRange, index: Index) -> Option<Revision<'a>> {
        if index < self.journal.compacted || index.next() < self.journal.complete_from(range) {
            return None;
        }
        let mut past = self.present(range);
        let (mut created, mut deleted) = (0, 0);
        for (_, change) in self.journal.from(index.next()).filter(|it| range.contains(it.1.key())) {
            past.undone.entry(change.key()).or_insert(change);
            created += usize::from(change.old.is_none());
            deleted += usize::from(change.new.is_none());
        }
        past.count = past.count + deleted - created;
        Some(past)
    }

    /// How many changes the journal has after the entry `index`.
    pub(crate) fn changes_since(&self, index: Index) -> usize {
        self.journal.changes.len() - self.journal.changes.rank(&(index.next(), 0))
    }
}

impl<'a> Revision<'a> {
    /// The keys, in order.
    pub(crate) fn keys(self) -> impl Iterator<Item = KeyVersion<'a>> {
        let Revision { store, range, undone, .. } = self;
        let all = store.map.from(Bound::Included(range.from()));
        let mut present = all.take_while(|(key, _)| range.contains(key)).peekable();
        let mut undone = undone.into_values().peekable();
        std::iter::from_fn(move || {
            loop {
                let next = present.peek().map(|(key, _)| *key);
                let Some(change) = undone.next_if(|it| next.is_none_or(|key| it.key() <= key))
                else {
                    let (key, record) = present.next()?;
                    return Some(record.version_of(key, store.end_of(key)));
                };
                present.next_if(|(key, _)| *key == change.key());
                if let Some(old) = change.before() {
                    return Some(old);
                }
            }
        })
    }
}
