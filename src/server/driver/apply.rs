//! Applies committed entries and installs snapshots, and notifies the affected clients and
//! components. The event loop applies most entries itself. The rest are applied by a job on the
//! executor thread.
//!
//! `Driver::replica` holds the state machine. `Driver::budget` limits each event loop iteration, in
//! bytes and in *steps* (units of state machine work).

use std::{mem, slice};

use raft_model::events::LogEvent;
use raft_model::{Batch, CertificateId, EntryKind, EntryRef, LogId, SnapshotId};
use raft_state::machine::apply::ApplyResult;
use raft_state::machine::checkpoint::CheckpointReport;
use raft_state::machine::users::extract_command;
use raft_wire::ReplyBody;

use super::Driver;
use super::clients::RequestError;
use super::consensus::{FatalError, NodeEvent, Waiter};
use super::iteration::{IterationBudget, SHARED_STEP_WEIGHT};
use super::replica::DecidedWrite;
use super::service::{AppliedRun, MachineState};

/// Applying committed entries.
impl Driver {
    /// Applies as many entries as this iteration's budget allows. Returns whether any were applied.
    pub(super) fn apply_committed(&mut self) -> bool {
        let applied_before = self.replica.applied_index();
        while self.budget.apply_bytes > 0
            && self.replica.can_apply()
            && let Some(entries) = self.replica.next_batch(&mut self.log, self.budget.apply_steps)
        {
            if let Err(error) = self.apply_batch(&entries) {
                // Clearing the budget also stops reads: a panic may have left a write half applied.
                self.budget = IterationBudget::default();
                self.consensus.outbox().halt(error);
                return false;
            }
        }
        if self.replica.applied_index() == applied_before {
            return false;
        }
        self.replica.notify_applied(&mut self.consensus);
        true
    }

    /// Applies one [run](AppliedRun) of `entries` within the budget. Applies nothing if the first
    /// entry is *heavy*: it has so many effects that it needs an executor job.
    fn apply_batch(&mut self, entries: &Batch) -> Result<(), FatalError> {
        let Some(entries) = self.replica.light_prefix(entries) else { return Ok(()) };
        let mut run = mem::take(&mut self.spare_run);
        let weight = if self.is_state_shared() { SHARED_STEP_WEIGHT } else { 1 };
        let result = self.replica.apply(&entries, self.budget.apply_steps / weight, &mut run);
        self.on_run_applied(slice::from_ref(&entries), &run);
        result?;
        let applied_batch = entries.slice(entries.first().index, self.replica.applied_index());
        let applied_batch = applied_batch.expect("a run has at least one entry");
        self.budget.apply_steps = self.budget.apply_steps.saturating_sub(run.steps * weight);
        self.budget.apply_bytes = self.budget.apply_bytes.saturating_sub(applied_batch.bytes_len());
        let copied_bytes = self.replica.finish_batch(&applied_batch, &run);
        run.clear();
        self.spare_run = run;
        self.snapshots.record_copies(copied_bytes);
        // Recheck permissions first, so that no watch sees a write after its permission was
        // revoked.
        self.recheck_stream_permissions();
        let (streams, mut context) = self.streams_and_context();
        streams.on_applied(&mut context, &applied_batch);
        Ok(())
    }

    fn is_state_shared(&self) -> bool {
        self.snapshots.schedule().is_in_progress()
            || self.replica.has_state_clones()
            || self.execution.has_streaming_responses()
            || !self.execution.is_idle()
    }

    /// Adopts the result of a job that applied a prefix of `batches` to a custom state machine.
    pub(super) fn on_applied_by_job(
        &mut self,
        state: MachineState,
        batches: &[Batch],
        run: &AppliedRun,
    ) {
        self.replica.set_machine(state);
        self.on_run_applied(batches, run);
        self.recheck_stream_permissions();
        self.replica.notify_applied(&mut self.consensus);
    }

    /// Responds to the clients of a run that started with the first of `batches`, and handles the
    /// entries' side effects.
    fn on_run_applied(&mut self, batches: &[Batch], run: &AppliedRun) {
        let log_time = self.replica.common_state().log_time();
        let mut results = run.entries.iter();
        let mut other_results = run.other_results.iter();
        for batch in batches {
            for (entry, applied) in batch.iter().zip(&mut results) {
                self.snapshots.record_entry(entry, applied.steps, log_time);
                if let Some(write) = self.replica.on_entry_applied(&self.consensus, entry) {
                    let response = &run.responses[applied.response.clone()];
                    self.respond_to_write(write, entry, applied.executed_by, response);
                }
                if let Some(retries) = self.flow.take_retries(entry.id()) {
                    let id = applied.executed_by.unwrap_or(entry.id());
                    let response = &run.responses[applied.response.clone()];
                    for retry in retries {
                        self.complete_write(retry, entry, id, response);
                    }
                }
                if applied.executed_by.is_none()
                    && let Some(result) = other_results.next()
                {
                    self.on_internal_entry_applied(entry, *result);
                }
            }
        }
        self.clients.finish_write_replies();
    }

    fn on_internal_entry_applied(&mut self, entry: EntryRef<'_>, result: ApplyResult) {
        let id = entry.id();
        match result {
            ApplyResult::Point { report, snapshot } => {
                self.on_checkpoint_applied(id, report, snapshot)
            }
            ApplyResult::Settings => {
                let detail = "a log entry changed the cluster settings".to_owned();
                self.consensus.emit_event(NodeEvent::Plain(LogEvent::SettingsChanged, detail))
            }
            ApplyResult::FeatureLevel(level) => {
                self.consensus.emit_event(NodeEvent::FeatureLevelRaised(level))
            }
            // A new cluster's leader can't raise the feature level until this entry is committed.
            ApplyResult::Nothing if entry.kind() == EntryKind::NOOP => {
                self.members.schedule_reconcile()
            }
            ApplyResult::Nothing | ApplyResult::Answered { .. } => {}
        }
    }

    #[inline(always)]
    fn respond_to_write(
        &mut self,
        write: DecidedWrite,
        entry: EntryRef<'_>,
        executed_by: Option<LogId>,
        response: &[u8],
    ) {
        let Driver { consensus, clients, execution, .. } = self;
        let waiter = match write {
            DecidedWrite::Applied(waiter) => waiter,
            DecidedWrite::Replaced(waiter) => return clients.reject_replaced_write(waiter),
        };
        if entry.kind() == EntryKind::CONFIGURATION {
            let body = ReplyBody::Members { index: entry.id().index };
            return clients.reply_body(waiter.client, waiter.request_id, body);
        }
        // If a job executed this write, it may already have encoded the reply.
        if let Some(frames) = execution.take_reply(entry.id()) {
            return clients.complete_executed_write(consensus.now(), waiter, frames);
        }
        self.complete_write(waiter, entry, executed_by.unwrap_or(entry.id()), response);
    }

    /// Sends the response of the entry `executed_by`, unless that is the response to a different
    /// write, whose sequence number `entry` has reused.
    #[inline(always)]
    fn complete_write(
        &mut self,
        waiter: Waiter,
        entry: EntryRef<'_>,
        executed_by: LogId,
        response: &[u8],
    ) {
        let index = executed_by.index;
        if index != entry.id().index
            && extract_command(entry).is_some_and(|later| self.has_different_write(index, later))
        {
            return self.clients.reject_logged_write(waiter, &RequestError::ReusedNumber { index });
        }
        self.clients.complete_write(self.consensus.now(), waiter, executed_by, response);
    }

    /// Handles a checkpoint, at which the node may take a snapshot.
    fn on_checkpoint_applied(&mut self, id: LogId, report: CheckpointReport, wants_snapshot: bool) {
        self.replica.on_checkpoint_applied(&mut self.consensus, report);
        if wants_snapshot || self.snapshots.needs_local_snapshot(self.consensus.now()) {
            self.start_snapshot(id, report.hash);
        }
    }

    /// Starts a snapshot at `id`, which is the last applied entry.
    pub(super) fn start_snapshot(&mut self, id: LogId, hash: u128) {
        let Driver { consensus, replica, snapshots, capacity, .. } = self;
        let lacks_memory = capacity.lacks_memory_for_snapshot(consensus, replica);
        snapshots.start_snapshot(consensus, replica, id, hash, lacks_memory);
    }

    /// After users, roles or revocations have changed, closes the watches and scans that are no
    /// longer permitted.
    fn recheck_stream_permissions(&mut self) {
        self.drop_revoked_clients();
        if self.access.refresh_permissions(&mut self.clients, &self.replica) {
            let (streams, mut context) = self.streams_and_context();
            streams.recheck_permissions(&mut context);
        }
    }
}

/// Enforcing revocations.
impl Driver {
    fn drop_revoked_clients(&mut self) {
        for client in self.certificates.refresh(&self.replica, &self.access) {
            // The client may have requested the revocation, and should learn the outcome.
            self.clients.flush(self.consensus.outbox());
            self.flow.drop_waiting_writes(client);
            self.on_client_disconnected(client);
        }
    }

    /// Whether this node rejects the certificate.
    pub(crate) fn is_revoked(&self, certificate: CertificateId) -> bool {
        self.certificates.is_revoked(&self.access, certificate)
    }

    /// Whether there are new revocations since the last call.
    pub(crate) fn take_revocation_change(&mut self) -> bool {
        self.certificates.take_change()
    }
}

/// Installing snapshots from the leader.
impl Driver {
    /// Starts loading a fully received snapshot. `install_snapshot` follows if the Raft core adopts
    /// it, and `activate_snapshot` once its state is loaded.
    pub(super) fn load_received_snapshot(&mut self, snapshot: SnapshotId) {
        let fits_in_memory =
            self.capacity.has_memory_to_load(&self.consensus, &self.replica, snapshot.bytes);
        self.snapshots.load_received(self.log.files(), &self.replica, snapshot, fits_in_memory);
    }

    /// Switches to a received snapshot that the core has just adopted.
    pub(super) fn install_snapshot(&mut self, snapshot: SnapshotId, resets_log: bool) {
        let Driver { consensus, clients, log, replica, access, snapshots, execution, .. } = self;
        if resets_log {
            log.release_all(consensus.outbox());
            access.truncate(snapshot.last.index);
        }
        let loaded_state = snapshots.install(consensus, clients, snapshot);
        replica.skip_to(consensus, clients, log.files(), snapshot.last.index);
        if let Some(state) = loaded_state {
            return self.activate_snapshot(state);
        }
        // The snapshot is loaded *in place* of the current data instead of next to it, so that data
        // must be dropped first. Streamed responses and scans would keep it in memory.
        execution.abort_streaming_responses(
            consensus.outbox(),
            clients,
            &RequestError::LoadingSnapshot,
        );
        self.close_streams(&RequestError::LoadingSnapshot);
        self.replica.drop_data(self.consensus.outbox(), snapshot);
    }

    /// Starts serving from the state of the installed snapshot.
    pub(super) fn activate_snapshot(&mut self, state: MachineState) {
        self.replica.install_snapshot(&mut self.consensus, state);
        self.recheck_stream_permissions();
        if let Some(newer) = self.snapshots.on_installed(&self.replica) {
            self.load_received_snapshot(newer);
        }
    }
}
