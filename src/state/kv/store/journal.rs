//! The journal is an undo log: it has the old value of each recent [change](crate::kv::changes). Undoing
//! changes gives [earlier revisions](super::past), which clients of etcd can read.
//!
//! Keeping an old value costs more than the write itself, so the journal doesn't do it for all keys. The keys
//! with the same first byte form a *section*. Once a client of etcd writes a key, its section is *covered*:
//! from then on the journal gets every change in that section, from any client.
//!
//! When the journal is full, the largest section loses its oldest changes. So a flood of writes in one section
//! doesn't evict the history of the others.
//!
//! The journal isn't replicated state: it isn't in snapshots, and nodes may keep different amounts.

use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use raft_model::Index;

use crate::kv::changes::{ChangeId, ChangeKind, KeyVersion};
use crate::kv::expirations::Expiration;
use crate::kv::records::Record;
use crate::kv::value::Value;
use crate::kv::{KeyEnd, KeyRange};
use crate::machine::key::Key;
use crate::machine::tree::{self, Tree};

/// What a change takes in memory beside its key and its old value.
const CHANGE_BYTES: usize = 384;

/// One for each first byte of a key.
const SECTIONS: usize = 256;

/// An index that no log reaches. It is below the maximum, so that [`Index::next`] doesn't overflow.
const NEVER_REACHED: Index = Index(u64::MAX - 1);

/// The recent changes of the covered keys. A clone shares the trees, so cloning takes constant time.
#[derive(Clone, Debug)]
pub struct Journal {
    /// The changes in the order in which they were made.
    by_id: Tree<ChangeId, Arc<Undo>>,
    /// The same changes, so that those of one key are found without passing all others.
    by_key: Tree<(Key, ChangeId), Arc<Undo>>,
    /// The ids of the same changes by section, to find the oldest change of a section.
    by_section: Tree<(u8, ChangeId), ()>,
    /// How many changes were ever added. Comparing two readings tells whether any was added in between.
    pub(super) added: u64,
    /// The estimated memory of all changes.
    bytes: usize,
    /// Above this limit, old changes are evicted.
    pub max_bytes: usize,
    /// The first entry that was applied after the journal was created.
    first: Index,
    /// The revision of the last compaction that a client has asked for.
    pub compacted: Index,
    /// The size of each section, and what it has lost. Clones share this array, since only the writes of covered
    /// keys change it.
    sections: Arc<[Section; SECTIONS]>,
    /// For each section, whether it is covered. A covered section stays covered.
    is_covered: [bool; SECTIONS],
    /// For each section, the last entry that changed it before it was covered.
    pub(super) last_uncovered: [Index; SECTIONS],
}

#[derive(Clone, Copy, Debug, Default)]
struct Section {
    /// The estimated memory of its changes.
    bytes: usize,
    /// The entry that made the most recently evicted change. The journal may still have other changes of that
    /// entry, but no longer all.
    last_dropped: Index,
}

/// What it takes to undo a change. The new value isn't here: it is the old value of the key's next change, or
/// else still in the store.
#[derive(Debug)]
pub struct Undo {
    key: Key,
    pub(super) kind: ChangeKind,
    /// The key before the change. `None` if it was absent.
    old: Option<OldVersion>,
}

/// A key as it was before a change, for [`Journal::add`].
#[derive(Clone, Debug)]
pub(in crate::kv) enum Before {
    /// The journal doesn't cover the key, so the old value wasn't looked up.
    Uncovered,
    Absent,
    Present(Box<OldVersion>),
}

/// A copy of a key's value, version and expiry.
#[derive(Clone, Debug)]
pub(in crate::kv) struct OldVersion {
    record: Record<Value>,
    expiration: Option<Expiration>,
}

impl tree::Value for Arc<Undo> {}

impl Default for Journal {
    /// A disabled journal, for a store outside a node. It has no room for changes, and it begins so late that
    /// every read of an earlier revision fails.
    fn default() -> Journal {
        Journal::after(NEVER_REACHED)
    }
}

impl Journal {
    /// An empty journal that begins after this entry. It keeps nothing until the caller sets
    /// [`Journal::max_bytes`].
    pub(super) fn after(index: Index) -> Journal {
        Journal {
            by_id: Tree::default(),
            by_key: Tree::default(),
            by_section: Tree::default(),
            added: 0,
            bytes: 0,
            max_bytes: 0,
            first: index.next(),
            compacted: Index::ZERO,
            sections: Arc::new([Section::default(); SECTIONS]),
            is_covered: [false; SECTIONS],
            last_uncovered: [Index::ZERO; SECTIONS],
        }
    }

    /// Takes over the memory limit and the covered sections, but no changes, from the journal that this one
    /// replaces when the node installs a snapshot.
    pub fn inherit_from(&mut self, replaced: &Journal) {
        self.max_bytes = replaced.max_bytes;
        for (is_covered, was_covered) in self.is_covered.iter_mut().zip(replaced.is_covered) {
            *is_covered |= was_covered;
        }
    }

    /// Covers the section of this key from now on.
    pub(in crate::kv) fn cover(&mut self, key: &[u8]) {
        self.is_covered[first_byte(key)] = true;
    }

    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.is_covered[first_byte(key)]
    }

    /// The store calls this for every change. Of a change to an uncovered key, only the index is kept.
    #[inline]
    pub(super) fn add(&mut self, id: ChangeId, key: &[u8], kind: ChangeKind, before: Before) {
        match before {
            Before::Uncovered => self.last_uncovered[first_byte(key)] = id.index,
            Before::Absent => self.insert(id, Undo { key: Key::new(key), kind, old: None }),
            Before::Present(old) => {
                self.insert(id, Undo { key: Key::new(key), kind, old: Some(*old) });
            }
        }
    }

    /// Adds a change, and evicts changes until the journal is within its limit. That may evict the new one, too.
    fn insert(&mut self, id: ChangeId, undo: Undo) {
        let section = first_byte(undo.key());
        self.added += 1;
        self.bytes += undo.bytes();
        Arc::make_mut(&mut self.sections)[section].bytes += undo.bytes();
        let undo = Arc::new(undo);
        self.by_section.insert((section as u8, id), ());
        self.by_key.insert((undo.key.clone(), id), Arc::clone(&undo));
        self.by_id.insert(id, undo);
        while self.bytes > self.max_bytes {
            let oldest = self.oldest_of_largest_section();
            self.remove(oldest);
        }
    }

    fn oldest_of_largest_section(&self) -> ChangeId {
        let largest =
            (0..=u8::MAX).max_by_key(|section| self.sections[usize::from(*section)].bytes);
        let start = (largest.expect("there are sections"), ChangeId::first_of(Index::ZERO));
        let mut changes = self.by_section.from(Bound::Included(&start));
        let ((_, oldest), ()) = changes.next().expect("its bytes are counted");
        *oldest
    }

    /// Drops up to `most` of the changes before the last compaction. The bound spreads that work over many calls.
    pub fn trim(&mut self, most: usize) {
        for _ in 0..most {
            match self.by_id.first() {
                Some((&oldest, _)) if oldest.index < self.compacted => self.remove(oldest),
                _ => break,
            }
        }
    }

    /// Drops a change that is the oldest of its section.
    fn remove(&mut self, id: ChangeId) {
        let undo = self.by_id.remove_present(&id).expect("the three trees have the same changes");
        let section = first_byte(undo.key());
        self.by_key.remove_present(&(undo.key.clone(), id));
        self.by_section.remove_present(&(section as u8, id));
        self.bytes -= undo.bytes();
        let section = &mut Arc::make_mut(&mut self.sections)[section];
        section.bytes -= undo.bytes();
        section.last_dropped = id.index;
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The lowest index from which no change in this range was evicted. Changes in uncovered sections may be
    /// missing all the same: see [`Journal::complete_from`].
    pub fn retained_from(&self, range: &KeyRange) -> Index {
        let last_dropped = sections_of(range).map(|section| self.sections[section].last_dropped);
        last_dropped.map(Index::next).fold(self.first, Index::max)
    }

    /// The lowest index from which the journal has every change in this range: none was evicted, and none was
    /// made in an uncovered section.
    pub fn complete_from(&self, range: &KeyRange) -> Index {
        let last_missed = sections_of(range).map(|section| self.last_uncovered[section]);
        last_missed.map(Index::next).fold(self.retained_from(range), Index::max)
    }

    /// The change with this id; `None` if it was evicted, or its key wasn't covered.
    pub fn get(&self, id: ChangeId) -> Option<&Undo> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    /// The changes with this id or a later one, in order.
    pub(super) fn from(&self, start: ChangeId) -> impl Iterator<Item = (ChangeId, &Undo)> {
        self.by_id.from(Bound::Included(&start)).map(|(id, undo)| (*id, undo.as_ref()))
    }

    /// The changes of one key with this id or a later one, in order.
    pub(super) fn of_key_from<'a>(
        &'a self,
        key: &'a [u8],
        start: ChangeId,
    ) -> impl Iterator<Item = (ChangeId, &'a Undo)> {
        let later = self.by_key.from(Bound::Included(&(Key::new(key), start)));
        let of_key = later.take_while(move |((other, _), _)| other.bytes() == key);
        of_key.map(|((_, id), undo)| (*id, undo.as_ref()))
    }

    /// How many changes the journal has after the entry `index`.
    pub fn count_after(&self, index: Index) -> usize {
        self.by_id.len() - self.by_id.rank(&ChangeId::first_of(index.next()))
    }
}

/// The number of a key's section. The empty start of a range belongs to section 0.
fn first_byte(key: &[u8]) -> usize {
    key.first().copied().unwrap_or(0).into()
}

/// The sections that may have keys of this range.
fn sections_of(range: &KeyRange) -> RangeInclusive<usize> {
    let last = match range.to() {
        None => u8::MAX,
        // The end is exclusive. A range that ends at "b" has no key that begins with "b", whereas one that ends
        // at "ba" may have.
        Some(&[byte]) => byte.saturating_sub(1),
        Some(to) => to[0],
    };
    first_byte(range.from())..=usize::from(last)
}

impl Undo {
    pub(super) fn key(&self) -> &[u8] {
        self.key.bytes()
    }

    /// The key before the change; `None` if it was absent.
    pub fn before(&self) -> Option<KeyVersion<'_>> {
        let old = self.old.as_ref()?;
        let end = old.expiration.as_ref().map_or(KeyEnd::Never, Expiration::key_end);
        Some(old.record.as_ref().version_of(self.key(), end))
    }

    fn bytes(&self) -> usize {
        let value_bytes = self.before().map_or(0, |old| old.value.bytes().len());
        CHANGE_BYTES + self.key().len() + value_bytes
    }
}

impl Before {
    /// Copies the present version of a covered key, which is about to change.
    pub(super) fn of(present: Option<KeyVersion<'_>>) -> Before {
        let Some(KeyVersion { value, version, mod_index, created, end, .. }) = present else {
            return Before::Absent;
        };
        // Clients of etcd see a map as an empty value.
        let value = if value.map().is_some() { Value::Empty } else { value.to_owned() };
        let record = Record { value, version, mod_index, created };
        Before::Present(Box::new(OldVersion { record, expiration: Expiration::of(end) }))
    }
}
