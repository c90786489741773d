//! The cause of an incident: a code for programs, and words for people.

use serde::Serialize;

/// The kinds of causes. Their names in JSON are stable, and listed in the docs.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
#[serde(rename_all = "snake_case")]
pub(super) enum CauseCode {
    /// The cluster elected its first leader.
    Formed,
    /// The leader was told to stop.
    Stopped,
    /// The leader transferred leadership, usually because a client asked for that.
    Transfer,
    /// The leader transferred leadership to a node with a higher priority.
    Preferred,
    /// The leader is no longer a voter.
    Removed,

    /// The leader ended with an error.
    Failed,
    /// The leader ended without shutting down.
    Killed,
    /// The leader is gone, and the events don't show whether it has ended.
    Unreachable,
    /// The leader came back without its data directory.
    Wiped,
    /// Most nodes ended, and were started again.
    Restart,
    /// Most nodes ended, and there is no leader since.
    Down,

    /// The leader's process stood still.
    Paused,
    /// The leader waited for a processor.
    Overloaded,
    /// The leader's own work kept its event loop busy.
    Busy,
    SlowDisk,
    FullDisk,
    FullMemory,
    /// The leader turned new clients away.
    FullConnections,
    SlowCommand,
    SlowScript,
    /// A program's own state machine.
    SlowMachine,

    /// Too many followers had trouble.
    LostMajority,
    /// Nodes refused each other's certificates.
    Certificate,
    /// The leader sends heartbeats more rarely than a follower waits for them.
    HeartbeatInterval,
    Network,
    Unknown,
}

impl CauseCode {
    /// Whether it is named only because no event shows anything else.
    pub(super) fn is_guess(self) -> bool {
        matches!(self, CauseCode::Network | CauseCode::Unknown)
    }

    /// Whether an operator has asked for it.
    pub(super) fn is_planned(self) -> bool {
        use CauseCode::{Formed, Preferred, Removed, Stopped, Transfer};
        matches!(self, Formed | Stopped | Transfer | Preferred | Removed)
    }
}

/// Why the leader was lost, or why writes paused.
#[derive(Clone, PartialEq, Eq, Serialize, Debug)]
pub(super) struct Cause {
    pub(super) code: CauseCode,
    /// The node that was the cause, if it was a single one.
    pub(super) node: Option<u16>,
    /// The cause in words, without a capital letter and a full stop.
    pub(super) message: String,
    /// Since when clients' writes can't have succeeded, if that is known.
    #[serde(skip)]
    pub(super) writes_stopped_at: Option<i64>,
}

impl Cause {
    pub(super) fn for_node(code: CauseCode, node: u16, message: String) -> Cause {
        Cause { code, node: Some(node), message, writes_stopped_at: None }
    }

    /// A cause that lies with no single node.
    pub(super) fn for_cluster(code: CauseCode, message: String) -> Cause {
        Cause { code, node: None, message, writes_stopped_at: None }
    }

    /// Adds the time at which writes stopped.
    pub(super) fn with_writes_stopped_at(self, at: i64) -> Cause {
        Cause { writes_stopped_at: Some(at), ..self }
    }
}
