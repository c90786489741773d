//! Measures mimalloc's block sizes.

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

/// Returns the size of the block that mimalloc allocates for a request. It is measured because
/// mimalloc's documentation doesn't guarantee it.
pub fn block_bytes(requested_bytes: usize) -> usize {
    unsafe extern "C" {
        fn mi_usable_size(block: *const u8) -> usize;
    }

    let layout = Layout::from_size_align(requested_bytes.max(1), align_of::<usize>()).unwrap();
    let layout = layout.pad_to_align();
    // SAFETY: The layout has a non-zero size. The block comes from mimalloc, and is measured before
    // it is freed with the same layout.
    unsafe {
        let block = MiMalloc.alloc(layout);
        assert!(!block.is_null());
        let bytes = mi_usable_size(block);
        MiMalloc.dealloc(block, layout);
        bytes
    }
}
