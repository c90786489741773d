//! Validates client commands, and tracks the clients that are waiting for their entries to commit.

use std::time::Duration;

use raft_model::{EntryKind, IndexRange, LogId};
use raft_ops::metrics::Histogram;
use raft_state::machine::command::InvalidCommandError;
use raft_state::machine::users::PermissionChange;

use super::Replica;
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::{NodeEvent, NodeLimits, Outbox, RaftHandle, Waiter};
use crate::driver::log::Log;

/// A write that takes this long to commit is reported.
const SLOW_COMMIT_THRESHOLD: Duration = Duration::from_millis(250);

/// Why the outcome of a write is unknown.
pub(crate) const TIMED_OUT: &str = "timed out; the write may still be committed";
pub(crate) const LEADERSHIP_LOST: &str =
    "the node lost leadership before the write was committed; the write may or may not be applied";

impl Replica {
    /// Validates a client's command. Returns its entry kind and the feature level that it requires.
    #[inline(always)]
    pub(crate) fn classify_command(
        &self,
        limits: &NodeLimits,
        command: &[u8],
    ) -> Result<(EntryKind, u32), RequestError> {
        if PermissionChange::matches_tag(command) {
            let change =
                PermissionChange::decode(command).map_err(InvalidCommandError::Malformed)?;
            return Ok((EntryKind::PERMISSIONS, change.required_feature_level()));
        }
        Ok((EntryKind::COMMAND, self.machine.validate_command(command, limits)?))
    }

    /// See [`MachineService::check_against_data`](crate::driver::MachineService). Only a leader
    /// checks anything.
    #[inline(always)]
    pub(crate) fn check_against_data(
        &mut self,
        consensus: &RaftHandle,
        log: &mut Log,
        command: &[u8],
    ) -> Result<(), RequestError> {
        let Some(term) = consensus.raft().leadership_term() else { return Ok(()) };
        self.machine.check_against_data(command, &mut |applied, after| {
            // The cache doesn't show the latest entries until they are sealed.
            log.seal();
            (applied.term == term).then(|| log.cached_entries_after(consensus, after))?
        })
    }

    /// Whether this command or query goes through the executor instead of being applied or served
    /// directly.
    pub(crate) fn needs_execution(&self, request: &[u8]) -> bool {
        self.machine.executor().is_some_and(|executor| executor.needs_execution(request))
    }

    /// Registers the client whose write was appended as the entry `id`.
    #[inline(always)]
    pub(crate) fn register_waiter(&mut self, id: LogId, waiter: Waiter) {
        self.writes.push(id, waiter);
    }

    pub(crate) fn pending_write_count(&self) -> usize {
        self.writes.pending_count()
    }

    /// The latency from the arrival of a write to the commit of its entry.
    pub(crate) const fn commit_latency(&self) -> &Histogram {
        &self.commit_latency
    }

    pub(super) fn record_commit_latency(&mut self, outbox: &mut Outbox, range: IndexRange) {
        let mut max_latency = Duration::ZERO;
        let expired = self.writes.take_expired_arrivals(range);
        let mut arrivals = self.writes.arrival_times(range).chain(expired).peekable();
        while let Some(received_at) = arrivals.next() {
            let count = 1 + std::iter::from_fn(|| arrivals.next_if_eq(&received_at)).count();
            let latency = outbox.now().since(received_at);
            self.commit_latency.record_many(latency, count as u32);
            max_latency = max_latency.max(latency);
        }
        if max_latency >= SLOW_COMMIT_THRESHOLD {
            outbox.emit_event(NodeEvent::SlowCommit(max_latency));
        }
    }

    pub(crate) fn expire_writes(&mut self, consensus: &RaftHandle, clients: &mut Clients) {
        for waiter in self.writes.take_expired(consensus.now()) {
            clients.reply_unknown_outcome(waiter, TIMED_OUT);
        }
    }

    /// Reports an unknown outcome for the uncommitted writes of terms in which this node is no
    /// longer leader. Another leader may still commit them.
    pub(crate) fn abandon_writes(&mut self, consensus: &RaftHandle, clients: &mut Clients) {
        self.writes.forget_expired();
        while let Some(waiter) =
            self.writes.pop_undecided(self.commit_index(), consensus.leader_term())
        {
            clients.reply_unknown_outcome(waiter, LEADERSHIP_LOST);
        }
    }
}
