//! The fault `Latecomers`: an initial member crashes before it has stored the bootstrap entry, and
//! returns much later.

use crate::simulation::event_queue::SimEvent;
use crate::simulation::host::process::CrashKind;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Scenario, Simulation, SimulationPhase};

/// The node that misses the bootstrap.
#[derive(Debug)]
pub(crate) struct Latecomer {
    host_id: usize,
    /// The share of the remaining time for which the node stays down, in permille.
    downtime_permille: u64,
    /// When the node returns. It is set once the other nodes have bootstrapped the cluster without
    /// it.
    down_until: Option<u64>,
}

impl Latecomer {
    /// Chooses the latecomer, if the scenario has one. It is never the node with the lowest id,
    /// which bootstraps the cluster.
    pub(crate) fn choose(scenario: &Scenario) -> Option<Latecomer> {
        let mut rng = Random::stream(scenario.seed, "latecomer");
        let host_id = rng.between(1, scenario.initial_nodes as u64 - 1) as usize;
        let downtime_permille = rng.between(300, 990);
        scenario.has_fault(Fault::Latecomers).then_some(Latecomer {
            host_id,
            downtime_permille,
            down_until: None,
        })
    }
}

impl Simulation {
    /// Whether a host must not be started yet.
    pub(crate) fn is_start_delayed(&self, host_id: usize) -> bool {
        let latecomer = self.latecomer.as_ref().filter(|latecomer| latecomer.host_id == host_id);
        let until = latecomer.and_then(|latecomer| latecomer.down_until);
        self.phase == SimulationPhase::Faulty && until.is_some_and(|until| self.now < until)
    }

    /// Crashes the latecomer once another node has stored a bootstrap entry.
    pub(crate) fn maybe_crash_latecomer(&mut self) {
        let Some(Latecomer { host_id, downtime_permille, down_until: None }) = self.latecomer
        else {
            return;
        };
        let is_member = |host_id: usize| self.hosts[host_id].driver().is_some();
        if is_member(host_id) || self.phase != SimulationPhase::Faulty {
            self.latecomer = None;
            return;
        }
        if !(0..self.scenario.initial_nodes).any(is_member) {
            return;
        }
        let remaining_nanos = (self.scenario.duration.as_nanos() as u64).saturating_sub(self.now);
        let until = self.now + remaining_nanos / 1000 * downtime_permille;
        self.log_event(Some(host_id), || {
            "crashes before it has stored the bootstrap entry".to_owned()
        });
        self.latecomer = Some(Latecomer { host_id, downtime_permille, down_until: Some(until) });
        recorder::mark_regression("has a founder that comes late");
        self.kill_if_alive(host_id, CrashKind::ProcessKill);
        self.queue.push(until, SimEvent::StartProcess { host_id });
    }
}
