//! Gathers *commit groups*: while the [`Gatherer`] expects more writes, the leader neither stores
//! nor sends those at the end of its log. Any entry other than a client's write ends the wait.

use std::time::Duration;

use raft_model::{Gatherer, Index, Time};

use crate::driver::consensus::RaftHandle;

#[derive(Debug, Default)]
pub(super) struct CommitGroups {
    gatherer: Gatherer,
    /// The last entry of the latest group.
    released: Index,
    /// How many writes of clients follow it.
    pub(super) write_count: u64,
    /// Set for the simulator's comparisons.
    pub(super) is_disabled: bool,
}

impl CommitGroups {
    pub(super) fn record_sync(&mut self, bytes: u64, elapsed: Duration) {
        self.gatherer.record_sync(bytes, elapsed, Duration::MAX);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.gatherer.deadline()
    }

    /// Holds or releases the new entries. This must precede each poll of the core. The window
    /// `is_full` if writes wait for room, which only a commit can make.
    #[inline]
    pub(super) fn gather(&mut self, consensus: &mut RaftHandle, applied: Index, is_full: bool) {
        let (now, raft) = (consensus.now(), consensus.raft());
        let last = raft.last_log_id().index;
        self.gatherer.observe(now, self.released.0.saturating_sub(applied.0), self.write_count);
        if last == self.released && self.write_count == 0 {
            return;
        }
        let may_hold = last.0 == self.released.0 + self.write_count
            && raft.leadership_term().is_some()
            && !(is_full || raft.is_transferring() || consensus.is_stopping() || self.is_disabled);
        if !may_hold {
            self.gatherer.start_group(now);
        } else if self.deadline().is_some_and(|deadline| deadline <= now) {
            self.gatherer.start_due_group(now);
        } else {
            return consensus.hold_entries_after(self.released);
        }
        (self.released, self.write_count) = (last, 0);
        consensus.hold_entries_after(last);
    }
}
