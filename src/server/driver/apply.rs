//! What follows from a change of the state: by a committed entry, or by a snapshot.

use raft_model::{Batch, EntryKind, EntryRef, LogId, SnapshotId};
use raft_state::machine::apply::Applied;
use raft_state::machine::checkpoint::CheckpointReport;
use raft_wire::ReplyBody;

use super::Driver;
use super::clients::RequestRefusal;
use super::core::{Halt, Notice, Waiter};
use super::execution::AppliedEntry;
use super::replica::DecidedWrite;
use super::service::MachineState;
use super::turn::Budget;

/// Entries.
impl Driver {
    /// Applies as many entries as this turn allows. Returns whether there were any.
    pub(super) fn apply_committed(&mut self) -> bool {
        let before = self.replica.applied();
        while self.budget.apply_bytes > 0
            && self.replica.may_apply()
            && let Some(entries) = self.replica.next_batch(&mut self.log, self.budget.apply_steps)
        {
            if let Err(halt) = self.apply_batch(&entries) {
                // No read is answered either: a panic may have left half a change.
                self.budget = Budget::default();
                self.core.outbox().halt(halt);
                return false;
            }
        }
        if self.replica.applied() == before {
            return false;
        }
        self.replica.announce_applied(&mut self.core);
        true
    }

    /// Applies as many of these entries as this turn allows, up to a heavy one.
    fn apply_batch(&mut self, entries: &Batch) -> Result<(), Halt> {
        for entry in entries.iter() {
            if self.budget.apply_steps == 0 || self.replica.set_aside_if_heavy(entry, entries) {
                break;
            }
            let (applied, steps) = self.replica.apply(entry)?;
            self.entry_applied(entry, applied, steps, None);
            self.budget.apply_steps = self.budget.apply_steps.saturating_sub(steps);
        }
        // The very first one may be heavy.
        let Some(applied) = entries.slice(entries.first().index, self.replica.applied()) else {
            return Ok(());
        };
        self.budget.apply_bytes = self.budget.apply_bytes.saturating_sub(applied.bytes_len());
        let copied_bytes = self.replica.end_batch(&applied);
        self.snapshots.count_copies(copied_bytes);
        // First, so that no watch learns of a change after its permission has ended.
        self.review_access();
        let (streams, mut host) = self.streams();
        streams.applied(&mut host, &applied);
        Ok(())
    }

    /// A job has applied the first entries of `batches` to a program's own machine.
    pub(super) fn adopt_applied(
        &mut self,
        state: MachineState,
        batches: &[Batch],
        results: Vec<AppliedEntry>,
    ) {
        self.replica.adopt(state);
        for (entry, result) in batches.iter().flat_map(Batch::iter).zip(results) {
            self.entry_applied(entry, result.applied, result.steps, Some(&result.answer));
        }
        self.review_access();
        self.replica.announce_applied(&mut self.core);
    }

    /// Answers the client of an applied entry, and does what else follows from it. Without `job_answer`, the
    /// machine still has the answer.
    #[inline(always)]
    fn entry_applied(
        &mut self,
        entry: EntryRef<'_>,
        applied: Applied,
        steps: usize,
        job_answer: Option<&[u8]>,
    ) {
        let id = entry.id();
        let decided = self.replica.advance(&self.core, entry);
        self.snapshots.count_entry(entry, steps, self.replica.state().log_time());
        match decided {
            Some(DecidedWrite::Applied(waiter)) if entry.kind() == EntryKind::CONFIGURATION => {
                let body = ReplyBody::Members { index: id.index };
                self.clients.reply_body(waiter.client, waiter.request, body);
            }
            Some(DecidedWrite::Applied(waiter)) => {
                // A session's retry is answered with the entry of its first attempt.
                let at = if let Applied::Answered { id } = applied { id } else { id };
                self.answer_write(waiter, at, job_answer);
            }
            Some(DecidedWrite::Replaced(waiter)) => self.clients.write_replaced(waiter),
            None => {}
        }
        match applied {
            Applied::Point { report, snapshot } => self.checkpoint_applied(id, report, snapshot),
            Applied::Settings => self.core.notice(Notice::Settings),
            Applied::FeatureLevel(level) => self.core.notice(Notice::FeatureLevel(level)),
            // A new cluster's leader can't raise the feature level until this entry is committed.
            Applied::Nothing if entry.kind() == EntryKind::NOOP => {
                self.members.schedule_arrivals_check()
            }
            Applied::Nothing | Applied::Answered { .. } => {}
        }
    }

    fn answer_write(&mut self, waiter: Waiter, at: LogId, job_answer: Option<&[u8]>) {
        if let Some(frames) = self.execution.take_reply(self.replica.state().applied()) {
            return self.clients.write_executed(self.core.now(), waiter, frames);
        }
        let answer = job_answer.unwrap_or_else(|| self.replica.machine().answer());
        self.clients.write_done(self.core.now(), waiter, at, answer);
    }

    fn checkpoint_applied(&mut self, id: LogId, report: CheckpointReport, wants_snapshot: bool) {
        let Driver { core, replica, snapshots, capacity, .. } = self;
        replica.reached_checkpoint(core, report);
        if wants_snapshot || snapshots.is_needed(core.now()) {
            let lacks_memory = capacity.lacks_memory_for_snapshot(core, replica);
            snapshots.begin(core, replica, id, report.hash, lacks_memory);
        }
    }

    /// After a change of users and roles, ends the watches and scans that are no longer permitted.
    fn review_access(&mut self) {
        if self.access.review(&mut self.clients, &self.replica) {
            let (streams, mut host) = self.streams();
            streams.review(&mut host);
        }
    }
}

/// Snapshots from the leader.
impl Driver {
    pub(super) fn load_received(&mut self, snapshot: SnapshotId) {
        let fits_beside =
            self.capacity.has_memory_to_load(&self.core, &self.replica, snapshot.bytes);
        self.snapshots.load_received(self.log.files(), &self.replica, snapshot, fits_beside);
    }

    /// The core continues after the received snapshot.
    pub(super) fn install(&mut self, snapshot: SnapshotId, resets_log: bool) {
        let Driver { core, clients, log, replica, access, snapshots, execution, .. } = self;
        if resets_log {
            log.release_all(core.outbox());
            access.truncate(snapshot.last.index);
        }
        let loaded = snapshots.install(core, clients, snapshot);
        replica.skip_to(core, clients, log.files(), snapshot.last.index);
        if let Some(state) = loaded {
            return self.serve_snapshot(state);
        }
        // Long answers and scans would keep the data alive.
        execution.end_all_long_answers(core.outbox(), clients, &RequestRefusal::LoadingSnapshot);
        self.end_streams(&RequestRefusal::LoadingSnapshot);
        self.replica.drop_data(self.core.outbox(), snapshot);
    }

    /// Serves the state of the installed snapshot from now on.
    pub(super) fn serve_snapshot(&mut self, state: MachineState) {
        self.replica.install(&mut self.core, state);
        self.review_access();
        if let Some(newer) = self.snapshots.installed(&self.replica) {
            self.load_received(newer);
        }
    }
}
