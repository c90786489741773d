//! The report that startup recovery produces.

use raft_model::{Index, SnapshotId};

/// What recovery found and repaired, for the operator.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    /// Whether the previous run shut down cleanly, with everything recorded as durable.
    pub clean_shutdown: bool,
    pub segments_read: usize,
    /// The number of entries that the log holds.
    pub entry_count: u64,
    /// The number of bytes of the log that were read.
    pub bytes_read: u64,
    /// The snapshot that was read and loaded.
    pub snapshot: Option<SnapshotId>,
    /// The torn write that was discarded from the end of the log, if any.
    pub torn_tail: Option<TornTail>,
    /// Whether the disk had no space for a new segment. A torn write then stays in the file.
    pub is_log_full: bool,
    /// Everything else that was found or repaired, one sentence each.
    pub notes: Vec<String>,
}

/// An incomplete write that a crash left at the end of the log. None of it was ever acknowledged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornTail {
    /// The name of the segment file.
    pub segment: String,
    /// The offset at which the last intact block ends.
    pub offset: u64,
    /// How many bytes were written after that offset.
    pub bytes: u64,
    /// The first and last entry of the torn block, if its header can be read.
    pub entries: Option<(Index, Index)>,
}
