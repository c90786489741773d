//! The state that an embedded node's threads share with the application.

use std::sync::Arc;

use raft_model::{Index, Term};
use raft_ops::daemon::exit;

use super::NodeStoppedError;
use super::local_reads::ReadQueue;
use super::monitor::Monitor;

#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) status: Monitor<Status>,
    /// Separate from `status`, so that a batch of entries doesn't wake that monitor's waiters.
    pub(super) applied: Monitor<Applied>,
    pub(super) reads: Arc<ReadQueue>,
}

#[derive(Debug, Default)]
pub(super) struct Status {
    /// The term that the node leads, once its state is current.
    pub(super) ready_term: Option<Term>,
    /// Why the node is stopping. Its threads and its state machine may still exist.
    stop_reason: Option<NodeStoppedError>,
    /// Why the node has stopped, even if it was shut down cleanly.
    pub(super) exit: Option<NodeStoppedError>,
}

#[derive(Debug, Default)]
pub(super) struct Applied {
    pub(super) index: Index,
    stop_reason: Option<NodeStoppedError>,
}

impl Progress {
    /// Fails all reads, and every wait except that for the exit. They can't be left until the exit,
    /// because the state machine's destructor may join a thread that is in one of them.
    pub(super) fn stop_serving(&self, reason: &NodeStoppedError) {
        self.status.update(|status| {
            status.ready_term = None;
            status.stop_reason = Some(reason.clone());
        });
        self.applied.update(|applied| applied.stop_reason = Some(reason.clone()));
        self.reads.close(reason);
    }

    /// Ends every wait, because the node has stopped.
    pub(super) fn finish(&self, exit: &NodeStoppedError) {
        self.stop_serving(exit);
        self.status.update(|status| status.exit = Some(exit.clone()));
    }
}

// The results of these functions are `None` while the caller has to keep waiting.

impl Status {
    pub(super) fn exit_result(&mut self) -> Option<Result<(), NodeStoppedError>> {
        let error = self.exit.clone()?;
        Some(if error.code == exit::CLEAN { Ok(()) } else { Err(error) })
    }

    pub(super) fn leadership_result(&mut self) -> Option<Result<Term, NodeStoppedError>> {
        self.ready_term.map(Ok).or_else(|| self.stop_reason.clone().map(Err))
    }
}

impl Applied {
    pub(super) fn result_for(&self, index: Index) -> Option<Result<(), NodeStoppedError>> {
        if self.index >= index { Some(Ok(())) } else { self.stop_reason.clone().map(Err) }
    }
}
