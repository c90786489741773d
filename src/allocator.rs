//! The setting of mimalloc that keeps `raft` and `raft-gate` within their limits of memory.
//!
//! mimalloc keeps memory that is freed in its arenas for a second. The buffers of long replies differ in size,
//! so one rarely reuses the memory of another, and a few of them would take a process beyond its limit. Blocks
//! outside of the arenas go back to the system at once. So this lowers the size of the largest block in an arena.
//!
//! That needs `unsafe`, because the crate has no safe function for options, and the other ways don't work.
//! mimalloc reads its environment variables before `main` could set them. A flag for the C compiler would need
//! a configuration of cargo, which `cargo install --git` ignores.

use std::ffi::{c_int, c_long};

use mimalloc::MiMalloc;

/// `mi_option_arena_max_object_size` in `mimalloc.h`. The crate has no name for it.
const ARENA_MAX_OBJECT_SIZE: c_int = 45;

/// The largest block that may come from an arena: 16 MiB.
const MAX_KEPT_BLOCK_KIB: c_long = 16 << 10;

unsafe extern "C" {
    fn mi_option_get(option: c_int) -> c_long;
    fn mi_option_set(option: c_int, value: c_long);
}

/// Makes the allocator return large blocks to the system when they are freed. `main` calls this before it
/// starts a thread. The argument only shows that the program uses this allocator.
// Inlined, so that a program without this allocator needn't link it.
#[inline]
pub fn return_large_blocks(_: &MiMalloc) {
    // SAFETY: The declarations are those of `mimalloc.h`. Both functions check the option's number, and access only
    // its entry in a static table. That needs no lock, since the process has no other thread yet.
    unsafe {
        // An operator may have set a lower limit in the environment.
        if mi_option_get(ARENA_MAX_OBJECT_SIZE) > MAX_KEPT_BLOCK_KIB {
            mi_option_set(ARENA_MAX_OBJECT_SIZE, MAX_KEPT_BLOCK_KIB);
        }
    }
}
