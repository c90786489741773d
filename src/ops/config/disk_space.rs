//! How much disk space the settings need. docs/limits.md derives it.

use super::settings::{AUTO_LOG_RATIO, Config, StorageClass};

/// While the log is short, segments are no longer than this.
const SHORT_LOG_SEGMENT_BYTES: u64 = 32 << 20;

/// Segments of up to twice that length come only with so much data that its factor covers them.
const COVERED_SEGMENT_BYTES: u64 = 2 * SHORT_LOG_SEGMENT_BYTES;

/// Says what each node needs; `None` with `InMemoryStorage`.
pub fn describe_disk_requirement(config: &Config) -> Option<String> {
    if config.cluster.storage_class == StorageClass::Memory {
        return None;
    }
    let snapshot = &config.snapshot;
    let segment_bytes = match config.storage.segment_size {
        size @ ..=COVERED_SEGMENT_BYTES => size.min(SHORT_LOG_SEGMENT_BYTES),
        size => size,
    };
    let snapshot_interval_bytes = snapshot.min_log_size + config.cluster.max_unpersisted_bytes;
    let fixed_bytes = 2 * snapshot_interval_bytes
        + snapshot_interval_bytes.max(snapshot.max_lag_size)
        + 4 * segment_bytes;
    let fixed_mib = fixed_bytes.div_ceil(1 << 20);
    let mut text = match snapshot.log_ratio {
        AUTO_LOG_RATIO => format!("up to 5 times the data + {fixed_mib} MiB"),
        ratio => format!(
            "up to {} times the data + {fixed_mib} MiB + what is written during a snapshot",
            3 + 2 * ratio
        ),
    };
    if snapshot.keep_entries > 0 {
        text += &format!(" + {} entries of any size", snapshot.keep_entries);
    }
    let free_mib = config.storage.min_free_space.div_ceil(1 << 20);
    Some(format!("{text}; {free_mib} MiB more stay free"))
}
