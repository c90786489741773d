//! The archiver's interfaces to everything but storage: the cluster, clocks, encryption and event
//! reporting.

use std::io;
use std::time::Duration;

use raft_model::{Index, LogId, LogTime, SnapshotId, Time};
use raft_state::machine::checkpoint::CheckpointReport;
use raft_wire::{ArchiverStatus, LogPage, LogRequest, RetainedSnapshot};

use crate::{
    ArchiveError, ArchiveTarget, ClusterHash, DualTimestamp, FileName, FileReadResult, Upload,
    WallTime,
};

/// Receives the next bytes of a file.
pub type ByteSink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), ArchiveError>;

/// The I/O that the archiver needs. Each task calls these methods from its own thread, and they may
/// block.
pub trait ArchiverIo: Send + Sync {
    /// The monotonic clock.
    fn now(&self) -> Time;

    /// Sleeps for `duration`. Fails if the archiver should stop.
    fn sleep(&self, duration: Duration) -> Result<(), ArchiveError>;

    fn find_leader(&self) -> Result<Box<dyn LeaderConnection>, ArchiveError>;

    /// Makes the cluster take a snapshot, for a full backup.
    fn take_snapshot(&self) -> Result<RetainedSnapshot, ArchiveError>;

    /// Downloads a snapshot file, and passes its bytes to `write`.
    fn copy_snapshot(&self, id: SnapshotId, write: ByteSink<'_>) -> Result<(), ArchiveError>;

    /// Reads an unencrypted full backup from the target, and verifies its content.
    fn verify_full_backup(&self, target: &ArchiveTarget, name: &FileName) -> FileReadResult<()>;

    /// Sends the status to all nodes. `status` is evaluated at the time of sending.
    fn report_status(&self, status: &(dyn Fn() -> ArchiverStatus + Sync));

    fn encrypt<'a>(&self, upload: Box<dyn Upload + 'a>) -> io::Result<Box<dyn Upload + 'a>>;

    fn emit_event(&self, event: ArchiverEvent);
}

/// A connection to one leader process. After any failure, the archiver looks up the leader again.
pub trait LeaderConnection: Send {
    fn cluster_hash(&self) -> ClusterHash;

    fn log_head(&mut self) -> Result<LogHead, ArchiveError>;

    /// Reads log entries. A follower may respond instead of the leader, but only with entries.
    fn read_log(&mut self, request: LogRequest) -> Result<LogPage, ArchiveError>;
}

/// The head (newest end) of the leader's applied log.
#[derive(Clone, Copy, Debug)]
pub struct LogHead {
    /// The last entry that the leader has applied, which is from its own term. No later entry was
    /// acknowledged.
    pub last: LogId,
    /// The log time of that entry.
    pub last_time: LogTime,
    /// The current log time, and the archiver's own wall clock.
    pub timestamp: DualTimestamp,
    /// The leader's state hash at a recent entry, against which a restore is verified.
    pub checkpoint: CheckpointReport,
    /// The leader has only the entries after this one.
    pub compacted: LogId,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ArchiverEvent {
    /// The archiver has started, and resumes after this entry. `None` for a new archive.
    Started {
        after: Option<Index>,
    },
    FullBackupStored {
        index: Index,
        bytes: u64,
    },
    /// These entries were compacted before they were archived, or were skipped in a recovery.
    Gap {
        first: Index,
        last: Index,
        from: WallTime,
    },
    /// Expired files were deleted. `oldest` is the time of the oldest remaining full backup.
    Expired {
        files: u64,
        oldest: WallTime,
    },
    /// The target has lost the entries after this index or, with `None`, its full backups.
    Missing {
        after: Option<Index>,
    },
    /// The archiver has recovered from a log shipping failure or an alarm.
    CaughtUp,
    /// Lost entries were fetched again.
    Repaired {
        first: Index,
        last: Index,
    },
    /// The nodes no longer have the archived entry at `lost_index`, so a new timeline starts.
    RolledBack {
        lost_index: Index,
        timeline: u32,
    },
}
