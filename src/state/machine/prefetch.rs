//! CPU cache prefetching.
//!
//! A large state is rarely in the CPU cache, so each step of a search would stall on memory.
//! Prefetching lets these stalls overlap.

use std::slice;

use prefetch_index::prefetch_index;
use raft_model::CACHE_LINE_BYTES;

/// Prefetches the first `count` items. `count` may exceed the slice's length, so the caller needn't
/// wait to load a length that is stored next to the items.
#[inline(always)]
pub(crate) fn prefetch<T>(items: &[T], count: usize) {
    let items_per_line = (CACHE_LINE_BYTES / size_of::<T>()).max(1);
    for line in 0..count.div_ceil(items_per_line) {
        prefetch_index(items, line.wrapping_mul(items_per_line));
    }
    // The items are rarely aligned to a cache line, so they may extend into one more line.
    prefetch_index(items, count.saturating_sub(1));
}

/// Prefetches the start of a value. For the contents of an `Arc`, that usually includes the
/// reference count.
#[inline(always)]
pub(crate) fn prefetch_start<T>(value: &T) {
    prefetch_index(slice::from_ref(value), 0);
}

/// Prefetches about `len` bytes from offset `start` on. They may lie beyond the end of `bytes`.
#[inline(always)]
pub(crate) fn prefetch_range(bytes: &[u8], start: usize, len: usize) {
    let mut offset = start;
    while offset < start + len {
        prefetch_index(bytes, offset);
        offset += CACHE_LINE_BYTES;
    }
}
