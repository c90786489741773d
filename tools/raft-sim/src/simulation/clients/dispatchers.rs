//! Clients that share the client library's `Dispatcher`, as the tasks of a program share an
//! `AsyncClient`. Their requests are in flight together, on one connection.
//!
//! A dispatcher has neither sockets nor a clock, so this module provides its event loop:
//!
//! 1. A client prepares a [`Submission`], which [`Simulation::dispatch_request`] passes to the
//!    dispatcher.
//! 2. [`Simulation::run_dispatcher`] runs the dispatcher after each submission, on each socket
//!    event, and when its timer fires. The dispatcher finds the leader and retries by itself.
//! 3. When a request completes, `run_dispatcher` returns the result to the client.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use raft_client::{
    ClientAuth, ClientRequest, DialRequest, Dispatcher, Endpoint, HandshakeOptions, LeaderInfo,
    Options,
};
use raft_model::{StartNumber, Time};

use super::auth::client_auth;
use super::connection::{Timer, client_options, dial};
use super::leader_probe::SimLeaderProbe;
use crate::simulation::Simulation;
use crate::simulation::event_queue::SimEvent;
use crate::simulation::host::sim_io::{SharedNetwork, SimStream};
use crate::simulation::network::SocketOwner;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::scenario::{Fault, Scenario};

/// The number of dispatchers in a simulation that has any.
const DISPATCHER_COUNT: usize = 2;

/// The share of clients that use a dispatcher, in permille.
const SHARING_PERMILLE: u64 = 750;

/// A request that a client submits to its dispatcher.
#[derive(Debug)]
pub(crate) struct Submission {
    pub(super) dispatcher_index: usize,
    pub(crate) request: ClientRequest,
    pub(crate) timeout: Duration,
    /// The node to try first, instead of the one used last.
    pub(super) preferred_endpoint: Option<Endpoint>,
}

/// A dispatcher and the state of its event loop.
pub(crate) struct SharedDispatcher<T = usize> {
    /// The dispatcher's identity in the simulated network, which wakes it on socket events.
    socket_owner: SocketOwner,
    /// The dispatcher returns each result with the tag of its request, which by default is the
    /// index of the client.
    pub(crate) dispatcher: Dispatcher<SimStream, T>,
    /// Reports the leader to the dispatcher when its current node is unresponsive.
    leader_probe: Arc<SimLeaderProbe>,
    /// The socket that is connecting. Once connected, it is handed to the dispatcher.
    dialing_stream: Option<SimStream>,
    /// The id of the latest connection.
    connection_id: Option<usize>,
    /// The number of requests in flight. It is used only for the coverage marker that counts
    /// overlapping requests.
    in_flight_count: usize,
    /// Fires at or before the dispatcher's next deadline.
    timer: Timer,
}

/// Returns the index of the dispatcher that this client uses, if any.
pub(super) fn dispatcher_for_client(scenario: &Scenario, client_index: usize) -> Option<usize> {
    let mut rng = Random::stream(scenario.seed, &format!("dispatcher of client {client_index}"));
    let uses_dispatcher = scenario.has_fault(Fault::Dispatchers) && rng.permille(SHARING_PERMILLE);
    uses_dispatcher.then(|| rng.below(DISPATCHER_COUNT as u64) as usize)
}

impl SharedDispatcher {
    pub(crate) fn create_all(scenario: &Scenario) -> Vec<SharedDispatcher> {
        let count = if scenario.has_fault(Fault::Dispatchers) { DISPATCHER_COUNT } else { 0 };
        let create = |index| {
            let mut rng = Random::stream(scenario.seed, &format!("dispatcher {index}"));
            SharedDispatcher::new(scenario, SocketOwner::Dispatcher(index), &mut rng)
        };
        (0..count).map(create).collect()
    }

    pub(crate) fn new(
        scenario: &Scenario,
        socket_owner: SocketOwner,
        rng: &mut Random,
    ) -> SharedDispatcher {
        let options = client_options(scenario);
        SharedDispatcher::with_auth(options, socket_owner, &client_auth(scenario), rng)
    }
}

impl<T> SharedDispatcher<T> {
    pub(crate) fn with_auth(
        options: Options,
        socket_owner: SocketOwner,
        auth: &ClientAuth,
        rng: &mut Random,
    ) -> SharedDispatcher<T> {
        let handshake =
            HandshakeOptions::new(options.cluster.as_deref(), StartNumber(rng.next_u64()));
        let handshake = handshake.with_auth(auth);
        let leader_probe = Arc::new(SimLeaderProbe::default());
        let dispatcher =
            Dispatcher::with_probe(options, handshake, rng.next_u64(), Some(leader_probe.clone()));
        SharedDispatcher {
            socket_owner,
            dispatcher,
            leader_probe,
            dialing_stream: None,
            connection_id: None,
            in_flight_count: 0,
            timer: Timer::default(),
        }
    }

    /// Reads responses, handles timeouts and sends requests.
    pub(crate) fn run_iteration(
        &mut self,
        network: &SharedNetwork,
        leader: Option<LeaderInfo>,
        now: u64,
    ) {
        let now = Time::from_nanos(now);
        self.prepare(leader);
        self.dispatcher.read();
        self.dispatcher.handle_timeout(now);
        // `send` returns an endpoint when the dispatcher needs a connection to it.
        while let Some(target) = self.dispatcher.send(now) {
            self.start_dialing(network, &target);
        }
    }

    pub(crate) fn start_dialing(&mut self, network: &SharedNetwork, target: &DialRequest) {
        // A request for a new connection means that the dispatcher has abandoned the one being
        // dialed.
        self.dialing_stream = None;
        match dial(network, self.socket_owner, &target.address) {
            Ok(stream) => {
                self.connection_id = Some(stream.connection_id);
                self.dialing_stream = Some(stream);
            }
            Err(error) => self.dispatcher.on_dialed(Err(error)),
        }
    }

    pub(crate) fn has_dialed(&self, connection_id: usize) -> bool {
        self.connection_id == Some(connection_id)
    }

    /// Tells the probe the leader, and passes the socket or the error to the dispatcher once the
    /// connection attempt has finished.
    pub(crate) fn prepare(&mut self, leader: Option<LeaderInfo>) {
        self.leader_probe.set_leader(leader);
        let Some(stream) = self.dialing_stream.take() else { return };
        match stream.has_connected() {
            Ok(false) => self.dialing_stream = Some(stream),
            // The peer poses as localhost, since without TLS the client sends its token only there.
            Ok(true) => self.dispatcher.on_dialed(Ok((stream, Ipv4Addr::LOCALHOST.into()))),
            Err(error) => self.dispatcher.on_dialed(Err(error)),
        }
    }
}

impl Simulation {
    /// Passes a client's pending submission, if any, to its dispatcher.
    pub(crate) fn dispatch_request(&mut self, client: usize) {
        let submission = self.clients.get_mut(client).and_then(|client| client.submission.take());
        let Some(Submission { dispatcher_index: index, request, timeout, preferred_endpoint }) =
            submission
        else {
            return;
        };
        let shared = &mut self.dispatchers[index];
        if let Some(endpoint) = preferred_endpoint {
            shared.dispatcher.prefer_endpoint(&endpoint);
        }
        shared.dispatcher.submit(request, client, Time::from_nanos(self.now), timeout);
        shared.in_flight_count += 1;
        if shared.in_flight_count > 1 {
            recorder::mark("world", "requests share a dispatcher");
        }
        self.run_dispatcher(index);
    }

    /// Runs a dispatcher whose timer has fired, unless the timer has been reset since.
    pub(crate) fn on_dispatcher_timer(&mut self, index: usize, timer_generation: u64) {
        if self.dispatchers[index].timer.generation == timer_generation {
            self.steps += 1;
            self.dispatchers[index].timer.clear();
            self.run_dispatcher(index);
        }
    }

    /// Runs one iteration of a dispatcher, and delivers the results to its clients.
    pub(crate) fn run_dispatcher(&mut self, index: usize) {
        let leader = self.visible_leader();
        self.dispatchers[index].run_iteration(&self.network, leader, self.now);
        while let Some((client, result)) = self.dispatchers[index].dispatcher.take_completed() {
            let shared = &mut self.dispatchers[index];
            shared.in_flight_count -= 1;
            let node = shared.dispatcher.endpoint().node;
            self.clients[client].on_dispatch_result(self.now, &mut self.history, node, result);
            self.schedule_client(client);
            if let Some(violation) = self.clients[client].violation.take() {
                self.report_violation(violation);
            }
        }
        self.schedule_dispatcher(index);
    }

    /// Schedules the next run of a dispatcher at its deadline.
    fn schedule_dispatcher(&mut self, index: usize) {
        let shared = &mut self.dispatchers[index];
        let Some(deadline) = shared.dispatcher.next_deadline() else { return };
        let at = deadline.as_nanos().max(self.now);
        if let Some(timer_generation) = shared.timer.set_if_earlier(at) {
            self.queue.push(at, SimEvent::DispatcherTimer { index, timer_generation });
        }
    }
}
