//! Locates the keys of upcoming writes in advance, with one search for the whole group.
//!
//! A write follows its *hint* instead of searching. It then checks that it has arrived at its key.
//! Keys are unique, so a wrong or outdated hint costs only time.

use arrayvec::ArrayVec;

use super::RecordMap;
use super::page::Page;
use crate::machine::key::SearchKey;
use crate::machine::tree::{GROUP_SIZE, TreePath};

/// Fewer keys are faster to find one by one.
const MIN_GROUP_SIZE: usize = 4;

#[derive(Clone, Copy, Debug)]
struct Hint {
    /// The address of the key in its entry, by which a write recognizes its hint. It is never
    /// dereferenced.
    key_addr: usize,
    path: TreePath,
    position: usize,
}

/// The hints for the next writes, the first one last.
#[derive(Debug, Default)]
pub(super) struct Hints(Vec<Hint>);

/// A clone of the map starts without hints, so that cloning doesn't allocate.
impl Clone for Hints {
    fn clone(&self) -> Hints {
        Hints::default()
    }
}

impl RecordMap {
    /// Prepares for [updates](RecordMap::update) of the first [`GROUP_SIZE`] keys, in this order.
    #[inline]
    pub(in crate::kv) fn look_ahead<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        let mut group = ArrayVec::<_, GROUP_SIZE>::new();
        keys.take(GROUP_SIZE).for_each(|key| group.push(SearchKey::new(key)));
        // Sorted keys, as in an import, usually share their paths, which are then in the cache.
        if group.len() >= MIN_GROUP_SIZE && !group.is_sorted_by_key(SearchKey::as_bytes) {
            self.locate(&group);
        }
    }

    fn locate(&mut self, keys: &[SearchKey<'_>]) {
        self.hints.0.clear();
        let mut pages = ArrayVec::<_, GROUP_SIZE>::new();
        self.pages.visit_floors(keys, |page, path| {
            page.prefetch_keys();
            pages.push((page, path));
        });
        for (&(page, path), key) in pages.iter().zip(keys).filter(|((page, _), _)| page.len() > 0) {
            let position = page.floor_position(key);
            page.prefetch_for_write(Ok(position));
            self.hints.0.push(Hint { key_addr: key.as_bytes().as_ptr().addr(), path, position });
        }
        self.hints.0.reverse();
    }

    /// Returns the page and position of an existing key, if a hint leads to it.
    #[inline(always)]
    pub(super) fn follow_hint(&mut self, key: &[u8]) -> Option<(&mut Page, usize)> {
        // Skip the hints of commands that wrote nothing.
        let mut hints = std::iter::from_fn(|| self.hints.0.pop());
        let Hint { path, position, .. } =
            hints.find(|hint| hint.key_addr == key.as_ptr().addr())?;
        let page = self.pages.get_mut_at(path)?;
        (position < page.len() && page.key(position) == key).then_some((page, position))
    }
}
