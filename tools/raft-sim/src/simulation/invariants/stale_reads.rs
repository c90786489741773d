//! Checks what each node would tell a stale read, after every iteration:
//!
//! - A restart doesn't take the node below its *floor*: all that it had applied before a clean stop,
//!   and after a crash, all but the last interval of what it had stored as committed.
//! - It gets there without a leader.
//! - Its data is no older than it says.
//!
//! clients/examiner.rs checks the same through real requests.

use std::time::Duration;

use raft_consensus::Raft;
use raft_model::{Index, Member};

use super::CheckError;
use crate::disk::{DiskMarker, SimulatedDisk};
use crate::simulation::Simulation;
use crate::simulation::host::process::CrashKind;
use crate::simulation::report::recorder;

/// The intervals that docs/guide/guarantees.md states: until a commit survives a crash of the
/// process, and from then until it survives a power loss.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// What the simulator expects a data directory to remember.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadFloor {
    owner: Option<Member>,
    /// The lowest state that a process may serve.
    pub(crate) served: Index,
    /// How far a process must apply its log without a leader. That is less after a full disk.
    stored: Index,
    /// What a crashed process has had time to write, and to sync. It counts from the next start.
    written: Index,
    synced: Index,
    /// The disk's counts of failed reads and of all its failures, as of the last start.
    disk_failures: (u64, u64),
}

/// What the running process knows, and how much of that it has had time to store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommitKnowledge {
    applied: Index,
    /// The last entry that is both committed and durable on the node.
    stored: Index,
    written: DelayedIndex,
    synced: DelayedIndex,
}

/// Follows a rising index, with a delay.
#[derive(Clone, Copy, Debug, Default)]
struct DelayedIndex {
    value: Index,
    /// The next value, and the time at which it is due.
    next: Option<(Index, u64)>,
}

impl DelayedIndex {
    /// `is_settled` is whether the disk has finished what it was given.
    fn follow(&mut self, index: Index, (now, due_at): (u64, u64), is_settled: bool) {
        if let Some((next, _)) = self.next.take_if(|(_, at)| *at <= now && is_settled) {
            self.value = next;
        }
        if self.next.is_none() && index > self.value {
            self.next = Some((index, due_at));
        }
    }
}

impl Simulation {
    /// Checks that a process that has just started knows what its predecessors had stored.
    pub(crate) fn check_restored_commit(&mut self, host_id: usize) -> Result<(), CheckError> {
        let owner = self.ledgers.member(host_id);
        let host = &mut self.hosts[host_id];
        if host.read_floor.owner != owner || host.is_tainted {
            host.read_floor = ReadFloor { owner, ..ReadFloor::default() };
        }
        let Some(commit) = host.raft().map(Raft::commit_index) else { return Ok(()) };
        let (floor, disk_failures) = (host.read_floor, count_failures(&host.disk));
        // A node doesn't stop because it can't read or write the file with its commit index.
        let after_crash = if disk_failures.0 > floor.disk_failures.0 {
            Index::ZERO
        } else if disk_failures.1 > floor.disk_failures.1 {
            floor.synced
        } else {
            floor.synced.max(floor.written)
        };
        let stored = floor.stored.max(after_crash);
        if commit < stored {
            return Err(format!(
                "stale reads: it knew that {stored} is committed, but starts with {commit}"
            ));
        }
        // A process serves what it has found at once, so that must be durable by now.
        let served = floor.served.max(commit);
        host.read_floor =
            ReadFloor { owner, served, stored: commit, disk_failures, ..ReadFloor::default() };
        Ok(())
    }

    /// Raises the floor to everything that a process knew when it stopped cleanly.
    pub(crate) fn record_clean_stop(&mut self, host_id: usize) {
        let host = &mut self.hosts[host_id];
        let (floor, known) = (&mut host.read_floor, host.process.commit_knowledge);
        floor.served = floor.served.max(known.applied);
        floor.stored = floor.stored.max(known.stored.min(known.applied));
    }

    /// Records what must survive the end of a process.
    pub(crate) fn update_read_floor(&mut self, host_id: usize, crash_kind: CrashKind) {
        let host = &mut self.hosts[host_id];
        let (floor, known) = (&mut host.read_floor, host.process.commit_knowledge);
        floor.synced = floor.synced.max(known.synced.value);
        floor.written = floor.written.max(known.written.value);
        // The simulated disk tears any write that a kill interrupts, even that of a single page.
        if crash_kind == CrashKind::PowerLoss || host.process.lineage_report.is_some() {
            floor.lose_power();
        }
    }

    /// Checks the state that a node would serve now, and the age that it would state.
    pub(crate) fn check_stale_reads(&mut self, host_id: usize) -> Result<(), CheckError> {
        let commit = self.checker.commit_index();
        if self.commit_times.last().is_none_or(|(latest, _)| *latest < commit) {
            self.commit_times.push((commit, self.now));
        }
        self.track_commit_knowledge(host_id);
        let host = &self.hosts[host_id];
        let Some(driver) = host.driver() else { return Ok(()) };
        let applied = driver.state().applied().index;
        let Ok(bound) = driver.data_age(self.local_time(host_id)) else { return Ok(()) };
        if applied == Index::ZERO {
            return Err("stale reads: it would answer from an empty store".to_owned());
        }
        if applied < host.read_floor.served {
            return Err(format!(
                "stale reads: it would go back to the state at {applied}, from {}",
                host.read_floor.served
            ));
        }
        match bound.age {
            Some(_) if bound.index > applied => {
                Err(format!("stale reads: {bound:?} isn't about the state at {applied}"))
            }
            Some(age) => self.check_data_age(bound.index, age, self.now),
            None => Ok(()),
        }
    }

    /// Checks that nothing after `index` was committed more than `age` before the time `at`.
    pub(crate) fn check_data_age(
        &self,
        index: Index,
        age: Duration,
        at: u64,
    ) -> Result<(), CheckError> {
        let first_missed = self.commit_times.partition_point(|(commit, _)| *commit <= index);
        let Some((_, committed_at)) = self.commit_times.get(first_missed) else { return Ok(()) };
        let true_age = Duration::from_nanos(at.saturating_sub(*committed_at));
        // The node's clock may run slow, and rounds to nanoseconds.
        let slowest_rate = 1.0 - self.scenario.max_drift_ppm() as f64 / 1e6;
        if true_age.mul_f64(slowest_rate) > age + Duration::from_micros(1) {
            return Err(format!(
                "stale reads: the state at {index} is {true_age:?} old, and it says {age:?}"
            ));
        }
        if true_age > Duration::from_secs(1) {
            recorder::mark("world", "old data bounded");
        }
        Ok(())
    }

    fn track_commit_knowledge(&mut self, host_id: usize) {
        let (now, host) = (self.now, &mut self.hosts[host_id]);
        // After a pause, expired timers fire only in the next iteration.
        let timeout = host.server.as_mut().and_then(|server| server.poll_timeout());
        let Some(driver) = host.driver() else { return };
        let (raft, mut known) = (driver.raft(), host.process.commit_knowledge);
        known.applied = driver.state().applied().index;
        if raft.on_disk_position().0 == raft.hard_state().term {
            known.stored = raft.commit_index().min(raft.durable_index());
        }
        let is_settled = !driver.has_unwritten_metadata() && timeout != Some(Duration::ZERO);
        let times = |interval| (now, host.clock.get().deadline_after(now, interval));
        known.written.follow(known.stored, times(WRITE_INTERVAL), is_settled);
        known.synced.follow(known.written.value, times(SYNC_INTERVAL), is_settled);
        host.process.commit_knowledge = known;
    }
}

impl ReadFloor {
    pub(crate) const fn lose_power(&mut self) {
        self.written = Index::ZERO;
    }
}

/// Returns how many reads have failed, and how many operations of any kind.
fn count_failures(disk: &SimulatedDisk) -> (u64, u64) {
    let counts = disk.markers().0;
    let sum = |markers: &[DiskMarker]| markers.iter().filter_map(|kind| counts.get(kind)).sum();
    // Opening a file counts as an operation on its name.
    let reads = sum(&[DiskMarker::ReadFailed, DiskMarker::NameFailed]);
    let writes: u64 = sum(&[
        DiskMarker::WriteFailed,
        DiskMarker::NoSpace,
        DiskMarker::WritebackFailed,
        DiskMarker::SyncKeptCache,
        DiskMarker::SyncRevertedCache,
        DiskMarker::BecameReadOnly,
    ]);
    (reads, reads + writes)
}
