//! Handles a disk that is small or stalled. A leader with a stalled disk still sends heartbeats and
//! entries, so the other nodes wouldn't notice that it slows the cluster down.

use std::time::Duration;

use raft_model::events::RoleChangeReason;
use raft_model::{Index, Time};

use super::core::{Raft, Role};

/// The last report of how long the log thread has been waiting for the disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskWaitReport {
    wait_time: Duration,
    reported_at: Time,
}

/// The settings of [`Config`](super::Config) that a node lowers while its disk is too small for
/// them.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    pub max_unpersisted_bytes: u64,
    pub keep_entries: u64,
}

impl Raft {
    pub const fn log_limits(&self) -> LogLimits {
        LogLimits {
            max_unpersisted_bytes: self.config.max_unpersisted_bytes,
            keep_entries: self.config.keep_entries,
        }
    }

    pub const fn set_log_limits(&mut self, limits: LogLimits) {
        self.config.max_unpersisted_bytes = limits.max_unpersisted_bytes;
        self.config.keep_entries = limits.keep_entries;
    }

    pub(super) fn on_disk_waiting(&mut self, wait_time: Duration) {
        self.disk_wait = Some(DiskWaitReport { wait_time, reported_at: self.now });
        if self.is_disk_stalled() && self.is_quorum_ahead() {
            self.yield_leadership(RoleChangeReason::DiskStalled);
        }
    }

    /// Whether the log thread has been waiting for the disk for an election timeout. A report older
    /// than that is ignored.
    pub(super) fn is_disk_stalled(&self) -> bool {
        let election_timeout = self.config.election_timeout;
        self.disk_wait.is_some_and(|report| {
            report.wait_time >= election_timeout && self.now < report.reported_at + election_timeout
        })
    }

    /// Whether a quorum of peers has more durable entries than this leader, so that one of them
    /// would be a better leader.
    fn is_quorum_ahead(&self) -> bool {
        let Role::Leader(leader_state) = &self.role else { return false };
        let quorum_index = self.configurations.voters().quorum_value(Index::ZERO, |voter| {
            leader_state.peer(voter).map_or(Index::ZERO, |progress| progress.match_index)
        });
        quorum_index > self.durability.durable_index()
    }
}
