//! Events that the driver emits for the operator's event log.

use std::time::Duration;

use raft_consensus::Event;
use raft_model::events::{LogEvent, OverloadedResource};
use raft_model::{AuditActor, AuditRecord, Index, LogId, NodeId, SnapshotId};
use raft_state::machine::checkpoint::CheckpointReport;

/// An event of interest to an operator.
#[derive(Clone, PartialEq, Debug)]
pub enum NodeEvent {
    /// An event from the Raft core.
    Raft(Event),
    /// An event with its `detail`. It has no other field, and no rate limit.
    Plain(LogEvent, String),
    /// A log write was slow.
    SlowSync(Duration),
    /// A client's write was slow to commit.
    SlowCommit(Duration),
    /// An overload has begun, goes on, or has ended.
    Overload(Overload),
    /// Writes were delayed because the executor was busy. `script` is the digest of the Lua script
    /// responsible, with the duration of its longest run.
    SlowExecution { busy_for: Duration, script: Option<(String, Duration)> },
    /// A custom state machine was busy for a long time, most recently in `method`.
    SlowStateMachine { machine: &'static str, busy_for: Duration, method: &'static str },
    /// The disk has been busy with one operation for this long.
    SlowDisk(Duration),
    /// Data on disk is missing, corrupt or unreadable.
    ReadFailed(String),
    /// The disk has no space for a spare (preallocated) log segment.
    NoSpaceForSpare(String),
    /// This node or a gate rejected a client.
    ClientRejected(AuditRecord),
    /// The leader appended a client's user, role or membership change at this index.
    AdminChange(Index, AuditedChange),
    /// The leader started to add an empty node through `AutoJoin`, as a replacement or as an
    /// additional member.
    AutoJoinStarted { node: NodeId, address: String, is_replacement: bool },
    /// A client is downloading something that may reveal all data.
    Downloaded(AuditActor, DownloadKind),
    /// The cluster's feature level was raised.
    FeatureLevelRaised(u32),
    /// The progress of a slow log replay after startup: `applied` out of `entries`.
    Replaying { applied: u64, entries: u64 },
    /// The state machine has applied the `entries` that were in the log at startup.
    ReplayFinished { entries: u64 },
    /// The members have different states at a checkpoint, and no state has a majority.
    StateDisputed(CheckpointReport),
    /// This node took a snapshot. `elapsed` is the time from its checkpoint until it was durable.
    SnapshotSaved { id: SnapshotId, elapsed: Duration },
    /// The disk has no space for the snapshot up to `index`. `error` includes the file name.
    NoSpaceForSnapshot { index: Index, error: String },
    /// The snapshot up to `index` was discarded, because the state machine couldn't restore it.
    SnapshotUnrestorable { index: Index, error: String },
    /// The disk has no space for the snapshot that the leader sends.
    NoSpaceForChunk(String),
    /// A received snapshot is corrupt.
    SnapshotCorrupt { id: SnapshotId, error: String },
    /// The node dropped its data, because the data and this received snapshot don't both fit in
    /// memory.
    LoadingInPlace(SnapshotId),
    /// Segments were removed. The log now starts after `base`, and occupies `log_bytes` on disk.
    Compacted { segments: usize, base: LogId, log_bytes: u64 },
}

/// An overload so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Overload {
    pub resource: OverloadedResource,
    pub duration: Duration,
    /// The writes that were rejected meanwhile.
    pub rejected_writes: u64,
    pub has_ended: bool,
}

/// A user, role or membership change that a client requested.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditedChange {
    pub subject: ChangeSubject,
    pub actor: AuditActor,
    /// A human-readable description of the change.
    pub description: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeSubject {
    Members,
    /// Users, roles or tokens.
    Permissions,
}

/// The kinds of download that may reveal all data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DownloadKind {
    /// The snapshot that ends with this entry.
    Snapshot(Index),
    /// Log entries.
    Log,
    /// The values of all keys.
    Keys,
    /// The changes to all keys.
    Changes,
}
