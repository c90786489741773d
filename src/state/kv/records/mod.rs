//! The keys of the store with their records, in order.
//!
//! They are packed into [pages](page), which are the items of a [`Tree`]. Each page is stored under
//! its *lower bound*: it has the keys from that bound up to the bound of the next page.
//!
//! A page takes the smallest block that holds its contents, and short values are inside it. So a key costs little
//! more than its bytes, and copying a page that a clone shares seldom touches other memory.

mod page;
mod record;

use std::mem;
use std::ops::Bound;

use raft_model::Index;

use self::page::{Page, PageBuilder};
use super::value::{Value, ValueRef};
use crate::machine::key::{Key, Sought};
use crate::machine::tree::{Tree, TreeBuilder};

/// Finding a page takes about as long as copying this many bytes.
const PAGE_LOOKUP_BYTES: usize = 4096;

/// The lower bound of the first page. No key is less.
const FIRST_BOUND: &[u8] = b"";

/// What the store knows of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<V> {
    pub(super) value: V,
    /// How often the key was written since it was created.
    pub(super) version: u64,
    /// The entry that wrote it last.
    pub(super) mod_index: Index,
    /// The entry that created it.
    pub(super) created: Index,
}

pub(super) type RecordRef<'a> = Record<ValueRef<'a>>;

impl<V> Record<V> {
    /// A record with the same version and indexes, and another value.
    pub(super) const fn with<W>(&self, value: W) -> Record<W> {
        Record { value, version: self.version, mod_index: self.mod_index, created: self.created }
    }
}

impl Record<Value> {
    pub(super) const fn as_ref(&self) -> RecordRef<'_> {
        self.with(self.value.as_ref())
    }
}

/// An ordered map from keys to their records. A clone shares all pages, so cloning takes constant time, and a
/// later change copies only the page that it touches and the path to it.
#[derive(Clone, Debug)]
pub(super) struct Records {
    /// The first page stays even without keys, so every key has a page.
    pages: Tree<Key, Page>,
}

/// Where a key is, or would be inserted.
pub(super) struct Slot<'a> {
    page: &'a mut Page,
    key: &'a [u8],
    /// The key's position in the page, or as the error, the position where it would be inserted.
    place: Result<usize, usize>,
}

impl Slot<'_> {
    #[inline(always)]
    pub(super) fn record(&self) -> Option<RecordRef<'_>> {
        self.place.ok().map(|position| self.page.record(position))
    }

    /// Takes the value, which is empty if the key is absent. The caller must call [`Slot::set`]
    /// afterwards.
    pub(super) fn take_value(&mut self) -> Value {
        self.place.map_or(Value::Empty, |position| self.page.take_value(position))
    }

    pub(super) fn set(self, record: RecordRef<'_>) {
        self.page.set(self.place, self.key, record);
    }
}

impl Default for Records {
    fn default() -> Records {
        let mut pages = Tree::default();
        pages.insert(Key::new(FIRST_BOUND), Page::empty());
        Records { pages }
    }
}

impl Records {
    /// The number of keys.
    pub(super) const fn len(&self) -> usize {
        // The tree counts each page with its weight, the number of its keys. So do its ranks.
        self.pages.len()
    }

    /// The page that a key belongs to, with its lower bound.
    fn page_for(&self, key: &[u8]) -> (&Key, &Page) {
        self.pages.floor(&Sought::new(key)).expect("no key is before the first page")
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<RecordRef<'_>> {
        let (_, page) = self.page_for(key);
        let position = page.find(key).ok()?;
        Some(page.record(position))
    }

    /// Lets `alter` read and set the record of a key, with a single search.
    pub(super) fn alter<T>(&mut self, key: &[u8], alter: impl FnOnce(Slot<'_>) -> T) -> T {
        self.alter_page(key, |_, page| {
            let place = page.find(key);
            page.prefetch_place(place);
            alter(Slot { page, key, place })
        })
    }

    /// Lets `alter` change the page of a key, and splits the page if it has grown too large.
    /// `alter` also gets the page's lower bound.
    fn alter_page<T>(&mut self, key: &[u8], alter: impl FnOnce(&Key, &mut Page) -> T) -> T {
        let mut result = None;
        self.pages.alter_floor(&Sought::new(key), |lower_bound, page| {
            result = Some(alter(lower_bound, page));
            // The tree inserts what this closure returns: a new page with its lower bound.
            let right = page.split_if_too_large()?;
            Some((shortest_separator(page.last_key(), right.key(0)), right))
        });
        result.expect("no key is before the first page")
    }

    /// Removes a key, and returns its record. This copies what a clone shares even if the key is
    /// absent.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Record<Value>> {
        // The lower bound of the page, if the removal leaves it nearly empty and it has a left neighbour.
        let mut sparse_page = None;
        let record = self.alter_page(key, |lower_bound, page| {
            let position = page.find(key).ok()?;
            let without_value = page.record(position).with(());
            let value = page.take_value(position);
            page.remove(position);
            if page.is_sparse() && lower_bound.bytes() != FIRST_BOUND {
                sparse_page = Some(lower_bound.clone());
            }
            Some(without_value.with(value))
        });
        if let Some(lower_bound) = sparse_page {
            self.merge_into_left_neighbour(&lower_bound);
        }
        record
    }

    fn merge_into_left_neighbour(&mut self, lower_bound: &Key) {
        let page = self.pages.remove_present(lower_bound).expect("the page exists");
        // Without that page, its bound leads to the left neighbour.
        self.alter_page(lower_bound.bytes(), |_, left| left.append(page));
    }

    /// Drops the pages between the first one and that of this key, with their keys. This is only for the clone
    /// from which a snapshot is written, which no longer needs the keys before this one.
    pub(super) fn release_before(&mut self, key: &[u8]) {
        let (kept_bound, _) = self.page_for(key);
        let later_bounds = self.pages.iter().skip(1).map(|(bound, _)| bound);
        let released: Vec<Key> =
            later_bounds.take_while(|bound| *bound < kept_bound).cloned().collect();
        for bound in released {
            self.pages.remove_present(&Sought::new(bound.bytes()));
        }
    }

    /// The keys from this bound on, in order.
    pub(super) fn from<'a>(
        &'a self,
        bound: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], RecordRef<'a>)> + use<'a> {
        let key = match bound {
            Bound::Included(key) | Bound::Excluded(key) => key,
            Bound::Unbounded => FIRST_BOUND,
        };
        let (lower_bound, first_page) = self.page_for(key);
        let mut skipped = match (first_page.find(key), bound) {
            (Ok(position), Bound::Excluded(_)) => position + 1,
            (Ok(position) | Err(position), _) => position,
        };
        let pages = self.pages.from(Bound::Included(&Sought::new(lower_bound.bytes())));
        pages.flat_map(move |(_, page)| {
            page.prefetch();
            // Only the first page skips keys.
            let start = mem::take(&mut skipped);
            (start..page.len()).map(|position| (page.key(position), page.record(position)))
        })
    }

    /// The keys before this one, in descending order; all keys if it is `None`.
    pub(super) fn before<'a>(
        &'a self,
        key: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], RecordRef<'a>)> + use<'a> {
        // Each page comes with the number of its keys that are wanted. Only the last one may have
        // others.
        let mut pages = self.pages.before(key).map(|(_, page)| page);
        let last_page =
            pages.next().map(|page| (page, key.map_or(page.len(), |key| page.rank(key))));
        let earlier_pages = pages.map(|page| (page, page.len()));
        last_page.into_iter().chain(earlier_pages).flat_map(|(page, wanted)| {
            (0..wanted).rev().map(|position| (page.key(position), page.record(position)))
        })
    }

    /// How many keys are less than this one.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        let (lower_bound, page) = self.page_for(key);
        let in_earlier_pages = self.pages.rank(&Sought::new(lower_bound.bytes()));
        in_earlier_pages + page.rank(key)
    }

    /// The key that has `rank` keys before it.
    pub(super) fn nth(&self, rank: usize) -> Option<&[u8]> {
        let ((_, page), position) = self.pages.nth(rank)?;
        Some(page.key(position))
    }

    /// Defragments memory: copies the pages with the keys after `after` to new allocations, until
    /// that has taken about as long as copying `max_bytes`. Returns the last key that was copied,
    /// if any was.
    pub(super) fn relocate_some(&mut self, after: &[u8], max_bytes: usize) -> Option<Key> {
        let mut last_key: Option<Key> = None;
        let mut bytes = 0;
        while bytes < max_bytes {
            let after = last_key.as_ref().map_or(after, Key::bytes);
            let next_key = self.from(Bound::Excluded(after)).next().map(|(key, _)| Key::new(key));
            let Some(next_key) = next_key else { break };
            self.alter_page(next_key.bytes(), |_, page| {
                bytes += PAGE_LOOKUP_BYTES + page.relocate();
                last_key = Some(Key::new(page.last_key()));
            });
        }
        last_key
    }
}

/// The shortest prefix of `right` that is greater than `left`. A short bound is stored in the
/// tree's node itself.
pub(super) fn shortest_separator(left: &[u8], right: &[u8]) -> Key {
    let common = left
        .iter()
        .zip(right)
        .take_while(|(left_byte, right_byte)| left_byte == right_byte)
        .count();
    Key::new(&right[..=common])
}

/// Builds [`Records`] from keys that arrive in order. It fills the pages without a search.
#[derive(Clone, Debug, Default)]
pub(super) struct Builder {
    pages: TreeBuilder<Key, Page>,
    next_page: PageBuilder,
}

impl Builder {
    pub(super) fn push(&mut self, key: &[u8], record: RecordRef<'_>) {
        if let Some(full_page) = self.next_page.push(key, record) {
            self.add_page(full_page);
        }
    }

    fn add_page(&mut self, page: Page) {
        let lower_bound = if self.pages.is_empty() { FIRST_BOUND } else { page.key(0) };
        self.pages.push(Key::new(lower_bound), page);
    }

    pub(super) fn finish(mut self) -> Records {
        let last_page = self.next_page.finish();
        self.add_page(last_page);
        Records { pages: self.pages.finish() }
    }
}

#[cfg(test)]
mod tests;
