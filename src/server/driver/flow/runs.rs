//! A *run*: writes that enter the log together, and count towards the window together.

use raft_consensus::RaftError;
use raft_model::{BatchBuilder, LogId, Time};

use super::{FlowControl, Load, Quota, Room};
use crate::driver::consensus::{RaftHandle, Waiter};
use crate::driver::log::{Appender, Log, Proposal};
use crate::driver::replica::Replica;

/// An upper bound on what naming its user adds to an entry.
const MAX_USER_BYTES: u64 = 260;

/// It ends with [`FlowControl::finish_run`].
#[derive(Debug)]
pub(crate) struct Run {
    appender: Appender,
    room: Room,
    /// What the next writes count towards.
    pub(crate) quota: Quota,
    size: Load,
    /// The part of `size` that counts towards the headroom.
    size_in_headroom: Load,
    /// When the first write arrived.
    received_at: Time,
}

impl Run {
    pub(crate) fn new(consensus: &mut RaftHandle, room: Room, received_at: Time) -> Run {
        Run {
            appender: Appender::new(consensus),
            room,
            quota: Quota::Window,
            size: Load::default(),
            size_in_headroom: Load::default(),
            received_at,
        }
    }

    /// The window alone doesn't keep the log within `MaxUnpersistedBytes`, because entries can be
    /// applied before this node's own disk has them.
    #[inline(always)]
    pub(crate) fn has_room_for(&self, command: &[u8]) -> bool {
        let max_bytes = BatchBuilder::entry_bytes(command) as u64 + MAX_USER_BYTES;
        self.room.takes(self.size, command.len()) && !self.appender.is_too_full_for(max_bytes)
    }

    /// Leaves no room for further writes.
    pub(crate) fn close(&mut self) {
        self.room = Room::default();
    }

    /// Appends a write's entry, for whose outcome `waiter` then waits.
    #[inline(always)]
    pub(crate) fn append(
        &mut self,
        consensus: &mut RaftHandle,
        log: &mut Log,
        replica: &mut Replica,
        proposal: Proposal<'_>,
        waiter: Waiter,
    ) -> Result<LogId, RaftError> {
        let id = self.appender.append(consensus, log, proposal)?;
        replica.register_waiter(id, waiter);
        self.size.add_entry(proposal.entry_bytes());
        if self.quota == Quota::Headroom {
            self.size_in_headroom.add_entry(proposal.entry_bytes());
        }
        Ok(id)
    }
}

impl FlowControl {
    /// Counts a run towards the window, and returns the number of its entries.
    pub(crate) fn finish_run(&mut self, consensus: &RaftHandle, run: Run) -> usize {
        let Run { size, size_in_headroom, received_at, .. } = run;
        if size.entries > 0 {
            let (now, last_index) = (consensus.now(), consensus.raft().last_log_id().index);
            self.window.on_appended(now, last_index, size, size_in_headroom, received_at);
            self.groups.write_count += size.entries;
        }
        size.entries as usize
    }
}
