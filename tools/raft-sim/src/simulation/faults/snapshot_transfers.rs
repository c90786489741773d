//! Targeted faults during snapshot transfers. Transfers are rare and short, so random faults seldom
//! hit one.
//!
//! Times are in nanoseconds, and `permille(n)` is true with probability n / 1000.

use raft_storage::FileWork;

use crate::simulation::event_queue::SimEvent;
use crate::simulation::{Fault, Simulation, SimulationPhase};

/// The faults that may cause a leader change.
const LEADER_FAULTS: [Fault; 5] =
    [Fault::Crashes, Fault::PowerCuts, Fault::Pauses, Fault::Cuts, Fault::Stops];

impl Simulation {
    /// Injects faults when a node starts receiving a snapshot.
    pub(crate) fn on_snapshot_receiving(&mut self, host_id: usize) {
        if self.phase != SimulationPhase::Faulty {
            return;
        }
        self.schedule_follow_up_faults(host_id);
        if self.allows_slow_files() && self.faults.rng.permille(500) {
            let until = self.now + self.choose_fault_duration();
            self.hosts[host_id].files_slow_until = until;
            self.log_event(Some(host_id), || {
                format!("has slow I/O on all files except its log until {until}")
            });
        }
        if let Some(leader) = self.leader_host().filter(|_| self.faults.rng.permille(500)) {
            self.maybe_corrupt_snapshot(leader);
        }
    }

    /// Returns the time that the file thread takes for this work in addition to the disk's latency.
    pub(crate) fn choose_file_delay(&mut self, host_id: usize, work: &FileWork) -> u64 {
        if self.phase != SimulationPhase::Faulty {
            return 0;
        }
        let election_timeout = self.faults.election_timeout;
        let is_load = matches!(work, FileWork::LoadReceived { .. } | FileWork::LoadRetained { .. });
        if is_load && self.inject_load_faults(host_id) {
            return self.faults.rng.log_uniform(election_timeout, 12 * election_timeout);
        }
        if self.now < self.hosts[host_id].files_slow_until {
            self.faults.rng.log_uniform(election_timeout / 20, 3 * election_timeout)
        } else {
            0
        }
    }

    /// Injects faults when a node starts loading a received snapshot, and returns whether the load
    /// is slow. During a slow load, a new leader that has retained more of its log may send entries
    /// that overtake the snapshot.
    fn inject_load_faults(&mut self, host_id: usize) -> bool {
        if self.faults.rng.permille(300) {
            self.maybe_corrupt_snapshot(host_id);
        }
        let is_slow = self.allows_slow_files() && self.faults.rng.permille(500);
        if is_slow && self.faults.rng.permille(700) {
            let delay = self.faults.rng.log_uniform(100_000, self.faults.election_timeout);
            self.queue.push(self.now + delay, SimEvent::DisruptLeader);
        }
        is_slow
    }

    /// Called when a node resets its log after receiving a snapshot. Sometimes crashes the node
    /// before the reset completes.
    pub(crate) fn on_log_reset(&mut self, host_id: usize) {
        let crash_kind = self.choose_crash_kind().filter(|_| self.faults.rng.permille(300));
        let Some(crash_kind) = crash_kind else { return };
        if let Some(at) = self.hosts[host_id].disk.pick_crash_time(self.now, &mut self.faults.rng) {
            self.schedule_kill(host_id, at, crash_kind);
        }
    }

    /// Whether the file thread may be slow. That is always allowed in simulations with many
    /// snapshot transfers.
    fn allows_slow_files(&self) -> bool {
        let is_enabled = |fault: &Fault| self.scenario.has_fault(*fault);
        self.scenario.has_short_logs || [Fault::SlowDisks, Fault::Pauses].iter().any(is_enabled)
    }

    /// Injects a fault on the leader that may cause a leader change.
    pub(crate) fn disrupt_leader(&mut self) {
        let kinds: Vec<Fault> =
            LEADER_FAULTS.into_iter().filter(|fault| self.scenario.has_fault(*fault)).collect();
        let Some(leader) = self.leader_host().filter(|_| self.phase == SimulationPhase::Faulty)
        else {
            return;
        };
        if let Some(kind) = self.faults.rng.pick(&kinds).copied() {
            self.inject_fault(kind, leader);
        }
    }

    /// Flips a bit of a complete or partial snapshot, if this disk may lose durable data.
    fn maybe_corrupt_snapshot(&mut self, host_id: usize) {
        if !self.scenario.has_fault(Fault::Rot) || !self.may_lose_data(host_id) {
            return;
        }
        let path = self.hosts[host_id].disk.flip_snapshot_bit(self.now, &mut self.faults.rng);
        self.record_corruption(host_id, "has a bit flipped in", path);
    }
}
