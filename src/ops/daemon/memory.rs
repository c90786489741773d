//! Reads memory statistics from `/proc`.

use std::fs;

/// Returns this process's resident set size, including file-backed pages, or `None` if it is
/// unavailable.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    parse_proc_size(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

/// Parses the field `name`, in bytes, from a `/proc` file with lines like `VmRSS: 1024 kB`.
#[must_use]
pub fn parse_proc_size(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix(" kB")?.parse().ok().map(|kib: u64| kib << 10)
}
