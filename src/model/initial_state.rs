//! What a node has on its disk when it starts.

use super::{Boot, Configuration, HardState, Index, LogId, LogTime, SnapshotId, TermRun};

/// What the disk held at the start. All of it is durable. Storage finds it, and the core begins with it.
#[derive(Clone, Debug)]
pub struct InitialState {
    /// Term, vote and lease grant.
    pub hard_state: HardState,
    /// The id before the first entry of the log: [`LogId::ORIGIN`], or the id of an entry that a
    /// snapshot covers.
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
    /// The undamaged snapshots, the newest first. The log holds the last entry of each, or begins
    /// right after it.
    pub snapshots: Vec<SnapshotId>,
    /// A partly received snapshot that was left by an interrupted transfer, and how many bytes of
    /// it there are.
    pub receiving: Option<(SnapshotId, u64)>,
    /// How many times this data directory was started, this start included.
    pub boot: Boot,
}
