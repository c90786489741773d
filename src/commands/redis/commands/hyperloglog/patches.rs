//! Finds the byte ranges of a HyperLogLog that a command changed, so that the log can store them as
//! *patches* instead of storing the whole value.

use std::ops::Range;

/// Values are compared in blocks of this length.
const BLOCK_BYTES: usize = 32;

/// Every node copies and hashes the whole value for each patch, so changes within this distance
/// share a patch, and the number of patches per command is limited.
const MAX_GAP_BYTES: usize = 512;
const MAX_PATCHES: usize = 4;

/// Returns the ranges of `new` that must be written over `old` to produce `new`, in ascending
/// order. Returns `None` if the value has shrunk, which a patch can't express.
pub(super) fn changed_ranges(old: &[u8], new: &[u8]) -> Option<Vec<Range<usize>>> {
    if new.len() < old.len() {
        return None;
    }
    let mut ranges: Vec<Range<usize>> = Vec::new();
    for start in (0..new.len()).step_by(BLOCK_BYTES) {
        let end = new.len().min(start + BLOCK_BYTES);
        if old.get(start..end) == new.get(start..end) {
            continue;
        }
        match ranges.last_mut() {
            Some(last) if start - last.end <= MAX_GAP_BYTES => last.end = end,
            _ => ranges.push(start..end),
        }
    }
    if ranges.len() > MAX_PATCHES {
        // Fall back to a single patch that covers all ranges.
        ranges[0].end = ranges[ranges.len() - 1].end;
        ranges.truncate(1);
    }
    Some(ranges)
}
