//! Graceful shutdown: drain the in-flight requests, transfer leadership, and record that the whole
//! log is durable. This module also stops the node after a fatal error.

use std::mem;
use std::time::Duration;

use raft_consensus::RaftError;
use raft_model::Time;
use raft_model::events::RoleChangeReason;

use super::RaftHandle;
use super::output::{DriverOutput, FatalError};

/// The current phase of a shutdown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ShutdownState {
    /// The node isn't shutting down.
    Running,
    /// The node is completing in-flight requests, until `transfer_at` at the latest.
    Draining { transfer_at: Time, deadline: Time },
    /// The node is transferring leadership.
    Transferring { deadline: Time },
    /// The log thread is recording that the whole log is durable.
    ClosingLog,
    /// The node has hit a fatal error. A leader first transfers leadership and waits until its
    /// successor is elected, since the successor may need its vote.
    Failing { error: FatalError, deadline: Time },
    /// The shell has been notified of the completed shutdown or the fatal error.
    Stopped,
}

impl ShutdownState {
    pub(super) fn deadline(&self) -> Option<Time> {
        match self {
            ShutdownState::Draining { transfer_at, .. } => Some(*transfer_at),
            ShutdownState::Transferring { deadline } | ShutdownState::Failing { deadline, .. } => {
                Some(*deadline)
            }
            _ => None,
        }
    }
}

/// The time reserved for recording that the whole log is durable.
const LOG_CLOSE_TIME: Duration = Duration::from_millis(500);

impl RaftHandle {
    pub(crate) const fn is_stopping(&self) -> bool {
        !matches!(self.shutdown, ShutdownState::Running)
    }

    /// Whether the log should be closed after the queued writes.
    pub(crate) const fn is_closing_log(&self) -> bool {
        matches!(self.shutdown, ShutdownState::ClosingLog)
    }

    /// The fatal error with which the node will halt once it has transferred leadership.
    pub(crate) const fn pending_failure(&self) -> Option<&FatalError> {
        match &self.shutdown {
            ShutdownState::Failing { error, .. } => Some(error),
            _ => None,
        }
    }

    /// Starts a graceful shutdown that finishes by `deadline`. Returns the latest time at which the
    /// log must be closed.
    pub(crate) fn start_shutdown(&mut self, deadline: Time) -> Time {
        assert!(!self.is_stopping(), "a node shuts down once");
        let remaining = deadline.since(self.outbox.now);
        let close_time = LOG_CLOSE_TIME.min(remaining / 2);
        // Draining and the leadership transfer each get half of the time before the log is closed.
        let transfer_at = self.outbox.now + (remaining - close_time) / 2;
        let deadline = self.outbox.now + (remaining - close_time);
        self.shutdown = ShutdownState::Draining { transfer_at, deadline };
        deadline
    }

    /// Moves to the next shutdown phase if the current one has completed or timed out.
    pub(crate) fn advance_shutdown(&mut self, is_drained: bool, is_log_closed: bool) {
        if let ShutdownState::Draining { transfer_at, deadline } = self.shutdown
            && (is_drained || transfer_at <= self.outbox.now)
        {
            self.shutdown = ShutdownState::Transferring { deadline };
            self.transfer_leadership(RoleChangeReason::ShuttingDown);
        }
        if let ShutdownState::Transferring { deadline } = self.shutdown
            && (deadline <= self.outbox.now || self.peers.connected().next().is_none())
        {
            self.shutdown = ShutdownState::ClosingLog;
        }
        if self.is_closing_log() && is_log_closed {
            self.shutdown = ShutdownState::Stopped;
            self.push_output(DriverOutput::Stopped);
        }
    }

    /// Handles the completion or rejection of a leadership transfer that the node itself requested.
    pub(crate) fn on_internal_transfer_finished(&mut self, error: Option<RaftError>) {
        match (&self.shutdown, error) {
            (ShutdownState::Transferring { .. }, _) => self.shutdown = ShutdownState::ClosingLog,
            // The new leader will be known soon, or a client's transfer is still in progress.
            (
                ShutdownState::Failing { .. },
                None | Some(RaftError::TransferInProgress | RaftError::LeadershipLost),
            ) => {}
            (ShutdownState::Failing { .. }, Some(_)) => self.halt_if_failing(),
            _ => {}
        }
    }

    /// Stops the node because of a fatal error, after transferring leadership.
    pub(crate) fn fail(&mut self, error: FatalError) {
        match self.shutdown {
            ShutdownState::Failing { .. } | ShutdownState::Stopped => return,
            ShutdownState::ClosingLog => return self.outbox.halt(error),
            ShutdownState::Running
            | ShutdownState::Draining { .. }
            | ShutdownState::Transferring { .. } => {}
        }
        // One election timeout for the transfer, and one for the election of the next leader.
        let deadline = self.outbox.now + self.election_timeout() * 2;
        self.shutdown = ShutdownState::Failing { error, deadline };
        self.transfer_leadership(RoleChangeReason::FatalError);
    }

    /// Halts a failing node once another node has become leader, or the deadline has passed.
    pub(crate) fn halt_after_failover(&mut self) {
        let ShutdownState::Failing { deadline, .. } = self.shutdown else { return };
        let (_, leader) = self.raft.term_and_leader();
        if deadline <= self.outbox.now || leader.is_some_and(|leader| leader != self.local_member())
        {
            self.halt_if_failing();
        }
    }

    fn halt_if_failing(&mut self) {
        if let ShutdownState::Failing { error, .. } =
            mem::replace(&mut self.shutdown, ShutdownState::Stopped)
        {
            self.outbox.halt(error);
        }
    }
}
