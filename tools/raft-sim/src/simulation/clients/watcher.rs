//! A client that watches all keys, using the real watch logic of the client library. Key versions
//! reveal whether a change was missed or reported twice. Some watches also report which entry
//! created each key.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use raft_client::{
    CallEvent, Endpoint, HandshakeOptions, KeyDetails, KeyEvent, KeyEventKind, LeaderFinder,
    Options, WatchAction, WatchCall, WatchError,
};
use raft_model::{Index, StartNumber, Time};
use raft_state::kv::{KeyRange, UNKNOWN_CREATION, WatchQuery};

use super::auth::client_auth;
use super::connection::{ClientConnection, ConnectionEvent, Timer, endpoint, unreachable_event};
use crate::simulation::host::sim_io::SharedNetwork;
use crate::simulation::network::SocketOwner;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::scenario::Scenario;

/// The delay between the end of one watch and the start of the next.
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// The state of a key, as reported by a watch.
#[derive(Clone, Copy, Debug)]
struct ReportedKey {
    /// The key's version, or 0 if the key doesn't exist.
    version: u64,
    /// The entry that created the key, if the watch reports it.
    created: Option<Index>,
}

/// A client that watches all keys.
pub(crate) struct Watcher {
    client_index: usize,
    options: Options,
    finder: LeaderFinder,
    handshake: HandshakeOptions,
    query: WatchQuery,
    /// The client library's sans-I/O watch. It receives events, and returns the next action.
    call: WatchCall,
    connection: Option<ClientConnection>,
    /// The id of the last request for changes. `last_request_id` covers requests of any kind.
    watch_request_id: u64,
    last_request_id: u64,
    /// Whether the watch has ended or hasn't started yet.
    is_stopped: bool,
    /// Whether the connection was lost since the last reported change.
    is_resuming: bool,
    /// The last reported state of each key.
    keys: BTreeMap<Vec<u8>, ReportedKey>,
    /// Describes the first change that was inconsistent with its predecessor.
    pub(crate) violation: Option<String>,
    pub(crate) timer: Timer,
}

impl Watcher {
    /// Creates a watcher with this client index in the network.
    pub(crate) fn new(scenario: &Scenario, client_index: usize) -> Watcher {
        let mut rng = Random::stream(scenario.seed, &format!("watcher {client_index}"));
        let node_ids = 1..=scenario.initial_nodes + scenario.spare_nodes;
        let endpoints: Vec<Endpoint> = node_ids.map(endpoint).collect();
        let timeout = Duration::from_millis(rng.log_uniform(500, 5_000));
        let options = Options { timeout, ..Options::new(endpoints.clone()) };
        let mut details_rng =
            Random::stream(scenario.seed, &format!("details for watcher {client_index}"));
        let query = WatchQuery { keys: KeyRange::all(), is_detailed: details_rng.permille(500) };
        Watcher {
            client_index,
            call: WatchCall::with_query(options.clone(), query.clone(), None),
            query,
            options,
            finder: LeaderFinder::new(endpoints, false, rng.next_u64()),
            handshake: HandshakeOptions::new(scenario.cluster_name(), StartNumber(rng.next_u64()))
                .with_auth(&client_auth(scenario)),
            connection: None,
            watch_request_id: 0,
            last_request_id: 0,
            is_stopped: true,
            is_resuming: false,
            keys: BTreeMap::new(),
            violation: None,
            timer: Timer::default(),
        }
    }

    /// Handles the timer: starts a watch, or notifies the current one that time has passed.
    pub(crate) fn handle_timeout(&mut self, network: &SharedNetwork) {
        if self.is_stopped {
            self.is_stopped = false;
            let now = Time::from_nanos(network.borrow().now);
            let action = self.call.begin(&mut self.finder, now);
            self.perform_action(network, action);
        } else {
            self.handle_event(network, CallEvent::TimePassed);
        }
    }

    /// Handles a readiness event on a connection.
    pub(crate) fn on_readiness(&mut self, network: &SharedNetwork, connection_id: usize) {
        while let Some(connection) = &mut self.connection
            && let Some(connection_event) = connection.poll(connection_id)
        {
            match connection_event {
                ConnectionEvent::Accepted => {
                    let node = connection.accepted_by.as_ref();
                    let cluster = node.and_then(|node| Some((node.cluster?, node.epoch)));
                    let now = Time::from_nanos(network.borrow().now);
                    let action = self.call.on_connected(&mut self.finder, now, cluster);
                    self.perform_action(network, action);
                }
                ConnectionEvent::Reply(reply)
                    if [self.watch_request_id, self.last_request_id].contains(&reply.id) =>
                {
                    self.handle_event(network, CallEvent::Replied(reply.body));
                }
                ConnectionEvent::Reply(_) => {}
                ConnectionEvent::Closed(event) => self.on_connection_lost(network, event),
            }
        }
    }

    fn on_connection_lost(&mut self, network: &SharedNetwork, event: CallEvent) {
        self.connection = None;
        if let CallEvent::Lost(_) = event {
            self.is_resuming = !self.keys.is_empty();
        }
        self.handle_event(network, event);
    }

    fn handle_event(&mut self, network: &SharedNetwork, event: CallEvent) {
        let now = Time::from_nanos(network.borrow().now);
        let action = self.call.handle(&mut self.finder, now, event);
        self.perform_action(network, action);
    }

    fn perform_action(&mut self, network: &SharedNetwork, action: WatchAction) {
        let deadline = match action {
            WatchAction::Connect { endpoint, until: deadline } => {
                self.timer.set(deadline.as_nanos());
                // The old connection is closed first.
                self.connection = None;
                self.connection = ClientConnection::open(
                    network,
                    SocketOwner::Client(self.client_index),
                    endpoint,
                    &self.handshake,
                );
                if self.connection.is_none() {
                    self.on_connection_lost(network, unreachable_event());
                }
                return;
            }
            WatchAction::Send { until: deadline } => {
                self.send_request(network);
                deadline
            }
            WatchAction::Wait { until: deadline } => deadline,
            WatchAction::Pause { until: deadline } => {
                // No reply is expected during the backoff.
                self.connection = None;
                deadline
            }
            WatchAction::Told { told: batch, until: deadline } => {
                recorder::mark("world", "a watch is told");
                if mem::take(&mut self.is_resuming) {
                    recorder::mark("world", "a watch goes on");
                }
                for (event, details) in batch.events.iter().zip(self.call.take_details()) {
                    self.check_change(event, details.as_ref());
                }
                deadline
            }
            WatchAction::End(error) => {
                (self.connection, self.is_stopped) = (None, true);
                // After `Failed`, the same watch resumes. Any other error needs a new watch, which
                // may miss changes.
                if !matches!(error, WatchError::Failed(_)) {
                    self.keys.clear();
                    self.is_resuming = false;
                    self.call =
                        WatchCall::with_query(self.options.clone(), self.query.clone(), None);
                }
                Time::from_nanos(network.borrow().now) + RESTART_DELAY
            }
        };
        self.timer.set(deadline.as_nanos());
    }

    /// Sends the next request. If the connection doesn't accept the bytes, the next wake-up reveals
    /// that it is lost.
    fn send_request(&mut self, network: &SharedNetwork) {
        self.last_request_id += 1;
        if !self.call.is_listening() {
            self.watch_request_id = self.last_request_id;
        }
        let Some(connection) = &mut self.connection else { return };
        self.call.write_request(&mut connection.channel, self.last_request_id);
        if let Some(event) = connection.flush() {
            self.on_connection_lost(network, event);
        }
    }

    /// Checks that a change is consistent with the previous change of its key.
    fn check_change(&mut self, event: &KeyEvent, details: Option<&KeyDetails>) {
        let KeyEvent { index, key, kind } = event;
        let version = match kind {
            KeyEventKind::Put { version, .. } => *version,
            KeyEventKind::Deleted | KeyEventKind::Expired => 0,
        };
        let current = ReportedKey { version, created: details.map(|details| details.created) };
        let previous = self.keys.insert(key.clone(), current);
        // The state before the watch started is unknown.
        let is_consistent = previous.is_none_or(|previous| current.can_follow(previous));
        let is_created_here = current.created.is_none_or(|created| created == *index);
        if !(is_consistent && (is_created_here || version > 1)) && self.violation.is_none() {
            self.violation = Some(format!(
                "a watch reported {current:?} for \"{}\" at entry {index}, after {previous:?}",
                key.escape_ascii()
            ));
        }
    }
}

impl ReportedKey {
    /// Whether a single change can lead from `previous` to this state. Each write increments the
    /// version, and a deletion resets it. The key keeps its creation index until it is deleted.
    fn can_follow(self, previous: ReportedKey) -> bool {
        // Below feature level 5, the cluster discards the creation index at the second write.
        let is_creation_unknown = self.version == 2 && self.created == Some(UNKNOWN_CREATION);
        let has_same_creation =
            previous.created.is_none() || self.created == previous.created || is_creation_unknown;
        match self.version {
            0 => previous.version > 0,
            version => version == previous.version + 1 && has_same_creation,
        }
    }
}
