//! The persistent state that a node recovers at startup.

use super::{Boot, Configuration, HardState, Index, LogId, LogTime, SnapshotId, TermRun};

/// The state that storage recovers from disk at startup and passes to the Raft core. All of it is
/// durable.
#[derive(Clone, Debug)]
pub struct InitialState {
    /// Term, vote and lease grant.
    pub hard_state: HardState,
    /// The id of the entry before the first one of the log: [`LogId::ORIGIN`], or the id of an
    /// entry that a snapshot covers.
    pub base: LogId,
    /// The terms of the entries after `base`, in order.
    pub runs: Vec<TermRun>,
    /// The index of the last entry. Equals `base.index` if the log is empty.
    pub last: Index,
    /// The log time of the last entry.
    pub last_time: LogTime,
    /// The configuration as of `applied` and the later ones in the log, each with its index.
    pub configurations: Vec<(Index, Configuration)>,
    /// The last index that the state machine has applied: the end of the newest snapshot, or zero.
    pub applied: Index,
    /// The intact snapshots, newest first. The log contains the last entry of each, or starts right
    /// after it.
    pub snapshots: Vec<SnapshotId>,
    /// A partial snapshot left by an interrupted transfer, and the number of bytes stored.
    pub receiving: Option<(SnapshotId, u64)>,
    /// The boot count of the data directory, including this start.
    pub boot: Boot,
}

/// What the node's earlier processes knew to be committed, in the current epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoredCommit {
    /// The entry up to which the log may be applied without a leader, provided that the log holds it.
    pub entry: LogId,
    /// The highest such index, or zero if none is stored. The log may end before it, for example if
    /// the disk was full.
    pub index: Index,
}
