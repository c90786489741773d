//! A deterministic simulation of a whole cluster: hosts with disks and clocks, the network between
//! them, clients, and faults. A single seed determines the entire run.
//!
//! A `host_id` is an index into the list of hosts. Times of type `u64` are nanoseconds of simulated
//! time, unless their name has another unit. A *marker* is a coverage counter for a rare state.

#[cfg(feature = "store")]
mod archives;
mod clients;
pub(crate) mod custom_machine;
mod event_queue;
mod faults;
#[cfg_attr(not(feature = "store"), path = "no_gates.rs")]
mod gates;
mod guards;
mod host;
mod invariants;
mod network;
mod overload;
pub(crate) mod random;
mod recovery;
pub(crate) mod report;
mod scenario;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use raft_model::{Batch, EntryRef, Index, LogId};

use self::clients::SimClient;
use self::clients::auth::{AuthClient, AuthHistory};
use self::clients::connection::Timer;
use self::clients::dispatchers::SharedDispatcher;
use self::clients::examiner::{EXAMINER_INDEX, Examiner};
use self::clients::operator::Operator;
use self::clients::watcher::Watcher;
use self::custom_machine::CustomMachineHooks;
use self::event_queue::{EventQueue, SimEvent};
use self::faults::FaultInjector;
use self::faults::drills::DrillState;
use self::faults::latecomer::Latecomer;
use self::faults::slow_replays::SlowReplayState;
use self::gates::Gates;
use self::guards::Programs;
use self::host::sim_io::SharedNetwork;
use self::host::{HostState, SimHost};
use self::invariants::forks::ForkChecker;
use self::invariants::leader_checks::LeaderCheckState;
use self::invariants::ledger_set::LedgerSet;
use self::invariants::voter_checks::VoterCheckState;
use self::invariants::{ClusterChecker, ObservedState};
use self::network::{Network, SocketOwner};
use self::overload::Load;
use self::random::Random;
use self::report::trace::Trace;
pub use self::report::{RunReport, Violation};
use self::report::{markers, recorder};
pub use self::scenario::{Fault, Scenario, ScenarioOverrides};
use crate::check::History;
use crate::disk::SimulatedDisk;

/// Returns the names of all markers, as printed in reports.
pub fn marker_names() -> impl Iterator<Item = &'static str> {
    markers::all_markers().map(|(_, name)| name)
}

/// Takes the timeline that this thread's simulation has recorded so far. This also works after a
/// panic.
#[must_use]
pub fn take_timeline() -> Vec<String> {
    recorder::take_timeline()
}

/// Simulates a scenario until it finishes or a check fails. With `is_verbose`, the report includes
/// the timeline.
#[must_use]
pub fn run(scenario: &Scenario, is_verbose: bool) -> RunReport {
    recorder::start(is_verbose);
    #[cfg(feature = "store")]
    if scenario.has_fault(Fault::Archives) {
        return archives::run(scenario, is_verbose);
    }
    if let Some(plan) = &scenario.flows {
        let is_for_groups = scenario.has_fault(Fault::Groups);
        let run = if is_for_groups { overload::groups::run } else { overload::flows::run };
        return run(scenario, plan, is_verbose);
    }
    let mut sim = Simulation::new(scenario, is_verbose);
    match (scenario.accident(), scenario.lone_overload()) {
        // An accident is a single operational mishap with disks or host names; see accidents.rs.
        (Some(accident), _) => sim.run_accident(accident),
        (None, Some(plan)) => sim.run_lone_overload(plan),
        (None, None) if scenario.has_fault(Fault::Guards) => sim.run_guards(),
        (None, None) => sim.run_to_completion(),
    }
    if !sim.is_forked {
        sim.check_full_store();
        sim.check_wiped_majority();
    }
    sim.into_report()
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SimulationPhase {
    /// Faults are being injected.
    Faulty,
    /// The faults have ended, and the clients continue.
    Healed,
    /// Clients send no new requests, and the nodes converge to the same state.
    Draining,
    /// The simulation has finished.
    Finished,
}

/// Creates the watch clients. Only some simulations have them, and never those that may lose
/// committed data. Nor do those that measure throughput, since watches use the nodes' links too.
fn create_watchers(scenario: &Scenario) -> Vec<Watcher> {
    let has_watchers =
        Random::stream(scenario.seed, "watchers").permille(400) && scenario.has_usual_clients();
    let count =
        if has_watchers && scenario.limits_data_loss && scenario.runs_store() { 2 } else { 0 };
    (0..count).map(|index| Watcher::new(scenario, scenario.total_clients() + index)).collect()
}

/// The state of one simulation run. Each submodule adds the methods for one kind of fault or check.
struct Simulation {
    scenario: Scenario,
    now: u64,
    queue: EventQueue,
    network: SharedNetwork,
    hosts: Vec<SimHost>,
    /// The last observed state of each host's process.
    observed: Vec<ObservedState>,
    /// An independent record of what is durable on each node's disk.
    ledgers: LedgerSet,
    /// Copies of the hosts' data directories, to be restored later.
    backups: BTreeMap<usize, SimulatedDisk>,
    /// The extra host on which a copy of a data directory can run.
    clone_host: Option<usize>,
    leader_checks: Vec<LeaderCheckState>,
    voter_checks: Vec<VoterCheckState>,
    clients: Vec<SimClient>,
    /// The client library's dispatchers, through which several clients share one connection.
    dispatchers: Vec<SharedDispatcher>,
    gates: Gates,
    /// The clients of an overload.
    load: Load,
    programs: Programs,
    /// The watch clients. Their client indexes in the network follow those of `clients`.
    watchers: Vec<Watcher>,
    /// The clients that test permissions. Their client indexes follow those of `watchers`.
    auth_clients: Vec<AuthClient>,
    auth_history: AuthHistory,
    examiner: Option<Examiner>,
    /// The clients' requests and responses, which are checked at the end.
    history: History,
    checker: ClusterChecker,
    /// Each commit index that the cluster has had, and when a node first knew of it.
    commit_times: Vec<(Index, u64)>,
    /// `None` if the nodes run the key-value store.
    custom_machine: Option<CustomMachineHooks>,
    /// All entries that any node has written. They are recorded only if the final checks replay the
    /// log: with a custom state machine, Redis or etcd workers, gates, or an overload. The checks of
    /// guards consume them.
    written_batches: Vec<Batch>,
    faults: FaultInjector,
    /// Failover drills: single faults that hit the leader of a healthy cluster.
    drills: DrillState,
    replays: SlowReplayState,
    /// The initial member, if any, that misses the bootstrap and returns much later.
    latecomer: Option<Latecomer>,
    /// The index of the committed configuration that was last checked.
    checked_config_index: Index,
    phase: SimulationPhase,
    /// When the faults ended; `u64::MAX` until then.
    healed_at: u64,
    /// Whether there was a leader after the faults ended. From then on, leadership may be
    /// transferred at any time.
    has_had_leader: bool,
    forks: ForkChecker,
    /// Whether the log may have forked, in which case only the checks in `forks` apply.
    is_forked: bool,
    violation: Option<Violation>,
    /// The history checks that were abandoned without a verdict.
    undecided_checks: Vec<String>,
    trace: Trace,
    /// The number of processed events, for the report.
    steps: u64,
    rng: Random,
    job_rng: Random,
}

impl Simulation {
    fn new(scenario: &Scenario, is_verbose: bool) -> Simulation {
        let seed = scenario.seed;
        let conditions = scenario.network_conditions.clone();
        // Each clone of a data directory runs on an extra host.
        let host_count = scenario.initial_nodes + scenario.spare_nodes;
        let clone_host = (scenario.has_fault(Fault::Clones) || scenario.accident().is_some())
            .then_some(host_count);
        let clone_count = if scenario.has_fault(Fault::Copies) {
            host_count
        } else {
            usize::from(clone_host.is_some())
        };
        let host_count = host_count + clone_count;
        let network = Network::new(host_count, conditions, Random::stream(seed, "network"));
        let watchers = create_watchers(scenario);
        let mut sim = Simulation {
            now: 0,
            queue: EventQueue::default(),
            network: Rc::new(RefCell::new(network)),
            hosts: (0..host_count).map(|host_id| SimHost::new(scenario, host_id)).collect(),
            observed: vec![ObservedState::default(); host_count],
            ledgers: LedgerSet::new(host_count),
            backups: BTreeMap::new(),
            clone_host,
            leader_checks: vec![LeaderCheckState::default(); host_count],
            voter_checks: vec![VoterCheckState::default(); host_count],
            clients: (0..scenario.total_clients())
                .map(|index| SimClient::new(scenario, index))
                .collect(),
            dispatchers: SharedDispatcher::create_all(scenario),
            gates: Gates::new(scenario),
            load: Load::new(scenario),
            programs: Programs::default(),
            auth_clients: AuthClient::create_all(
                scenario,
                scenario.total_clients() + watchers.len(),
            ),
            auth_history: AuthHistory::default(),
            examiner: Examiner::new(scenario),
            watchers,
            history: History::new(),
            checker: ClusterChecker::default(),
            commit_times: Vec::new(),
            custom_machine: None,
            written_batches: Vec::new(),
            faults: FaultInjector::new(scenario),
            drills: DrillState::new(scenario),
            replays: SlowReplayState::new(scenario),
            latecomer: Latecomer::choose(scenario),
            checked_config_index: Index::ZERO,
            phase: SimulationPhase::Faulty,
            healed_at: u64::MAX,
            has_had_leader: false,
            forks: ForkChecker::default(),
            is_forked: false,
            violation: None,
            undecided_checks: Vec::new(),
            trace: Trace::new(is_verbose),
            steps: 0,
            rng: Random::stream(seed, "world"),
            job_rng: Random::stream(seed, "jobs"),
            scenario: scenario.clone(),
        };
        sim.add_free_addresses();
        for host_id in 0..sim.node_count() {
            sim.network.borrow_mut().hosts[host_id].is_powered_on = true;
            sim.randomize_clock(host_id);
            let start_at = sim.rng.below(sim.first_start_window(host_id));
            sim.queue.push(start_at, SimEvent::StartProcess { host_id });
        }
        for clone_host in sim.node_count()..host_count {
            sim.retire_host(clone_host, "unused".to_owned());
        }
        sim.start_clients();
        sim.start_gates();
        sim.schedule_faults();
        sim
    }

    fn schedule_faults(&mut self) {
        // A node that accepts no inbound connections must dial all its peers, and its raft.ini
        // doesn't list nodes that are added later.
        if self.scenario.has_fault(Fault::Walls) && self.scenario.spare_nodes == 0 {
            let host_id = self.rng.below(self.scenario.initial_nodes as u64) as usize;
            self.network.borrow_mut().hosts[host_id].is_firewalled = true;
            self.log_event(Some(host_id), || "accepts no inbound connections".to_owned());
        }
        self.schedule_overload();
        if self.scenario.accident().is_none() && self.scenario.has_usual_clients() {
            self.queue.push(self.scenario.duration.as_nanos() as u64, SimEvent::Heal);
        }
        self.schedule_bootstrap_faults();
        self.schedule_upgrades();
        self.schedule_next_fault();
        self.schedule_drill(2 * self.start_window() + 4 * self.faults.election_timeout);
        self.schedule_leader_check();
    }

    /// Schedules the first run of each client, watcher and auth client, and of the examiner.
    fn start_clients(&mut self) {
        self.queue.push(0, SimEvent::ExaminerTimer);
        for client in 0..self.clients.len() + self.watchers.len() {
            let at = self.rng.below(200_000_000);
            self.queue.push(at, SimEvent::ClientTimer { client, timer_generation: 0 });
        }
        for offset in 0..self.auth_clients.len() {
            let client = self.clients.len() + self.watchers.len() + offset;
            self.queue.push(0, SimEvent::ClientTimer { client, timer_generation: 0 });
        }
    }

    fn run_to_completion(&mut self) {
        while self.violation.is_none() && self.phase != SimulationPhase::Finished {
            self.advance();
            if self.is_forked && self.phase != SimulationPhase::Faulty {
                self.phase = SimulationPhase::Finished;
                if let Err(message) = self.reconverge() {
                    self.report_violation_even_if_forked(message);
                }
            }
        }
    }

    /// Advances time to the next event and handles it.
    fn advance(&mut self) {
        let Some((at, event)) = self.queue.pop() else {
            return self.report_violation_even_if_forked(
                "the simulation is stuck: no event is scheduled".to_owned(),
            );
        };
        self.now = at;
        self.network.borrow_mut().now = at;
        self.handle_event(event);
        self.process_network_events();
        self.check_drill();
    }

    fn handle_event(&mut self, event: SimEvent) {
        match event {
            SimEvent::Network(network_event) => {
                self.steps += 1;
                self.trace.record_network_event(self.now, &network_event);
                self.network.borrow_mut().handle_event(network_event);
            }
            SimEvent::Iteration { host_id, iteration } => {
                let log_time_before = self.flapping_leader_log_time(host_id);
                self.run_iteration(host_id, iteration);
                self.check_log_time(host_id, log_time_before);
            }
            SimEvent::LogWorkDone { host_id, generation } => {
                self.on_log_work_done(host_id, generation)
            }
            SimEvent::FileWorkDone { host_id, generation } => {
                self.on_file_work_done(host_id, generation)
            }
            SimEvent::LineageWorkDone { host_id, generation } => {
                self.on_lineage_work_done(host_id, generation)
            }
            SimEvent::JobDone { host_id, generation } => self.on_job_done(host_id, generation),
            SimEvent::SlowJobDone { host_id, generation } => {
                self.on_slow_job_done(host_id, generation)
            }
            SimEvent::SnapshotJobDone { host_id, generation } => {
                self.on_snapshot_job_done(host_id, generation)
            }
            SimEvent::StartProcess { host_id } => self.start_process(host_id),
            SimEvent::Reprovision { host_id, member } => self.reprovision(host_id, member),
            SimEvent::ProcessStarted { host_id, generation } => {
                self.on_process_started(host_id, generation)
            }
            SimEvent::ClientTimer { client, timer_generation }
                if self.client_timer(client).generation == timer_generation =>
            {
                self.steps += 1;
                self.client_timer(client).deadline = None;
                self.run_client(client, None);
            }
            SimEvent::DispatcherTimer { index, timer_generation } => {
                self.on_dispatcher_timer(index, timer_generation)
            }
            SimEvent::GateTimer { index, timer_generation } => {
                self.on_gate_timer(index, timer_generation)
            }
            SimEvent::LoadTimer { index, timer_generation } => {
                self.on_load_timer(index, timer_generation)
            }
            SimEvent::ProgramTimer { index, timer_generation } => {
                self.on_program_timer(index, timer_generation)
            }
            SimEvent::ExaminerTimer => self.on_examiner_timer(),
            SimEvent::StartOverload => self.start_overload(),
            SimEvent::EndOverload => self.end_overload(),
            SimEvent::Fault => {
                self.inject_random_fault();
                self.schedule_next_fault();
            }
            SimEvent::FollowUpFault => self.inject_random_fault(),
            SimEvent::Drill => self.start_drill(),
            SimEvent::Outage(outage) => self.start_outage(outage),
            SimEvent::DisruptLeader => self.disrupt_leader(),
            SimEvent::BootstrapFault => self.inject_bootstrap_fault(),
            SimEvent::Upgrade { host_id } => self.upgrade(host_id),
            SimEvent::Kill { host_id, generation, crash_kind } => {
                self.on_scheduled_kill(host_id, generation, crash_kind)
            }
            SimEvent::RestoreLink { from, to } if self.phase == SimulationPhase::Faulty => {
                self.network.borrow_mut().set_link_cut(from, to, false);
            }
            SimEvent::ClientTimer { .. } | SimEvent::RestoreLink { .. } => {}
            SimEvent::CheckLeaders => self.check_leaders(),
            SimEvent::Heal => self.heal(),
            SimEvent::CheckRecovery => self.check_recovery(),
        }
    }

    /// Schedules the delivery of sent bytes, and wakes the owners of ready sockets, until the
    /// network is idle.
    fn process_network_events(&mut self) {
        loop {
            let mut network = self.network.borrow_mut();
            for (at, network_event) in network.scheduled_events.drain(..) {
                self.queue.push(at, SimEvent::Network(network_event));
            }
            if network.readiness_events.is_empty() {
                return;
            }
            let readiness_events = std::mem::take(&mut network.readiness_events);
            drop(network);
            for readiness in readiness_events {
                match readiness.owner {
                    SocketOwner::Host(host_id) => self.wake_host(host_id, readiness),
                    SocketOwner::Client(EXAMINER_INDEX) => {
                        self.wake_examiner(readiness.connection_id)
                    }
                    SocketOwner::Client(client) => {
                        self.run_client(client, Some(readiness.connection_id))
                    }
                    SocketOwner::Dispatcher(index) => self.run_dispatcher(index),
                    SocketOwner::Load(index) => {
                        self.wake_load_source(index, readiness.connection_id)
                    }
                    SocketOwner::Program(index) => {
                        self.run_program(index, Some(readiness.connection_id))
                    }
                    SocketOwner::Gate(index) => self.wake_gate(index, readiness.connection_id),
                }
            }
        }
    }

    /// Runs a client, because `ready_connection` is ready or, if that is `None`, because its timer
    /// fired. `client` is an index into the concatenation of `clients`, `watchers` and
    /// `auth_clients`.
    fn run_client(&mut self, client: usize, ready_connection: Option<usize>) {
        let (network, history, auth_history) =
            (&self.network, &mut self.history, &mut self.auth_history);
        let watcher_index = client.checked_sub(self.clients.len());
        let auth_index =
            watcher_index.and_then(|watcher_index| watcher_index.checked_sub(self.watchers.len()));
        match (auth_index, watcher_index, ready_connection) {
            (Some(index), _, Some(connection_id)) => {
                self.auth_clients[index].on_readiness(network, connection_id, auth_history)
            }
            (Some(index), _, None) => {
                self.auth_clients[index].handle_timeout(network, auth_history)
            }
            (_, Some(index), Some(connection_id)) => {
                self.watchers[index].on_readiness(network, connection_id)
            }
            (_, Some(index), None) => self.watchers[index].handle_timeout(network),
            (_, _, Some(connection_id)) => {
                self.clients[client].on_readiness(network, history, connection_id)
            }
            (_, _, None) => self.clients[client].handle_timeout(network, history),
        }
        self.schedule_client(client);
        self.dispatch_request(client);
        let violation = self.clients.iter_mut().find_map(|actor| actor.violation.take());
        if let Some(violation) =
            violation.or(self.watchers.iter_mut().find_map(|actor| actor.violation.take()))
        {
            self.report_violation(violation);
        }
    }

    fn client_timer(&mut self, client: usize) -> &mut Timer {
        let clients = self.clients.iter_mut().map(|actor| &mut actor.timer);
        let watchers = self.watchers.iter_mut().map(|actor| &mut actor.timer);
        let auth_clients = self.auth_clients.iter_mut().map(|actor| &mut actor.timer);
        clients.chain(watchers).chain(auth_clients).nth(client).expect("the client exists")
    }

    fn schedule_client(&mut self, client: usize) {
        if let Timer { deadline: Some(at), generation } = *self.client_timer(client) {
            self.queue.push(
                at.max(self.now),
                SimEvent::ClientTimer { client, timer_generation: generation },
            );
        }
    }

    fn operators(&mut self) -> impl Iterator<Item = &mut Operator> {
        self.clients.iter_mut().filter_map(|client| client.operator.as_mut())
    }

    /// Whether any entry after the bootstrap entry is committed.
    fn is_bootstrapped(&self) -> bool {
        self.checker.commit_index() > Index(1)
    }

    /// Returns the committed entries after the bootstrap entry, in order, if this simulation
    /// records them.
    fn committed_entries(&self) -> impl Iterator<Item = EntryRef<'_>> {
        let is_committed = |id: LogId| self.checker.committed_term(id.index) == Some(id.term);
        let entries = self
            .written_batches
            .iter()
            .flat_map(Batch::iter)
            .filter(|written| is_committed(written.id()));
        let by_index = BTreeMap::from_iter(entries.map(|entry| (entry.id().index, entry)));
        by_index.into_values().filter(|entry| entry.id().index > Index(1))
    }

    /// Reports the failure of a check that assumes a single committed log. It is ignored after a
    /// fork.
    fn report_violation(&mut self, message: String) {
        if !self.is_forked {
            self.report_violation_even_if_forked(message);
        }
    }

    fn report_violation_even_if_forked(&mut self, message: String) {
        if self.violation.is_none() {
            self.violation = Some(Violation { at: Duration::from_nanos(self.now), text: message });
        }
    }

    fn log_event(&mut self, host_id: Option<usize>, message: impl FnOnce() -> String) {
        self.trace.log_event(self.now, host_id, message);
    }

    fn into_report(mut self) -> RunReport {
        let commit_count = self.checker.commit_index().0;
        let response_count = self.clients.iter().map(|client| client.response_count).sum();
        // Drop the servers before the resources that they use.
        for host in &mut self.hosts {
            host.server = None;
        }
        let mut markers = recorder::take_markers();
        for host in &self.hosts {
            self.trace.mix(host.disk.trace_hash());
            for (marker, count) in host.disk.markers().0 {
                *markers.entry(("disk", marker.name())).or_default() += count;
            }
        }
        let counts = markers::all_markers()
            .map(|(marker, name)| (name, markers.get(&marker).copied().unwrap_or_default()));
        let markers: BTreeMap<&'static str, u64> = counts.filter(|(_, count)| *count > 0).collect();
        RunReport {
            seed: self.scenario.seed,
            trace_hash: self.trace.hash(),
            violation: self.violation,
            undecided_checks: self.undecided_checks,
            steps: self.steps,
            simulated_time: Duration::from_nanos(self.now),
            commit_count,
            response_count,
            markers,
            timeline: take_timeline(),
        }
    }

    fn is_running(&self, host_id: usize) -> bool {
        self.hosts[host_id].state == HostState::Running
    }
}
