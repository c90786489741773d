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
use crate::simulation::host::process::CrashKind;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Simulation};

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
    /// What remains of each after a power loss.
    durable: (Index, Index),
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
        let floor = &mut host.read_floor;
        if commit < floor.stored {
            return Err(format!(
                "stale reads: it knew that {} is committed, but starts with {commit}",
                floor.stored
            ));
        }
        // A process serves what it has found at once, so that must be durable by now.
        (floor.served, floor.stored) = (floor.served.max(commit), commit);
        floor.durable = (floor.served, floor.stored);
        Ok(())
    }

    /// Raises the floor to everything that a process knew when it stopped on request. One that runs
    /// out of time, because of its disk, ends like a crash.
    pub(crate) fn record_clean_stop(&mut self, host_id: usize) {
        let host = &mut self.hosts[host_id];
        let elapsed = host.server.as_ref().and_then(|server| server.shutdown_elapsed());
        if elapsed >= Some(host.config.cluster.shutdown_timeout) {
            return;
        }
        let (floor, known) = (&mut host.read_floor, host.process.commit_knowledge);
        floor.served = floor.served.max(known.applied);
        floor.stored = floor.stored.max(known.stored.min(known.applied));
        floor.durable = (floor.served, floor.stored);
    }

    /// Sets the floor to what must survive the end of a process.
    pub(crate) fn update_read_floor(&mut self, host_id: usize, crash_kind: CrashKind) {
        // A failed write or read of the unsynced copy is no reason for a node to stop.
        let may_fail = self.scenario.has_fault(Fault::DiskErrors);
        let may_lack_space = self.scenario.has_fault(Fault::FullDisks);
        let host = &mut self.hosts[host_id];
        let (floor, known) = (&mut host.read_floor, host.process.commit_knowledge);
        if !may_fail {
            let (served, stored) = floor.durable;
            floor.durable = (served.max(known.synced.value), stored.max(known.synced.value));
        }
        // The simulated disk tears any write that a kill interrupts, even that of a single page.
        let may_tear = host.process.lineage_report.is_some();
        if crash_kind == CrashKind::PowerLoss || may_fail || may_lack_space || may_tear {
            return floor.lose_power();
        }
        floor.served = floor.served.max(known.written.value);
        floor.stored = floor.stored.max(known.written.value);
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
        (self.served, self.stored) = self.durable;
    }
}
