//! The cause of an incident (an election or a write pause): a machine-readable code and a
//! human-readable message.

use serde::Serialize;

/// The kinds of causes. Their names in JSON are stable, and listed in the docs.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
#[serde(rename_all = "snake_case")]
pub(super) enum CauseCode {
    /// Bootstrap: the cluster elected its first leader.
    Formed,
    /// The leader was shut down gracefully.
    Stopped,
    /// The leader transferred leadership, usually at a client's request.
    Transfer,
    /// The leader transferred leadership to a node with a higher priority.
    Preferred,
    /// The leader is no longer a voter.
    Removed,

    /// The leader exited with an error.
    Failed,
    /// The leader crashed or was killed.
    Killed,
    /// The leader is gone, and the events don't show whether its process exited.
    Unreachable,
    /// The leader came back without its data directory.
    Wiped,
    /// A majority of the nodes exited and were restarted.
    Restart,
    /// A majority of the nodes exited, and there has been no leader since.
    Down,

    /// The leader's process was suspended, or stalled for an unknown reason.
    Paused,
    /// The leader was starved of CPU time.
    Overloaded,
    /// The leader's own work kept its event loop busy.
    Busy,
    SlowDisk,
    FullDisk,
    FullMemory,
    /// The leader rejected new clients at its connection limit.
    FullConnections,
    SlowCommand,
    SlowScript,
    /// A custom state machine was slow.
    SlowMachine,
    /// Clients wrote more than the network, the disks or the state machine could take.
    WriteOverload,

    /// Too many followers were faulty.
    LostMajority,
    /// Nodes rejected each other's certificates.
    Certificate,
    /// The leader's heartbeat interval is at least as long as a follower's election timeout.
    HeartbeatInterval,
    Network,
    Unknown,
}

impl CauseCode {
    /// Whether this is a fallback, reported only because no event shows another cause.
    pub(super) fn is_fallback(self) -> bool {
        matches!(self, CauseCode::Network | CauseCode::Unknown)
    }

    /// Whether the cause is an intentional operator action.
    pub(super) fn is_planned(self) -> bool {
        use CauseCode::{Formed, Preferred, Removed, Stopped, Transfer};
        matches!(self, Formed | Stopped | Transfer | Preferred | Removed)
    }
}

/// Why the leader was lost, or why writes paused.
#[derive(Clone, PartialEq, Eq, Serialize, Debug)]
pub(super) struct Cause {
    pub(super) code: CauseCode,
    /// The responsible node, if there is exactly one.
    pub(super) node: Option<u16>,
    /// A description of the cause, without an initial capital or a final full stop.
    pub(super) message: String,
    /// The Unix time in milliseconds from which client writes can't have succeeded, if it is known.
    #[serde(skip)]
    pub(super) writes_stopped_at: Option<i64>,
}

impl Cause {
    pub(super) fn for_node(code: CauseCode, node: u16, message: String) -> Cause {
        Cause { code, node: Some(node), message, writes_stopped_at: None }
    }

    /// Creates a cause that isn't attributable to a single node.
    pub(super) fn for_cluster(code: CauseCode, message: String) -> Cause {
        Cause { code, node: None, message, writes_stopped_at: None }
    }

    pub(super) fn with_writes_stopped_at(self, at: i64) -> Cause {
        Cause { writes_stopped_at: Some(at), ..self }
    }
}
