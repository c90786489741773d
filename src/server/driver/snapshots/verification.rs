//! Handles snapshots that fail a trial restore, which only a `SerdeMachine` allows. Such a snapshot
//! never joins the retained ones, so the log isn't compacted for it, and no follower or backup gets
//! it from this node.

use raft_model::SnapshotId;
use raft_model::events::HealthCode;
use raft_state::machine::custom::UnrestorableError;

use super::SnapshotManager;
use super::schedule::ActiveSnapshot;
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::{FatalError, HealthProblem, NodeEvent, Outbox};
use crate::driver::log::FileQueue;

impl SnapshotManager {
    /// Discards the snapshot that this node is taking.
    pub(super) fn on_unrestorable(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        error: &UnrestorableError,
    ) {
        let (ActiveSnapshot { index, .. }, waiters) = self.schedule.on_failed(outbox.now());
        self.unrestorable_at = Some(index);
        self.skipped = None;
        outbox.emit_event(NodeEvent::SnapshotUnrestorable { index, error: error.to_string() });
        clients.reject_all(waiters, &RequestError::SnapshotUnrestorable(error.to_string()));
    }

    /// Whether the log grows without limit, because the state has no restorable snapshot.
    pub(crate) const fn is_unrestorable(&self) -> bool {
        self.unrestorable_at.is_some()
    }

    /// The message leaves out the cause, which may quote the application's data.
    pub(crate) fn health_problem(&self) -> Option<HealthProblem> {
        let message = format!(
            "the state machine can't restore its own snapshot of entry {}, so the node keeps its \
             log, and will reject writes when that fills the volume: fix the type that the event \
             snapshot_unrestorable describes",
            self.unrestorable_at?
        );
        Some((HealthCode::SnapshotUnrestorable, message))
    }
}

/// Stops the node before it installs a snapshot. Receiving it again wouldn't help.
pub(super) fn on_received_unrestorable(
    outbox: &mut Outbox,
    files: &mut FileQueue,
    snapshot: SnapshotId,
    cause: &str,
) {
    files.finish_task();
    outbox.halt(FatalError::UpgradeRequired(format!(
        "the leader's snapshot of entry {} can't be loaded: {cause}; this node's data is \
         unchanged: start a program that can read the snapshot",
        snapshot.last.index
    )));
}
