//! Asks the processor to load memory that is needed soon.
//!
//! A large state is seldom in the processor's cache, so each step of a search would wait for memory. Prefetching lets
//! these waits overlap.

use std::slice;

use prefetch_index::prefetch_index;

const CACHE_LINE_BYTES: usize = 64;

/// Begins to load the first `count` items. That may be more than there are, so a caller needn't wait for a length
/// that is stored beside them.
#[inline(always)]
pub(crate) fn prefetch<T>(items: &[T], count: usize) {
    let items_per_line = (CACHE_LINE_BYTES / size_of::<T>()).max(1);
    for line in 0..count.div_ceil(items_per_line) {
        prefetch_index(items, line.wrapping_mul(items_per_line));
    }
    // The items seldom begin with a line, so they may reach into a further one.
    prefetch_index(items, count.saturating_sub(1));
}

/// Begins to load the start of a value. For the content of an `Arc`, that usually includes the reference count.
#[inline(always)]
pub(crate) fn prefetch_start<T>(value: &T) {
    prefetch_index(slice::from_ref(value), 0);
}
