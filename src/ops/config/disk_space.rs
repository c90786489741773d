//! Estimates the disk space that a configuration requires, as a multiple of the data size plus a
//! fixed amount. docs/internals/resource-accounting.md derives the formula.

use super::settings::{AUTO_LOG_RATIO, Config, StorageClass};

/// The maximum size of a segment (log file) while the log is short.
const SHORT_LOG_SEGMENT_BYTES: u64 = 32 << 20;

/// Segments grow to this size only when there is much data. The formula's "N times the data" term
/// already includes that growth, so the fixed amount counts only larger sizes in full.
const LONG_LOG_SEGMENT_BYTES: u64 = 2 * SHORT_LOG_SEGMENT_BYTES;

/// Describes the disk space that each node requires. Returns `None` with `InMemoryStorage`.
pub fn describe_disk_requirement(config: &Config) -> Option<String> {
    if config.cluster.storage_class == StorageClass::Memory {
        return None;
    }
    let snapshot = &config.snapshot;
    let segment_bytes = match config.storage.segment_size {
        size @ ..=LONG_LOG_SEGMENT_BYTES => size.min(SHORT_LOG_SEGMENT_BYTES),
        size => size,
    };
    let snapshot_interval_bytes = snapshot.min_log_size + config.cluster.max_unpersisted_bytes;
    // The log after two snapshots, the log after a third or for a lagging member, and four spare or
    // partly used segments.
    let fixed_bytes = 2 * snapshot_interval_bytes
        + snapshot_interval_bytes.max(snapshot.max_lag_size)
        + 4 * segment_bytes;
    let fixed_mib = fixed_bytes.div_ceil(1 << 20);
    let mut text = match snapshot.log_ratio {
        AUTO_LOG_RATIO => format!("up to 5 times the data + {fixed_mib} MiB"),
        ratio => format!(
            "up to {} times the data + {fixed_mib} MiB + what is written during a snapshot",
            // Three snapshots, and two intervals of `ratio` times the data.
            3 + 2 * ratio
        ),
    };
    if snapshot.keep_entries > 0 {
        text += &format!(" + {} entries of any size", snapshot.keep_entries);
    }
    let free_mib = config.storage.min_free_space.div_ceil(1 << 20);
    Some(format!("{text}; {free_mib} MiB more stay free"))
}
