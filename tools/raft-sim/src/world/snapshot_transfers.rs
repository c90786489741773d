//! Faults during a snapshot transfer. Transfers are rare and short, so random faults seldom meet
//! one.

use raft_storage::FileWork;

use super::queue::Event;
use super::{Fault, Phase, World};

/// Faults that may lead to another leader.
const UPSETS: [Fault; 5] =
    [Fault::Crashes, Fault::PowerCuts, Fault::Pauses, Fault::Cuts, Fault::Stops];

impl World {
    /// A node begins to receive a snapshot.
    pub(super) fn receives(&mut self, machine: usize) {
        if self.phase != Phase::Faulty {
            return;
        }
        self.trouble(machine);
        if self.has_slow_files() && self.faults.random.permille(500) {
            let until = self.now + self.length();
            self.hosts[machine].files_slow_until = until;
            self.note(Some(machine), || {
                format!("is slow with all files but its log until {until}")
            });
        }
        if let Some(leader) = self.leader().filter(|_| self.faults.random.permille(500)) {
            self.rot_snapshot(leader);
        }
    }

    /// How much longer than its disk the file thread takes for this work.
    pub(super) fn delay_of_files(&mut self, machine: usize, work: &FileWork) -> u64 {
        if self.phase != Phase::Faulty {
            return 0;
        }
        let election = self.faults.election;
        let is_load = matches!(work, FileWork::LoadReceived { .. } | FileWork::LoadKept { .. });
        if is_load && self.loads_slowly(machine) {
            return self.faults.random.spread(election, 12 * election);
        }
        match self.now < self.hosts[machine].files_slow_until {
            true => self.faults.random.spread(election / 20, 3 * election),
            false => 0,
        }
    }

    /// A node begins to load the snapshot that it has received. Returns whether that takes long.
    /// Meanwhile another leader, which has kept more of its log, may send entries that overtake the
    /// snapshot.
    fn loads_slowly(&mut self, machine: usize) -> bool {
        if self.faults.random.permille(300) {
            self.rot_snapshot(machine);
        }
        let is_slow = self.has_slow_files() && self.faults.random.permille(500);
        if is_slow && self.faults.random.permille(700) {
            let soon = self.faults.random.spread(100_000, self.faults.election);
            self.queue.push(self.now + soon, Event::Upset);
        }
        is_slow
    }

    /// A node begins its log anew after the snapshot that it has received. Sometimes it crashes
    /// before that is done.
    pub(super) fn begins_anew(&mut self, machine: usize) {
        let death = self.draw_death().filter(|_| self.faults.random.permille(300));
        let Some(death) = death else { return };
        if let Some(at) = self.hosts[machine].disk.moment_after(self.now, &mut self.faults.random) {
            self.plan_kill(machine, at, death);
        }
    }

    /// Whether the file thread may be slow. In worlds with many snapshot transfers it always may.
    fn has_slow_files(&self) -> bool {
        let is_slow = |fault: &Fault| self.scenario.has(*fault);
        self.scenario.has_short_logs || [Fault::SlowDisks, Fault::Pauses].iter().any(is_slow)
    }

    /// Causes a fault at the leader that may lead to another leader.
    pub(super) fn upset(&mut self) {
        let kinds: Vec<Fault> =
            UPSETS.into_iter().filter(|fault| self.scenario.has(*fault)).collect();
        let Some(leader) = self.leader().filter(|_| self.phase == Phase::Faulty) else {
            return;
        };
        if let Some(kind) = self.faults.random.pick(&kinds).copied() {
            self.strike(kind, leader);
        }
    }

    /// Flips a bit of a complete or partial snapshot, if this disk may lose durable data.
    fn rot_snapshot(&mut self, machine: usize) {
        if !self.scenario.has(Fault::Rot) || !self.may_lose(machine) {
            return;
        }
        let path = self.hosts[machine].disk.rot_snapshot(self.now, &mut self.faults.random);
        self.damaged(machine, "has a bit flipped in", path);
    }
}
