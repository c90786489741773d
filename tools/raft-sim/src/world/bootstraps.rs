//! The fault `Bootstraps`: worlds in which a cluster forms as soon as there is a quorum, with many faults
//! meanwhile. A node *bootstraps* a cluster by writing the first entry of the log. Here it often crashes or is
//! cut off before it has told any other node, so the others bootstrap a rival cluster. In the end one
//! bootstrap entry must remain.

use raft_server::Begin;

use super::queue::Event;
use super::{Fault, Phase, Scenario, World};

/// The planned faults happen within this time from the start of the world, in nanoseconds. The processes start
/// within its first half.
const FAULT_WINDOW: u64 = 2_000_000_000;

/// In worlds without this fault, all processes start within this time, in nanoseconds.
const USUAL_START_WINDOW: u64 = 50_000_000;

/// Of a thousand nodes that bootstrap a cluster, how many are then cut off from the others.
const ABSENCE_PERMILLE: u64 = 800;

/// Of a thousand such absences, how many are a pause of the process. The others are partitions.
const PAUSE_PERMILLE: u64 = 200;

/// The bounds of such an absence, in nanoseconds. The others bootstrap the cluster after a second.
const LONG_ABSENCE: (u64, u64) = (2_500_000_000, 8_000_000_000);

/// The kinds of the planned faults.
const KINDS: [Fault; 4] = [Fault::Cuts, Fault::Crashes, Fault::PowerCuts, Fault::Pauses];

/// How an initial member starts with an empty directory.
pub(super) fn initial_begin(scenario: &Scenario) -> Begin {
    match scenario.has(Fault::Bootstraps) {
        true => Begin::Quorum,
        false => Begin::Together,
    }
}

impl World {
    /// The time by which all processes have had their first start.
    pub(super) fn all_started_by(&self) -> u64 {
        if self.scenario.has(Fault::Bootstraps) { FAULT_WINDOW / 2 } else { USUAL_START_WINDOW }
    }

    /// Whether the cluster has formed without this node, and keeps a place for it. The node must take that place,
    /// even if it has a rival bootstrap entry. Where nodes move, it may never learn the others' addresses.
    pub(super) fn has_vacancy_for(&self, machine: usize) -> bool {
        if !self.scenario.has(Fault::Bootstraps) || self.scenario.has(Fault::Moves) {
            return false;
        }
        let Some(leader) = self.leading() else { return false };
        let (_, configuration) = leader.configuration();
        let mut vacancies = configuration.members().iter().filter(|info| info.identity().is_none());
        vacancies.any(|vacancy| vacancy.id == self.hosts[machine].id)
    }

    /// Schedules up to three faults for the time in which the cluster forms.
    pub(super) fn plan_bootstraps(&mut self) {
        if !self.scenario.has(Fault::Bootstraps) {
            return;
        }
        for _ in 0..self.random.between(0, 3) {
            let at = self.random.below(FAULT_WINDOW.min(self.scenario.time.as_nanos() as u64));
            self.queue.push(at, Event::Bootstrap);
        }
    }

    /// Handles an [`Event::Bootstrap`]: strikes a random node with a fault from [`KINDS`].
    pub(super) fn trouble_a_bootstrap(&mut self) {
        if self.phase != Phase::Faulty {
            return;
        }
        let machine = self.faults.random.below(self.scenario.nodes as u64) as usize;
        if let Some(kind) = self.faults.random.pick(&KINDS).copied() {
            self.strike(kind, machine);
        }
    }

    /// Called when a node bootstraps a cluster. Often cuts the node off for so long that the others
    /// bootstrap a rival one.
    pub(super) fn bootstraps(&mut self, machine: usize) {
        if !self.may_strike(Fault::Bootstraps) || !self.faults.random.permille(ABSENCE_PERMILLE) {
            return;
        }
        let length = self.faults.random.spread(LONG_ABSENCE.0, LONG_ABSENCE.1);
        if self.faults.random.permille(PAUSE_PERMILLE) {
            return self.strike_for(Fault::Pauses, machine, length);
        }
        let initial_members = self.scenario.nodes;
        self.isolate(machine, initial_members, self.now + length);
    }
}
