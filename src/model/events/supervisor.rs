//! The events that the supervisor logs. The parent module explains the rows.

use crate::log_target::CLI;

events! {
    /// An event in the log of the supervisor, which runs nodes and a gate as child processes.
    SupervisorLogEvent, default target CLI;

    "## Supervisor events" {
        /// A node's process has started.
        Started "started" Info [process];
        /// A node wasn't started, or the whole startup failed.
        NotStarted "not_started" Error [error, hint, host, reason];
        /// A node's process has exited. `left` counts the nodes that still run.
        Ended "ended" Error [how, left];
        /// The supervisor has killed the remaining nodes.
        Killed "killed" Warn [nodes, reason];
        /// The gate's process has started.
        GateStarted "gate_started" Info [process];
        /// The gate couldn't be started.
        GateNotStarted "gate_not_started" Error [error, program];
        /// The gate's process has exited.
        GateEnded "gate_ended" Error [how];
        /// The supervisor has killed the gate.
        GateKilled "gate_killed" Warn [reason];
        /// The supervisor forwards SIGHUP to its children.
        Reload "reload" Info [];
        /// The cluster is ready for clients.
        ClusterServes "cluster_serves" Info [leader, nodes];
        /// The cluster isn't ready yet.
        ClusterWaits "cluster_waits" Warn [reason];
    }
}
