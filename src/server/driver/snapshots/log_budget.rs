//! Computes how much log fits on a volume alongside the snapshots.

use raft_model::MAX_ENTRY_BYTES;

/// Two snapshots are kept while a third one is written. Each is followed by an interval of the log.
pub(crate) const SNAPSHOTS_ON_DISK: u64 = 3;

/// The minimum log size between snapshots, however small the volume is.
const MIN_INTERVAL_BYTES: u64 = 2 << 20;

/// Entries that aren't durable or committed yet may use `log space / UNPERSISTED_DIVISOR`, but
/// always enough for the largest entry and a checkpoint after it.
const UNPERSISTED_DIVISOR: u64 = 8;
const MIN_UNPERSISTED_BYTES: u64 = MAX_ENTRY_BYTES as u64 + (1 << 20);

/// The division of the space that remains after the snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogBudget {
    /// The maximum log growth before a snapshot is due.
    pub(crate) interval_bytes: u64,
    /// The maximum size of the entries that aren't durable or committed yet. An interval may
    /// overshoot by this much, since its checkpoint follows these entries.
    pub(crate) unpersisted_bytes: u64,
}

impl LogBudget {
    pub(crate) fn new(
        usable_bytes: u64,
        snapshot_bytes: u64,
        max_unpersisted_bytes: u64,
    ) -> LogBudget {
        let log_bytes =
            usable_bytes.saturating_sub(snapshot_bytes.saturating_mul(SNAPSHOTS_ON_DISK));
        let unpersisted_bytes =
            (log_bytes / UNPERSISTED_DIVISOR).max(MIN_UNPERSISTED_BYTES).min(max_unpersisted_bytes);
        // The extra `unpersisted_bytes` is a margin for estimation errors.
        let total_interval_bytes =
            log_bytes.saturating_sub((SNAPSHOTS_ON_DISK + 1) * unpersisted_bytes);
        let interval_bytes = (total_interval_bytes / SNAPSHOTS_ON_DISK).max(MIN_INTERVAL_BYTES);
        LogBudget { interval_bytes, unpersisted_bytes }
    }

    /// The size of a log whose intervals all overshoot as far as they may.
    pub(super) const fn max_log_bytes(self) -> u64 {
        self.interval_bytes.saturating_add(self.unpersisted_bytes).saturating_mul(SNAPSHOTS_ON_DISK)
    }
}
