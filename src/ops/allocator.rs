//! Allocator settings that keep `raft` and `raft-gate` within their memory limits.
//!
//! mimalloc retains freed arena memory for a second. Large reply buffers differ in size, so they
//! rarely reuse each other's memory, and a few of them would push a process over its limit. Blocks
//! outside the arenas are returned to the OS immediately, so this module lowers the maximum size of
//! an arena block. A node also shortens that delay: mimalloc keeps blocks of very different sizes in
//! separate parts of an arena, so a second of writes may not fit into what deletions have just freed.
//!
//! This needs `unsafe`, because the mimalloc crate has no safe API for options and the alternatives
//! don't work: mimalloc reads its environment variables before `main` could set them, and a C
//! compiler flag would need a cargo config file, which `cargo install --git` ignores.
//!
//! mimalloc also requests transparent huge pages for its arenas, and assumes that they are 2 MiB.
//! On Arm they are 32 MiB with 16 KiB kernel pages, and 512 MiB with 64 KiB kernel pages. The
//! process would grow in steps of that size, so huge pages are disabled on such hosts.
//!
//! `ulimit -v` and `ulimit -d` count an arena in full, so one of mimalloc's usual 1 GiB could leave
//! nothing for thread stacks and log segments. Under such a limit, the arenas start small.

use std::ffi::{c_int, c_long};
use std::fs::File;
use std::io::Read;

use mimalloc::MiMalloc;
use rustix::process::{Resource, getrlimit};

/// `mi_option_purge_delay`, `mi_option_arena_reserve` and `mi_option_arena_max_object_size` in
/// `mimalloc.h`. The mimalloc crate has no constants for them.
const PURGE_DELAY: c_int = 15;
const ARENA_RESERVE: c_int = 23;
const ARENA_MAX_OBJECT_SIZE: c_int = 45;

const MAX_PURGE_DELAY_MILLIS: c_long = 100;

/// The largest block that may come from an arena: 16 MiB.
const MAX_ARENA_BLOCK_KIB: c_long = 16 << 10;

/// The size of the first arenas under a limit on mappings: 32 MiB. Later ones grow with the heap.
const SMALL_ARENA_KIB: c_long = 32 << 10;

/// `MI_UNIX_LARGE_PAGE_SIZE` in mimalloc, and the corresponding base page size.
const EXPECTED_HUGE_PAGE_BYTES: u64 = 2 << 20;
const EXPECTED_PAGE_BYTES: c_int = 4 << 10;

const HUGE_PAGE_SIZE_FILE: &str = "/sys/kernel/mm/transparent_hugepage/hpage_pmd_size";

unsafe extern "C" {
    safe fn getpagesize() -> c_int;
    fn mi_option_get(option: c_int) -> c_long;
    fn mi_option_set(option: c_int, value: c_long);
}

/// Makes the allocator return large blocks to the OS when they are freed. `main` calls this before
/// it spawns any thread. The argument only proves that the program uses mimalloc.
// Inlined, so that a program without this allocator needn't link it.
#[inline]
pub fn limit_arena_block_size(_: &MiMalloc) {
    lower_option(ARENA_MAX_OBJECT_SIZE, MAX_ARENA_BLOCK_KIB);
}

/// Makes the allocator return its free pages to the OS sooner. It is called like
/// [`limit_arena_block_size`].
#[inline]
pub fn limit_purge_delay(_: &MiMalloc) {
    lower_option(PURGE_DELAY, MAX_PURGE_DELAY_MILLIS);
}

#[inline]
fn lower_option(option: c_int, max_value: c_long) {
    // SAFETY: The declarations are those of `mimalloc.h`. Both functions check the option's number, and access only
    // its entry in a static table. That needs no lock, since the process has no other thread yet.
    unsafe {
        // An operator may have set a lower limit in the environment.
        if mi_option_get(option) > max_value {
            mi_option_set(option, max_value);
        }
    }
}

/// Makes a program call `prepare_first_allocation` before `main`. Rust's runtime allocates before
/// `main` runs, which reserves an arena and could already fault in a huge page.
#[doc(hidden)]
#[macro_export]
macro_rules! limit_huge_pages_at_start {
    () => {
        // The section holds pointers to C functions. This function doesn't depend on Rust's
        // runtime.
        #[used]
        #[unsafe(link_section = ".init_array")]
        static PREPARE_ALLOCATOR: extern "C" fn() = $crate::allocator::prepare_first_allocation;
    };
}

/// Limits the size of huge pages and arenas. It must not allocate.
// Inlined, so that a program without this allocator needn't link it.
#[inline]
pub extern "C" fn prepare_first_allocation() {
    limit_huge_pages();
    if [Resource::As, Resource::Data].into_iter().any(|limit| getrlimit(limit).current.is_some()) {
        lower_option(ARENA_RESERVE, SMALL_ARENA_KIB);
    }
}

/// Turns transparent huge pages off if they are larger than mimalloc assumes.
fn limit_huge_pages() {
    let is_too_large = match huge_page_bytes() {
        Some(bytes) => bytes > EXPECTED_HUGE_PAGE_BYTES,
        // If the huge page size is unknown, infer it from the base page size.
        None => getpagesize() > EXPECTED_PAGE_BYTES,
    };
    if is_too_large {
        // If a sandbox forbids this call, the only effect is higher memory use.
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
}

fn huge_page_bytes() -> Option<u64> {
    let mut buffer = [0; 32];
    let mut file = File::open(HUGE_PAGE_SIZE_FILE).ok()?;
    let length = file.read(&mut buffer).ok()?;
    let text = str::from_utf8(&buffer[..length]).ok()?;
    text.trim().parse().ok()
}
