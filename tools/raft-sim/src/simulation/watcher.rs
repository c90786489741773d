//! Watches all keys by the client library's own rules. The versions of the keys show whether a
//! change was missed or reported twice. Some watches also tell which entry created each key.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use raft_client::{
    CallEvent, Endpoint, HandshakeOptions, KeyDetails, KeyEvent, KeyEventKind, LeaderFinder,
    Options, WatchAction, WatchCall, WatchError,
};
use raft_model::{Index, StartNumber, Time};
use raft_state::kv::{KeyRange, UNKNOWN_CREATION, WatchQuery};

use super::auth_clients::client_auth;
use super::client_connection::{
    ClientConnection, ConnectionEvent, Timer, endpoint, unreachable_event,
};
use super::random::Random;
use super::recorder;
use super::scenario::Scenario;
use super::sim_io::SharedNetwork;

/// How long the watcher waits after its watch has ended, before it begins another one.
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// What a watch has reported of a key.
#[derive(Clone, Copy, Debug)]
struct ReportedKey {
    /// Its version; 0 if the key doesn't exist.
    version: u64,
    /// Which entry created it, if the watch tells that.
    created: Option<Index>,
}

/// A client that watches all keys.
pub(crate) struct Watcher {
    client_index: usize,
    options: Options,
    finder: LeaderFinder,
    handshake: HandshakeOptions,
    query: WatchQuery,
    call: WatchCall,
    connection: Option<ClientConnection>,
    /// The number of the last request for changes, and of the last request of any kind.
    watch_request_id: u64,
    last_request_id: u64,
    /// Whether the watch has ended or hasn't begun.
    is_stopped: bool,
    /// Whether it has lost its connection since a change was reported.
    is_resuming: bool,
    /// What was reported of each key last.
    keys: BTreeMap<Vec<u8>, ReportedKey>,
    /// A change that can't follow the one before it.
    pub(crate) violation: Option<String>,
    pub(super) timer: Timer,
}

impl Watcher {
    /// Creates a watcher, which is the client `client_index` for the network.
    pub(crate) fn new(scenario: &Scenario, client_index: usize) -> Watcher {
        let mut rng = Random::stream(scenario.seed, &format!("watcher {client_index}"));
        let node_ids = 1..=scenario.nodes + scenario.spares;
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
            handshake: HandshakeOptions::new(Some("simulated"), StartNumber(rng.next_u64()))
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

    /// Its time has come: begins a watch, or handles a timeout of the present one.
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

    /// Something has happened to the connection with this number.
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
                self.connection =
                    ClientConnection::open(network, self.client_index, endpoint, &self.handshake);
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
                // No reply is expected during a pause.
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

    /// If the connection doesn't take the bytes, the next wake-up shows that it is lost.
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

    /// Checks that a change can follow the last one of its key.
    fn check_change(&mut self, event: &KeyEvent, details: Option<&KeyDetails>) {
        let KeyEvent { index, key, kind } = event;
        let version = match kind {
            KeyEventKind::Put { version, .. } => *version,
            KeyEventKind::Deleted | KeyEventKind::Expired => 0,
        };
        let current = ReportedKey { version, created: details.map(|details| details.created) };
        let previous = self.keys.insert(key.clone(), current);
        // What there was before the watch began isn't known.
        let is_consistent = previous.is_none_or(|previous| current.can_follow(previous));
        let is_created_here = current.created.is_none_or(|created| created == *index);
        if !(is_consistent && (is_created_here || version > 1)) && self.violation.is_none() {
            self.violation = Some(format!(
                "a watch was told of {current:?} of \"{}\" at entry {index}, after {previous:?}",
                key.escape_ascii()
            ));
        }
    }
}

impl ReportedKey {
    /// Whether one change can lead from `previous` to this. Each write increases the version by one,
    /// and a deletion resets it. Until then, the key keeps its creation index.
    fn can_follow(self, previous: ReportedKey) -> bool {
        // Below feature level 5, the cluster forgets that index with the second write.
        let is_creation_unknown = self.version == 2 && self.created == Some(UNKNOWN_CREATION);
        let has_same_creation =
            previous.created.is_none() || self.created == previous.created || is_creation_unknown;
        match self.version {
            0 => previous.version > 0,
            version => version == previous.version + 1 && has_same_creation,
        }
    }
}
