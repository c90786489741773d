//! What the archiver needs besides its target: the cluster, clocks, keys, and somebody to tell.

use std::io;
use std::time::Duration;

use raft_model::{Index, LogId, LogTime, SnapshotId, Time};
use raft_state::machine::checkpoint::CheckpointReport;
use raft_wire::{ArchiverStatus, LogPage, LogRequest, RetainedSnapshot};

use crate::{ArchiveError, ClusterHash, DualTimestamp, Upload, WallTime};

/// Takes the next bytes of a file.
pub type ByteSink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), ArchiveError>;

/// Each task calls these from its own thread, and they may block.
pub trait ArchiverIo: Send + Sync {
    /// The monotonic clock.
    fn now(&self) -> Time;

    fn wall_time(&self) -> WallTime;

    /// Fails if the archiver is to stop.
    fn sleep(&self, duration: Duration) -> Result<(), ArchiveError>;

    fn find_leader(&self) -> Result<Box<dyn LeaderConnection>, ArchiveError>;

    fn take_snapshot(&self) -> Result<RetainedSnapshot, ArchiveError>;

    fn copy_snapshot(&self, id: SnapshotId, write: ByteSink<'_>) -> Result<(), ArchiveError>;

    /// Tells all nodes the status, as it is at the moment of sending.
    fn report_status(&self, status: &(dyn Fn() -> ArchiverStatus + Sync));

    fn encrypt<'a>(&self, upload: Box<dyn Upload + 'a>) -> io::Result<Box<dyn Upload + 'a>>;

    fn emit_event(&self, event: ArchiverEvent);
}

/// One process that leads. After any failure, the archiver looks for the leader again.
pub trait LeaderConnection: Send {
    fn cluster_hash(&self) -> ClusterHash;

    fn log_head(&mut self) -> Result<LogHead, ArchiveError>;

    /// A follower may answer in its place, but only with entries.
    fn read_log(&mut self, request: LogRequest) -> Result<LogPage, ArchiveError>;
}

/// How far the cluster has got.
#[derive(Clone, Copy, Debug)]
pub struct LogHead {
    /// The last entry that the leader has applied, which is of its own term. No later one was acknowledged.
    pub last: LogId,
    pub last_time: LogTime,
    pub timestamp: DualTimestamp,
    pub checkpoint: CheckpointReport,
    /// The leader has only the entries after this one.
    pub compacted: LogId,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ArchiverEvent {
    /// `None` for a new archive.
    Started {
        after: Option<Index>,
    },
    FullBackupStored {
        index: Index,
        bytes: u64,
    },
    /// These entries were compacted before they were archived, skipped in a recovery, or found no room.
    Gap {
        first: Index,
        last: Index,
        from: WallTime,
    },
    Expired {
        files: u64,
        oldest: WallTime,
    },
    /// The target has lost the entries after this one, or with `None` its bases.
    Missing {
        after: Option<Index>,
    },
    /// A failure to store entries, or an alarm, is over.
    CaughtUp,
    /// Lost entries were fetched again.
    Repaired {
        first: Index,
        last: Index,
    },
    /// The nodes no longer have the archived entry `lost`, so a new timeline begins.
    RolledBack {
        lost: Index,
        timeline: u32,
    },
}
