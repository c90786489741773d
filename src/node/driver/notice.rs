//! What the driver tells the operator.

use std::time::Duration;

use crate::machine::checkpoint::CheckpointReport;
use crate::model::{Index, LogId, SnapshotId};
use crate::raft::Event;

/// Something that an operator may want to know.
#[derive(Clone, PartialEq, Debug)]
pub enum Notice {
    /// An event of the core.
    Core(Event),
    /// A write to the log took long.
    SlowSync(Duration),
    /// A client's write was committed only after this long.
    SlowCommit(Duration),
    /// The disk has been busy with one operation for this long.
    DiskWaits(Duration),
    /// The disk has no space for the log.
    DiskFull(String),
    /// The disk has space again.
    DiskHasRoom,
    /// The data needs as much memory as the node may take.
    MemoryFull(String),
    /// The data needs less again.
    MemoryHasRoom,
    /// Data on the disk is damaged or can't be read. A leader transfers leadership. The node ends,
    /// unless only a client or a damaged node wanted the data.
    BadRead(String),
    /// The disk has no space for a spare segment.
    NoSpare(String),
    /// The replicated settings have changed.
    Settings,
    /// The cluster's feature level was raised.
    FeatureLevel(u32),
    /// The state machine has applied the log as of this node's start.
    CaughtUp {
        /// How many entries it has applied for that.
        entries: u64,
    },
    /// The members have different states at a checkpoint, and none has a majority.
    Disputed(CheckpointReport),
    /// This node has taken a snapshot, which is durable.
    SnapshotSaved {
        /// The snapshot.
        id: SnapshotId,
        /// The time from its checkpoint until the file was durable.
        took: Duration,
    },
    /// The disk has no space for a snapshot.
    NoRoomForSnapshot {
        /// The last entry that the snapshot would have covered.
        index: Index,
        /// The error of the operating system, with the file.
        text: String,
    },
    /// The disk has no space for the snapshot that the leader sends.
    NoRoomForChunk(String),
    /// A received snapshot is damaged.
    SnapshotBad {
        /// The snapshot.
        id: SnapshotId,
        /// What is wrong with it.
        text: String,
    },
    /// Segments that are no longer needed were removed.
    Compacted {
        /// How many segments were removed.
        segments: usize,
        /// The entry before the first one that the log still holds.
        base: LogId,
        /// How many bytes the log now takes on disk.
        log_bytes: u64,
    },
}
