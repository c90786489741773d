//! Simulated gates. They run the real code of `raft-gate` and reach the nodes over the simulated
//! network. Their clients ([`client`]) pass bytes to them directly, without a network.
//!
//! A gate does all its work in event loop iterations:
//!
//! 1. A socket event is only recorded ([`Simulation::wake_gate`]).
//! 2. [`Simulation::schedule_gate`] schedules an iteration shortly after the next deadline of the
//!    gate or a client.
//! 3. In the iteration ([`Simulation::on_gate_timer`]), the clients send, the gate runs, and its
//!    outputs are processed: it opens sockets to nodes, sends replies to clients, and closes client
//!    connections.
//!
//! The clients record their replies in one [`GateHistory`]. At the end of the simulation,
//! [`Simulation::check_gates`] compares it with the log and the final state. The [`full_store`]
//! test runs last.

mod cache;
mod client;
mod full_store;
mod load;
mod process;
mod resp;
mod sockets;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_client::{LeaderInfo, Options};
use raft_model::{Term, Time};
use raft_state::kv::State;

use self::cache::CachingClient;
use self::client::{ClientContext, RedisClient};
pub(super) use self::load::create_load_source;
use self::process::{GateOutput, GateProcess};
use self::sockets::UpstreamSockets;
use super::clients::auth::client_auth;
use super::clients::connection::{Timer, client_options};
use super::clients::leader_probe::SimLeaderProbe;
use super::event_queue::SimEvent;
use super::host::sim_io::SharedNetwork;
use super::invariants::CheckError;
use super::network::SocketOwner;
use super::random::Random;
use super::report::recorder;
use super::scenario::Scenario;
use super::{Simulation, SimulationPhase};
use crate::check::gates::{FinalState, GateHistory};

/// The number of gates in a simulation that has any.
const GATE_COUNT: usize = 2;

const CLIENTS_PER_GATE: usize = 5;

/// The bounds of a gate's `Timeout`, in milliseconds.
const GATE_TIMEOUT_RANGE_MS: (u64, u64) = (200, 4_000);

/// The minimum and maximum delay from an event to the iteration that handles it. Events in between
/// are handled in the same iteration.
const ITERATION_DELAY_NANOS: (u64, u64) = (10_000, 500_000);

/// A gate needs one iteration each to accept a client, to read its last bytes, and to see the end of
/// its input.
const CLEANUP_ITERATIONS: usize = 3;

/// The gates of a simulation, and the replies that their clients received.
pub(super) struct Gates {
    instances: Vec<SimGate>,
    history: GateHistory,
}

/// A gate with its sockets and its clients.
struct SimGate {
    /// The real code of `raft-gate`.
    process: GateProcess,
    /// Reports the leader to the gate when its current node is unresponsive.
    leader_probe: Arc<SimLeaderProbe>,
    sockets: UpstreamSockets,
    clients: Vec<RedisClient>,
    /// Only the first gate has a caching client, because its presence changes when the gate replies
    /// to writes.
    caching_client: Option<CachingClient>,
    /// The data that each connection of the full-store test has received.
    full_store_replies: BTreeMap<u64, String>,
    dial_count: u64,
    /// The highest leader term that the gate has seen. It is used only for the coverage marker that
    /// counts leader changes.
    leader_term: Term,
    rng: Random,
    /// Fires at the next scheduled iteration.
    timer: Timer,
}

impl Gates {
    pub(super) fn new(scenario: &Scenario) -> Gates {
        let count = if scenario.has_gates() { GATE_COUNT } else { 0 };
        let instances = (0..count).map(|gate_index| SimGate::new(scenario, gate_index)).collect();
        Gates { instances, history: GateHistory::default() }
    }

    /// Whether the cluster has served a client of each gate after this time.
    pub(super) fn all_served_after(&self, time: u64) -> bool {
        self.instances
            .iter()
            .all(|gate| gate.clients.iter().any(|client| client.last_served_at > time))
    }

    /// Describes why the simulation can't finish yet: a client is waiting for a reply or a message,
    /// or a gate for the cluster. Returns `None` if nothing is pending.
    pub(super) fn pending_work(&self) -> Option<String> {
        let mut clients = self.instances.iter().flat_map(|gate| &gate.clients);
        let pending = clients.find_map(|client| client.describe_pending(&self.history));
        let is_busy = self.instances.iter().any(SimGate::is_busy);
        pending.or_else(|| is_busy.then(|| "a gate still has a batch in flight".to_owned()))
    }
}

/// Starts a gate with this `Timeout`, and returns it with its leader probe.
fn start_gate(
    scenario: &Scenario,
    timeout: Duration,
    seed: u64,
) -> (GateProcess, Arc<SimLeaderProbe>) {
    let options = Options { timeout, ..client_options(scenario) };
    let leader_probe = Arc::new(SimLeaderProbe::default());
    let process = GateProcess::new((&options, &client_auth(scenario)), leader_probe.clone(), seed);
    (process, leader_probe)
}

impl SimGate {
    fn new(scenario: &Scenario, gate_index: usize) -> SimGate {
        let mut rng = Random::stream(scenario.seed, &format!("gate {gate_index}"));
        let timeout_ms = rng.log_uniform(GATE_TIMEOUT_RANGE_MS.0, GATE_TIMEOUT_RANGE_MS.1);
        let (mut process, leader_probe) =
            start_gate(scenario, Duration::from_millis(timeout_ms), rng.next_u64());
        SimGate {
            caching_client: (gate_index == 0).then(|| CachingClient::new(scenario, &mut process)),
            process,
            leader_probe,
            sockets: UpstreamSockets::new(SocketOwner::Gate(gate_index)),
            clients: (0..CLIENTS_PER_GATE)
                .map(|index| RedisClient::new(scenario, gate_index, index))
                .collect(),
            full_store_replies: BTreeMap::new(),
            dial_count: 0,
            leader_term: Term::ZERO,
            rng,
            timer: Timer::default(),
        }
    }

    fn is_busy(&self) -> bool {
        self.process.event_loop.has_batch_in_flight()
            || self.caching_client.as_ref().is_some_and(CachingClient::is_awaiting_reply)
    }

    /// Passes the current leader to the gate's leader probe.
    fn update_leader(&mut self, leader: Option<LeaderInfo>) {
        if let Some(term) =
            leader.as_ref().map(LeaderInfo::term).filter(|term| *term > self.leader_term)
        {
            self.leader_term = term;
            if self.clients.iter().any(RedisClient::is_subscribed) {
                recorder::mark("world", "a subscriber outlasts a leader");
            }
        }
        self.leader_probe.set_leader(leader);
    }

    /// Runs the clients whose deadlines have passed, and then one iteration of the gate.
    fn run_iteration(
        &mut self,
        network: &SharedNetwork,
        context: &mut ClientContext<'_>,
    ) -> Result<(), CheckError> {
        for client in &mut self.clients {
            client.tick(&mut self.process, context);
        }
        if let Some(client) = &mut self.caching_client {
            client.tick(&mut self.process, context);
        }
        for output in self.process.run_iteration(Time::from_nanos(context.now)) {
            match output {
                GateOutput::Dial(request) => {
                    self.dial_count += 1;
                    self.sockets.open(&mut self.process, network, request);
                }
                GateOutput::Send(client_connection_id, bytes) => {
                    if let Some(replies) = self.full_store_replies.get_mut(&client_connection_id) {
                        replies.push_str(&String::from_utf8_lossy(&bytes));
                    }
                    for client in &self.clients {
                        client.check_canceled_pop(client_connection_id, &bytes)?;
                    }
                    if let Some(client) = self.find_caching_client(client_connection_id) {
                        client.receive(&bytes, context)?;
                    }
                    let Some(client) = self.find_client(client_connection_id) else { continue };
                    client.receive(&bytes, context)?;
                }
                GateOutput::Close(client_connection_id) => {
                    if self.find_caching_client(client_connection_id).is_some() {
                        return Err("the caching client was disconnected".to_owned());
                    }
                    let Some(client) = self.find_client(client_connection_id) else { continue };
                    client.on_closed_by_gate(context)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the client with this connection to the gate, unless it has disconnected.
    fn find_client(&mut self, client_connection_id: u64) -> Option<&mut RedisClient> {
        self.clients.iter_mut().find(|client| client.has_connection(client_connection_id))
    }

    fn find_caching_client(&mut self, client_connection_id: u64) -> Option<&mut CachingClient> {
        self.caching_client.as_mut().filter(|client| client.connection_id == client_connection_id)
    }

    /// Returns the earliest deadline of the gate and its clients.
    fn deadline(&self) -> u64 {
        let client_deadlines = self.clients.iter().filter_map(RedisClient::deadline);
        let caching_deadline = self.caching_client.as_ref().and_then(|client| client.send_at);
        client_deadlines
            .chain(caching_deadline)
            .fold(self.process.next_deadline().as_nanos(), u64::min)
    }

    /// Disconnects all clients, and checks that the gate retains no state for them.
    fn check_for_leaks(&mut self, context: &mut ClientContext<'_>) -> Result<(), CheckError> {
        for mut client in self.clients.drain(..) {
            client.disconnect(&mut self.process, context);
        }
        if let Some(client) = self.caching_client.take() {
            self.process.on_hangup(client.connection_id);
        }
        // Further iterations let the gate clean up. Their outputs are dropped, since no client
        // remains.
        for _ in 0..CLEANUP_ITERATIONS {
            self.process.run_iteration(Time::from_nanos(context.now));
        }
        match self.process.event_loop.find_client_resource() {
            Some(leaked) => Err(format!("leaked {leaked} after all clients disconnected")),
            None => Ok(()),
        }
    }
}

impl Simulation {
    /// Schedules the first iteration of each gate.
    pub(super) fn start_gates(&mut self) {
        (0..self.gates.instances.len()).for_each(|gate_index| self.schedule_gate(gate_index));
    }

    /// Handles a readiness event on a gate's socket.
    pub(super) fn wake_gate(&mut self, gate_index: usize, connection_id: usize) {
        let gate = &mut self.gates.instances[gate_index];
        gate.sockets.on_readiness(&mut gate.process, connection_id);
        self.schedule_gate(gate_index);
    }

    /// Runs an iteration of a gate whose timer has fired, unless the timer has been reset since.
    pub(super) fn on_gate_timer(&mut self, gate_index: usize, timer_generation: u64) {
        if self.gates.instances[gate_index].timer.generation != timer_generation {
            return;
        }
        self.steps += 1;
        let leader = self.visible_leader();
        let Gates { instances, history } = &mut self.gates;
        let gate = &mut instances[gate_index];
        gate.timer.clear();
        gate.update_leader(leader);
        // In the draining phase, the simulation waits for all clients to finish.
        let is_draining = self.phase == SimulationPhase::Draining;
        let context = &mut ClientContext { now: self.now, is_draining, history };
        if let Err(message) = gate.run_iteration(&self.network, context) {
            self.report_violation(format!("gate {gate_index}: {message}"));
        }
        self.schedule_gate(gate_index);
    }

    /// Schedules the gate's next iteration, unless an earlier one is already scheduled.
    fn schedule_gate(&mut self, gate_index: usize) {
        let gate = &mut self.gates.instances[gate_index];
        let at = gate.deadline().max(self.now)
            + gate.rng.log_uniform(ITERATION_DELAY_NANOS.0, ITERATION_DELAY_NANOS.1);
        if let Some(timer_generation) = gate.timer.set_if_earlier(at) {
            self.queue.push(at, SimEvent::GateTimer { index: gate_index, timer_generation });
        }
    }

    /// Compares the replies that the gates' clients received with the log and the final state.
    pub(super) fn check_gates(&mut self, state: &State) -> Result<(), CheckError> {
        if self.gates.instances.is_empty() {
            return Ok(());
        }
        let final_state = FinalState::from_state_and_log(state, self.committed_entries())?;
        let Gates { instances, history } = &mut self.gates;
        history.check(&final_state).map_err(|message| format!("gates: {message}"))?;
        let context = &mut ClientContext { now: self.now, is_draining: true, history };
        for (gate_index, gate) in instances.iter_mut().enumerate() {
            gate.check_for_leaks(context)
                .map_err(|message| format!("gate {gate_index}: {message}"))?;
        }
        Ok(())
    }
}
