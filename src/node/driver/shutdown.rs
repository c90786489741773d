//! Shutting down: answer the requests in flight, transfer leadership, and record that everything is
//! durable. Also ending a node that can't go on.

use std::mem;
use std::time::Duration;

use super::refusal::RequestRefusal;
use super::{Driver, DriverOutput};
use crate::model::{Body, Index, Message, Time};
use crate::raft::{Input, Refusal};

/// Why a node can't go on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Halt {
    /// An entry needs a newer version of this program.
    Newer(String),
    /// The state machine has panicked, or can't encode its state.
    Panic(String),
    /// Data on the disk is damaged, or the log lacks a committed entry.
    Corrupt(String),
    /// The disk can't be read.
    Disk(String),
    /// A majority of the members has another state.
    Differs(String),
    /// The disk has been busy with one operation for too long.
    DiskStill(Duration),
}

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
    pub(super) fn is_stopping(&self) -> bool {
        *self != Stopping::No
    }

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

impl Driver {
    /// Begins an orderly shutdown that ends at `by` at the latest.
    pub(super) fn stop(&mut self, by: Time) {
        if self.stopping.is_stopping() {
            return;
        }
        let left = by.since(self.now);
        let closing = CLOSING.min(left / 2);
        let transfer_at = self.now + (left - closing) / 2;
        self.stopping = Stopping::Answering { transfer_at, by: self.now + (left - closing) };
        let (machine, mut host) = self.streams();
        machine.end_all(&mut host, &RequestRefusal::Stopping);
    }

    /// Passes a member's message to the core. A node that is shutting down ignores the request to
    /// take over leadership: the leader soon loses the connection and chooses another node.
    pub(super) fn hear(&mut self, message: Message) {
        if self.stopping.is_stopping() && message.body == Body::TimeoutNow {
            return;
        }
        if matches!(message.body, Body::ReadIndex(_)) {
            self.replica.checkpoints.read(self.now);
        }
        self.note_message(&message);
        self.core(Input::Message(message));
    }

    /// Takes the next step of a shutdown, if it is due.
    pub(super) fn continue_stopping(&mut self) {
        if let Stopping::Answering { transfer_at, by } = self.stopping {
            let requests = &self.requests;
            let is_answered = requests.proposals.pending() == 0
                && requests.reads.unanswered() == 0
                && self.execution.is_idle();
            if is_answered || transfer_at <= self.now {
                self.stopping = Stopping::Transferring { by };
                self.transfer_away("the node shuts down");
            }
        }
        if let Stopping::Transferring { by } = self.stopping
            && (by <= self.now || self.peers.connected().next().is_none())
        {
            self.close();
        }
        if self.stopping == Stopping::Closing && self.log.has_stopped() {
            self.stopping = Stopping::Done;
            self.outputs.push_back(DriverOutput::Stopped);
        }
    }

    fn close(&mut self) {
        self.stopping = Stopping::Closing;
        self.log.stop();
    }

    /// The transfer that this node asked for is complete or was refused.
    pub(super) fn own_transfer_ended(&mut self, refusal: Option<Refusal>) {
        match (&self.stopping, refusal) {
            (Stopping::Transferring { .. }, _) => self.close(),
            // The new leader will be known soon, or a transfer for a client is still under way.
            (Stopping::Ending { .. }, None | Some(Refusal::Transferring)) => {}
            (Stopping::Ending { .. }, Some(_)) => self.end_now(),
            _ => {}
        }
    }

    /// Ends a node that can't go on, after it has transferred leadership.
    pub(super) fn end(&mut self, halt: Halt) {
        match self.stopping {
            Stopping::Ending { .. } | Stopping::Done => return,
            Stopping::Closing => return self.halt(halt),
            Stopping::No | Stopping::Answering { .. } | Stopping::Transferring { .. } => {}
        }
        // One election timeout for the transfer, and one for the election of the next leader.
        let by = self.now + self.about.election_timeout * 2;
        self.stopping = Stopping::Ending { halt, by };
        self.transfer_away("the node can't go on");
    }

    /// Ends a node that can't go on once another node leads, or when that takes too long.
    pub(super) fn end_if_another_leads(&mut self) {
        let Stopping::Ending { by, .. } = self.stopping else { return };
        let (_, leader) = self.raft.term_and_leader();
        if by <= self.now || leader.is_some_and(|leader| leader != self.about.me) {
            self.end_now();
        }
    }

    fn end_now(&mut self) {
        if let Stopping::Ending { halt, .. } = mem::replace(&mut self.stopping, Stopping::Done) {
            self.halt(halt);
        }
    }

    /// Ends this node because a majority has another state.
    pub(super) fn differ(&mut self, index: Index, majority: u128) {
        self.end(Halt::Differs(differs(index, majority)));
    }
}

fn differs(index: Index, majority: u128) -> String {
    format!(
        "the state of this node at entry {index} differs from that of a majority (state hash \
         {majority:032x}). Its log is intact: start the node again, and it rebuilds its state from \
         the log before it serves clients. If this happens again, the memory of this host is \
         faulty, or the state machine isn't deterministic"
    )
}
