//! A simulated process that uses the archive. It implements the archiver's I/O traits on top of the
//! simulated clock, bucket and cluster.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use raft_archive::archiver::{
    Archiver, ArchiverConfig, ArchiverEvent, ArchiverIo, ByteSink, LeaderConnection, LogHead,
};
use raft_archive::{
    ArchiveError, ArchiveTarget, ClusterHash, FileName, FileReadResult, Replayable, Upload,
};
use raft_model::{SnapshotId, Time};
use raft_wire::{ArchiverStatus, LogPage, LogRequest, RetainedSnapshot};

use super::ArchiveSimulation;
use super::checks::HashMachine;
use super::cluster::{ClusterModel, shift};
use super::scheduler::Scheduler;

/// Stands in for what encryption adds to the size of a file.
pub(super) const ENCRYPTION_HEADER: [u8; 200] = [0; 200];

const ROUND_TRIP_TIME: Duration = Duration::from_millis(2);

#[derive(Clone)]
pub(super) struct SimProcess {
    sim: Arc<Mutex<ArchiveSimulation>>,
    pub(super) scheduler: Scheduler,
    is_killed: Arc<AtomicBool>,
    /// Whether this archiver has resumed an existing archive while its wall clock was behind.
    has_resumed_with_slow_clock: Arc<AtomicBool>,
    /// Whether the process accesses the bucket directly, without latency or injected errors.
    pub(super) bypasses_faults: bool,
}

/// A connection to the leader. An outage breaks it, unless the client reconnects in time.
struct SimConnection {
    process: SimProcess,
    /// The cluster's outage count when the connection was last used.
    outage_count: u64,
}

impl SimProcess {
    /// Creates the main process, which spawns all other processes and runs the checks.
    pub(super) fn new_main(sim: ArchiveSimulation) -> SimProcess {
        let scheduler = sim.scheduler.clone();
        SimProcess {
            sim: Arc::new(Mutex::new(sim)),
            scheduler,
            is_killed: Arc::default(),
            has_resumed_with_slow_clock: Arc::default(),
            bypasses_faults: true,
        }
    }

    pub(super) fn spawn(&self, run: impl FnOnce(SimProcess) + Send + 'static) -> SimProcess {
        let process = SimProcess {
            is_killed: Arc::default(),
            has_resumed_with_slow_clock: Arc::default(),
            bypasses_faults: false,
            ..self.clone()
        };
        let child = process.clone();
        self.scheduler.spawn(move || run(child));
        process
    }

    pub(super) fn run_archiver(self, config: ArchiverConfig) {
        let archiver = match Archiver::start(Box::new(self.clone()), self.archive_target(), config)
        {
            Ok(archiver) => Arc::new(archiver),
            Err(error) => return self.on_archiver_exit(&error),
        };
        for task in Archiver::TASKS {
            let (process, archiver) = (self.clone(), Arc::clone(&archiver));
            self.scheduler.spawn(move || process.on_archiver_exit(&task(&archiver)));
        }
    }

    fn on_archiver_exit(&self, error: &ArchiveError) {
        if !self.is_killed.load(Ordering::Relaxed) {
            self.sim().report_violation(format!("the archiver has exited: {error}"));
        }
    }

    /// Records the clock step that `name` marks, if this archiver may have mistaken an outage for it.
    pub(super) fn record_undecidable_step(&self, name: &FileName) {
        if name.is_step_marker() && self.has_resumed_with_slow_clock.load(Ordering::Relaxed) {
            self.sim().undecidable_steps.push(name.last.index);
        }
    }

    /// Marks the process as killed, so that all its further operations fail.
    pub(super) fn kill(&self) {
        self.is_killed.store(true, Ordering::Relaxed);
    }

    pub(super) fn sim(&self) -> MutexGuard<'_, ArchiveSimulation> {
        self.sim.lock().expect("the mutex isn't poisoned")
    }

    pub(super) fn archive_target(&self) -> ArchiveTarget {
        ArchiveTarget::new("bucket", Arc::new(self.clone()), |count, job| (0..count).for_each(job))
    }

    /// Sleeps in simulated time. Fails if the process has been killed.
    pub(super) fn wait(&self, duration: Duration) -> Result<(), ArchiveError> {
        self.scheduler.sleep(duration);
        if self.is_killed.load(Ordering::Relaxed) {
            Err(ArchiveError::External { source: "killed".into(), is_fatal: true })
        } else {
            Ok(())
        }
    }

    fn call_cluster<T>(
        &self,
        handler: impl FnOnce(&mut ClusterModel, Time) -> T,
    ) -> Result<T, ArchiveError> {
        self.wait(ROUND_TRIP_TIME)?;
        let cluster = &mut self.sim().cluster;
        cluster.is_up().then(|| handler(cluster, self.now())).ok_or(ArchiveError::NoLeader)
    }
}

impl ArchiverIo for SimProcess {
    fn now(&self) -> Time {
        self.scheduler.now()
    }

    fn sleep(&self, duration: Duration) -> Result<(), ArchiveError> {
        self.wait(duration)
    }

    fn find_leader(&self) -> Result<Box<dyn LeaderConnection>, ArchiveError> {
        let outage_count = self.call_cluster(|cluster, _| cluster.outage_count)?;
        Ok(Box::new(SimConnection { process: self.clone(), outage_count }))
    }

    fn take_snapshot(&self) -> Result<RetainedSnapshot, ArchiveError> {
        self.call_cluster(ClusterModel::take_snapshot)
    }

    fn copy_snapshot(&self, id: SnapshotId, write: ByteSink<'_>) -> Result<(), ArchiveError> {
        if !self.call_cluster(|cluster, _| cluster.has_snapshot(id))? {
            return Err(ArchiveError::Transient("the snapshot is gone"));
        }
        let duration = Duration::from_millis(self.sim().rng.log_uniform(10, 15_000));
        self.wait(duration)?;
        // The hash stands in for the snapshot's content.
        write(&id.hash.to_le_bytes())
    }

    fn verify_full_backup(&self, target: &ArchiveTarget, name: &FileName) -> FileReadResult<()> {
        HashMachine(0).load(target, name)
    }

    fn report_status(&self, status: &(dyn Fn() -> ArchiverStatus + Sync)) {
        let _ =
            self.call_cluster(|cluster, now| cluster.archive_monitor.record_report(now, status()));
    }

    fn encrypt<'a>(&self, mut upload: Box<dyn Upload + 'a>) -> io::Result<Box<dyn Upload + 'a>> {
        upload.write_all(&ENCRYPTION_HEADER)?;
        Ok(upload)
    }

    fn emit_event(&self, event: ArchiverEvent) {
        let mut sim = self.sim();
        sim.log_event(|| format!("{event:?}"));
        match event {
            ArchiverEvent::Gap { .. } => sim.mark("has a gap in its archive"),
            ArchiverEvent::Expired { .. } => sim.mark("deletes expired archived files"),
            ArchiverEvent::Repaired { .. } => sim.mark("archives lost entries again"),
            ArchiverEvent::RolledBack { .. } if sim.last_rollback_at.is_none() => sim
                .report_violation(format!(
                    "the archiver reports a rollback that never happened: {event:?}"
                )),
            ArchiverEvent::RolledBack { .. } => sim.mark("begins another timeline"),
            ArchiverEvent::Started { after: Some(_) } if sim.archiver_skew_ms < 0 => {
                self.has_resumed_with_slow_clock.store(true, Ordering::Relaxed);
            }
            ArchiverEvent::Started { .. }
            | ArchiverEvent::FullBackupStored { .. }
            | ArchiverEvent::Missing { .. }
            | ArchiverEvent::CaughtUp => {}
        }
    }
}

impl SimConnection {
    fn call_leader<T>(
        &mut self,
        handler: impl FnOnce(&ClusterModel, Time) -> T,
    ) -> Result<T, ArchiveError> {
        let (outage_count, response) = self
            .process
            .call_cluster(|cluster, now| (cluster.outage_count, handler(cluster, now)))?;
        let is_intact = std::mem::replace(&mut self.outage_count, outage_count) == outage_count;
        (is_intact || self.process.sim().rng.flip_coin())
            .then_some(response)
            .ok_or(ArchiveError::NoLeader)
    }
}

impl LeaderConnection for SimConnection {
    fn cluster_hash(&self) -> ClusterHash {
        ClusterHash::from_bootstrap_entry(b"simulated")
    }

    fn log_head(&mut self) -> Result<LogHead, ArchiveError> {
        let mut head = self.call_leader(ClusterModel::log_head)?;
        head.timestamp.wall = shift(head.timestamp.wall, self.process.sim().archiver_skew_ms);
        Ok(head)
    }

    fn read_log(&mut self, request: LogRequest) -> Result<LogPage, ArchiveError> {
        self.call_leader(|cluster, _| cluster.read_log(&request))
    }
}
