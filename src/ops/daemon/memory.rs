//! Reads memory statistics from `/proc`.

use std::fs;

pub use raft_model::proc_memory::parse_proc_size;

/// Returns this process's resident set size, including file-backed pages, or `None` if it is
/// unavailable.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    parse_proc_size(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}
