//! How much log fits into a volume beside the snapshots.

use raft_model::MAX_ENTRY_BYTES;

/// Two snapshots are kept while a third one is written. Each is followed by an interval of the log.
pub(crate) const SNAPSHOTS_ON_DISK: u64 = 3;

/// Snapshots follow each other no more closely, however small the volume is.
const MIN_INTERVAL_BYTES: u64 = 2 << 20;

/// Entries that aren't durable or committed yet may take this part of the log's space, but always
/// enough for the longest entry and a checkpoint behind it.
const UNPERSISTED_DIVISOR: u64 = 8;
const MIN_UNPERSISTED_BYTES: u64 = MAX_ENTRY_BYTES as u64 + (1 << 20);

/// How the space that the snapshots leave is divided.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogBudget {
    /// The most bytes of log after which a snapshot is due.
    pub(crate) interval_bytes: u64,
    /// The most bytes of entries that aren't durable or committed yet. An interval may get longer by
    /// that much, since its checkpoint follows them.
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
        // One more share of them is the margin for the errors of estimates.
        let total_interval_bytes =
            log_bytes.saturating_sub((SNAPSHOTS_ON_DISK + 1) * unpersisted_bytes);
        let interval_bytes = (total_interval_bytes / SNAPSHOTS_ON_DISK).max(MIN_INTERVAL_BYTES);
        LogBudget { interval_bytes, unpersisted_bytes }
    }
}
