//! The payloads of proposals. The core learns only their lengths, so they wait here until it has made an entry of
//! each, or refused it.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use raft_consensus::{Input, RequestToken};
use raft_model::{BatchBuilder, EntryKind, Index, LogTime, Time};

use super::RaftHandle;
use super::output::ClientId;
use super::tokens::TokenKind;

/// The client that waits for a request, and until when.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Waiter {
    pub(crate) client: ClientId,
    /// The client's number for the request.
    pub(crate) request_id: u64,
    /// When the request arrived.
    pub(crate) received_at: Time,
    pub(crate) deadline: Time,
}

/// A proposal that the core hasn't answered yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Proposal {
    /// `None` if the node itself proposes.
    pub(crate) waiter: Option<Waiter>,
    pub(crate) payload: Bytes,
    /// The log time at which it was executed. Its entry must have the same, so that the same keys expire.
    pub(crate) executed_at: Option<LogTime>,
}

/// The core answers proposals in order, so they are a queue.
#[derive(Debug, Default)]
pub(super) struct ProposalQueue {
    pending: VecDeque<Proposal>,
    next_id: u64,
}

impl RaftHandle {
    pub(crate) fn propose(&mut self, kind: EntryKind, proposal: Proposal) {
        let bytes = BatchBuilder::entry_bytes(&proposal.payload) as u64;
        let token = self.next_proposal_token();
        self.proposals.pending.push_back(proposal);
        self.proposals.next_id += 1;
        self.handle(Input::Propose { token, kind, bytes });
    }

    /// Proposes an entry for the node itself.
    pub(crate) fn propose_internal(&mut self, kind: EntryKind, payload: BytesMut) {
        self.propose(kind, Proposal { waiter: None, payload: payload.freeze(), executed_at: None });
    }

    /// The same, unless the core takes no entry at the moment. Returns the index of the new one.
    pub(crate) fn try_propose_internal(
        &mut self,
        kind: EntryKind,
        payload: BytesMut,
    ) -> Option<Index> {
        if self.raft.proposal_error(BatchBuilder::entry_bytes(&payload) as u64).is_some() {
            return None;
        }
        self.propose_internal(kind, payload);
        Some(self.raft.last_log_id().index)
    }

    pub(crate) const fn next_proposal_token(&self) -> RequestToken {
        TokenKind::Proposal(self.proposals.next_id).to_token()
    }

    /// The core has answered the proposal with this number.
    #[inline]
    pub(crate) fn take_proposal(&mut self, id: u64) -> Proposal {
        let oldest_id = self.proposals.next_id - self.pending_proposals() as u64;
        assert!(id == oldest_id, "the core answered proposal {id} before {oldest_id}");
        self.proposals.pending.pop_front().expect("the core answers each proposal once")
    }

    pub(crate) fn pending_proposals(&self) -> usize {
        self.proposals.pending.len()
    }
}
