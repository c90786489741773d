//! Simulated gates for Redis clients. They run the code of `raft-gate` and reach the nodes over the simulated
//! network. Their clients ([`client`]) hand them bytes directly, without a network.
//!
//! A gate does all its work in *turns*:
//!
//! 1. An event on one of its sockets is only noted ([`Simulation::wake_gate`]).
//! 2. [`Simulation::schedule_gate`] schedules a turn for shortly after the gate or a client next has something to do.
//! 3. In the turn ([`Simulation::on_gate_timer`]) the clients send, the gate runs, and its outputs are carried out:
//!    it opens sockets to nodes, sends replies to clients, and closes their connections.
//!
//! The clients record their replies in one [`GateHistory`]. When the world ends, [`Simulation::check_gates`] compares
//! that with the log and the final state. Then comes the trial of a [`full_store`].

mod cache;
mod client;
mod full_store;
mod resp;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_client::{LeaderInfo, Options};
use raft_gate::simulation::{DialRequest, GateOutput, RedisGate};
use raft_model::{Term, Time};
use raft_state::kv::State;

use self::cache::CachingClient;
use self::client::{ClientContext, RedisClient};
use super::auth_clients::client_auth;
use super::client_connection::{Timer, dial, endpoints};
use super::event_queue::SimEvent;
use super::invariants::CheckError;
use super::leader_probe::SimLeaderProbe;
use super::network::SocketOwner;
use super::random::Random;
use super::scenario::Scenario;
use super::sim_io::{SharedNetwork, SimStream};
use super::{Simulation, SimulationPhase, recorder};
use crate::check::gates::{FinalState, GateHistory};

/// How many gates a world has, if it has any.
const GATE_COUNT: usize = 2;

/// How many clients each gate has.
const CLIENTS_PER_GATE: usize = 5;

/// The bounds of a gate's `Timeout`, in milliseconds.
const TIMEOUT_MS: (u64, u64) = (200, 4_000);

/// The bounds of the time from an event to the turn that handles it, in nanoseconds. What happens meanwhile
/// is handled in the same turn.
const ITERATION_DELAY_NANOS: (u64, u64) = (10_000, 500_000);

/// The gates of a world, and what their clients were told.
pub(super) struct Gates {
    instances: Vec<SimGate>,
    history: GateHistory,
}

/// A gate with its sockets and its clients.
struct SimGate {
    /// Its name in the simulated network, which wakes it for the events of its sockets.
    socket_owner: SocketOwner,
    /// The real code of `raft-gate`.
    process: RedisGate<SimStream>,
    /// Tells the gate which node leads, if its own is silent.
    leader_probe: Arc<SimLeaderProbe>,
    /// The sockets to the nodes, by the gate's own number for each *upstream* connection. When the gate connects
    /// anew under such a number, the new socket replaces the old one here.
    sockets: BTreeMap<usize, UpstreamSocket>,
    clients: Vec<RedisClient>,
    /// Only the first gate has one, since it changes when the gate answers writes.
    caching_client: Option<CachingClient>,
    /// What each connection of the trial with a full store has received.
    inboxes: BTreeMap<u64, String>,
    /// How many sockets it has asked for.
    dial_count: u64,
    /// The highest term of a leader that the gate has seen. It serves only to mark changes of leader.
    leader_term: Term,
    rng: Random,
    /// When the next turn is planned.
    timer: Timer,
}

/// A socket from a gate to a node.
struct UpstreamSocket {
    /// Its number in the network.
    connection_id: usize,
    /// While it is connecting: the gate's request for it, and the socket itself. Afterwards the gate owns it.
    dialing: Option<(DialRequest, SimStream)>,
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

    /// Describes why the world can't end yet: a client still waits for a reply or a message, or a gate for the
    /// cluster. `None` if nothing is open.
    pub(super) fn pending_work(&self) -> Option<String> {
        let mut clients = self.instances.iter().flat_map(|gate| &gate.clients);
        let pending = clients.find_map(|client| client.describe_pending(&self.history));
        let is_busy = self.instances.iter().any(SimGate::is_busy);
        pending.or_else(|| is_busy.then(|| "a gate still has a batch under way".to_owned()))
    }
}

impl SimGate {
    fn new(scenario: &Scenario, gate_index: usize) -> SimGate {
        let mut rng = Random::stream(scenario.seed, &format!("gate {gate_index}"));
        let options = Options {
            timeout: Duration::from_millis(rng.log_uniform(TIMEOUT_MS.0, TIMEOUT_MS.1)),
            cluster: Some("simulated".to_owned()),
            ..Options::new(endpoints(scenario))
        };
        let leader_probe = Arc::new(SimLeaderProbe::default());
        let mut process =
            RedisGate::new(&options, &client_auth(scenario), leader_probe.clone(), rng.next_u64());
        SimGate {
            socket_owner: SocketOwner::Gate(gate_index),
            caching_client: (gate_index == 0).then(|| CachingClient::new(scenario, &mut process)),
            process,
            leader_probe,
            sockets: BTreeMap::new(),
            clients: (0..CLIENTS_PER_GATE)
                .map(|index| RedisClient::new(scenario, gate_index, index))
                .collect(),
            inboxes: BTreeMap::new(),
            dial_count: 0,
            leader_term: Term::ZERO,
            rng,
            timer: Timer::default(),
        }
    }

    fn is_busy(&self) -> bool {
        self.process.has_batch_in_flight()
            || self.caching_client.as_ref().is_some_and(CachingClient::is_awaiting_reply)
    }

    /// Feeds the present leader to the gate's lookout.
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

    /// Passes an event of the socket with this number in the network on to the gate.
    fn on_readiness(&mut self, connection: usize) {
        let entry = self.sockets.iter_mut().find(|(_, socket)| socket.connection_id == connection);
        // If the socket isn't found, a newer one has replaced it.
        let Some((upstream, socket)) = entry else { return };
        let Some((request, stream)) = socket.dialing.take() else {
            // The socket is connected, so the gate reads and writes it by itself.
            return self.process.on_ready(*upstream);
        };
        match stream.has_connected() {
            Ok(false) => socket.dialing = Some((request, stream)),
            Ok(true) => self.process.on_dial_result(&request, Ok(stream)),
            Err(error) => self.process.on_dial_result(&request, Err(error)),
        }
    }

    /// Lets the clients act whose time has come, and gives the gate a turn.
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
                GateOutput::Dial(request) => self.open_socket(network, request),
                GateOutput::Send(connection, bytes) => {
                    if let Some(inbox) = self.inboxes.get_mut(&connection) {
                        inbox.push_str(&String::from_utf8_lossy(&bytes));
                    }
                    for client in &self.clients {
                        client.check_canceled_pop(connection, &bytes)?;
                    }
                    if let Some(client) = self.find_caching_client(connection) {
                        client.receive(&bytes, context)?;
                    }
                    let Some(client) = self.find_client(connection) else { continue };
                    client.receive(&bytes, context)?;
                }
                GateOutput::Close(connection) => {
                    if self.find_caching_client(connection).is_some() {
                        return Err("it disconnects a client with a cache".to_owned());
                    }
                    let Some(client) = self.find_client(connection) else { continue };
                    client.on_closed_by_gate(context)?;
                }
            }
        }
        Ok(())
    }

    /// The client whose connection to the gate has this number, unless it has left.
    fn find_client(&mut self, connection: u64) -> Option<&mut RedisClient> {
        self.clients.iter_mut().find(|client| client.has_connection(connection))
    }

    fn find_caching_client(&mut self, connection: u64) -> Option<&mut CachingClient> {
        self.caching_client.as_mut().filter(|client| client.connection_id == connection)
    }

    /// Begins to connect a socket that the gate has asked for. [`SimGate::on_readiness`] later hands it over.
    fn open_socket(&mut self, network: &SharedNetwork, request: DialRequest) {
        self.dial_count += 1;
        let upstream = request.upstream;
        match dial(network, self.socket_owner, &request.address) {
            Ok(stream) => {
                let socket = UpstreamSocket {
                    connection_id: stream.connection_id,
                    dialing: Some((request, stream)),
                };
                self.sockets.insert(upstream, socket);
            }
            Err(error) => self.process.on_dial_result(&request, Err(error)),
        }
    }

    /// When the gate or one of its clients has something to do.
    fn deadline(&self) -> Option<u64> {
        let clients = self.clients.iter().filter_map(RedisClient::deadline);
        let caching_deadline = self.caching_client.as_ref().and_then(|client| client.send_at);
        clients
            .chain(caching_deadline)
            .chain(self.process.next_deadline().map(Time::as_nanos))
            .min()
    }

    /// Lets all clients leave, and checks that the gate keeps nothing of them.
    fn check_for_leaks(&mut self, context: &mut ClientContext<'_>) -> Result<(), CheckError> {
        for mut client in self.clients.drain(..) {
            client.disconnect(&mut self.process, context);
        }
        if let Some(client) = self.caching_client.take() {
            self.process.on_hangup(client.connection_id);
        }
        // One more turn lets the gate clean up. Its outputs are dropped, since no client is left.
        self.process.run_iteration(Time::from_nanos(context.now));
        match self.process.find_client_resource() {
            Some(leaked) => Err(format!("it keeps {leaked} after all its clients have left")),
            None => Ok(()),
        }
    }
}

impl Simulation {
    /// Schedules the first turn of each gate.
    pub(super) fn start_gates(&mut self) {
        (0..self.gates.instances.len()).for_each(|gate_index| self.schedule_gate(gate_index));
    }

    /// Something has happened to a socket of a gate.
    pub(super) fn wake_gate(&mut self, gate_index: usize, connection: usize) {
        self.gates.instances[gate_index].on_readiness(connection);
        self.schedule_gate(gate_index);
    }

    /// Gives a gate its turn when its alarm goes off. An alarm that was replaced meanwhile is ignored.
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
        // In the quiet phase, the world waits for all clients to finish.
        let is_draining = self.phase == SimulationPhase::Draining;
        let context = &mut ClientContext { now: self.now, is_draining, history };
        if let Err(message) = gate.run_iteration(&self.network, context) {
            self.report_violation(format!("gate {gate_index}: {message}"));
        }
        self.schedule_gate(gate_index);
    }

    /// Schedules the gate's next turn, unless an earlier one is planned.
    fn schedule_gate(&mut self, gate_index: usize) {
        let gate = &mut self.gates.instances[gate_index];
        let Some(deadline) = gate.deadline() else { return };
        let at = deadline.max(self.now)
            + gate.rng.log_uniform(ITERATION_DELAY_NANOS.0, ITERATION_DELAY_NANOS.1);
        if let Some(timer_generation) = gate.timer.set_if_earlier(at) {
            self.queue.push(at, SimEvent::GateTimer { index: gate_index, timer_generation });
        }
    }

    /// Compares the replies of the gates' clients with the log, and with the state that all nodes end with.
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
