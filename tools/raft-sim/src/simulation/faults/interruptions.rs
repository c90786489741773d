//! Crashes at moments that random crashes rarely hit, so that the next start finds the files in a
//! rare state. With `Interruptions`, they closely follow a truncation or reset of the log. With
//! `PowerCuts`, they tear a write.

use raft_storage::{FileReport, LogWork, StorageError};

use crate::simulation::host::process::CrashKind;
use crate::simulation::random::Random;
use crate::simulation::{Fault, Simulation};

/// The maximum duration of a log reset on a fast disk.
const MAX_RESET_NANOS: u64 = 10_000_000;

/// The typical upper bound on the time until data sent over a cut link arrives.
const RECONNECT_NANOS: u64 = 1_000_000_000;

/// A write is only worth tearing if it has several sectors.
const MIN_TORN_BYTES: usize = 512;
const NANOS_BEFORE_SYNC_ENDS: u64 = 1000;

impl Simulation {
    /// Blocks the leader's outbound messages for long enough that the other nodes can elect a new
    /// leader. Its disk stalls on the latest client entries until the new leader has reached it.
    /// Those entries are thus overwritten as soon as they are written, and their replacements
    /// follow them directly.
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

    /// Whether this work overwrites entries on the node's disk.
    pub(crate) fn overwrites_entries(&self, host_id: usize, work: &LogWork) -> bool {
        let last_index = self.ledgers[host_id].last_id().index;
        matches!(work, LogWork::Write { prev, .. } if prev.index < last_index)
    }

    /// Called when a node overwrites the tail of its log at time `at`. After a crash, the
    /// overwritten entries must not reappear.
    pub(crate) fn on_entries_overwritten(&mut self, host_id: usize, at: u64) {
        self.maybe_kill_within(host_id, at, self.faults.election_timeout);
    }

    /// Called for a write of entries whose sync finishes at `finished_at`. In a reused segment, the
    /// power now and then fails just before that.
    pub(crate) fn maybe_tear_write(&mut self, host_id: usize, bytes: usize, finished_at: u64) {
        if bytes > MIN_TORN_BYTES
            && self.hosts[host_id].process.has_reused_segment
            && self.is_fault_active(Fault::PowerCuts)
            && Random::stream(self.now, "torn writes").permille(100)
        {
            let at = finished_at.saturating_sub(NANOS_BEFORE_SYNC_ENDS).max(self.now);
            self.schedule_kill(host_id, at, CrashKind::PowerLoss);
        }
    }

    /// Called for file work that finishes on disk at `finished_at` and is reported at
    /// `reported_at`. If the work completed a received snapshot, the log is reset next. A crash
    /// before the reset leaves a snapshot and a log that doesn't reach it.
    pub(crate) fn maybe_interrupt_log_reset(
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

    /// If interruptions are enabled, kills the process within `window` after `from` in half of the
    /// cases.
    fn maybe_kill_within(&mut self, host_id: usize, from: u64, window: u64) {
        if self.is_fault_active(Fault::Interruptions) && self.faults.rng.permille(500) {
            let at = from + self.faults.rng.below(window);
            self.schedule_kill(host_id, at, CrashKind::ProcessKill);
        }
    }
}
