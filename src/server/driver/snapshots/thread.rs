//! Schedules the [jobs](super::jobs) of the snapshot thread, and warns of slow ones. The jobs
//! *dump* a custom state machine (an application's replacement for the key-value store) to a
//! snapshot, or *restore* it from one.
//!
//! The snapshot thread runs the application's code, and the *file thread* reads or writes the
//! snapshot file in steps. The two alternate: a job follows each step, and the next step waits for
//! that job, as recorded in `FileQueue::blocked_operation`. The file thread does its other work in
//! the meantime. A dump and a restore never overlap.

use std::time::Duration;

use raft_model::Time;
use raft_state::machine::custom::SNAPSHOT_CHUNKS_METHOD;
use raft_state::machine::snapshot::SnapshotImage;
use raft_storage::{PayloadError, SnapshotHeader, SnapshotSink};

use super::SnapshotManager;
use super::jobs::{SnapshotDump, SnapshotReport, SnapshotRestore, verify_job};
use super::receiver::validate_loaded_state;
use crate::driver::clients::Clients;
use crate::driver::consensus::{DriverOutput, FatalError, Job, JobReport, Outbox};
use crate::driver::log::{FileQueue, STALL_TIMEOUT, SnapshotOperation};
use crate::driver::replica::Replica;
use crate::driver::service::MachineState;

/// A warning is logged when a job has run this long, and again after each [`STALL_TIMEOUT`].
const SLOW_JOB_THRESHOLD: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct SnapshotThread {
    /// The dump or restore that is waiting for the file thread's next step. `None` while a running
    /// job owns it.
    dump: Option<SnapshotDump>,
    restore: Option<SnapshotRestore>,
    job_started_at: Time,
    next_warning_at: Time,
}

/// Writing a snapshot. The key-value store needs no jobs for this.
impl SnapshotManager {
    /// Has the file thread write `image`, after a job has verified it if that is possible.
    pub(super) fn start_writing(
        &mut self,
        outbox: &mut Outbox,
        files: &mut FileQueue,
        replica: &Replica,
        header: SnapshotHeader,
        image: SnapshotImage,
    ) {
        if !replica.has_custom_machine() {
            files.write_snapshot(header, Box::new(image), outbox.now());
        } else if replica.machine().machine_type().trial_instance().is_some() {
            self.submit_job(outbox, files, verify_job(header, image), SnapshotOperation::Writing);
        } else {
            self.start_dump(outbox, files, header, image);
        }
    }

    fn start_dump(
        &mut self,
        outbox: &Outbox,
        files: &mut FileQueue,
        header: SnapshotHeader,
        image: SnapshotImage,
    ) {
        let (dump, source) = SnapshotDump::start(image);
        self.thread.dump = Some(dump);
        files.write_snapshot(header, source, outbox.now());
    }

    pub(super) fn continue_dump(&mut self, outbox: &mut Outbox, files: &mut FileQueue) {
        if let Some(dump) = self.thread.dump.take() {
            let job = dump.into_step_job(files.write_step_bytes());
            self.submit_job(outbox, files, job, SnapshotOperation::Writing);
        }
    }

    pub(super) fn abandon_dump(&mut self, outbox: &mut Outbox) {
        if let Some(dump) = self.thread.dump.take() {
            outbox.defer_drop(Box::new(dump));
        }
    }
}

/// Loading a snapshot. The key-value store needs no jobs for this either.
impl SnapshotManager {
    /// Starts a restore, and returns the sink into which the file thread reads the snapshot.
    pub(super) fn start_restore(&mut self, replica: &Replica) -> Box<dyn SnapshotSink> {
        let (restore, sink) = SnapshotRestore::start(&replica.machine().machine_type());
        self.thread.restore = Some(restore);
        sink
    }

    pub(super) fn continue_loading(&mut self, outbox: &mut Outbox, files: &mut FileQueue) {
        files.continue_loading();
        if let Some(restore) = self.thread.restore.take() {
            self.submit_job(outbox, files, restore.into_step_job(), SnapshotOperation::Loading);
        }
    }

    /// Handles the end of the file thread's read of the snapshot on disk. Returns the loaded state,
    /// or `None` if a final job still has to complete it.
    pub(super) fn on_retained_snapshot_read(
        &mut self,
        outbox: &mut Outbox,
        files: &mut FileQueue,
        header: SnapshotHeader,
        sink: Box<dyn SnapshotSink>,
    ) -> Option<MachineState> {
        files.finish_task();
        let Some(restore) = self.thread.restore.take() else {
            return validate_loaded_state(outbox, &header, sink);
        };
        self.submit_job(outbox, files, restore.into_final_job(header), SnapshotOperation::Loading);
        None
    }

    fn on_restore_failed(&self, outbox: &mut Outbox, error: &PayloadError) {
        let (index, _) = self.newest();
        let message =
            format!("the snapshot of entry {index} is kept, but can't be loaded: {error}");
        outbox.halt(match error {
            PayloadError::Malformed(_) => FatalError::Corrupt(format!(
                "{message}; start the node again, and it repairs itself"
            )),
            PayloadError::Incompatible(_) | PayloadError::UnsupportedFormat { .. } => {
                FatalError::UpgradeRequired(format!("{message}; start the program that wrote it"))
            }
        });
    }
}

impl SnapshotManager {
    fn submit_job(
        &mut self,
        outbox: &mut Outbox,
        files: &mut FileQueue,
        job: Job,
        operation: SnapshotOperation,
    ) {
        assert!(files.blocked_operation().is_none(), "the snapshot thread has one job at a time");
        files.set_blocked_operation(Some(operation));
        self.reset_timer(outbox.now());
        outbox.push_output(DriverOutput::SnapshotJob(job));
    }

    /// Measures the running job's duration from `now`.
    pub(crate) fn reset_timer(&mut self, now: Time) {
        self.thread.job_started_at = now;
        self.thread.next_warning_at = now + SLOW_JOB_THRESHOLD;
    }

    /// Handles the result of a job. Returns the loaded state if this was the final job of a
    /// restore.
    pub(crate) fn on_job_done(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        files: &mut FileQueue,
        report: JobReport,
    ) -> Option<MachineState> {
        let report = report.downcast();
        // After a failed restore, the file thread must not continue reading.
        if !matches!(report, SnapshotReport::RestoreFailed(_)) {
            files.set_blocked_operation(None);
        }
        match report {
            SnapshotReport::Verified { header, image } => {
                self.start_dump(outbox, files, *header, *image)
            }
            SnapshotReport::Unrestorable(error) => self.on_unrestorable(outbox, clients, &error),
            SnapshotReport::DumpProgress(dump) => self.thread.dump = dump,
            SnapshotReport::RestoreProgress(restore) => self.thread.restore = Some(restore),
            SnapshotReport::Restored { header, sink } => {
                return validate_loaded_state(outbox, &header, sink);
            }
            SnapshotReport::RestoreFailed(error) => self.on_restore_failed(outbox, &error),
        }
        None
    }

    pub(crate) fn check_slow_job(
        &mut self,
        outbox: &mut Outbox,
        files: &FileQueue,
        replica: &Replica,
    ) {
        let method = match files.blocked_operation() {
            Some(SnapshotOperation::Writing) => SNAPSHOT_CHUNKS_METHOD,
            Some(SnapshotOperation::Loading) => "restore",
            None => return,
        };
        if self.thread.next_warning_at <= outbox.now() {
            self.thread.next_warning_at = outbox.now() + STALL_TIMEOUT;
            let busy_for = outbox.now().since(self.thread.job_started_at);
            outbox.emit_event(replica.slow_machine_event(method, busy_for));
        }
    }
}
