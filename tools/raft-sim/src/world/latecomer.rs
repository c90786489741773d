//! An initial member that crashes before it has stored the bootstrap entry, and returns much later.

use super::journal;
use super::process::Death;
use super::queue::Event;
use super::random::Random;
use super::{Fault, Phase, Scenario, World};

/// The machine of the late node, and its state.
#[derive(Debug)]
pub(super) struct Latecomer {
    machine: usize,
    /// How much of the remaining time it stays away, in thousandths.
    share: u64,
    /// Until when it stays away, once the others have bootstrapped the cluster without it.
    until: Option<u64>,
}

impl Latecomer {
    /// Chooses the late node, if the world has one. The lowest node bootstraps the cluster, so it
    /// is one of the others.
    pub(super) fn draw(scenario: &Scenario) -> Option<Latecomer> {
        let mut random = Random::stream(scenario.seed, "latecomer");
        let machine = random.between(1, scenario.nodes as u64 - 1) as usize;
        let share = random.between(300, 990);
        scenario.has(Fault::Latecomers).then_some(Latecomer { machine, share, until: None })
    }
}

impl World {
    /// Whether a machine must not be started yet.
    pub(super) fn is_late(&self, machine: usize) -> bool {
        let late = self.latecomer.as_ref().filter(|late| late.machine == machine);
        let until = late.and_then(|late| late.until);
        self.phase == Phase::Faulty && until.is_some_and(|until| self.now < until)
    }

    /// Once a node has stored a bootstrap entry, the late node crashes.
    pub(super) fn crash_latecomer_if_due(&mut self) {
        let Some(Latecomer { machine, share, until: None }) = self.latecomer else { return };
        let is_member = |machine: usize| self.hosts[machine].driver().is_some();
        if is_member(machine) || self.phase != Phase::Faulty {
            self.latecomer = None;
            return;
        }
        if !(0..self.scenario.nodes).any(is_member) {
            return;
        }
        let left = (self.scenario.time.as_nanos() as u64).saturating_sub(self.now);
        let until = self.now + left / 1000 * share;
        self.note(Some(machine), || "crashes before it has stored the founding entry".to_owned());
        self.latecomer = Some(Latecomer { machine, share, until: Some(until) });
        journal::mark_case("has a founder that comes late");
        self.kill_if_alive(machine, Death::Killed);
        self.queue.push(until, Event::Start { machine });
    }
}
