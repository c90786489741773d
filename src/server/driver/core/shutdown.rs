//! Shutting down: answer the requests in flight, transfer leadership, and record that everything is
//! durable. Also ending a node that can't go on.

use std::mem;
use std::time::Duration;

use raft_consensus::Refusal;
use raft_model::Time;

use super::Core;
use super::output::{DriverOutput, Halt};

/// How far the shutdown is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Stopping {
    /// The node isn't shutting down.
    No,
    /// The node answers the requests in flight, until `transfer_at` at the latest.
    Answering { transfer_at: Time, by: Time },
    /// The node transfers leadership.
    Transferring { by: Time },
    /// The log thread records that everything is durable.
    Closing,
    /// The node can't go on. A leader first transfers leadership and waits until another node
    /// leads, since that node may need its vote.
    Ending { halt: Halt, by: Time },
    /// The caller knows that the node has stopped, or why it can't go on.
    Done,
}

impl Stopping {
    pub(super) fn deadline(&self) -> Option<Time> {
        match self {
            Stopping::Answering { transfer_at, .. } => Some(*transfer_at),
            Stopping::Transferring { by } | Stopping::Ending { by, .. } => Some(*by),
            _ => None,
        }
    }
}

/// The time reserved for recording that everything is durable.
const CLOSING: Duration = Duration::from_millis(500);

impl Core {
    pub(crate) const fn is_stopping(&self) -> bool {
        !matches!(self.stopping, Stopping::No)
    }

    /// Whether the log is to be closed after the writes that wait.
    pub(crate) const fn is_closing(&self) -> bool {
        matches!(self.stopping, Stopping::Closing)
    }

    /// Begins an orderly shutdown that ends at `by` at the latest.
    pub(crate) fn begin_shutdown(&mut self, by: Time) {
        assert!(!self.is_stopping(), "a node shuts down once");
        let left = by.since(self.outbox.now);
        let closing = CLOSING.min(left / 2);
        let transfer_at = self.outbox.now + (left - closing) / 2;
        self.stopping = Stopping::Answering { transfer_at, by: self.outbox.now + (left - closing) };
    }

    /// Takes the next step of a shutdown, if it is due.
    pub(crate) fn continue_shutdown(&mut self, is_answered: bool, is_log_closed: bool) {
        if let Stopping::Answering { transfer_at, by } = self.stopping
            && (is_answered || transfer_at <= self.outbox.now)
        {
            self.stopping = Stopping::Transferring { by };
            self.transfer_away("the node shuts down");
        }
        if let Stopping::Transferring { by } = self.stopping
            && (by <= self.outbox.now || self.peers.connected().next().is_none())
        {
            self.stopping = Stopping::Closing;
        }
        if self.is_closing() && is_log_closed {
            self.stopping = Stopping::Done;
            self.output(DriverOutput::Stopped);
        }
    }

    /// The transfer that this node asked for is complete or was refused.
    pub(crate) fn own_transfer_ended(&mut self, refusal: Option<Refusal>) {
        match (&self.stopping, refusal) {
            (Stopping::Transferring { .. }, _) => self.stopping = Stopping::Closing,
            // The new leader will be known soon, or a transfer for a client is still under way.
            (Stopping::Ending { .. }, None | Some(Refusal::Transferring)) => {}
            (Stopping::Ending { .. }, Some(_)) => self.halt_for_failure(),
            _ => {}
        }
    }

    /// Ends a node that can't go on, after it has transferred leadership.
    pub(crate) fn fail(&mut self, halt: Halt) {
        match self.stopping {
            Stopping::Ending { .. } | Stopping::Done => return,
            Stopping::Closing => return self.outbox.halt(halt),
            Stopping::No | Stopping::Answering { .. } | Stopping::Transferring { .. } => {}
        }
        // One election timeout for the transfer, and one for the election of the next leader.
        let by = self.outbox.now + self.election_timeout() * 2;
        self.stopping = Stopping::Ending { halt, by };
        self.transfer_away("the node can't go on");
    }

    /// Ends a node that can't go on once another node leads, or when that takes too long.
    pub(crate) fn halt_if_another_leads(&mut self) {
        let Stopping::Ending { by, .. } = self.stopping else { return };
        let (_, leader) = self.raft.term_and_leader();
        if by <= self.outbox.now || leader.is_some_and(|leader| leader != self.me()) {
            self.halt_for_failure();
        }
    }

    fn halt_for_failure(&mut self) {
        if let Stopping::Ending { halt, .. } = mem::replace(&mut self.stopping, Stopping::Done) {
            self.outbox.halt(halt);
        }
    }
}
