//! The fault `Bootstraps`: the cluster is bootstrapped as soon as there is a quorum, amid frequent
//! faults. A node *bootstraps* a cluster by writing the first log entry. Here that node often
//! crashes or is partitioned before it has notified any peer, so the other nodes bootstrap a rival
//! cluster. Exactly one bootstrap entry must remain in the end.

use raft_server::BootstrapMode;

use crate::simulation::event_queue::SimEvent;
use crate::simulation::{Fault, Scenario, Simulation, SimulationPhase};

/// The scheduled faults occur within this time after the simulation starts. The processes start
/// within the first half of it.
const FAULT_WINDOW_NANOS: u64 = 2_000_000_000;

/// Without the fault `Bootstraps`, all processes start within this time.
const DEFAULT_START_WINDOW_NANOS: u64 = 50_000_000;

/// The probability, in permille, that a node is isolated after it bootstraps a cluster.
const ISOLATION_PERMILLE: u64 = 800;

/// The probability, in permille, that the isolation is a process pause rather than a partition.
const PAUSE_PERMILLE: u64 = 200;

/// The minimum and maximum duration of the isolation. The other nodes bootstrap the cluster after a
/// second.
const ISOLATION_NANOS: (u64, u64) = (2_500_000_000, 8_000_000_000);

const BOOTSTRAP_FAULTS: [Fault; 4] = [Fault::Cuts, Fault::Crashes, Fault::PowerCuts, Fault::Pauses];

/// How an initial member starts with an empty directory.
pub(crate) fn initial_bootstrap_mode(scenario: &Scenario) -> BootstrapMode {
    if scenario.has_fault(Fault::Bootstraps) {
        BootstrapMode::Quorum
    } else {
        BootstrapMode::AllNodes
    }
}

impl Simulation {
    /// The time by which all processes have had their first start.
    pub(crate) fn start_window(&self) -> u64 {
        if self.scenario.has_fault(Fault::Bootstraps) {
            FAULT_WINDOW_NANOS / 2
        } else {
            DEFAULT_START_WINDOW_NANOS
        }
    }

    /// Whether the cluster was bootstrapped without this node and reserves a vacancy for it. The
    /// node must fill the vacancy even if it has a rival bootstrap entry. This is always false if
    /// nodes change addresses, because the node may then never find its peers.
    pub(crate) fn has_vacancy_for(&self, host_id: usize) -> bool {
        if !self.scenario.has_fault(Fault::Bootstraps) || self.scenario.has_fault(Fault::Moves) {
            return false;
        }
        let Some(leader) = self.leader_raft() else { return false };
        let (_, configuration) = leader.configuration();
        let mut vacancies = configuration.members().iter().filter(|info| info.identity().is_none());
        vacancies.any(|vacancy| vacancy.id == self.hosts[host_id].node_id)
    }

    /// Schedules up to three faults for the time in which the cluster is bootstrapped.
    pub(crate) fn schedule_bootstrap_faults(&mut self) {
        if !self.scenario.has_fault(Fault::Bootstraps) {
            return;
        }
        for _ in 0..self.rng.between(0, 3) {
            let at =
                self.rng.below(FAULT_WINDOW_NANOS.min(self.scenario.duration.as_nanos() as u64));
            self.queue.push(at, SimEvent::BootstrapFault);
        }
    }

    /// Injects one of the [`BOOTSTRAP_FAULTS`] on a random node.
    pub(crate) fn inject_bootstrap_fault(&mut self) {
        if self.phase != SimulationPhase::Faulty {
            return;
        }
        let host_id = self.faults.rng.below(self.scenario.initial_nodes as u64) as usize;
        if let Some(kind) = self.faults.rng.pick(&BOOTSTRAP_FAULTS).copied() {
            self.inject_fault(kind, host_id);
        }
    }

    /// Called when a node bootstraps a cluster. Often cuts the node off for so long that the others
    /// bootstrap a rival one.
    pub(crate) fn on_bootstrap(&mut self, host_id: usize) {
        if !self.is_fault_active(Fault::Bootstraps) || !self.faults.rng.permille(ISOLATION_PERMILLE)
        {
            return;
        }
        let duration = self.faults.rng.log_uniform(ISOLATION_NANOS.0, ISOLATION_NANOS.1);
        if self.faults.rng.permille(PAUSE_PERMILLE) {
            return self.inject_fault_with_duration(Fault::Pauses, host_id, duration);
        }
        let member_count = self.scenario.initial_nodes;
        self.isolate(host_id, member_count, self.now + duration);
    }
}
