//! Simulated clients. Each has at most one request in flight, and records its requests and
//! responses. A client runs the real logic of the client library, either with a `Call` (one request
//! and its retries) on its own connection, or through a `Dispatcher` that it shares with other
//! clients. The submodules generate the requests. Times are in simulated nanoseconds, except that
//! the history uses microseconds.

pub(super) mod auth;
pub(super) mod connection;
mod custom_machine;
pub(super) mod dispatchers;
mod election;
#[cfg(feature = "store")]
mod etcd;
pub(super) mod examiner;
mod expiry;
pub(super) mod leader_probe;
#[cfg(feature = "store")]
mod list_wait;
pub(super) mod operator;
mod outcomes;
mod payments;
#[cfg(feature = "store")]
mod redis;
mod session_race;
pub(super) mod watcher;
#[cfg(feature = "store")]
mod worker;
mod workload;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use raft_client::{
    Call, CallAction, CallEvent, ClientError, ClientRequest, Endpoint, HandshakeOptions,
    LeaderFinder, Options, RejectionReason, Sequencer, Session,
};
use raft_model::{Index, LogTime, NodeId, StartNumber, Time};
use raft_state::kv::Response;
use raft_wire::ReplyBody;

use self::auth::client_auth;
use self::connection::{ClientConnection, ConnectionEvent, Timer, endpoints, unreachable_event};
use self::dispatchers::{Submission, dispatcher_for_client};
use self::election::ElectionWorkload;
use self::expiry::ExpiryWorkload;
#[cfg(feature = "store")]
use self::list_wait::ListWait;
use self::operator::Operator;
use self::outcomes::OutcomeWorkload;
#[cfg(feature = "store")]
pub(super) use self::redis::record_final_state;
use self::session_race::SessionRaceWorkload;
#[cfg(feature = "store")]
use self::worker::{Worker, WorkerOp};
use super::custom_machine::CustomWorkload;
use super::host::sim_io::SharedNetwork;
use super::random::Random;
use super::report::recorder;
use super::scenario::{Fault, Scenario};
use crate::check::{self, History};
use crate::simulation::network::SocketOwner;

/// The purpose of a client's call.
#[derive(Debug)]
enum CallPurpose {
    /// Query the log time at which a session may start.
    OpenSession,
    /// A call that is recorded in the history for the linearizability check.
    Recorded(check::CallId),
    /// A payment (see `payments.rs`), with the start time of its call in microseconds.
    Payment { id: u64, started_us: u64 },
    /// Write or read the key that expires.
    Expiry,
    /// Acquire the leader key, or read who holds it.
    Election,
    /// Read or open the session for which clients compete.
    SessionRace,
    /// Query the outcome of another client's request.
    QueryOutcome,
    /// A command or query for a custom state machine. `min_index` is the last entry that had been
    /// reported to any client.
    CustomMachine { query: Option<Vec<u8>>, min_index: Index },
    /// A worker's request. The response must reflect at least the entry `min_index`.
    #[cfg(feature = "store")]
    Worker { op: WorkerOp, min_index: Index },
    /// Transfer leadership.
    TransferLeadership,
    /// Read or change the membership.
    Membership,
}

/// What a call is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CallState {
    Connecting,
    AwaitingResponse,
    BackingOff,
}

/// A client's handle to a shared dispatcher.
#[derive(Debug)]
struct DispatcherHandle {
    /// The index of the dispatcher.
    index: usize,
    /// The purpose of the request that the dispatcher is processing.
    purpose: Option<CallPurpose>,
    /// The node that the dispatcher was using when the last request finished.
    last_node: Option<NodeId>,
}

pub(crate) struct SimClient {
    index: usize,
    options: Options,
    finder: LeaderFinder,
    sequencer: Sequencer,
    /// The name of the current session, and the log time at which it was opened.
    session: Option<(Vec<u8>, LogTime)>,
    session_count: u64,
    /// The sequence number of the next write.
    next_seq: u64,
    uses_sessions: bool,
    /// The share of calls that are payments, in permille.
    payment_permille: u64,
    payment_rng: Random,
    expiry: ExpiryWorkload,
    election: ElectionWorkload,
    outcomes: OutcomeWorkload,
    session_race: SessionRaceWorkload,
    /// The share of reads that go to a random node instead of the leader, in permille.
    random_node_permille: u64,
    call: Option<(Call, CallPurpose, CallState)>,
    /// If set, the client has no `Call` and no connection of its own.
    dispatcher: Option<DispatcherHandle>,
    /// The request that the simulation has yet to pass to the dispatcher.
    pub(super) submission: Option<Submission>,
    /// When the current request started. `None` if an earlier call may already have created its
    /// entry.
    call_started_at: Option<u64>,
    connection: Option<ClientConnection>,
    request_id: u64,
    handshake: HandshakeOptions,
    rng: Random,
    value_count: u64,
    key_count: u64,
    value_bytes: u64,
    /// The mean delay between two calls.
    think_nanos: u64,
    pub(super) transfers_leadership: bool,
    /// All nodes that exist.
    node_ids: Vec<NodeId>,
    /// Set if the client also requests membership changes.
    pub(super) operator: Option<Operator>,
    /// The workload for a custom state machine. If set, the client sends no requests to the
    /// key-value store.
    pub(super) custom_workload: Option<Rc<RefCell<CustomWorkload>>>,
    /// If set, the client sends only the worker's Redis or etcd requests to the store.
    #[cfg(feature = "store")]
    worker: Option<Worker>,
    #[cfg(feature = "store")]
    list_wait: Option<ListWait>,
    pub(super) timer: Timer,
    /// Whether the client has stopped starting new calls.
    pub(crate) is_done: bool,
    /// The number of calls in the history that received a response.
    pub(crate) response_count: u64,
    /// When the client last received a response to any request.
    pub(crate) last_response_at: u64,
    /// The violation that the client has found in a response, if any.
    pub(crate) violation: Option<String>,
}

impl SimClient {
    pub(crate) fn new(scenario: &Scenario, index: usize) -> SimClient {
        let mut rng = Random::stream(scenario.seed, &format!("client {index}"));
        let mut payment_rng = Random::stream(scenario.seed, &format!("payments of {index}"));
        let host_count = scenario.initial_nodes + scenario.spare_nodes;
        let endpoints = endpoints(scenario);
        let timeout = Duration::from_millis(rng.log_uniform(500, 10_000));
        let options = Options { timeout, ..Options::new(endpoints.clone()) };
        let outcomes = OutcomeWorkload::new(scenario, index);
        // A client that rarely sends requests has a stale view of the leader.
        let think_factor = if rng.permille(300) { rng.between(2, 20) } else { 1 };
        // An older client uses a different handshake, and a Redis worker receives notifications on
        // its connection (see `list_wait.rs`), so neither can share a dispatcher.
        let redis_workers = scenario.client_count
            ..scenario.client_count + scenario.worker_count_for(Fault::Executions);
        let may_share = !outcomes.is_old_client && !redis_workers.contains(&index);
        let dispatcher = dispatcher_for_client(scenario, index).filter(|_| may_share);
        SimClient {
            index,
            options,
            finder: LeaderFinder::new(endpoints, false, rng.next_u64()),
            sequencer: Sequencer::default(),
            session: None,
            session_count: 0,
            next_seq: 0,
            uses_sessions: rng.permille(750),
            random_node_permille: if rng.permille(500) { rng.between(100, 900) } else { 0 },
            payment_permille: if payment_rng.permille(400) && !outcomes.is_old_client {
                payment_rng.between(20, 300)
            } else {
                0
            },
            payment_rng,
            expiry: ExpiryWorkload::new(scenario, index),
            election: ElectionWorkload::new(scenario, index, outcomes.is_old_client),
            session_race: SessionRaceWorkload::new(scenario, index, outcomes.is_old_client),
            call: None,
            dispatcher: dispatcher.map(|id| DispatcherHandle {
                index: id,
                purpose: None,
                last_node: None,
            }),
            submission: None,
            call_started_at: None,
            connection: None,
            request_id: 0,
            handshake: outcomes
                .handshake_options(scenario, StartNumber(rng.next_u64()))
                .with_auth(&client_auth(scenario)),
            value_count: 0,
            key_count: scenario.key_count,
            value_bytes: scenario.value_bytes,
            think_nanos: scenario.think_nanos * think_factor,
            transfers_leadership: index == 0 && scenario.has_fault(Fault::Stops),
            node_ids: (1..=host_count).filter_map(|id| NodeId::new(id as u16)).collect(),
            // There are two operators, so that their changes conflict.
            operator: (index < 2 && scenario.has_operators()).then(|| Operator::new(scenario)),
            custom_workload: None,
            #[cfg(feature = "store")]
            worker: (index >= scenario.client_count).then(|| Worker::new(scenario, index)),
            #[cfg(feature = "store")]
            list_wait: None,
            rng,
            timer: Timer::default(),
            is_done: false,
            response_count: 0,
            last_response_at: 0,
            violation: None,
            outcomes,
        }
    }

    /// Returns the maximum delay between two calls.
    pub(crate) fn max_think_time(&self) -> Duration {
        Duration::from_nanos(2 * self.think_nanos).max(self.election.max_stall())
    }

    /// Whether no call is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        let is_dispatched = self.dispatcher.as_ref().is_some_and(|handle| handle.purpose.is_some());
        self.call.is_none() && !is_dispatched
    }

    /// Whether the client is idle and connected to `node`.
    pub(crate) fn is_idle_at(&self, node: NodeId) -> bool {
        let member =
            self.connection.as_ref().and_then(|connection| connection.accepted_by.as_ref()?.member);
        let connected_to = match &self.dispatcher {
            Some(handle) => handle.last_node,
            None => member.map(|member| member.id),
        };
        self.is_idle() && connected_to == Some(node)
    }

    /// Handles the timer: starts a new call, or notifies the current call that time has passed.
    pub(crate) fn handle_timeout(&mut self, network: &SharedNetwork, history: &mut History) {
        let now = network.borrow().now;
        #[cfg(feature = "store")]
        self.finish_list_wait(&mut history.redis_batches);
        if self.call.is_some() {
            if self.call_state() == Some(CallState::AwaitingResponse) {
                // Close the connection, since nobody would read a late response.
                self.connection = None;
            }
            self.handle_event(network, history, CallEvent::TimePassed);
        } else if !self.is_done {
            let (request, purpose) = self.next_request(now, history);
            let creates_new_entry =
                !request.is_repeatable() || matches!(purpose, CallPurpose::Election);
            self.call_started_at = creates_new_entry.then_some(now);
            let use_random_node =
                request.can_use_any_node() && self.rng.permille(self.random_node_permille);
            if self.dispatcher.is_some() {
                return self.submit(request, purpose, use_random_node);
            }
            if use_random_node {
                let (endpoints, seed) = (self.options.endpoints.clone(), self.rng.next_u64());
                self.finder = LeaderFinder::new(endpoints, false, seed);
            }
            let (call, action) =
                Call::begin(request, &self.options, &mut self.finder, Time::from_nanos(now));
            self.call = Some((call, purpose, CallState::BackingOff));
            self.perform_action(network, history, action);
        }
    }

    /// Prepares a request for the dispatcher. With `use_random_node`, the dispatcher tries a random
    /// node first.
    fn submit(&mut self, request: ClientRequest, purpose: CallPurpose, use_random_node: bool) {
        let handle = self.dispatcher.as_mut().expect("the client has a dispatcher");
        handle.purpose = Some(purpose);
        let preferred_endpoint =
            self.rng.pick(&self.options.endpoints).filter(|_| use_random_node).cloned();
        let timeout = self.options.timeout;
        self.submission = Some(Submission {
            dispatcher_index: handle.index,
            request,
            timeout,
            preferred_endpoint,
        });
        // The dispatcher handles timeouts from now on.
        self.timer.clear();
    }

    /// Handles the result of a dispatched request. `node` is the node that the dispatcher used
    /// last.
    pub(super) fn on_dispatch_result(
        &mut self,
        now: u64,
        history: &mut History,
        node: Option<NodeId>,
        result: Result<ReplyBody, ClientError>,
    ) {
        let handle = self.dispatcher.as_mut().expect("the client has a dispatcher");
        handle.last_node = node;
        let purpose = handle.purpose.take().expect("a dispatcher completes each request once");
        self.on_call_finished(now, history, purpose, result);
    }

    /// Handles a readiness event on the client's connection.
    pub(crate) fn on_readiness(
        &mut self,
        network: &SharedNetwork,
        history: &mut History,
        connection_id: usize,
    ) {
        while let Some(connection_event) =
            self.connection.as_mut().and_then(|connection| connection.poll(connection_id))
        {
            match (connection_event, self.call_state()) {
                (ConnectionEvent::Accepted, Some(CallState::Connecting)) => {
                    self.handle_event(network, history, CallEvent::Connected)
                }
                (ConnectionEvent::Reply(reply), Some(CallState::AwaitingResponse))
                    if reply.id == self.request_id =>
                {
                    self.handle_event(network, history, CallEvent::Replied(reply.body));
                }
                #[cfg(feature = "store")]
                (ConnectionEvent::Reply(reply), None) => {
                    let now = network.borrow().now;
                    self.handle_link_reply(now, reply, &mut history.redis_batches);
                }
                (ConnectionEvent::Closed(event), _) => {
                    self.on_connection_lost(network, history, event)
                }
                _ => {}
            }
        }
    }

    fn call_state(&self) -> Option<CallState> {
        self.call.as_ref().map(|(_, _, state)| *state)
    }

    /// Drops the closed connection, and notifies the current call if it was waiting on that
    /// connection.
    fn on_connection_lost(
        &mut self,
        network: &SharedNetwork,
        history: &mut History,
        event: CallEvent,
    ) {
        self.connection = None;
        let affected_state = if let CallEvent::Lost(_) = event {
            CallState::AwaitingResponse
        } else {
            CallState::Connecting
        };
        if self.call_state() == Some(affected_state) {
            self.handle_event(network, history, event);
        }
    }

    fn handle_event(&mut self, network: &SharedNetwork, history: &mut History, event: CallEvent) {
        let now = Time::from_nanos(network.borrow().now);
        let Some((call, _, _)) = &mut self.call else { return };
        let action = call.handle(&mut self.finder, now, event);
        self.perform_action(network, history, action);
    }

    fn perform_action(
        &mut self,
        network: &SharedNetwork,
        history: &mut History,
        action: CallAction,
    ) {
        match action {
            CallAction::Connect { endpoint, until: deadline } => {
                self.set_call_state(CallState::Connecting, deadline);
                self.connect(network, history, endpoint);
            }
            CallAction::Send { until: deadline } => {
                self.set_call_state(CallState::AwaitingResponse, deadline);
                self.request_id += 1;
                let (Some((call, _, _)), Some(connection)) = (&self.call, &mut self.connection)
                else {
                    return;
                };
                call.write_request(&mut connection.channel, self.request_id);
                if let Some(event) = connection.flush() {
                    self.on_connection_lost(network, history, event);
                }
            }
            CallAction::Pause { until: deadline } => {
                self.set_call_state(CallState::BackingOff, deadline)
            }
            CallAction::End(result) => {
                let Some((_, purpose, _)) = self.call.take() else { return };
                let now = network.borrow().now;
                self.on_call_finished(now, history, purpose, result);
            }
        }
    }

    fn set_call_state(&mut self, state: CallState, deadline: Time) {
        if let Some((_, _, current)) = &mut self.call {
            *current = state;
        }
        self.timer.set(deadline.as_nanos());
    }

    fn connect(&mut self, network: &SharedNetwork, history: &mut History, endpoint: Endpoint) {
        let established =
            self.connection.as_ref().filter(|connection| connection.accepted_by.is_some());
        if established.is_some_and(|connection| connection.address == endpoint.address) {
            return self.handle_event(network, history, CallEvent::Connected);
        }
        // The old connection is closed first.
        self.connection = None;
        self.connection = ClientConnection::open(
            network,
            SocketOwner::Client(self.index),
            endpoint,
            &self.handshake,
        );
        if self.connection.is_none() {
            self.on_connection_lost(network, history, unreachable_event());
        }
    }

    fn on_call_finished(
        &mut self,
        now: u64,
        history: &mut History,
        purpose: CallPurpose,
        result: Result<ReplyBody, ClientError>,
    ) {
        let think_time = self.rng.below(2 * self.think_nanos) + 1;
        self.timer.set(now + think_time);
        if result.as_ref().is_err_and(ClientError::is_unreadable) {
            self.connection = None;
        }
        if let (Ok(ReplyBody::Done { at, .. }), Some(started_at)) = (&result, self.call_started_at)
        {
            history.expiry.record_ack(*at, started_at);
        }
        // For a client that rarely sends requests, this may be the only kind of response.
        if result.as_ref().is_err_and(ClientError::is_session_ended)
            && self.custom_workload.is_none()
        {
            self.last_response_at = now;
            recorder::mark_regression("tells a client that its session has ended");
        }
        match (purpose, result) {
            (CallPurpose::OpenSession, Ok(ReplyBody::Answer { log_time, .. })) => {
                // With a custom state machine, only commands count as progress.
                if self.custom_workload.is_none() {
                    self.last_response_at = now;
                }
                self.start_session(log_time);
            }
            (CallPurpose::CustomMachine { query, min_index }, result) => {
                self.handle_custom_result(now, query, min_index, result)
            }
            #[cfg(feature = "store")]
            (CallPurpose::Worker { op, min_index }, result) => {
                self.handle_worker_result(now, op, min_index, result, &mut history.redis_batches);
            }
            (CallPurpose::Recorded(call), result) => {
                self.record_result(history, now / 1000, call, result)
            }
            (CallPurpose::Payment { id, started_us }, result) => {
                self.handle_payment_result(
                    &mut history.payments,
                    id,
                    (started_us, now / 1000),
                    result,
                );
            }
            (CallPurpose::Expiry, Ok(body)) => {
                self.count_response(now / 1000);
                self.handle_expiry_response(now, &body);
            }
            (CallPurpose::Election, result) => {
                self.handle_election_result(now, &result, &mut history.leader_key);
            }
            (CallPurpose::SessionRace, result) => {
                let opened_sessions = &mut history.contested_sessions;
                if let Some(violation) = self.session_race.handle_result(&result, opened_sessions) {
                    self.violation = Some(violation);
                }
            }
            (CallPurpose::QueryOutcome, result) => self.handle_outcome_result(&result),
            (CallPurpose::Membership, Ok(body)) => {
                self.last_response_at = now;
                if let Some(operator) = &mut self.operator {
                    operator.handle_response(&body);
                }
            }
            _ => {}
        }
    }

    fn start_session(&mut self, log_time: LogTime) {
        self.session_count += 1;
        let name = format!("client {} {}", self.index, self.session_count).into_bytes();
        self.sequencer.set_session(Session::new(&name, log_time));
        self.session = Some((name, log_time));
        self.next_seq = 1;
    }

    fn record_result(
        &mut self,
        history: &mut History,
        time_us: u64,
        call: check::CallId,
        result: Result<ReplyBody, ClientError>,
    ) {
        match result {
            Ok(ReplyBody::Done { at, answer: response }) => {
                self.count_response(time_us);
                match Response::decode(&response) {
                    Ok(response) => history.record_write(call, time_us, at, &response),
                    Err(_) => history.record_unknown(call, time_us),
                }
            }
            Ok(ReplyBody::Answer { read_index, answer: response, .. }) => {
                self.count_response(time_us);
                match Response::decode(&response) {
                    Ok(response) => history.record_read(call, time_us, read_index, &response),
                    Err(_) => history.record_unknown(call, time_us),
                }
            }
            Err(ClientError::Refused(error)) => {
                let store_rejection = match error.reason {
                    RejectionReason::Store(rejection) => Some(rejection),
                    _ => None,
                };
                history.record_rejection(call, time_us, store_rejection);
                self.maybe_end_session();
            }
            Ok(_) | Err(ClientError::Unknown(_)) => {
                recorder::mark("world", "outcome unknown to a client");
                history.record_unknown(call, time_us);
                self.maybe_end_session();
            }
        }
    }

    /// Counts a response, for the check that every client makes progress.
    const fn count_response(&mut self, time_us: u64) {
        self.response_count += 1;
        self.last_response_at = time_us * 1000;
    }

    /// Occasionally ends the session, so that the client starts a new one.
    fn maybe_end_session(&mut self) {
        if self.rng.permille(300) {
            self.sequencer.take_session();
            self.session = None;
        }
    }
}
