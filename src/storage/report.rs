//! What a start found and did.

use raft_model::{Index, SnapshotId};

/// What a start found and did, for the operator.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    /// Whether the last stop was a clean one, with everything noted as durable.
    pub clean_shutdown: bool,
    pub segments_read: usize,
    /// The number of entries that the log holds.
    pub entries: u64,
    /// The number of bytes of the log that were read.
    pub bytes_read: u64,
    /// The snapshot that was read and loaded.
    pub snapshot: Option<SnapshotId>,
    /// The unfinished end of the log that was cut off, if there was one.
    pub torn_tail: Option<TornTail>,
    /// Everything else that was found or repaired, one sentence each.
    pub notes: Vec<String>,
}

/// The unfinished end of a log, left by a crash. Nothing in it was ever acknowledged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornTail {
    pub segment: String,
    /// The offset at which the last whole block ends.
    pub offset: u64,
    /// How many bytes were written after that offset.
    pub bytes: u64,
    /// The first and last entry of the unfinished block, if its head can be read.
    pub entries: Option<(Index, Index)>,
}
