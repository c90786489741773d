//! Schedules the [jobs](super::snapshot_jobs) of the snapshot thread, and warns of slow ones.
//!
//! A job follows each step that the file thread makes on the snapshot, and its next step waits for the job.
//! Meanwhile the file thread does its other work. A dump and a restore never overlap.

use std::time::Duration;

use super::executor::{Executed, Job, JobReport};
use super::files::Held;
use super::log::STALLED;
use super::snapshot_jobs::{Dump, Restore, SnapshotReport};
use super::{Driver, DriverOutput, Halt};
use crate::machine::own::SNAPSHOT_CHUNKS;
use crate::machine::snapshot::Image;
use crate::model::Time;
use crate::storage::{Refusal, SnapshotHead, SnapshotSink, SnapshotSource};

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

impl SnapshotThread {
    /// Counts the time of the running job from now.
    pub(super) fn restart_clock(&mut self, now: Time) {
        self.began = now;
        self.report_at = now + SLOW_JOB;
    }
}

/// Writing a snapshot. The store's image needs no jobs.
impl Driver {
    /// What the file thread writes this image from.
    pub(super) fn source_of(&mut self, image: Image) -> Box<dyn SnapshotSource> {
        if !self.runs_own_machine() {
            return Box::new(image);
        }
        let (dump, source) = Dump::begin(image);
        self.snapshots.thread.dump = Some(dump);
        source
    }

    pub(super) fn continue_dump(&mut self) {
        if let Some(dump) = self.snapshots.thread.dump.take() {
            self.start_snapshot_job(dump.step(), Held::Writing);
        }
    }

    pub(super) fn abandon_dump(&mut self) {
        if let Some(dump) = self.snapshots.thread.dump.take() {
            self.files.free(Box::new(dump));
        }
    }
}

/// Loading a snapshot. The store needs no jobs for that either.
impl Driver {
    /// Returns what the file thread reads the snapshot into.
    pub(super) fn begin_restore(&mut self) -> Box<dyn SnapshotSink> {
        let (restore, sink) = Restore::begin(&self.machine_type());
        self.snapshots.thread.restore = Some(restore);
        sink
    }

    pub(super) fn continue_loading(&mut self) {
        self.files.continue_loading();
        if let Some(restore) = self.snapshots.thread.restore.take() {
            self.start_snapshot_job(restore.step(), Held::Loading);
        }
    }

    pub(super) fn kept_snapshot_read(&mut self, head: SnapshotHead, sink: Box<dyn SnapshotSink>) {
        self.files.other_done();
        match self.snapshots.thread.restore.take() {
            Some(restore) => self.start_snapshot_job(restore.last_step(head), Held::Loading),
            None => self.loaded_in_place(&head, sink),
        }
    }

    fn restore_refused(&mut self, refusal: &Refusal) {
        let (index, _) = self.newest_snapshot();
        let text = format!("the snapshot of entry {index} is kept, but can't be loaded: {refusal}");
        self.halt(match refusal {
            Refusal::Malformed(_) => {
                Halt::Corrupt(format!("{text}; start the node again, and it repairs itself"))
            }
            Refusal::Unreadable(_) | Refusal::Newer { .. } => {
                Halt::Newer(format!("{text}; start the program that wrote it"))
            }
        });
    }
}

impl Driver {
    fn start_snapshot_job(&mut self, job: Job, held: Held) {
        assert!(self.files.held.is_none(), "the snapshot thread has one job at a time");
        self.files.held = Some(held);
        self.snapshots.thread.restart_clock(self.now);
        self.outputs.push_back(DriverOutput::SnapshotJob(job));
    }

    pub(super) fn snapshot_job_done(&mut self, JobReport(mut results): JobReport) {
        let Some(Executed::Snapshot(report)) = results.pop() else {
            unreachable!("each job of the snapshot thread has such a result")
        };
        match report {
            SnapshotReport::Dumped(dump) => self.snapshots.thread.dump = dump,
            SnapshotReport::Fed(restore) => self.snapshots.thread.restore = Some(restore),
            SnapshotReport::Restored { head, sink } => self.loaded_in_place(&head, sink),
            // The file thread must not read on.
            SnapshotReport::Refused(refusal) => return self.restore_refused(&refusal),
        }
        self.files.held = None;
    }

    pub(super) fn check_snapshot_thread(&mut self) {
        let method = match self.files.held {
            Some(Held::Writing) => SNAPSHOT_CHUNKS,
            Some(Held::Loading) => "restore",
            None => return,
        };
        if self.snapshots.thread.report_at <= self.now {
            self.snapshots.thread.report_at = self.now + STALLED;
            self.report_slow_machine(method, self.now.since(self.snapshots.thread.began));
        }
    }
}
