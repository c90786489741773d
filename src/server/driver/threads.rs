//! Passes the results of the other threads to the parts that wait for them, and gives the executor its jobs.

use std::time::Duration;

use raft_model::Time;
use raft_storage::{FileReport, LogReport};

use super::Driver;
use super::core::JobReport;
use super::execution::MachineResult;
use super::log::FileResult;

/// The log thread, the file thread and the snapshot thread.
impl Driver {
    pub(super) fn log_done(&mut self, report: LogReport, took: Duration) {
        self.snapshots.count_log_write(&report);
        self.log.write_done(&mut self.core, report, took, self.replica.is_machine_on_disk());
    }

    pub(super) fn log_full(&mut self, text: String) {
        self.log.write_found_full(&mut self.core, text);
        self.snapshots.refuse_for_full_log(&self.core, &mut self.clients);
    }

    pub(super) fn file_done(&mut self, report: FileReport) {
        let Driver { core, clients, log, replica, snapshots, capacity, .. } = self;
        let Some(result) = log.file_done(core, clients, report) else { return };
        match result {
            FileResult::Entries(batch) => replica.entries_read(batch),
            FileResult::EntriesMissing(first) => replica.entries_missing(core, first),
            FileResult::Space(space) => capacity.note_space(space),
            FileResult::Snapshot(report) => {
                if let Some(state) = snapshots.file_done(core, clients, log, report) {
                    self.serve_snapshot(state);
                }
            }
        }
    }

    pub(super) fn snapshot_job_done(&mut self, report: JobReport) {
        if let Some(state) = self.snapshots.job_done(self.core.outbox(), self.log.files(), report) {
            self.serve_snapshot(state);
        }
    }

    /// The process was paused, and with it the other threads. The pause doesn't count as time that
    /// their work takes.
    pub fn note_process_pause(&mut self, now: Time) {
        self.log.restart_clocks(now);
        if self.replica.runs_own_machine() {
            self.execution.restart_clock(now);
            self.snapshots.restart_clock(now);
        }
    }
}

/// The executor.
impl Driver {
    /// Returns whether it has made progress, which may also be a refusal.
    pub(super) fn begin_job(&mut self) -> bool {
        let Driver { core, clients, log, replica, access, snapshots, execution, capacity, .. } =
            self;
        if replica.runs_own_machine() {
            let wants_image = snapshots.awaits_image();
            return execution.begin_machine_job(core, clients, log, replica, access, wants_image);
        }
        if !execution.may_begin_job(replica) {
            return false;
        }
        let grant = capacity.grant(core, clients, replica, snapshots, execution);
        execution.begin_job(core, clients, log, replica, access, grant)
    }

    pub(super) fn job_done(&mut self, report: JobReport) {
        if self.replica.runs_own_machine() {
            return self.machine_job_done(report);
        }
        self.capacity.measure_interpreter(&self.replica);
        self.execution.job_done(&mut self.core, &mut self.clients, &mut self.replica, report);
        while let Some((waiter, command)) = self.execution.pop_held_write() {
            if let Err(refusal) = self.write(waiter, command) {
                self.clients.refuse(waiter.client, waiter.request, &refusal);
            }
        }
    }

    fn machine_job_done(&mut self, report: JobReport) {
        match self.execution.machine_job_done(self.core.outbox(), &self.replica, report) {
            Ok(Some(MachineResult::Applied { state, batches, entries })) => {
                self.adopt_applied(state, &batches, entries);
            }
            Ok(Some(MachineResult::Answered(answers))) => {
                for (read, answer) in answers {
                    self.reply_to_query(&read, Some(answer));
                }
            }
            Ok(Some(MachineResult::Image(image))) => self.snapshots.image_taken(*image),
            Ok(None) => {}
            Err(halt) => self.core.outbox().halt(halt),
        }
    }
}
