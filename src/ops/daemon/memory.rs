//! How much memory the system says that there is, or that a process takes.

use std::fs;

/// The memory that this process takes, pages of files included; `None` if the system doesn't tell it.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    parse_proc_size(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

/// A size in bytes from a file of `/proc` whose lines are like `VmRSS:  1024 kB`.
#[must_use]
pub fn parse_proc_size(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix(" kB")?.parse().ok().map(|kib: u64| kib << 10)
}
