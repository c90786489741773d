//! Faults during a snapshot transfer. Transfers are rare and short, so random faults seldom meet
//! one.

use raft_storage::FileWork;

use super::event_queue::SimEvent;
use super::{Fault, Simulation, SimulationPhase};

/// Faults that may lead to another leader.
const LEADER_FAULTS: [Fault; 5] =
    [Fault::Crashes, Fault::PowerCuts, Fault::Pauses, Fault::Cuts, Fault::Stops];

impl Simulation {
    /// A node begins to receive a snapshot.
    pub(super) fn on_snapshot_receiving(&mut self, host_id: usize) {
        if self.phase != SimulationPhase::Faulty {
            return;
        }
        self.schedule_follow_up_faults(host_id);
        if self.allows_slow_files() && self.faults.rng.permille(500) {
            let until = self.now + self.choose_fault_duration();
            self.hosts[host_id].files_slow_until = until;
            self.log_event(Some(host_id), || {
                format!("is slow with all files but its log until {until}")
            });
        }
        if let Some(leader) = self.leader_host().filter(|_| self.faults.rng.permille(500)) {
            self.corrupt_snapshot(leader);
        }
    }

    /// How much longer than its disk the file thread takes for this work.
    pub(super) fn choose_file_delay(&mut self, host_id: usize, work: &FileWork) -> u64 {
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

    /// A node begins to load the snapshot that it has received. Returns whether that takes long.
    /// Meanwhile another leader, which has kept more of its log, may send entries that overtake the
    /// snapshot.
    fn inject_load_faults(&mut self, host_id: usize) -> bool {
        if self.faults.rng.permille(300) {
            self.corrupt_snapshot(host_id);
        }
        let is_slow = self.allows_slow_files() && self.faults.rng.permille(500);
        if is_slow && self.faults.rng.permille(700) {
            let delay = self.faults.rng.log_uniform(100_000, self.faults.election_timeout);
            self.queue.push(self.now + delay, SimEvent::DisruptLeader);
        }
        is_slow
    }

    /// A node begins its log anew after the snapshot that it has received. Sometimes it crashes
    /// before that is done.
    pub(super) fn on_log_reset(&mut self, host_id: usize) {
        let crash_kind = self.choose_crash_kind().filter(|_| self.faults.rng.permille(300));
        let Some(crash_kind) = crash_kind else { return };
        if let Some(at) = self.hosts[host_id].disk.pick_crash_time(self.now, &mut self.faults.rng) {
            self.schedule_kill(host_id, at, crash_kind);
        }
    }

    /// Whether the file thread may be slow. In worlds with many snapshot transfers it always may.
    fn allows_slow_files(&self) -> bool {
        let is_enabled = |fault: &Fault| self.scenario.has_fault(*fault);
        self.scenario.has_short_logs || [Fault::SlowDisks, Fault::Pauses].iter().any(is_enabled)
    }

    /// Causes a fault at the leader that may lead to another leader.
    pub(super) fn disrupt_leader(&mut self) {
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
    fn corrupt_snapshot(&mut self, host_id: usize) {
        if !self.scenario.has_fault(Fault::Rot) || !self.may_lose_data(host_id) {
            return;
        }
        let path = self.hosts[host_id].disk.flip_snapshot_bit(self.now, &mut self.faults.rng);
        self.record_corruption(host_id, "has a bit flipped in", path);
    }
}
