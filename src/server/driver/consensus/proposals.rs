//! Holds the payloads of proposals. The Raft core sees only their lengths, so each payload waits
//! here until the core has appended or rejected the proposal.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_consensus::{CommandAppender, Input, RequestToken};
use raft_model::{BatchBuilder, EntryKind, Index, LogTime, Time};

use super::output::ClientId;
use super::tokens::TokenKind;
use super::{NodeLimits, RaftHandle};

/// The longest timeout that a request can set.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// A client request that is waiting for its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Waiter {
    pub(crate) client: ClientId,
    /// The id that the client assigned to the request.
    pub(crate) request_id: u64,
    pub(crate) received_at: Time,
    pub(crate) deadline: Time,
}

impl Waiter {
    /// `timeout_ms` is the request's timeout, or 0 for the default.
    #[inline]
    pub(crate) fn new(
        client: ClientId,
        request_id: u64,
        timeout_ms: u32,
        now: Time,
        limits: &NodeLimits,
    ) -> Waiter {
        let timeout = match timeout_ms {
            0 => limits.request_timeout,
            millis => Duration::from_millis(u64::from(millis)).min(MAX_REQUEST_TIMEOUT),
        };
        Waiter { client, request_id, received_at: now, deadline: now + timeout }
    }
}

/// A proposal that the core hasn't accepted or rejected yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Proposal {
    /// `None` for a proposal by the node itself.
    pub(crate) waiter: Option<Waiter>,
    pub(crate) payload: Bytes,
    /// The log time at which the executor ran the write, if it did. The entry must have the same
    /// log time, so that the same keys expire.
    pub(crate) executed_at: Option<LogTime>,
}

/// The pending proposals. The core accepts or rejects them in order.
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

    pub(crate) fn command_appender(&mut self) -> Option<CommandAppender<'_>> {
        self.raft.command_appender(self.outbox.now)
    }

    /// Proposes an entry on behalf of the node itself rather than a client.
    pub(crate) fn propose_internal(&mut self, kind: EntryKind, payload: BytesMut) {
        self.propose(kind, Proposal { waiter: None, payload: payload.freeze(), executed_at: None });
    }

    /// Like `propose_internal`, but returns the new entry's index, or `None` if the core would
    /// reject the proposal.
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

    /// Appends a no-op, if this node accepts proposals and all its entries are committed.
    pub(crate) fn append_noop_if_idle(&mut self) {
        self.raft.append_noop_if_idle();
    }

    pub(crate) const fn next_proposal_token(&self) -> RequestToken {
        TokenKind::Proposal(self.proposals.next_id).to_token()
    }

    /// Removes a proposal that the core has accepted or rejected.
    #[inline]
    pub(crate) fn take_proposal(&mut self, id: u64) -> Proposal {
        let oldest_id = self.proposals.next_id - self.pending_proposal_count() as u64;
        assert!(id == oldest_id, "the core responded to proposal {id} before {oldest_id}");
        self.proposals.pending.pop_front().expect("the core responds to each proposal once")
    }

    pub(crate) fn pending_proposal_count(&self) -> usize {
        self.proposals.pending.len()
    }
}
