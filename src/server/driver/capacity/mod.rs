//! Admission control: tracks the remaining capacity in memory, on the data volume, and for replies.
//!
//! A full node must be able to recover, so new data is rejected while there is still space for
//! deletions, locks, reads and snapshots. This component measures the driver's other components and
//! sets their limits. A full node also defragments its memory, or transfers leadership.
//!
//! The leader runs Redis and etcd commands on the executor before it logs their effects. The
//! executor checks its writes itself, against a `JobBudget`.

mod defragmentation;
mod memory;
mod reply_memory;
mod reserves;
mod volume;

use self::memory::MemoryState;
pub(crate) use self::reply_memory::{held_reply_bytes, reply_reserve_bytes};
use self::volume::VolumeState;
use super::clients::{Clients, RequestError};
use super::consensus::RaftHandle;
use super::execution::{JobBudget, JobScheduler};
use super::log::Log;
use super::replica::Replica;
use super::service::WriteHeadroom;
use super::snapshots::SnapshotManager;

/// The detail of the events that end a shortage.
const HAS_ROOM: &str = "the node accepts new data again";

#[derive(Debug)]
pub(crate) struct CapacityTracker {
    memory: MemoryState,
    volume: VolumeState,
}

impl CapacityTracker {
    pub(crate) fn new(consensus: &RaftHandle) -> CapacityTracker {
        CapacityTracker {
            memory: MemoryState::default(),
            volume: VolumeState::new(consensus.raft().log_limits()),
        }
    }

    /// Returns an error if the log can't take any more entries.
    pub(crate) fn check_log_space(
        &self,
        consensus: &RaftHandle,
        log: &Log,
        snapshots: &SnapshotManager,
    ) -> Result<(), RequestError> {
        if log.writes().is_disk_full() {
            return Err(RequestError::DiskFull);
        }
        if self.is_log_at_limit(consensus, log, snapshots) {
            let shortage = "the log can't be compacted, because the state machine can't restore \
                            its own snapshots: fix the program, or enlarge the volume";
            return Err(RequestError::VolumeFull { shortage: shortage.to_owned() });
        }
        Ok(())
    }

    /// Returns an error if this leader has no capacity for the data that `command` may add.
    /// `reply_bytes` is the memory held by unread replies.
    pub(crate) fn check_growth(
        &self,
        consensus: &RaftHandle,
        log: &Log,
        replica: &Replica,
        snapshots: &SnapshotManager,
        reply_bytes: usize,
        command: &[u8],
    ) -> Result<(), RequestError> {
        // For a command that runs on the executor, only the execution shows whether it adds data.
        let needs_executor = || replica.needs_execution(command);
        if self.is_volume_full(snapshots)
            && !needs_executor()
            && let Some(error) = self.volume_rejection(replica, snapshots, command)
        {
            return Err(error);
        }
        match self.memory_rejection(consensus, log, replica, snapshots, reply_bytes, command) {
            Some(RequestError::MemoryFull { .. }) if needs_executor() => Ok(()),
            rejection => rejection.map_or(Ok(()), Err),
        }
    }

    /// Whether any command may add data, even if `extra_memory` more were in use. Otherwise
    /// `check_growth` decides.
    pub(crate) fn has_spare_capacity(
        &self,
        consensus: &RaftHandle,
        log: &Log,
        replica: &Replica,
        snapshots: &SnapshotManager,
        extra_memory: u64,
    ) -> bool {
        let memory = self.estimated_memory(consensus, replica)
            + self.transient_memory(consensus, log, replica, snapshots);
        !self.is_volume_full(snapshots)
            && self.memory.fits_on_all_nodes(consensus, memory + extra_memory)
    }

    /// The resources that the next executor job may use.
    pub(crate) fn job_budget(
        &self,
        consensus: &RaftHandle,
        clients: &Clients,
        replica: &Replica,
        snapshots: &SnapshotManager,
        execution: &JobScheduler,
    ) -> JobBudget {
        let reply_budget = self.reply_budget(consensus, clients, replica, execution);
        JobBudget {
            memory_budget: reply_budget.allowance_for_job(),
            headroom: self.write_headroom(consensus, replica, snapshots),
            memory_gauge: self.memory_gauge(consensus, replica, snapshots),
            must_wait_for_commit: reply_budget.should_wait_for_commit(
                execution.uncommitted_bytes(replica.common_state().applied()),
            ),
        }
    }

    /// Whether the memory or the volume is currently reported as full.
    pub(crate) const fn is_full(&self) -> bool {
        self.memory.has_reported_full || self.volume.has_reported_full
    }

    /// How many bytes writes may still add within both the memory limit and the volume limit.
    /// `for_all` applies to any write. The other fields include the reserves for queue workers'
    /// records, locks and queue consumers.
    pub(crate) fn write_headroom(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
        snapshots: &SnapshotManager,
    ) -> WriteHeadroom {
        let memory = self.memory_headroom(consensus, replica);
        let Some(volume) = self.volume_headroom(snapshots) else { return memory };
        WriteHeadroom {
            for_all: memory.for_all.min(volume.for_all),
            for_records: memory.for_records.min(volume.for_records),
            for_locks: memory.for_locks.min(volume.for_locks),
            for_consumers: memory.for_consumers.min(volume.for_consumers),
            is_volume_limited: volume.for_all < memory.for_all,
        }
    }
}
