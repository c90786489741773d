//! Crashes at moments that random ones seldom meet: soon after something rare has happened to a log,
//! so that the next start finds the files in a rare state.

use raft_storage::{FileReport, LogWork, StorageError};

use super::process::CrashKind;
use super::{Fault, Simulation};

/// How long a log takes at most to begin anew, in nanoseconds, if its disk is fast.
const MAX_RESET_NANOS: u64 = 10_000_000;

/// How long it usually takes at most until what was sent over a cut link arrives, in nanoseconds.
const RECONNECT_NANOS: u64 = 1_000_000_000;

impl Simulation {
    /// Nothing that the leader sends reaches the other nodes until they can have elected another one.
    /// Its disk stalls with the latest entries of its clients, until the new leader has reached it. So
    /// these are replaced as soon as they are written, and nothing lies between them and what replaces
    /// them.
    pub(super) fn silence_leader(&mut self) {
        let Some(leader) = self.leader_host() else { return };
        let election_timeout = self.faults.election_timeout;
        let until =
            self.now + self.faults.rng.between(election_timeout * 3 / 2, election_timeout * 5 / 2);
        self.hosts[leader].disk.stall_until(until + RECONNECT_NANOS);
        for peer in (0..self.hosts.len()).filter(|peer| *peer != leader) {
            self.cut_link(leader, peer, until);
        }
    }

    /// Whether this work replaces entries that are on the disk of a node.
    pub(super) fn overwrites_entries(&self, host_id: usize, work: &LogWork) -> bool {
        let last = self.ledgers[host_id].last().index;
        matches!(work, LogWork::Write { prev, .. } if prev.index < last)
    }

    /// A node has replaced the end of its log at this time. The next start must not find the replaced
    /// entries.
    pub(super) fn on_entries_overwritten(&mut self, host_id: usize, at: u64) {
        self.maybe_kill_within(host_id, at, self.faults.election_timeout);
    }

    /// The file thread has finished some work on the disk at `finished_at`, which is reported at `reported_at`.
    /// If that was a received snapshot, the log begins anew after it next. Until then, a start finds
    /// the snapshot and a log that doesn't reach it.
    pub(super) fn maybe_interrupt_log_reset(
        &mut self,
        host_id: usize,
        result: &Result<FileReport, StorageError>,
        (finished_at, reported_at): (u64, u64),
    ) {
        if let Ok(FileReport::ReceivedLoaded { .. }) = result {
            self.maybe_kill_within(
                host_id,
                finished_at,
                reported_at - finished_at + MAX_RESET_NANOS,
            );
        }
    }

    /// In worlds with interruptions, a process is often killed within this time after `from`.
    fn maybe_kill_within(&mut self, host_id: usize, from: u64, window: u64) {
        if self.is_fault_active(Fault::Interruptions) && self.faults.rng.permille(500) {
            let at = from + self.faults.rng.below(window);
            self.schedule_kill(host_id, at, CrashKind::ProcessKill);
        }
    }
}
