//! Schedules the [jobs](super::jobs) of the snapshot thread, and warns of slow ones.
//!
//! A job follows each step that the file thread makes on the snapshot, and its next step waits for the job.
//! Meanwhile the file thread does its other work. A dump and a restore never overlap.

use std::time::Duration;

use raft_model::Time;
use raft_state::machine::own::SNAPSHOT_CHUNKS;
use raft_state::machine::snapshot::Image;
use raft_storage::{Refusal, SnapshotHead, SnapshotSink, SnapshotSource};

use super::Snapshots;
use super::jobs::{Dump, Restore, SnapshotReport};
use super::receiver::loaded_state;
use crate::driver::core::{DriverOutput, Halt, Job, JobReport, Outbox};
use crate::driver::log::{FileQueue, Held, STALLED};
use crate::driver::replica::Replica;
use crate::driver::service::MachineState;

/// A job is reported when it has run this long, and again after each [`STALLED`].
const SLOW_JOB: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct SnapshotThread {
    /// What waits for a step of the file thread. A running job has taken it along.
    dump: Option<Dump>,
    restore: Option<Restore>,
    /// When the last job began.
    began: Time,
    report_at: Time,
}

/// Writing a snapshot. The store's image needs no jobs.
impl Snapshots {
    /// What the file thread writes this image from.
    pub(super) fn source_of(&mut self, replica: &Replica, image: Image) -> Box<dyn SnapshotSource> {
        if !replica.runs_own_machine() {
            return Box::new(image);
        }
        let (dump, source) = Dump::begin(image);
        self.thread.dump = Some(dump);
        source
    }

    pub(super) fn continue_dump(&mut self, outbox: &mut Outbox, files: &mut FileQueue) {
        if let Some(dump) = self.thread.dump.take() {
            self.start_job(outbox, files, dump.step(), Held::Writing);
        }
    }

    pub(super) fn abandon_dump(&mut self, outbox: &mut Outbox) {
        if let Some(dump) = self.thread.dump.take() {
            outbox.free(Box::new(dump));
        }
    }
}

/// Loading a snapshot. The store needs no jobs for that either.
impl Snapshots {
    /// Returns what the file thread reads the snapshot into.
    pub(super) fn begin_restore(&mut self, replica: &Replica) -> Box<dyn SnapshotSink> {
        let (restore, sink) = Restore::begin(&replica.machine().machine_type());
        self.thread.restore = Some(restore);
        sink
    }

    pub(super) fn continue_loading(&mut self, outbox: &mut Outbox, files: &mut FileQueue) {
        files.continue_loading();
        if let Some(restore) = self.thread.restore.take() {
            self.start_job(outbox, files, restore.step(), Held::Loading);
        }
    }

    /// Returns the state, unless a last job has to complete it.
    pub(super) fn kept_snapshot_read(
        &mut self,
        outbox: &mut Outbox,
        files: &mut FileQueue,
        head: SnapshotHead,
        sink: Box<dyn SnapshotSink>,
    ) -> Option<MachineState> {
        files.other_done();
        let Some(restore) = self.thread.restore.take() else {
            return loaded_state(outbox, &head, sink);
        };
        self.start_job(outbox, files, restore.last_step(head), Held::Loading);
        None
    }

    fn restore_refused(&self, outbox: &mut Outbox, refusal: &Refusal) {
        let (index, _) = self.newest();
        let text = format!("the snapshot of entry {index} is kept, but can't be loaded: {refusal}");
        outbox.halt(match refusal {
            Refusal::Malformed(_) => {
                Halt::Corrupt(format!("{text}; start the node again, and it repairs itself"))
            }
            Refusal::Unreadable(_) | Refusal::Newer { .. } => {
                Halt::Newer(format!("{text}; start the program that wrote it"))
            }
        });
    }
}

impl Snapshots {
    fn start_job(&mut self, outbox: &mut Outbox, files: &mut FileQueue, job: Job, held: Held) {
        assert!(files.held().is_none(), "the snapshot thread has one job at a time");
        files.set_held(Some(held));
        self.restart_clock(outbox.now());
        outbox.output(DriverOutput::SnapshotJob(job));
    }

    /// Counts the time of the running job from now.
    pub(crate) fn restart_clock(&mut self, now: Time) {
        self.thread.began = now;
        self.thread.report_at = now + SLOW_JOB;
    }

    /// Returns the state, if a load in place has ended.
    pub(crate) fn job_done(
        &mut self,
        outbox: &mut Outbox,
        files: &mut FileQueue,
        report: JobReport,
    ) -> Option<MachineState> {
        let report = report.into_result();
        // After a refusal, the file thread must not read on.
        if !matches!(report, SnapshotReport::Refused(_)) {
            files.set_held(None);
        }
        match report {
            SnapshotReport::Dumped(dump) => self.thread.dump = dump,
            SnapshotReport::Fed(restore) => self.thread.restore = Some(restore),
            SnapshotReport::Restored { head, sink } => return loaded_state(outbox, &head, sink),
            SnapshotReport::Refused(refusal) => self.restore_refused(outbox, &refusal),
        }
        None
    }

    pub(crate) fn check_thread(
        &mut self,
        outbox: &mut Outbox,
        files: &FileQueue,
        replica: &Replica,
    ) {
        let method = match files.held() {
            Some(Held::Writing) => SNAPSHOT_CHUNKS,
            Some(Held::Loading) => "restore",
            None => return,
        };
        if self.thread.report_at <= outbox.now() {
            self.thread.report_at = outbox.now() + STALLED;
            let busy = outbox.now().since(self.thread.began);
            outbox.notice(replica.slow_machine(method, busy));
        }
    }
}
