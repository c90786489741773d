//! What the driver tells the operator.

use std::time::Duration;

use raft_consensus::Event;
use raft_model::{AuditActor, AuditRecord, Index, LogId, NodeId, SnapshotId};
use raft_state::machine::checkpoint::CheckpointReport;

/// Something that an operator may want to know.
#[derive(Clone, PartialEq, Debug)]
pub enum NodeEvent {
    /// An event of the core.
    Raft(Event),
    /// A write to the log took long.
    SlowSync(Duration),
    /// A client's write was committed only after this long.
    SlowCommit(Duration),
    /// Writes have waited, because the executor was `busy` for so long. `script` is the digest of the
    /// script that was the cause, with the time of its longest run.
    SlowExecution { busy_for: Duration, script: Option<(String, Duration)> },
    /// A program's own machine was `busy` for so long, last in this method.
    SlowStateMachine { machine: &'static str, busy_for: Duration, method: &'static str },
    /// The disk has been busy with one operation for this long.
    SlowDisk(Duration),
    /// The disk has no space for the log.
    DiskFull(String),
    /// The disk has space again.
    DiskSpaceAvailable,
    /// The volume has no room for the snapshots of more data.
    VolumeFull(String),
    /// It has room for more again.
    VolumeSpaceAvailable,
    /// The data needs as much memory as the node may take.
    MemoryFull(String),
    /// The data needs less again.
    MemoryAvailable,
    /// Data on the disk is damaged or can't be read. A leader transfers leadership. The node ends,
    /// unless only a client or a damaged node wanted the data.
    ReadFailed(String),
    /// The disk has no space for a spare segment.
    NoSpaceForSpare(String),
    /// A client was refused, by this node or by a gate.
    ClientRejected(AuditRecord),
    /// The leader has written a client's change of users, roles or members as this entry.
    AdminChange(Index, AuditedChange),
    /// The leader has begun to add an empty node by `AutoJoin`. It `replaces` a member, or is a further one.
    AutoJoinStarted { node: NodeId, address: String, is_replacement: bool },
    /// A client fetches something that may reveal all data.
    Downloaded(AuditActor, DownloadKind),
    /// The replicated settings have changed.
    SettingsChanged,
    /// The cluster's feature level was raised.
    FeatureLevelRaised(u32),
    /// The replay after the start takes long: so many of its `entries` are `applied`.
    Replaying { applied: u64, entries: u64 },
    /// The state machine has applied the log as of this node's start: this many entries.
    ReplayFinished { entries: u64 },
    /// The members have different states at a checkpoint, and none has a majority.
    StateDisputed(CheckpointReport),
    /// This node has taken a snapshot, which was durable this long after its checkpoint.
    SnapshotSaved { id: SnapshotId, elapsed: Duration },
    /// The disk has no space for the snapshot up to `index`. `text` is the error, with the file.
    NoSpaceForSnapshot { index: Index, error: String },
    /// The disk has no space for the snapshot that the leader sends.
    NoSpaceForChunk(String),
    /// A received snapshot is damaged.
    SnapshotCorrupt { id: SnapshotId, error: String },
    /// The node has dropped its data, because this received snapshot doesn't fit beside it.
    LoadingInPlace(SnapshotId),
    /// Segments were removed. The log now begins after `base`, and takes `log_bytes` on disk.
    Compacted { segments: usize, base: LogId, log_bytes: u64 },
}

/// A change of users, roles or members that a client has asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditedChange {
    pub subject: ChangeSubject,
    pub actor: AuditActor,
    /// What changes, in words.
    pub description: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeSubject {
    Members,
    /// Users, roles or tokens.
    Permissions,
}

/// What a client fetches, if that may reveal all data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DownloadKind {
    /// The snapshot that ends with this entry.
    Snapshot(Index),
    /// Entries of the log.
    Log,
    /// The values of all keys.
    Keys,
    /// The changes of all keys.
    Changes,
}
