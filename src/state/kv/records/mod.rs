//! The store's primary index: an ordered map from keys to their records (value and metadata).
//!
//! Keys and records are packed into [pages](page), which are the items of a [`Tree`]. Each page is
//! stored under its *lower bound*, and holds the keys from that bound up to the bound of the next
//! page.
//!
//! A page uses the smallest allocator block that fits its contents, and stores short values inline.
//! So a key has little memory overhead, and copying a shared page rarely touches other memory.

mod hints;
mod page;
mod record;
mod relocation;

use std::mem;
use std::ops::{Bound, ControlFlow};

use raft_model::Index;

use self::hints::Hints;
use self::page::{Page, PageBuilder};
pub(super) use self::relocation::RecordCursor;
use super::value::{Value, ValueRef};
use crate::machine::key::{Key, SearchKey};
use crate::machine::tree::{Tree, TreeBuilder};

/// From this size on, a value's hash is worth its memory.
const MIN_BYTES_TO_CACHE_HASH: usize = 1000;

/// The lower bound of the first page, which sorts before every key.
const FIRST_PAGE_BOUND: &[u8] = b"";

/// A key's value and metadata.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<V> {
    pub(super) value: V,
    /// The number of writes to the key since it was created.
    pub(super) version: u64,
    /// The index of the entry that last wrote the key.
    pub(super) mod_index: Index,
    /// The index of the entry that created the key.
    pub(super) create_index: Index,
}

pub(super) type RecordRef<'a> = Record<ValueRef<'a>>;

impl<V> Record<V> {
    /// Returns a record with the same metadata and a different value.
    pub(super) const fn with_value<W>(&self, value: W) -> Record<W> {
        Record {
            value,
            version: self.version,
            mod_index: self.mod_index,
            create_index: self.create_index,
        }
    }
}

impl Record<Value> {
    pub(super) const fn as_ref(&self) -> RecordRef<'_> {
        self.with_value(self.value.as_ref())
    }
}

/// An ordered map from keys to their records. A clone shares all pages, so cloning takes constant time, and a
/// later change copies only the page that it touches and the path to it.
#[derive(Clone, Debug)]
pub(super) struct RecordMap {
    /// The first page is kept even when it is empty, so that every key maps to a page.
    pages: Tree<Key, Page>,
    hints: Hints,
}

/// An occupied or vacant position for a key, like `btree_map::Entry`.
pub(super) struct RecordSlot<'a> {
    page: &'a mut Page,
    key: &'a [u8],
    /// `Ok` with the key's position in the page, or `Err` with the position at which it would be
    /// inserted.
    search_result: Result<usize, usize>,
}

impl RecordSlot<'_> {
    #[inline(always)]
    pub(super) fn record(&self) -> Option<RecordRef<'_>> {
        self.search_result.ok().map(|position| self.page.record(position))
    }

    /// Takes the value, which is empty if the key is absent. The caller must call [`RecordSlot::set`]
    /// afterwards.
    pub(super) fn take_value(&mut self) -> Value {
        self.search_result.map_or(Value::Empty, |position| self.page.take_value(position))
    }

    #[inline(always)]
    pub(super) fn set(self, record: RecordRef<'_>) {
        self.page.set(self.search_result, self.key, record, None);
    }

    /// Like `set`. With a large value, `hash` is kept until the record is set again.
    #[inline(always)]
    pub(super) fn set_with_hash(self, record: RecordRef<'_>, hash: u128) {
        let hash = (record.value.bytes().len() >= MIN_BYTES_TO_CACHE_HASH).then_some(hash);
        self.page.set(self.search_result, self.key, record, hash);
    }

    #[inline(always)]
    pub(super) fn cached_hash(&self) -> Option<u128> {
        self.page.cached_hash(self.search_result.ok()?)
    }
}

impl Default for RecordMap {
    fn default() -> RecordMap {
        let mut pages = Tree::default();
        pages.insert(Key::new(FIRST_PAGE_BOUND), Page::empty());
        RecordMap { pages, hints: Hints::default() }
    }
}

impl RecordMap {
    /// The number of keys.
    pub(super) const fn len(&self) -> usize {
        // The tree weights each page by its key count, both in its length and in its ranks.
        self.pages.len()
    }

    /// The page that a key belongs to, with its lower bound.
    fn page_for(&self, key: &[u8]) -> (&Key, &Page) {
        self.pages.floor(&SearchKey::new(key)).expect("no key is before the first page")
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<RecordRef<'_>> {
        let (_, page) = self.page_for(key);
        let position = page.find(key).ok()?;
        Some(page.record(position))
    }

    /// The cached hash of an existing key, or else what `compute` makes of its record.
    pub(super) fn get_hash(
        &self,
        key: &[u8],
        compute: impl FnOnce(RecordRef<'_>) -> u128,
    ) -> Option<u128> {
        let (_, page) = self.page_for(key);
        let position = page.find(key).ok()?;
        Some(page.cached_hash(position).unwrap_or_else(|| compute(page.record(position))))
    }

    /// Calls `update` to read and set the record of `key` with a single search.
    #[inline(always)]
    pub(super) fn update<T>(&mut self, key: &[u8], update: impl FnOnce(RecordSlot<'_>) -> T) -> T {
        if let Some((page, position)) = self.follow_hint(key) {
            let result = update(RecordSlot { page, key, search_result: Ok(position) });
            if page.is_too_large() {
                self.split_page_of(key);
            }
            return result;
        }
        self.update_page(key, |_, page| {
            let search_result = page.find(key);
            page.prefetch_for_write(search_result);
            update(RecordSlot { page, key, search_result })
        })
    }

    #[cold]
    fn split_page_of(&mut self, key: &[u8]) {
        self.update_page(key, |_, _| {});
    }

    /// Calls `update` with the lower bound and the page that `key` belongs to, then splits the page
    /// if it has grown too large.
    fn update_page<T>(&mut self, key: &[u8], update: impl FnOnce(&Key, &mut Page) -> T) -> T {
        let mut result = None;
        self.pages.update_floor(&SearchKey::new(key), |lower_bound, page| {
            result = Some(update(lower_bound, page));
            // The tree inserts what this closure returns: a new page with its lower bound.
            let right = page.is_too_large().then(|| page.split())?;
            Some((shortest_separator(page.last_key(), right.key(0)), right))
        });
        result.expect("no key is before the first page")
    }

    /// Removes a key and returns its record. Copies the nodes shared with a clone even if the key
    /// is absent.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Record<Value>> {
        // Set if the removal leaves the page nearly empty and the page has a left sibling.
        let mut sparse_page_bound = None;
        let record = self.update_page(key, |lower_bound, page| {
            let position = page.find(key).ok()?;
            let metadata = page.record(position).with_value(());
            let value = page.take_value(position);
            page.remove(position);
            if page.is_sparse() && lower_bound.as_bytes() != FIRST_PAGE_BOUND {
                sparse_page_bound = Some(lower_bound.clone());
            }
            Some(metadata.with_value(value))
        });
        if let Some(lower_bound) = sparse_page_bound {
            self.merge_into_left_sibling(&lower_bound);
        }
        record
    }

    fn merge_into_left_sibling(&mut self, lower_bound: &Key) {
        let page = self.pages.remove_existing(lower_bound).expect("the page exists");
        // With the page removed, its bound now maps to the left sibling.
        self.update_page(lower_bound.as_bytes(), |_, left| left.append(page));
    }

    /// Drops all pages strictly between the first page and the page of `key`. Only for the clone
    /// from which a snapshot is written, which no longer needs the keys before `key`.
    pub(super) fn release_before(&mut self, key: &[u8]) {
        let (current_bound, _) = self.page_for(key);
        let later_bounds = self.pages.iter().skip(1).map(|(bound, _)| bound);
        let released_bounds: Vec<Key> =
            later_bounds.take_while(|bound| *bound < current_bound).cloned().collect();
        for bound in released_bounds {
            self.pages.remove_existing(&SearchKey::new(bound.as_bytes()));
        }
    }

    /// Iterates over the keys starting at `bound` in ascending order.
    pub(super) fn iter_from<'a>(
        &'a self,
        bound: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], RecordRef<'a>)> + use<'a> {
        let (pages, mut skip_count) = self.pages_from(bound);
        pages.flat_map(move |page| {
            page.prefetch();
            // Only the first page skips keys.
            let start = mem::take(&mut skip_count);
            (start..page.len()).map(|position| (page.key(position), page.record(position)))
        })
    }

    /// Calls `visit` for the keys > `after` in ascending order, until it breaks. For a long scan,
    /// this is faster than an iterator, because the next page is fetched while one is visited.
    #[inline(always)]
    pub(super) fn scan_after<'a>(
        &'a self,
        after: &[u8],
        mut visit: impl FnMut(&'a [u8], RecordRef<'a>) -> ControlFlow<()>,
    ) {
        let (pages, mut skip_count) = self.pages_from(Bound::Excluded(after));
        let mut pages = pages.peekable();
        while let Some(page) = pages.next() {
            if let Some(next_page) = pages.peek() {
                next_page.prefetch();
            }
            for position in mem::take(&mut skip_count)..page.len() {
                if visit(page.key(position), page.record(position)).is_break() {
                    return;
                }
            }
        }
    }

    /// The pages from the one of `bound` on, and the number of keys before `bound` in the first.
    fn pages_from<'a>(
        &'a self,
        bound: Bound<&[u8]>,
    ) -> (impl Iterator<Item = &'a Page> + use<'a>, usize) {
        let key = match bound {
            Bound::Included(key) | Bound::Excluded(key) => key,
            Bound::Unbounded => FIRST_PAGE_BOUND,
        };
        let (lower_bound, first_page) = self.page_for(key);
        let skip_count = match (first_page.find(key), bound) {
            (Ok(position), Bound::Excluded(_)) => position + 1,
            (Ok(position) | Err(position), _) => position,
        };
        let pages = self.pages.iter_from(Bound::Included(&SearchKey::new(lower_bound.as_bytes())));
        (pages.map(|(_, page)| page), skip_count)
    }

    /// Iterates over the keys < `key` in descending order. `None` means unbounded.
    pub(super) fn iter_before<'a>(
        &'a self,
        key: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], RecordRef<'a>)> + use<'a> {
        // Pair each page with the number of its keys to yield. Only the last page can contain keys
        // beyond the bound.
        let mut pages = self.pages.iter_before(key).map(|(_, page)| page);
        let last_page =
            pages.next().map(|page| (page, key.map_or(page.len(), |key| page.rank(key))));
        let earlier_pages = pages.map(|page| (page, page.len()));
        last_page.into_iter().chain(earlier_pages).flat_map(|(page, key_count)| {
            (0..key_count).rev().map(|position| (page.key(position), page.record(position)))
        })
    }

    /// The number of keys that are less than `key`.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        let (lower_bound, page) = self.page_for(key);
        let preceding_key_count = self.pages.rank(&SearchKey::new(lower_bound.as_bytes()));
        preceding_key_count + page.rank(key)
    }

    /// The key that has `rank` keys before it.
    pub(super) fn nth(&self, rank: usize) -> Option<&[u8]> {
        let ((_, page), position) = self.pages.nth(rank)?;
        Some(page.key(position))
    }
}

/// The shortest prefix of `right` that is greater than `left`. Short bounds are stored inline in
/// the tree's nodes.
pub(super) fn shortest_separator(left: &[u8], right: &[u8]) -> Key {
    let common_prefix_len = left
        .iter()
        .zip(right)
        .take_while(|(left_byte, right_byte)| left_byte == right_byte)
        .count();
    Key::new(&right[..=common_prefix_len])
}

/// Bulk-loads a [`RecordMap`] from keys that arrive in ascending order, filling pages without
/// searching.
#[derive(Clone, Debug, Default)]
pub(super) struct RecordMapBuilder {
    pages: TreeBuilder<Key, Page>,
    current_page: PageBuilder,
}

impl RecordMapBuilder {
    pub(super) fn push(&mut self, key: &[u8], record: RecordRef<'_>) {
        if let Some(full_page) = self.current_page.push(key, record) {
            self.add_page(full_page);
        }
    }

    fn add_page(&mut self, page: Page) {
        let lower_bound = if self.pages.is_empty() { FIRST_PAGE_BOUND } else { page.key(0) };
        self.pages.push(Key::new(lower_bound), page);
    }

    pub(super) fn finish(mut self) -> RecordMap {
        let last_page = self.current_page.finish();
        self.add_page(last_page);
        RecordMap { pages: self.pages.finish(), hints: Hints::default() }
    }
}

#[cfg(test)]
mod tests;
