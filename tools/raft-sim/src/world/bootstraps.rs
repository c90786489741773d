//! Worlds in which a cluster forms as soon as there is a quorum, with many faults meanwhile:
//! initial members crash before they have told any other node, links are cut, and others bootstrap
//! the cluster again. In the end one bootstrap entry must remain.

use raft_node::node::Begin;

use super::queue::Event;
use super::{Fault, Phase, Scenario, World};

/// Most of the faults happen within this time, in nanoseconds.
const TIME: u64 = 2_000_000_000;

/// How long an initial member is away. The others bootstrap the cluster after a second.
const LONG_ABSENCE: (u64, u64) = (2_500_000_000, 8_000_000_000);

const KINDS: [Fault; 4] = [Fault::Cuts, Fault::Crashes, Fault::PowerCuts, Fault::Pauses];

/// How an initial member starts with an empty directory.
pub(super) fn initial_begin(scenario: &Scenario) -> Begin {
    match scenario.has(Fault::Bootstraps) {
        true => Begin::Quorum,
        false => Begin::Together,
    }
}

impl World {
    /// By when all processes have been started once.
    pub(super) fn all_started_by(&self) -> u64 {
        if self.scenario.has(Fault::Bootstraps) { TIME / 2 } else { 50_000_000 }
    }

    pub(super) fn plan_bootstraps(&mut self) {
        if !self.scenario.has(Fault::Bootstraps) {
            return;
        }
        for _ in 0..self.random.between(0, 3) {
            let at = self.random.below(TIME.min(self.scenario.time.as_nanos() as u64));
            self.queue.push(at, Event::Bootstrap);
        }
    }

    pub(super) fn trouble_a_bootstrap(&mut self) {
        if self.phase != Phase::Faulty {
            return;
        }
        let machine = self.faults.random.below(self.scenario.nodes as u64) as usize;
        if let Some(kind) = self.faults.random.pick(&KINDS).copied() {
            self.strike(kind, machine);
        }
    }

    /// A node bootstraps a cluster. Often it is cut off for so long that others do the same.
    pub(super) fn bootstraps(&mut self, machine: usize) {
        if !self.may_strike(Fault::Bootstraps) || !self.faults.random.permille(800) {
            return;
        }
        let length = self.faults.random.spread(LONG_ABSENCE.0, LONG_ABSENCE.1);
        if self.faults.random.permille(200) {
            return self.strike_for(Fault::Pauses, machine, length);
        }
        self.isolate(machine, self.scenario.nodes, self.now + length);
    }
}
