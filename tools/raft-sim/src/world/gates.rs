//! Simulated gates for Redis clients. They run the code of `raft-gate` and reach the nodes over the simulated
//! network. Their clients ([`client`]) hand them bytes directly, without a network.
//!
//! A gate does all its work in *turns*:
//!
//! 1. An event on one of its sockets is only noted ([`World::wake_gate`]).
//! 2. [`World::plan_gate`] schedules a turn for shortly after the gate or a client next has something to do.
//! 3. In the turn ([`World::gate_is_due`]) the clients send, the gate runs, and its outputs are carried out:
//!    it opens sockets to nodes, sends replies to clients, and closes their connections.
//!
//! The clients record their replies in one [`GateHistory`]. When the world ends, [`World::check_gates`] compares
//! that with the log and the final state. Then comes the trial of a [`full_store`].

mod cache;
mod client;
mod full_store;
mod resp;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_client::{Leader, Options};
use raft_gate::simulation::{Dial, Output, RedisGate};
use raft_model::{Term, Time};
use raft_state::kv::State;

use self::cache::CachingClient;
use self::client::{Context, RedisClient};
use super::invariants::Broken;
use super::line::{Alarm, dial, endpoints};
use super::lookout::FedLookout;
use super::network::Party;
use super::outside::{SharedNetwork, Stream};
use super::queue::Event;
use super::random::Random;
use super::scenario::Scenario;
use super::visitors::access;
use super::{Phase, World, journal};
use crate::check::gates::{Ending, GateHistory};

/// How many gates a world has, if it has any.
const GATES: usize = 2;

/// How many clients each gate has.
const CLIENTS: usize = 5;

/// The bounds of a gate's `Timeout`, in milliseconds.
const TIMEOUT_MS: (u64, u64) = (200, 4_000);

/// The bounds of the time from an event to the turn that handles it, in nanoseconds. What happens meanwhile
/// is handled in the same turn.
const TURN_DELAY: (u64, u64) = (10_000, 500_000);

/// The gates of a world, and what their clients were told.
pub(super) struct Gates {
    all: Vec<Gate>,
    history: GateHistory,
}

/// A gate with its sockets and its clients.
struct Gate {
    /// Its name in the simulated network, which wakes it for the events of its sockets.
    party: Party,
    /// The real code of `raft-gate`.
    process: RedisGate<Stream>,
    /// Tells the gate which node leads, if its own is silent.
    lookout: Arc<FedLookout>,
    /// The sockets to the nodes, by the gate's own number for each *upstream* connection. When the gate connects
    /// anew under such a number, the new socket replaces the old one here.
    sockets: BTreeMap<usize, Socket>,
    clients: Vec<RedisClient>,
    /// Only the first gate has one, since it changes when the gate answers writes.
    caching_client: Option<CachingClient>,
    /// What each connection of the trial with a full store has received.
    inboxes: BTreeMap<u64, String>,
    /// How many sockets it has asked for.
    dials: u64,
    /// The highest term of a leader that the gate has seen. It serves only to mark changes of leader.
    term: Term,
    random: Random,
    /// When the next turn is planned.
    alarm: Alarm,
}

/// A socket from a gate to a node.
struct Socket {
    /// Its number in the network.
    connection: usize,
    /// While it is connecting: the gate's request for it, and the socket itself. Afterwards the gate owns it.
    dialing: Option<(Dial, Stream)>,
}

impl Gates {
    pub(super) fn new(scenario: &Scenario) -> Gates {
        let count = if scenario.has_gates() { GATES } else { 0 };
        let all = (0..count).map(|number| Gate::new(scenario, number)).collect();
        Gates { all, history: GateHistory::default() }
    }

    /// Whether the cluster has served a client of each gate after this time.
    pub(super) fn are_served_after(&self, time: u64) -> bool {
        self.all.iter().all(|gate| gate.clients.iter().any(|client| client.served_at > time))
    }

    /// Describes why the world can't end yet: a client still waits for a reply or a message, or a gate for the
    /// cluster. `None` if nothing is open.
    pub(super) fn unfinished(&self) -> Option<String> {
        let mut clients = self.all.iter().flat_map(|gate| &gate.clients);
        let awaited = clients.find_map(|client| client.awaited(&self.history));
        let is_busy = self.all.iter().any(Gate::is_busy);
        awaited.or_else(|| is_busy.then(|| "a gate still has a batch under way".to_owned()))
    }
}

impl Gate {
    fn new(scenario: &Scenario, number: usize) -> Gate {
        let mut random = Random::stream(scenario.seed, &format!("gate {number}"));
        let options = Options {
            timeout: Duration::from_millis(random.spread(TIMEOUT_MS.0, TIMEOUT_MS.1)),
            cluster: Some("simulated".to_owned()),
            ..Options::new(endpoints(scenario))
        };
        let lookout = Arc::new(FedLookout::default());
        let mut process =
            RedisGate::new(&options, &access(scenario), lookout.clone(), random.next());
        Gate {
            party: Party::Gate(number),
            caching_client: (number == 0).then(|| CachingClient::new(scenario, &mut process)),
            process,
            lookout,
            sockets: BTreeMap::new(),
            clients: (0..CLIENTS).map(|index| RedisClient::new(scenario, number, index)).collect(),
            inboxes: BTreeMap::new(),
            dials: 0,
            term: Term::ZERO,
            random,
            alarm: Alarm::default(),
        }
    }

    fn is_busy(&self) -> bool {
        self.process.has_batch_under_way()
            || self.caching_client.as_ref().is_some_and(CachingClient::awaits_reply)
    }

    /// Feeds the present leader to the gate's lookout.
    fn see_leader(&mut self, leader: Option<Leader>) {
        if let Some(term) = leader.as_ref().map(Leader::term).filter(|term| *term > self.term) {
            self.term = term;
            if self.clients.iter().any(RedisClient::is_subscribed) {
                journal::mark("world", "a subscriber outlasts a leader");
            }
        }
        self.lookout.feed(leader);
    }

    /// Passes an event of the socket with this number in the network on to the gate.
    fn wake(&mut self, connection: usize) {
        let found = self.sockets.iter_mut().find(|(_, socket)| socket.connection == connection);
        // If the socket isn't found, a newer one has replaced it.
        let Some((upstream, socket)) = found else { return };
        let Some((asked, stream)) = socket.dialing.take() else {
            // The socket is connected, so the gate reads and writes it by itself.
            return self.process.ready(*upstream);
        };
        match stream.has_connected() {
            Ok(false) => socket.dialing = Some((asked, stream)),
            Ok(true) => self.process.dialed(&asked, Ok(stream)),
            Err(error) => self.process.dialed(&asked, Err(error)),
        }
    }

    /// Lets the clients act whose time has come, and gives the gate a turn.
    fn turn(&mut self, network: &SharedNetwork, context: &mut Context<'_>) -> Result<(), Broken> {
        for client in &mut self.clients {
            client.act(&mut self.process, context);
        }
        if let Some(client) = &mut self.caching_client {
            client.act(&mut self.process, context);
        }
        for output in self.process.turn(Time::from_nanos(context.now)) {
            match output {
                Output::Dial(asked) => self.open_socket(network, asked),
                Output::Send(connection, bytes) => {
                    if let Some(inbox) = self.inboxes.get_mut(&connection) {
                        inbox.push_str(&String::from_utf8_lossy(&bytes));
                    }
                    for client in &self.clients {
                        client.check_withdrawn(connection, &bytes)?;
                    }
                    if let Some(client) = self.caching_client_at(connection) {
                        client.receive(&bytes, context)?;
                    }
                    let Some(client) = self.client_at(connection) else { continue };
                    client.receive(&bytes, context)?;
                }
                Output::Close(connection) => {
                    if self.caching_client_at(connection).is_some() {
                        return Err("it disconnects a client with a cache".to_owned());
                    }
                    let Some(client) = self.client_at(connection) else { continue };
                    client.closed_by_gate(context)?;
                }
            }
        }
        Ok(())
    }

    /// The client whose connection to the gate has this number, unless it has left.
    fn client_at(&mut self, connection: u64) -> Option<&mut RedisClient> {
        self.clients.iter_mut().find(|client| client.has_connection(connection))
    }

    fn caching_client_at(&mut self, connection: u64) -> Option<&mut CachingClient> {
        self.caching_client.as_mut().filter(|client| client.connection == connection)
    }

    /// Begins to connect a socket that the gate has asked for. [`Gate::wake`] later hands it over.
    fn open_socket(&mut self, network: &SharedNetwork, asked: Dial) {
        self.dials += 1;
        let upstream = asked.upstream;
        match dial(network, self.party, &asked.address) {
            Ok(stream) => {
                let socket =
                    Socket { connection: stream.connection, dialing: Some((asked, stream)) };
                self.sockets.insert(upstream, socket);
            }
            Err(error) => self.process.dialed(&asked, Err(error)),
        }
    }

    /// When the gate or one of its clients has something to do.
    fn deadline(&self) -> Option<u64> {
        let clients = self.clients.iter().filter_map(RedisClient::deadline);
        let caching = self.caching_client.as_ref().and_then(|client| client.send_at);
        clients.chain(caching).chain(self.process.deadline().map(Time::as_nanos)).min()
    }

    /// Lets all clients leave, and checks that the gate keeps nothing of them.
    fn check_for_leaks(&mut self, context: &mut Context<'_>) -> Result<(), Broken> {
        for mut client in self.clients.drain(..) {
            client.leave(&mut self.process, context);
        }
        if let Some(client) = self.caching_client.take() {
            self.process.hang_up(client.connection);
        }
        // One more turn lets the gate clean up. Its outputs are dropped, since no client is left.
        self.process.turn(Time::from_nanos(context.now));
        match self.process.kept_for_clients() {
            Some(what) => Err(format!("it keeps {what} after all its clients have left")),
            None => Ok(()),
        }
    }
}

impl World {
    /// Schedules the first turn of each gate.
    pub(super) fn start_gates(&mut self) {
        (0..self.gates.all.len()).for_each(|number| self.plan_gate(number));
    }

    /// Something has happened to a socket of a gate.
    pub(super) fn wake_gate(&mut self, number: usize, connection: usize) {
        self.gates.all[number].wake(connection);
        self.plan_gate(number);
    }

    /// Gives a gate its turn when its alarm goes off. An alarm that was replaced meanwhile is ignored.
    pub(super) fn gate_is_due(&mut self, number: usize, alarm: u64) {
        if self.gates.all[number].alarm.number != alarm {
            return;
        }
        self.steps += 1;
        let leader = self.visible_leader();
        let Gates { all, history } = &mut self.gates;
        let gate = &mut all[number];
        gate.alarm.clear();
        gate.see_leader(leader);
        // In the quiet phase, the world waits for all clients to finish.
        let is_ending = self.phase == Phase::Quiet;
        let context = &mut Context { now: self.now, is_ending, history };
        if let Err(text) = gate.turn(&self.network, context) {
            self.found(format!("gate {number}: {text}"));
        }
        self.plan_gate(number);
    }

    /// Schedules the gate's next turn, unless an earlier one is planned.
    fn plan_gate(&mut self, number: usize) {
        let gate = &mut self.gates.all[number];
        let Some(deadline) = gate.deadline() else { return };
        let at = deadline.max(self.now) + gate.random.spread(TURN_DELAY.0, TURN_DELAY.1);
        if let Some(alarm) = gate.alarm.advance_to(at) {
            self.queue.push(at, Event::Gate { number, alarm });
        }
    }

    /// Compares the replies of the gates' clients with the log, and with the state that all nodes end with.
    pub(super) fn check_gates(&mut self, state: &State) -> Result<(), Broken> {
        if self.gates.all.is_empty() {
            return Ok(());
        }
        let ending = Ending::of(state, self.committed_entries())?;
        let Gates { all, history } = &mut self.gates;
        history.check(&ending).map_err(|text| format!("gates: {text}"))?;
        let context = &mut Context { now: self.now, is_ending: true, history };
        for (number, gate) in all.iter_mut().enumerate() {
            gate.check_for_leaks(context).map_err(|text| format!("gate {number}: {text}"))?;
        }
        Ok(())
    }
}
