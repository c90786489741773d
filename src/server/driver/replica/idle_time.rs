//! Records log time in the log of an idle cluster that has TTLs. Heartbeats carry log time only in
//! memory, so a restart of all nodes would otherwise set it back to that of the last entry.
//!
//! The records are no-op entries, because a checkpoint would make a custom state machine compute
//! its hash. See "Time" in docs/internals/consensus.md.

use std::time::Duration;

use raft_model::{LogId, LogTime};

use super::Replica;
use crate::driver::consensus::RaftHandle;

/// The log time between two entries of an idle cluster, which a crash of all nodes may lose.
const RECORD_INTERVAL: Duration = Duration::from_secs(5);

/// When the leader appends an entry, unless the log gets another one first.
#[derive(Debug, Default)]
pub(super) struct IdleTimer {
    last_entry: LogId,
    due_at: LogTime,
}

impl Replica {
    /// Makes an entry due now, because a peer has disconnected and will miss the coming heartbeats.
    /// A node that lacks the entry can't win an election, and so can't impose its outdated time.
    pub(crate) fn outdate_disconnected_peer(&mut self, consensus: &RaftHandle) {
        self.idle_timer =
            IdleTimer { last_entry: consensus.raft().last_log_id(), due_at: LogTime(0) };
    }

    /// Appends an entry if one is due. Only a leader may call this.
    pub(crate) fn record_idle_time(&mut self, consensus: &mut RaftHandle) {
        let (last_entry, now) = (consensus.raft().last_log_id(), consensus.raft().log_time());
        if last_entry != self.idle_timer.last_entry {
            self.idle_timer = IdleTimer { last_entry, due_at: now + RECORD_INTERVAL };
        } else if self.idle_timer.due_at <= now
            && self.machine.has_ttls()
            && consensus.is_active_leader()
            && consensus.is_quorum_connected()
        {
            consensus.append_noop_if_idle();
        }
    }
}
