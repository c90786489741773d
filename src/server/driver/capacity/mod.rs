//! How much more the node can take: in memory, on its volume, and in replies.
//!
//! It guards the way out of a full node: more data is refused while deletions, locks, reads and snapshots still have
//! room. It measures the other parts, and sets their limits. A full node also defragments, or transfers leadership.

mod memory;
mod reply_memory;
mod reserves;
mod volume;

use self::memory::Memory;
pub(crate) use self::reply_memory::{held_by_replies, reserve_for_replies};
use self::volume::Volume;
use super::clients::{Clients, RequestRefusal};
use super::core::Core;
use super::execution::{Execution, Grant};
use super::log::Log;
use super::replica::Replica;
use super::service::SpareBytes;
use super::snapshots::Snapshots;

#[derive(Debug)]
pub(crate) struct Capacity {
    memory: Memory,
    volume: Volume,
}

impl Capacity {
    pub(crate) fn new(core: &Core) -> Capacity {
        Capacity { memory: Memory::default(), volume: Volume::new(core.raft().log_limits()) }
    }

    /// Why this leader refuses a command, if it has no room for it. Unread replies hold `reply_bytes`.
    pub(crate) fn refusal(
        &self,
        core: &Core,
        log: &Log,
        replica: &Replica,
        snapshots: &Snapshots,
        reply_bytes: usize,
        command: &[u8],
    ) -> Option<RequestRefusal> {
        if log.writes().is_full() {
            return Some(RequestRefusal::DiskFull);
        }
        // Only its execution shows whether such a command adds data.
        let is_executed = || replica.is_executed(command);
        if self.volume_is_full(snapshots)
            && !is_executed()
            && let Some(refusal) = self.volume_refusal(replica, snapshots, command)
        {
            return Some(refusal);
        }
        match self.memory_refusal(core, log, replica, snapshots, reply_bytes, command)? {
            RequestRefusal::MemoryFull { .. } if is_executed() => None,
            refusal => Some(refusal),
        }
    }

    /// What the next job of the executor may take.
    pub(crate) fn grant(
        &self,
        core: &Core,
        clients: &Clients,
        replica: &Replica,
        snapshots: &Snapshots,
        execution: &Execution,
    ) -> Grant {
        let account = self.reply_account(core, clients, replica, execution);
        Grant {
            allowance: account.allowance_for_job(),
            spare_bytes: self.spare_bytes(core, replica, snapshots),
            memory_gauge: self.memory_gauge(core, replica, snapshots),
            awaits_commit: account
                .awaits_commit(execution.uncommitted_bytes(replica.state().applied())),
        }
    }

    /// Whether a notice says that memory or volume has no room for more data.
    pub(crate) const fn is_full(&self) -> bool {
        self.memory.reported_full || self.volume.reported_full
    }

    /// What both memory and volume allow.
    fn spare_bytes(&self, core: &Core, replica: &Replica, snapshots: &Snapshots) -> SpareBytes {
        let memory = self.spare_memory(core, replica);
        let Some(volume) = self.spare_volume(snapshots) else { return memory };
        SpareBytes {
            for_all: memory.for_all.min(volume.for_all),
            for_records: memory.for_records.min(volume.for_records),
            for_locks: memory.for_locks.min(volume.for_locks),
            for_consumers: memory.for_consumers.min(volume.for_consumers),
            is_of_volume: volume.for_all < memory.for_all,
        }
    }
}
