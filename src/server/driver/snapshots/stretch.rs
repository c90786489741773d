//! *Stretches* snapshot intervals under load. With little data, the usual interval fills within a
//! second, and each snapshot costs more CPU time than the replay that it saves.
//!
//! A stretched interval only borrows disk space. Once the load has ended, up to two snapshots
//! return it.

use std::time::Duration;

use raft_model::LogTime;

/// An interval of this many times the snapshot's size makes the snapshot cheap enough.
const SUFFICIENT_RATIO: u64 = 16;

/// A start verifies two intervals and replays one. To meet the manual's restart target, an interval
/// is at most `BASE_FACTOR * MinLogSize + DATA_FACTOR * snapshot size`, and `MAX_FACTOR * MinLogSize`.
const BASE_FACTOR: u64 = 4;
const DATA_FACTOR: u64 = 2;
const MAX_FACTOR: u64 = 16;

/// The size of an interval says little about how long a custom state machine takes to replay it. So
/// the interval is stretched only until it has taken this long to apply.
pub(super) const MAX_STRETCHED_APPLY_TIME: Duration = Duration::from_secs(2);

/// Stretched intervals use at most this fraction of the space for the log, since other programs may
/// need the rest.
const VOLUME_DIVISOR: u64 = 4;

/// A node is under load while its log grows by `MinLogSize / LOAD_DIVISOR` in each `LOAD_PERIOD`.
const LOAD_DIVISOR: u64 = 8;
const LOAD_PERIOD: Duration = Duration::from_secs(10);

/// The size up to which an interval may be stretched.
pub(super) fn stretched_bytes(
    min_log_bytes: u64,
    snapshot_bytes: u64,
    volume_interval_bytes: u64,
) -> u64 {
    (SUFFICIENT_RATIO * snapshot_bytes)
        .min(BASE_FACTOR * min_log_bytes + DATA_FACTOR * snapshot_bytes)
        .min(MAX_FACTOR * min_log_bytes)
        .min(volume_interval_bytes / VOLUME_DIVISOR)
}

#[derive(Debug, Default)]
pub(super) struct LoadDetector {
    /// The log's growth since `loaded_until` was set.
    bytes: u64,
    loaded_until: LogTime,
}

impl LoadDetector {
    #[inline]
    pub(super) fn record_entry(&mut self, bytes: u64, min_log_bytes: u64, now: LogTime) {
        self.bytes += bytes;
        if self.bytes >= min_log_bytes / LOAD_DIVISOR {
            *self = LoadDetector { bytes: 0, loaded_until: now + LOAD_PERIOD };
        }
    }

    pub(super) fn is_under_load(&self, now: LogTime) -> bool {
        now < self.loaded_until
    }
}
