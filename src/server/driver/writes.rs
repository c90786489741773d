//! A write from its admission until it is an entry. `apply.rs` has the rest of its way.

use bytes::Bytes;
use raft_consensus::Refusal;
use raft_model::{Configuration, EntryHeader, EntryKind, LogTime};
use raft_state::machine::own::split_term;
use raft_wire::RequestBody;

use super::Driver;
use super::capacity::held_by_replies;
use super::clients::RequestRefusal;
use super::core::{Core, Proposal, Waiter};
use super::execution::is_machine_overloaded;

impl Driver {
    /// Proposes a command, or lets it wait for the executor.
    pub(super) fn write(&mut self, waiter: Waiter, command: Bytes) -> Result<(), RequestRefusal> {
        let Driver { core, clients, replica, access, execution, .. } = self;
        if execution.holds_log() {
            return execution.hold_write(core, waiter, command);
        }
        let body = RequestBody::Write(command);
        access.permit(core, clients, replica, waiter.client, &body)?;
        let RequestBody::Write(command) = body else { unreachable!("it was just made") };
        let kind = self.admit_write(&command)?;
        if self.replica.is_executed(&command) {
            return self.execution.queue_write(&self.core, waiter, command);
        }
        self.propose_write(waiter, kind, command)
    }

    /// Decides whether the cluster takes a command now. Returns the kind of its entry.
    fn admit_write(&self, command: &[u8]) -> Result<EntryKind, RequestRefusal> {
        let Driver { core, clients, log, replica, members, snapshots, execution, capacity, .. } =
            self;
        let (kind, level) = replica.kind_and_level(core, command)?;
        if core.is_stopping() {
            return Err(RequestRefusal::Stopping);
        }
        if core.is_leader() {
            let reply_bytes = held_by_replies(clients, replica, execution);
            if let Some(refusal) =
                capacity.refusal(core, log, replica, snapshots, reply_bytes, command)
            {
                return Err(refusal);
            }
        }
        if is_machine_overloaded(core, replica) {
            return Err(RequestRefusal::busy(core));
        }
        members.check_level(core, replica, level)?;
        Ok(kind)
    }

    fn propose_write(
        &mut self,
        waiter: Waiter,
        kind: EntryKind,
        command: Bytes,
    ) -> Result<(), RequestRefusal> {
        let Driver { core, clients, replica, access, .. } = self;
        let (kind, payload) = if kind == EntryKind::PERMISSIONS {
            access.admit_change(core, clients, replica, waiter.client, &command)?;
            (kind, command)
        } else {
            access.entry_for(core, clients, replica, waiter.client, command)?
        };
        core.propose(kind, Proposal { waiter: Some(waiter), payload, time: None });
        Ok(())
    }

    /// The core has given a proposal its place in the log. Its client now waits until that entry is applied.
    pub(super) fn append_proposal(&mut self, number: u64, header: EntryHeader) {
        let Proposal { waiter, payload, time: executed_at } = self.core.take_proposal(number);
        self.append(header, executed_at, &payload);
        let Some(mut waiter) = waiter else { return };
        if executed_at.is_some() {
            // A slow execution may have used up the request's time. Its commit gets as much again.
            waiter.deadline = self.core.now() + waiter.deadline.since(waiter.since);
        }
        self.replica.await_entry(header.id, waiter);
    }

    /// The same for an entry that the core has made itself: a configuration, or the empty first entry of a term.
    pub(super) fn append_core_entry(
        &mut self,
        waiter: Option<Waiter>,
        header: EntryHeader,
        configuration: Option<&Configuration>,
    ) {
        let mut payload = Vec::new();
        if let Some(configuration) = configuration {
            configuration.encode(&mut payload);
        }
        self.append(header, None, &payload);
        if let Some(waiter) = waiter {
            self.replica.await_entry(header.id, waiter);
        }
    }

    #[inline(always)]
    fn append(&mut self, header: EntryHeader, executed_at: Option<LogTime>, payload: &[u8]) {
        self.access.append(header, payload);
        self.log.append(self.core.now(), header, executed_at, payload);
    }

    pub(super) fn proposal_refused(&mut self, number: u64, reason: Refusal) {
        let proposal = self.core.take_proposal(number);
        if let Some(Waiter { client, request, .. }) = proposal.waiter {
            self.access.refused(&proposal.payload);
            self.clients.refuse(client, request, &RequestRefusal::of_core(reason, &self.core));
        } else {
            // It was a checkpoint or a feature level. Both are proposed again later. The node asks for its
            // other entries only when they will be accepted.
            self.replica.abandon_checkpoint(self.core.now());
            self.members.delay_arrivals_check(self.core.now());
        }
    }
}

/// Unwraps a command that may become an entry only in a certain term. Such a one is for a program's own machine, so
/// no job holds it back until a later term.
pub(super) fn check_term(core: &Core, command: Bytes) -> Result<Bytes, RequestRefusal> {
    let (Some(wanted), bound) = split_term(&command) else { return Ok(command) };
    let (present, _) = core.raft().term_and_leader();
    // A follower in an earlier term can't tell, and names its leader as usual.
    if present > wanted || (present < wanted && core.raft().leads().is_some()) {
        return Err(RequestRefusal::OtherTerm { wanted, present });
    }
    Ok(command.slice_ref(bound))
}
