//! Dispatches the results of the worker threads to the components that wait for them, and starts
//! the executor's jobs. docs/architecture.md describes the threads.

use std::time::Duration;

use raft_consensus::Input;
use raft_model::Time;
use raft_storage::{FileReport, LogOutcome, LogReport, StorageError};

use super::Driver;
use super::consensus::JobReport;
use super::execution::MachineResult;
use super::log::FileResult;

/// The log thread, the file thread and the snapshot thread.
impl Driver {
    pub(super) fn on_log_done(&mut self, report: LogReport, elapsed: Duration) {
        self.snapshots.record_log_write(&report);
        if let LogOutcome::Written { bytes: bytes @ 1.., .. } = report.outcome {
            self.flow.record_sync(bytes, elapsed);
        }
        self.log.on_write_done(
            &mut self.consensus,
            report,
            elapsed,
            self.replica.is_machine_on_disk(),
        );
    }

    pub(super) fn on_log_disk_full(&mut self, error: &StorageError) {
        self.log.on_disk_full(&mut self.consensus, error);
        self.snapshots.reject_on_disk_full(&self.consensus, &mut self.clients);
    }

    pub(super) fn on_file_done(&mut self, report: FileReport) {
        let Driver { consensus, clients, log, replica, snapshots, capacity, .. } = self;
        let Some(result) = log.on_file_report(consensus, clients, report) else { return };
        match result {
            FileResult::Entries(batch) => replica.on_entries_read(batch),
            FileResult::EntriesMissing(first) => replica.on_entries_missing(consensus, first),
            FileResult::Space(space) => capacity.record_disk_space(consensus.now(), space),
            FileResult::LostSnapshots(lost) => {
                lost.into_iter().for_each(|id| consensus.handle(Input::SnapshotLost(id)));
                // A shutdown must see the loss together with the end of the check.
                self.process_consensus_outputs();
            }
            FileResult::Snapshot(report) => {
                if let Some(state) = snapshots.on_file_report(consensus, clients, log, report) {
                    self.activate_snapshot(state);
                }
            }
        }
    }

    pub(super) fn on_snapshot_job_done(&mut self, report: JobReport) {
        if let Some(state) = self.snapshots.on_job_done(
            self.consensus.outbox(),
            &mut self.clients,
            self.log.files(),
            report,
        ) {
            self.activate_snapshot(state);
        }
    }

    /// Restarts the worker threads' timers after the whole process was paused, so that the pause
    /// isn't counted as time spent on their work.
    pub fn on_process_pause(&mut self, now: Time) {
        self.log.reset_timers(now);
        if self.replica.has_custom_machine() {
            self.execution.reset_job_timer(now);
            self.snapshots.reset_timer(now);
        }
    }
}

/// The executor thread. For the key-value store, it runs Redis and etcd requests. For a custom
/// state machine, it runs *machine jobs*, which apply entries, serve queries, or capture an image.
impl Driver {
    /// Starts the next executor job, if possible. Returns whether it made progress, which includes
    /// rejecting a request.
    pub(super) fn start_job(&mut self) -> bool {
        let Driver {
            consensus, clients, log, replica, access, snapshots, execution, capacity, ..
        } = self;
        if replica.has_custom_machine() {
            let needs_image = snapshots.is_awaiting_image();
            return execution.start_next_machine_job(
                consensus,
                clients,
                log,
                replica,
                access,
                needs_image,
            );
        }
        if !execution.can_start_job(replica) {
            return false;
        }
        let budget = capacity.job_budget(consensus, clients, replica, snapshots, execution);
        execution.start_next_job(consensus, clients, log, replica, access, budget)
    }

    pub(super) fn on_job_done(&mut self, report: JobReport) {
        if self.replica.has_custom_machine() {
            return self.on_machine_job_done(report);
        }
        self.capacity.measure_interpreter(&self.replica);
        self.prepare_to_append();
        self.execution.on_job_done(
            &mut self.consensus,
            &mut self.clients,
            &mut self.log,
            &mut self.replica,
            &mut self.flow,
            report,
        );
    }

    fn on_machine_job_done(&mut self, report: JobReport) {
        let busy_before = self.execution.busy_time();
        match self.execution.on_machine_job_done(self.consensus.outbox(), &self.replica, report) {
            Ok(Some(MachineResult::Applied { state, batches, run })) => {
                self.snapshots.record_apply_time(self.execution.busy_time() - busy_before);
                self.on_applied_by_job(state, &batches, &run);
            }
            Ok(Some(MachineResult::Queried(responses))) => {
                for (read, response) in responses {
                    self.reply_to_query(&read, Some(response));
                }
            }
            Ok(Some(MachineResult::Image(image))) => self.snapshots.set_image(*image),
            Ok(None) => {}
            Err(error) => self.consensus.outbox().halt(error),
        }
    }
}
