//! The write path from admission to the log append. It continues in `apply.rs`.
//!
//! `start_write` proposes an admitted command to the Raft core. The core's decision then leads to
//! `append_proposal` or `on_proposal_rejected`. A `Waiter` identifies the client request that awaits
//! the result. The fast path bypasses these steps.

use bytes::Bytes;
use raft_consensus::RaftError;
use raft_model::{Configuration, EntryHeader, EntryKind, LogTime, Time};
use raft_state::machine::custom::split_term_fence;
use raft_wire::FrameReader;

use super::Driver;
use super::access::RunAuthor;
use super::admission::{Admission, Writes};
use super::clients::RequestError;
use super::consensus::{ClientId, Proposal, RaftHandle, Waiter};
use super::flow::{Lane, Load, RunAppender, RunRules};

impl Driver {
    /// Proposes a command, or queues it for the executor thread, which turns it into an entry; see
    /// `execution`.
    pub(super) fn start_write(
        &mut self,
        waiter: Waiter,
        command: Bytes,
    ) -> Result<(), RequestError> {
        match self.admit(Writes::One(waiter.client, &command))? {
            Admission::Append(kind) => self.propose_write(waiter, kind, command),
            Admission::Execute => {
                self.execution.queue_write(waiter, command);
                Ok(())
            }
            Admission::Defer => unreachable!("only a run is deferred"),
        }
    }

    fn propose_write(
        &mut self,
        waiter: Waiter,
        kind: EntryKind,
        command: Bytes,
    ) -> Result<(), RequestError> {
        let Driver { consensus, clients, replica, access, flow, .. } = self;
        let (kind, payload) = if kind == EntryKind::PERMISSIONS {
            access.admit_permission_change(consensus, clients, replica, waiter.client, &command)?;
            (kind, command)
        } else {
            access.prepare_entry(consensus, clients, replica, waiter.client, command)?
        };
        let proposal = Proposal { waiter: Some(waiter), payload, executed_at: None };
        flow.propose(consensus, replica, kind, proposal);
        Ok(())
    }

    /// Appends a proposal to which the core has assigned a log position. Its client then waits
    /// until the entry is applied.
    pub(super) fn append_proposal(&mut self, proposal_id: u64, header: EntryHeader) {
        let Proposal { waiter, payload, executed_at } = self.consensus.take_proposal(proposal_id);
        self.append_entry(header, executed_at, &payload);
        let Some(mut waiter) = waiter else { return };
        if executed_at.is_some() {
            // The executor ran this write. That may have used up the request's timeout, so restart
            // the timeout for the commit.
            waiter.deadline = self.consensus.now() + waiter.deadline.since(waiter.received_at);
        }
        self.replica.register_waiter(header.id, waiter);
    }

    /// Appends an entry that the core has created itself: a configuration, or the no-op that starts
    /// a term.
    pub(super) fn append_consensus_entry(
        &mut self,
        waiter: Option<Waiter>,
        header: EntryHeader,
        configuration: Option<&Configuration>,
    ) {
        let mut payload = Vec::new();
        if let Some(configuration) = configuration {
            configuration.encode(&mut payload);
        }
        self.append_entry(header, None, &payload);
        if let Some(waiter) = waiter {
            self.replica.register_waiter(header.id, waiter);
        }
    }

    #[inline(always)]
    fn append_entry(&mut self, header: EntryHeader, executed_at: Option<LogTime>, payload: &[u8]) {
        self.access.append(header, payload);
        self.log.append(self.consensus.now(), header, executed_at, payload);
    }

    pub(super) fn on_proposal_rejected(&mut self, proposal_id: u64, reason: RaftError) {
        let proposal = self.consensus.take_proposal(proposal_id);
        if let Some(Waiter { client, request_id, .. }) = proposal.waiter {
            self.access.on_proposal_rejected(&proposal.payload);
            self.clients.reject(
                client,
                request_id,
                &RequestError::from_raft_error(reason, &self.consensus),
            );
        } else {
            // The proposal was a checkpoint or a feature level change, both of which are retried
            // later. The node proposes its other internal entries only when they will be accepted.
            self.replica.abandon_checkpoint(self.consensus.now());
            self.members.schedule_reconcile_later(self.consensus.now());
        }
    }
}

/// The fast path; see `flow/runs.rs`.
impl Driver {
    /// Takes up to `max_count` writes from the front of `reader`, and returns their number. The
    /// effect is the same as that of one [`DriverInput::Request`](super::DriverInput) for each.
    pub fn append_buffered_writes(
        &mut self,
        now: Time,
        client: ClientId,
        reader: &mut FrameReader,
        max_count: usize,
    ) -> usize {
        self.consensus.advance_clock(now);
        if reader.peek_short_write().is_none_or(|command| self.replica.needs_execution(command)) {
            return 0;
        }
        let Some(rules) = self.admit_run(client, reader.pending_bytes() as u64) else { return 0 };
        let max_count = max_count.min(self.clients.request_allowance(client));
        let count = if self.is_turn_of(client, Lane::Direct) {
            let max_size = Load { bytes: u64::MAX, entries: max_count as u64 };
            let Some(run) = self.start_run(rules, max_size) else { return 0 };
            let size = run.append_buffered(reader);
            self.flow.on_run_appended(&self.consensus, size, self.consensus.now());
            size.entries as usize
        } else {
            self.flow.enqueue_run(&self.replica, rules, reader, max_count)
        };
        self.clients.record_requests(client, count);
        count
    }

    /// Appends the waiting writes that make up a client's turn. Returns whether there were any.
    pub(super) fn append_waiting_run(&mut self, client: ClientId) -> bool {
        let Some((max_size, received_at)) = self.flow.next_run(client) else { return false };
        let Some(rules) = self.admit_run(client, max_size.bytes) else { return false };
        let Some(run) = self.start_run(rules, max_size) else { return false };
        let size = run.append_waiting();
        self.flow.on_run_appended(&self.consensus, size, received_at);
        size.entries > 0
    }

    fn admit_run(&mut self, client: ClientId, frame_bytes: u64) -> Option<RunRules> {
        if !self.consensus.is_leader()
            || !matches!(self.admit(Writes::Run { frame_bytes }), Ok(Admission::Append(_)))
        {
            return None;
        }
        let Driver { consensus, clients, replica, access, .. } = self;
        let author = access.entry_author(clients, replica, client).map(RunAuthor::new);
        Some(RunRules::new(consensus, replica, client, author))
    }

    fn start_run(&mut self, rules: RunRules, max_size: Load) -> Option<RunAppender<'_>> {
        let max_size =
            max_size.min(self.flow.room().saturating_sub(self.execution.queued_writes()));
        let Driver { consensus, log, replica, access, flow, .. } = self;
        RunAppender::new(consensus, log, replica, access, flow, rules, max_size)
    }
}

/// Checks and unwraps a command that may only be appended in a specific term. It can't wait into a
/// later term, because a node rejects its waiting writes as soon as it stops leading.
pub(super) fn check_term_fence(
    consensus: &RaftHandle,
    command: Bytes,
) -> Result<Bytes, RequestError> {
    let (Some(required), inner) = split_term_fence(&command) else { return Ok(command) };
    let (current, _) = consensus.raft().term_and_leader();
    // A follower in an earlier term can't decide, and redirects to its leader as usual.
    if current > required || (current < required && consensus.raft().leadership_term().is_some()) {
        return Err(RequestError::WrongTerm { expected: required, current });
    }
    Ok(command.slice_ref(inner))
}
