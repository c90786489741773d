//! Reads the memory statistics in Linux's `/proc`.

use std::fs;

/// Returns this process's resident set size, including file-backed pages, or `None` if it is
/// unavailable.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    parse_proc_size(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

/// Parses the field `name`, in bytes, from a `/proc` file with lines like `VmRSS: 1024 kB`.
#[must_use]
#[inline]
pub fn parse_proc_size(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix(" kB")?.parse().ok().map(|kib: u64| kib << 10)
}

/// A process's resident memory without file-backed pages, from its `status` file. Under gVisor, that
/// file lacks the figure, so it is summed over the mappings in `smaps`.
pub fn anonymous_bytes(status: &str, read_smaps: impl FnOnce() -> Option<String>) -> Option<u64> {
    parse_proc_size(status, "RssAnon:").or_else(|| {
        let smaps = read_smaps()?;
        let sizes = smaps.lines().filter_map(|line| parse_proc_size(line, "Anonymous:"));
        sizes.reduce(u64::saturating_add)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_memory_comes_from_smaps_only_if_status_lacks_it() {
        let smaps = || Some("Rss: 90 kB\nAnonymous:   8 kB\nRss: 4 kB\nAnonymous:   4 kB\n".into());
        assert_eq!(anonymous_bytes("VmRSS:\t94 kB\nRssAnon:\t16 kB\n", smaps), Some(16 << 10));
        assert_eq!(anonymous_bytes("VmRSS:\t94 kB\n", smaps), Some(12 << 10));
        assert_eq!(anonymous_bytes("VmRSS:\t94 kB\n", || None), None);
    }
}
