//! The change journal: an undo log that keeps the old value of each recent
//! [change](crate::kv::changes). Undoing changes yields [earlier revisions](super::revisions),
//! which etcd clients can read.
//!
//! Keeping an old value costs more than the write itself, so the journal doesn't do it for all
//! keys. Keys with the same first byte form a *section*. Once an etcd client writes a key, its
//! section is *covered*: from then on the journal records every change in that section, from any
//! client.
//!
//! When the journal is full, the oldest changes of the largest section are evicted, so a flood of
//! writes in one section doesn't evict the history of other sections.
//!
//! The journal isn't replicated state: it isn't in snapshots, and nodes may keep different amounts.

use std::ops::{Bound, ControlFlow, RangeInclusive};
use std::sync::Arc;

use raft_model::Index;

use crate::kv::changes::{ChangeId, ChangeKind, KeyVersion};
use crate::kv::expiry_index::OwnedExpiry;
use crate::kv::records::Record;
use crate::kv::value::Value;
use crate::kv::{Expiry, KeyRange};
use crate::machine::key::Key;
use crate::machine::relocation::Relocator;
use crate::machine::tree::{self, Tree, TreeCursor};

/// The memory overhead of a change, excluding its key and old value.
const CHANGE_OVERHEAD_BYTES: usize = 384;

/// One section for each possible first byte of a key.
const SECTION_COUNT: usize = 256;

/// An index that no log reaches. It is below the maximum, so that [`Index::next`] doesn't overflow.
const UNREACHABLE_INDEX: Index = Index(u64::MAX - 1);

/// The recent changes of the covered keys. A clone shares the trees, so cloning takes constant time.
#[derive(Clone, Debug)]
pub struct ChangeJournal {
    /// The changes in the order in which they were made.
    by_id: Tree<ChangeId, Arc<UndoRecord>>,
    /// The same changes, indexed by key.
    by_key: Tree<(Key, ChangeId), Arc<UndoRecord>>,
    /// The ids of the same changes by section, to find the oldest change of a section.
    by_section: Tree<(u8, ChangeId), ()>,
    /// The number of changes ever added. Comparing two readings shows whether any was added in
    /// between.
    pub(super) added_count: u64,
    /// The estimated memory usage of all changes.
    bytes: usize,
    /// Above this limit, old changes are evicted.
    pub max_bytes: usize,
    /// The first entry that was applied after the journal was created.
    first_index: Index,
    /// The revision of the last compaction that a client requested.
    pub compact_revision: Index,
    /// The size and eviction state of each section. Clones share this array, since only writes to
    /// covered keys modify it.
    sections: Arc<[SectionStats; SECTION_COUNT]>,
    /// For each section, whether it is covered. A covered section stays covered.
    is_covered: [bool; SECTION_COUNT],
    /// For each section, the last entry that changed it before it was covered.
    pub(super) last_uncovered: [Index; SECTION_COUNT],
}

#[derive(Clone, Copy, Debug, Default)]
struct SectionStats {
    /// The estimated memory usage of the section's changes.
    bytes: usize,
    /// The entry that made the most recently evicted change. The journal may still have other changes of that
    /// entry, but no longer all.
    last_evicted: Index,
}

/// The data needed to undo a change. The new value isn't stored: it is either the old value of the
/// key's next change, or still in the store.
#[derive(Clone, Debug)]
pub struct UndoRecord {
    key: Key,
    pub(super) kind: ChangeKind,
    /// The key before the change. `None` if it was absent.
    previous: Option<OwnedKeyVersion>,
}

/// A key as it was before a change, for [`ChangeJournal::add`].
#[derive(Clone, Debug)]
pub(in crate::kv) enum PreviousVersion {
    /// The journal doesn't cover the key, so the old value wasn't looked up.
    Uncovered,
    Absent,
    Present(Box<OwnedKeyVersion>),
}

/// A copy of a key's value, version and expiry.
#[derive(Clone, Debug)]
pub(in crate::kv) struct OwnedKeyVersion {
    record: Record<Value>,
    expiry: Option<OwnedExpiry>,
}

impl tree::TreeValue for Arc<UndoRecord> {}

impl Default for ChangeJournal {
    /// A disabled journal, for a store outside a node. It has zero capacity and starts at an
    /// unreachable index, so every read of an earlier revision fails.
    fn default() -> ChangeJournal {
        ChangeJournal::starting_after(UNREACHABLE_INDEX)
    }
}

impl ChangeJournal {
    /// Creates an empty journal that starts after `index`. It keeps nothing until the caller sets
    /// [`ChangeJournal::max_bytes`].
    pub(super) fn starting_after(index: Index) -> ChangeJournal {
        ChangeJournal {
            by_id: Tree::default(),
            by_key: Tree::default(),
            by_section: Tree::default(),
            added_count: 0,
            bytes: 0,
            max_bytes: 0,
            first_index: index.next(),
            compact_revision: Index::ZERO,
            sections: Arc::new([SectionStats::default(); SECTION_COUNT]),
            is_covered: [false; SECTION_COUNT],
            last_uncovered: [Index::ZERO; SECTION_COUNT],
        }
    }

    /// Takes over the memory limit and the covered sections, but no changes, from the journal that this one
    /// replaces when the node installs a snapshot.
    pub fn inherit_from(&mut self, replaced: &ChangeJournal) {
        self.max_bytes = replaced.max_bytes;
        for (is_covered, was_covered) in self.is_covered.iter_mut().zip(replaced.is_covered) {
            *is_covered |= was_covered;
        }
    }

    /// Covers the section of this key from now on.
    pub(in crate::kv) fn cover(&mut self, key: &[u8]) {
        self.is_covered[section_index(key)] = true;
    }

    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.is_covered[section_index(key)]
    }

    /// Adds a change. The store calls this for every change; for an uncovered key, only the log
    /// index is kept.
    #[inline(always)]
    pub(super) fn add(
        &mut self,
        id: ChangeId,
        key: &[u8],
        kind: ChangeKind,
        previous: PreviousVersion,
    ) {
        match previous {
            PreviousVersion::Uncovered => self.last_uncovered[section_index(key)] = id.index,
            PreviousVersion::Absent => {
                self.insert(id, UndoRecord { key: Key::new(key), kind, previous: None })
            }
            PreviousVersion::Present(old) => {
                self.insert(id, UndoRecord { key: Key::new(key), kind, previous: Some(*old) });
            }
        }
    }

    /// Adds a change, and evicts changes until the journal is within its limit. That may evict the new one, too.
    fn insert(&mut self, id: ChangeId, undo: UndoRecord) {
        let section = section_index(undo.key());
        self.added_count += 1;
        self.bytes += undo.memory_usage();
        Arc::make_mut(&mut self.sections)[section].bytes += undo.memory_usage();
        let undo = Arc::new(undo);
        self.by_section.insert((section as u8, id), ());
        self.by_key.insert((undo.key.clone(), id), Arc::clone(&undo));
        self.by_id.insert(id, undo);
        while self.bytes > self.max_bytes {
            let oldest = self.next_to_evict();
            self.remove(oldest);
        }
    }

    /// The oldest change of the largest section.
    fn next_to_evict(&self) -> ChangeId {
        let largest_section =
            (0..=u8::MAX).max_by_key(|section| self.sections[usize::from(*section)].bytes);
        let start =
            (largest_section.expect("there are sections"), ChangeId::first_in_entry(Index::ZERO));
        let mut changes = self.by_section.iter_from(Bound::Included(&start));
        let ((_, oldest), ()) = changes.next().expect("the largest section isn't empty");
        *oldest
    }

    /// Drops up to `limit` changes that precede the compaction revision. The limit spreads the work
    /// over many calls.
    pub fn trim(&mut self, limit: usize) {
        for _ in 0..limit {
            match self.by_id.first() {
                Some((&oldest, _)) if oldest.index < self.compact_revision => self.remove(oldest),
                _ => break,
            }
        }
    }

    /// Drops a change that is the oldest of its section.
    fn remove(&mut self, id: ChangeId) {
        let undo = self.by_id.remove_existing(&id).expect("the three trees have the same changes");
        let section = section_index(undo.key());
        self.by_key.remove_existing(&(undo.key.clone(), id));
        self.by_section.remove_existing(&(section as u8, id));
        self.bytes -= undo.memory_usage();
        let stats = &mut Arc::make_mut(&mut self.sections)[section];
        stats.bytes -= undo.memory_usage();
        stats.last_evicted = id.index;
    }

    pub const fn memory_usage(&self) -> usize {
        self.bytes
    }

    /// The lowest index from which no change in `range` was evicted. Changes in uncovered sections
    /// may still be missing: see [`ChangeJournal::complete_from`].
    pub fn retained_from(&self, range: &KeyRange) -> Index {
        let last_evicted =
            overlapping_sections(range).map(|section| self.sections[section].last_evicted);
        last_evicted.map(Index::next).fold(self.first_index, Index::max)
    }

    /// The lowest index from which the journal has every change in this range: none was evicted, and none was
    /// made in an uncovered section.
    pub fn complete_from(&self, range: &KeyRange) -> Index {
        let last_uncovered =
            overlapping_sections(range).map(|section| self.last_uncovered[section]);
        last_uncovered.map(Index::next).fold(self.retained_from(range), Index::max)
    }

    /// The change with this id; `None` if it was evicted, or its key wasn't covered.
    pub fn get(&self, id: ChangeId) -> Option<&UndoRecord> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    /// The changes with this id or a later one, in order.
    pub(super) fn iter_from(
        &self,
        start: ChangeId,
    ) -> impl Iterator<Item = (ChangeId, &UndoRecord)> {
        self.by_id.iter_from(Bound::Included(&start)).map(|(id, undo)| (*id, undo.as_ref()))
    }

    /// The changes of one key with this id or a later one, in order.
    pub(super) fn iter_key_from<'a>(
        &'a self,
        key: &'a [u8],
        start: ChangeId,
    ) -> impl Iterator<Item = (ChangeId, &'a UndoRecord)> {
        let changes = self.by_key.iter_from(Bound::Included(&(Key::new(key), start)));
        let key_changes =
            changes.take_while(move |((other_key, _), _)| other_key.as_bytes() == key);
        key_changes.map(|((_, id), undo)| (*id, undo.as_ref()))
    }

    /// Returns the number of journaled changes after the entry at `index`.
    pub fn count_after(&self, index: Index) -> usize {
        self.by_id.len() - self.by_id.rank(&ChangeId::first_in_entry(index.next()))
    }
}

/// Where a defragmentation pass continues in a [`ChangeJournal`].
#[derive(Debug, Default)]
pub(in crate::kv) struct JournalCursor {
    by_id: TreeCursor<ChangeId>,
    by_key: TreeCursor<(Key, ChangeId)>,
    by_section: TreeCursor<(u8, ChangeId)>,
}

impl ChangeJournal {
    /// Breaks when the step is over.
    pub(in crate::kv) fn relocate(
        &mut self,
        cursor: &mut JournalCursor,
        relocator: &mut Relocator,
    ) -> ControlFlow<()> {
        self.by_id.relocate_each(&mut cursor.by_id, relocator, |id, undo, relocator| {
            // Two trees share the record, so it can only be replaced.
            let mut copy = UndoRecord::clone(undo);
            let has_new_contents = copy.relocate(relocator);
            if has_new_contents {
                *undo = Arc::new(copy);
            }
            if relocator.relocate(undo) || has_new_contents {
                self.by_key.reinsert((undo.key.clone(), *id), Arc::clone(undo), relocator);
            }
        })?;
        self.by_key.relocate_each(&mut cursor.by_key, relocator, |_, _, _| {})?;
        self.by_section.relocate_each(&mut cursor.by_section, relocator, |_, (), _| {})
    }
}

/// Returns the index of a key's section. An empty range start belongs to section 0.
fn section_index(key: &[u8]) -> usize {
    key.first().copied().unwrap_or(0).into()
}

/// Returns the sections that may contain keys in `range`.
fn overlapping_sections(range: &KeyRange) -> RangeInclusive<usize> {
    let last_section = match range.end() {
        None => u8::MAX,
        // The end is exclusive. A range that ends at "b" has no key that begins with "b", whereas one that ends
        // at "ba" may have.
        Some(&[byte]) => byte.saturating_sub(1),
        Some(to) => to[0],
    };
    section_index(range.start())..=usize::from(last_section)
}

impl UndoRecord {
    pub(super) fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }

    /// The key before the change; `None` if it was absent.
    pub fn previous(&self) -> Option<KeyVersion<'_>> {
        let old = self.previous.as_ref()?;
        let expiry = old.expiry.as_ref().map_or(Expiry::Never, OwnedExpiry::as_expiry);
        Some(old.record.as_ref().to_key_version(self.key(), expiry))
    }

    /// Returns whether a block has moved.
    fn relocate(&mut self, relocator: &mut Relocator) -> bool {
        let mut has_moved = relocator.relocate(&mut self.key);
        if let Some(OwnedKeyVersion { record, expiry }) = &mut self.previous {
            if let Value::Plain(bytes) = &mut record.value {
                has_moved |= relocator.relocate(bytes);
            }
            if let Some(OwnedExpiry::Session(name)) = expiry {
                has_moved |= relocator.relocate(name);
            }
        }
        has_moved
    }

    fn memory_usage(&self) -> usize {
        let value_bytes = self.previous().map_or(0, |old| old.value.bytes().len());
        CHANGE_OVERHEAD_BYTES + self.key().len() + value_bytes
    }
}

impl PreviousVersion {
    /// Copies the current version of a covered key that is about to change.
    pub(super) fn capture(current: Option<KeyVersion<'_>>) -> PreviousVersion {
        let Some(KeyVersion { value, version, mod_index, create_index, expiry, .. }) = current
        else {
            return PreviousVersion::Absent;
        };
        // etcd clients see a map as an empty value.
        let value = if value.as_map().is_some() { Value::Empty } else { value.to_owned() };
        let record = Record { value, version, mod_index, create_index };
        PreviousVersion::Present(Box::new(OwnedKeyVersion {
            record,
            expiry: OwnedExpiry::from_expiry(expiry),
        }))
    }
}
