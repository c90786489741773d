//! The keys of the store with their records: a [`Tree`] of [pages](page), each under the least key that it may hold.
//!
//! A page has exactly the size of its contents, and short values are inside it. So a key costs little more than its
//! bytes, and copying a page that a clone shares seldom touches other memory.

mod page;

use std::hint::black_box;
use std::ops::Bound;

use arrayvec::ArrayVec;

pub(super) use self::page::touch;
use self::page::{Draft, Page};
use super::value::{Value, ValueRef};
use crate::machine::key::{Key, Sought};
use crate::machine::tree::{PREFETCHED, Tree};
use crate::model::Index;

/// So few keys are in the processor's cache anyway.
const CACHED_KEYS: usize = 4096;

/// Finding a page takes about as long as copying this many bytes.
const VISITED_BYTES: usize = 4096;

/// What the store knows of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<V> {
    pub(super) value: V,
    pub(super) version: u64,
    pub(super) mod_index: Index,
    pub(super) created: Index,
}

pub(super) type RecordRef<'a> = Record<ValueRef<'a>>;

impl<V> Record<V> {
    /// The same with another value.
    pub(super) const fn with<W>(&self, value: W) -> Record<W> {
        Record { value, version: self.version, mod_index: self.mod_index, created: self.created }
    }
}

impl Record<Value> {
    pub(super) const fn as_ref(&self) -> RecordRef<'_> {
        self.with(self.value.as_ref())
    }
}

/// Cloning it takes no time.
#[derive(Clone, Debug)]
pub(super) struct Records {
    /// The first page is under the empty key, and stays even without keys.
    pages: Tree<Key, Page>,
}

/// Where a key is, or would be.
pub(super) struct Slot<'a> {
    page: &'a mut Page,
    key: &'a [u8],
    place: Result<usize, usize>,
}

impl Slot<'_> {
    pub(super) fn record(&self) -> Option<RecordRef<'_>> {
        self.place.ok().map(|at| self.page.record(at))
    }

    /// The value, which is empty if the key is absent. The record must be set afterwards.
    pub(super) fn take_value(&mut self) -> Value {
        self.place.map_or(Value::Empty, |at| self.page.take_value(at))
    }

    pub(super) fn set(self, record: RecordRef<'_>) {
        self.page.set(self.place, self.key, record);
    }
}

impl Default for Records {
    fn default() -> Records {
        let mut pages = Tree::default();
        pages.insert(Key::new(b""), Page::empty());
        Records { pages }
    }
}

impl Records {
    pub(super) const fn len(&self) -> usize {
        self.pages.len()
    }

    /// The page that a key belongs to, and its own key.
    fn page(&self, key: &[u8]) -> (&Key, &Page) {
        self.pages.floor(&Sought::new(key)).expect("no key is before the first page")
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<RecordRef<'_>> {
        let (_, page) = self.page(key);
        Some(page.record(page.find(key).ok()?))
    }

    pub(super) fn alter<T>(&mut self, key: &[u8], alter: impl FnOnce(Slot<'_>) -> T) -> T {
        self.alter_page(key, |_, page| alter(Slot { place: page.find(key), page, key }))
    }

    fn alter_page<T>(&mut self, key: &[u8], alter: impl FnOnce(&Key, &mut Page) -> T) -> T {
        let mut result = None;
        self.pages.alter_floor(&Sought::new(key), |low, page| {
            result = Some(alter(low, page));
            let right = page.split()?;
            // The shortest key between both is more likely to fit into a branch.
            let (last, first) = (page.key(page.len() - 1), right.key(0));
            let common = last.iter().zip(first).take_while(|(one, other)| one == other).count();
            Some((Key::new(&first[..=common]), right))
        });
        result.expect("no key is before the first page")
    }

    /// Removes a key. This copies what a clone shares even if the key is absent.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Record<Value>> {
        let (record, sparse) = self.alter_page(key, |low, page| {
            let at = page.find(key).ok()?;
            let record = page.record(at).with(()).with(page.take_value(at));
            page.remove(at);
            Some((record, (page.is_sparse() && !low.bytes().is_empty()).then(|| low.clone())))
        })?;
        if let Some(low) = sparse {
            let page = self.pages.remove_present(&low).expect("it was just there");
            self.alter_page(low.bytes(), |_, left| left.append(page));
        }
        Some(record)
    }

    /// Drops the pages between the first one and that of this key.
    pub(super) fn release_before(&mut self, key: &[u8]) {
        let kept = self.page(key).0.clone();
        let first = Key::new(b"");
        while let Some((low, _)) = self.pages.from(Bound::Excluded(&first)).next()
            && *low < kept
        {
            self.pages.remove_present(&low.clone());
        }
    }

    /// The keys from this bound on, in order.
    pub(super) fn from<'a>(
        &'a self,
        bound: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], RecordRef<'a>)> + use<'a> {
        let key = if let Bound::Included(key) | Bound::Excluded(key) = bound { key } else { b"" };
        let (low, first) = self.page(key);
        let mut start = match (first.find(key), bound) {
            (Ok(at), Bound::Excluded(_)) => at + 1,
            (Ok(at) | Err(at), _) => at,
        };
        self.pages.from(Bound::Included(&Sought::new(low.bytes()))).flat_map(move |(_, page)| {
            (std::mem::take(&mut start)..page.len()).map(|at| (page.key(at), page.record(at)))
        })
    }

    /// The keys before this one, the last one first; all keys if it is `None`.
    pub(super) fn before<'a>(
        &'a self,
        key: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], RecordRef<'a>)> + use<'a> {
        let mut pages = self.pages.before(key).map(|(_, page)| page);
        let last = pages.next().map(|page| {
            (page, key.map_or(page.len(), |key| page.find(key).unwrap_or_else(|at| at)))
        });
        let pages = last.into_iter().chain(pages.map(|page| (page, page.len())));
        pages.flat_map(|(page, end)| (0..end).rev().map(|at| (page.key(at), page.record(at))))
    }

    /// How many keys are less than this one.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        let (low, page) = self.page(key);
        self.pages.rank(&Sought::new(low.bytes())) + page.find(key).unwrap_or_else(|at| at)
    }

    /// The key that has so many before it.
    pub(super) fn nth(&self, rank: usize) -> Option<&[u8]> {
        self.pages.nth(rank).map(|((_, page), at)| page.key(at))
    }

    /// Brings these keys' records into the processor's cache. One look-up waits for memory at each step. Here
    /// many take each step together, so they wait at the same time.
    pub(super) fn prefetch(&self, keys: &[&[u8]]) {
        for keys in keys.chunks(PREFETCHED) {
            let sought: ArrayVec<_, PREFETCHED> = keys.iter().map(|key| Sought::new(key)).collect();
            let pages = self.pages.floors(&sought);
            black_box(pages.iter().map(|page| page.touch_keys()).sum::<usize>());
            let found =
                pages.iter().zip(keys).map(|(page, key)| Some((page, page.find(key).ok()?)));
            let found: ArrayVec<_, PREFETCHED> = found.flatten().collect();
            black_box(found.iter().map(|(page, at)| page.touch_record(*at)).sum::<usize>());
        }
    }

    /// Whether [`Records::prefetch`] can gain anything.
    pub(super) const fn exceed_cache(&self) -> bool {
        self.len() > CACHED_KEYS
    }

    /// Gives the pages with the keys after `after` another place in memory, until that has taken about as long as
    /// copying `most` bytes. Returns the last of these keys, if there are any.
    pub(super) fn relocate_some(&mut self, after: &[u8], most: usize) -> Option<Key> {
        let (mut last, mut bytes) = (None::<Key>, 0);
        while bytes < most {
            let after = last.as_ref().map_or(after, Key::bytes);
            let next = self.from(Bound::Excluded(after)).next().map(|(key, _)| Key::new(key));
            let Some(next) = next else { break };
            last = self.alter_page(next.bytes(), |_, page| {
                bytes += VISITED_BYTES + page.relocate();
                Some(Key::new(page.key(page.len() - 1)))
            });
        }
        last
    }
}

/// Takes keys in order, and fills the pages without a search.
#[derive(Clone, Debug, Default)]
pub(super) struct Builder {
    pages: Tree<Key, Page>,
    draft: Draft,
}

impl Builder {
    pub(super) fn push(&mut self, key: &[u8], record: RecordRef<'_>) {
        if let Some(page) = self.draft.push(key, record) {
            self.add(page);
        }
    }

    fn add(&mut self, page: Page) {
        let low = if self.pages.len() == 0 { &[] } else { page.key(0) };
        self.pages.insert(Key::new(low), page);
    }

    pub(super) fn finish(mut self) -> Records {
        let last = self.draft.finish();
        self.add(last);
        Records { pages: self.pages }
    }
}

#[cfg(test)]
mod tests;
