//! The blocking watch, which drives a sans-I/O `WatchCall` over real sockets.

use std::thread;
use std::time::{Duration, Instant};

use raft_model::{Index, Time};
use raft_state::kv::{KeyRange, WatchQuery};
use raft_wire::Consistency;

use super::socket::DeadlineSocket;
use crate::clock::Clock;
use crate::connection::watch::WatchConnection;
use crate::options::SLOW_CALL_THRESHOLD;
use crate::request::call::CallEvent;
use crate::routing::routes::Route;
use crate::{
    Client, ClientRequest, ClientSetup, ConnectError, Connection, ConnectionError,
    ConnectionLostError, Endpoint, EventDetails, Options, WatchAction, WatchBatch, WatchCall,
    WatchError,
};

/// Reports every change to a key range, in log order.
///
/// Any node can serve a watch. When the connection is lost, the watch automatically resumes at
/// another node, without gaps or duplicates. To mirror some state, read it first with
/// [`Client::pages`](crate::Client::pages), then watch from the entry after the read index.
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use std::time::Duration;
/// use raft_node::client::{Client, Endpoint, KeyEventKind, Options, Watch};
/// use raft_node::kv::{KeyRange, Scan};
///
/// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
/// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
/// let options = Options::new(vec![endpoint]);
/// let mut client = Client::new(options.clone());
/// client.put(b"user:1", b"ann")?;
///
/// let mut from = None;
/// for page in client.pages(&Scan { prefix: b"user:", ..Scan::ALL })? {
///     from.get_or_insert(page?.read_index.next());
/// }
/// let mut watch = Watch::open(options, KeyRange::prefix(b"user:"), from)?;
/// client.put(b"user:1", b"ben")?;
/// let batch = watch.next(Duration::from_secs(10))?.expect("something has changed");
/// let put = KeyEventKind::Put { version: 2, value: b"ben".to_vec() };
/// assert_eq!(batch.events[0].kind, put);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Watch {
    options: Options,
    link: WatchConnection<DeadlineSocket>,
    /// When to log that the search for a node is slow. `None` if no search is running or it was
    /// already logged.
    log_slow_at: Option<Time>,
    /// `None` initially and after an error.
    next_action: Option<WatchAction>,
    /// Changes that were received but not yet returned.
    pending_batch: Option<WatchBatch>,
    /// The node's last log index, if the watch was opened beyond the next entry.
    ahead_of: Option<Index>,
    clock: Clock,
}

impl Watch {
    /// Watches `keys`, starting with the changes of entry `from`, or now if `from` is `None`.
    /// Returns as soon as a node serves the watch, or fails after [`Options::timeout`].
    ///
    /// If `from` isn't in the log yet, the watch waits for that entry and skips earlier changes.
    /// See [`Watch::ahead_of`].
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    pub fn open(
        options: Options,
        keys: KeyRange,
        from: Option<Index>,
    ) -> Result<Watch, WatchError> {
        Watch::open_with(options.into(), keys, from)
    }

    /// Like [`Watch::open`], with a [`ClientAuth`](crate::ClientAuth).
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    pub fn open_with(
        setup: ClientSetup,
        keys: KeyRange,
        from: Option<Index>,
    ) -> Result<Watch, WatchError> {
        Watch::open_query(setup, WatchQuery { keys, is_detailed: false }, from)
    }

    /// Like [`Watch::open_with`], but also receives metadata for each written key; see
    /// [`Watch::next_with_details`]. Requires nodes that support feature level 5.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use std::time::Duration;
    /// use raft_node::client::{Client, Endpoint, KeyExpiry, Options, Watch};
    /// use raft_node::kv::KeyRange;
    ///
    /// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
    /// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
    /// let options = Options::new(vec![endpoint]);
    /// let mut client = Client::new(options.clone());
    /// let created = client.put(b"user:1", b"ann")?.id.index;
    /// let users = KeyRange::prefix(b"user:");
    /// let mut watch = Watch::open_detailed(options.into(), users, Some(created))?;
    /// let (batch, details) =
    ///     watch.next_with_details(Duration::from_secs(10))?.expect("something has changed");
    /// assert_eq!((batch.events.len(), details.len()), (1, 1));
    /// let details = details[0].as_ref().expect("the key was written");
    /// assert_eq!((details.created, &details.life), (created, &Some(KeyExpiry::Permanent)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open_detailed(
        setup: ClientSetup,
        keys: KeyRange,
        from: Option<Index>,
    ) -> Result<Watch, WatchError> {
        Watch::open_query(setup, WatchQuery { keys, is_detailed: true }, from)
    }

    /// Starts a watch now, at the first responsive endpoint instead of a random one. Benchmarks
    /// need this for repeatable results.
    #[doc(hidden)]
    pub fn open_in_order(setup: ClientSetup, keys: KeyRange) -> Result<Watch, WatchError> {
        let seed = 0;
        Watch::open_with_seed(setup, WatchQuery { keys, is_detailed: false }, None, seed)
    }

    fn open_query(
        setup: ClientSetup,
        query: WatchQuery,
        from: Option<Index>,
    ) -> Result<Watch, WatchError> {
        let mut watch = Watch::open_with_seed(setup, query, from, rand::random())?;
        if from.is_none() && watch.options.consistency != Consistency::Stale {
            // The node begins after the entry that it has applied, which may not be the latest.
            let setup = watch.options.clone().with_auth(watch.link.handshake.auth());
            let mut client = Client::from_setup(setup);
            client.dispatcher.finder = watch.link.finder.clone();
            let request = ClientRequest::probe_read(Consistency::Linearizable);
            watch.link.call.skip_through(client.read(request, |_| Ok(()))?.read_index);
        }
        Ok(watch)
    }

    fn open_with_seed(
        setup: ClientSetup,
        query: WatchQuery,
        from: Option<Index>,
        seed: u64,
    ) -> Result<Watch, WatchError> {
        let call = WatchCall::with_query(setup.options.clone(), query, from);
        let clock = Clock::start();
        let mut watch = Watch {
            link: WatchConnection::new(&setup, call, seed),
            options: setup.options,
            log_slow_at: Some(clock.now() + SLOW_CALL_THRESHOLD),
            next_action: None,
            pending_batch: None,
            ahead_of: None,
            clock,
        };
        while !watch.link.call.is_listening() {
            // The search for a node has its own deadline.
            watch.step(Time::from_nanos(u64::MAX))?;
        }
        let node = watch.link.connection.as_ref().and_then(|connection| connection.node.as_ref());
        let last_index = node.map(|node| node.last.index);
        watch.ahead_of =
            last_index.filter(|last_index| from.is_some_and(|from| from > last_index.next()));
        Ok(watch)
    }

    /// The node's last log index, if the watch was opened at an index beyond the next entry.
    ///
    /// Either the node is lagging, which is harmless, or the entry doesn't exist yet. The latter
    /// happens if the index comes from another cluster, or predates a restore by a version before
    /// 0.9, and then the watch misses changes. The [`read_index`](crate::ReadResponse::read_index)
    /// of a linearizable read distinguishes the two cases.
    #[must_use]
    pub const fn ahead_of(&self) -> Option<Index> {
        self.ahead_of
    }

    /// Waits for the next changes. Returns `None` if there are none within `max_wait`. While the
    /// watch looks for another node this may take longer: usually a second, and up to five with TLS.
    ///
    /// # Errors
    ///
    /// After [`WatchError::Failed`] you can call this again without missing changes. After any
    /// other error, read the state again and open a new watch.
    pub fn next(&mut self, max_wait: Duration) -> Result<Option<WatchBatch>, WatchError> {
        let deadline = self.clock.now() + max_wait;
        loop {
            if let Some(batch) = self.pending_batch.take() {
                return Ok(Some(batch));
            }
            if !self.step(deadline)? {
                return Ok(None);
            }
        }
    }

    /// Like [`Watch::next`], with the details of each change. The details are `None` for a deleted
    /// key, or if the watch wasn't opened with [`Watch::open_detailed`].
    ///
    /// # Errors
    ///
    /// As for [`Watch::next`].
    pub fn next_with_details(
        &mut self,
        max_wait: Duration,
    ) -> Result<Option<(WatchBatch, EventDetails)>, WatchError> {
        let batch = self.next(max_wait)?;
        Ok(batch.map(|batch| (batch, self.link.call.take_details())))
    }

    /// The first entry whose changes haven't all been reported. Another watch can resume there,
    /// even in another process.
    #[must_use]
    pub fn next_index(&self) -> Index {
        self.link.call.next_index().expect("an open watch knows its start index")
    }

    /// Performs the next action, until `deadline` at most. Returns whether the action completed.
    fn step(&mut self, deadline: Time) -> Result<bool, WatchError> {
        let now = self.clock.now();
        if self.log_slow_at.take_if(|log_at| now >= *log_at).is_some() {
            self.options.log_slow_call();
        }
        let was_listening = self.link.call.is_listening();
        let action = match self.next_action.take() {
            // The node gets the full connect timeout, even if the caller's deadline is earlier.
            Some(WatchAction::Connect { endpoint, until }) => self.connect(&endpoint, until),
            Some(WatchAction::Send { until }) => {
                self.send(until);
                WatchAction::Wait { until }
            }
            Some(WatchAction::Wait { until }) => match self.receive(until.min(deadline)) {
                None if deadline < until => return Ok(self.defer(WatchAction::Wait { until })),
                event => self.handle_event(event.unwrap_or(CallEvent::TimePassed)),
            },
            Some(WatchAction::Pause { until }) => {
                thread::sleep(until.min(deadline).since(now));
                if deadline < until {
                    return Ok(self.defer(WatchAction::Pause { until }));
                }
                self.handle_event(CallEvent::TimePassed)
            }
            Some(WatchAction::Told { .. } | WatchAction::End(_)) | None => self.link.begin(now),
        };
        if self.link.call.is_listening() {
            self.log_slow_at = None;
        } else if was_listening {
            self.log_slow_at = Some(self.clock.now() + SLOW_CALL_THRESHOLD);
        }
        self.next_action = Some(match action {
            WatchAction::End(error) => return Err(error),
            WatchAction::Told { told: batch, until } => {
                self.pending_batch = Some(batch);
                WatchAction::Wait { until }
            }
            action => action,
        });
        Ok(true)
    }

    /// Saves an unfinished action for the next step. Always returns `false`, as the result of
    /// `step`.
    fn defer(&mut self, action: WatchAction) -> bool {
        self.next_action = Some(action);
        false
    }

    fn handle_event(&mut self, event: CallEvent) -> WatchAction {
        self.link.handle(self.clock.now(), event)
    }

    fn connect(&mut self, endpoint: &Endpoint, until: Time) -> WatchAction {
        let route = self.link.start_connecting(endpoint);
        let result = self.open_connection(&route, self.clock.instant_at(until));
        self.link.finish_connecting(self.clock.now(), endpoint, &route, result)
    }

    fn open_connection(
        &mut self,
        route: &Route,
        mut deadline: Instant,
    ) -> Result<Connection<DeadlineSocket>, ConnectError> {
        let (socket, peer_ip) = DeadlineSocket::dial(&route.address, deadline)?;
        let mut connection =
            Connection::with_recipient(&self.link.handshake, route.recipient, socket, peer_ip)?;
        connection.flush(deadline).map_err(ConnectionError::from)?;
        let poll_accepted = |connection: &mut Connection<_>| {
            // This processes the handshake reply. No request was sent yet, so there is no other
            // reply.
            connection.next_reply()?;
            Ok(connection.is_accepted().then_some(()))
        };
        while connection.receive(deadline, poll_accepted)?.is_none() {
            let until = self.link.time_out_opening(self.clock.now(), &mut connection)?;
            deadline = self.clock.instant_at(until);
        }
        Ok(connection)
    }

    /// Sends the next request. If that fails, the next `receive` reports the connection as lost.
    fn send(&mut self, until: Time) {
        self.link.queue_request();
        let deadline = self.clock.instant_at(until);
        self.link.connection.take_if(|connection| connection.flush(deadline).is_err());
    }

    /// Waits for the next reply or a disconnect. Returns `None` on timeout.
    fn receive(&mut self, until: Time) -> Option<CallEvent> {
        while let Some(connection) = &mut self.link.connection {
            let result = connection.receive(self.clock.instant_at(until), Connection::next_reply);
            if let Some(event) = self.link.on_received(result.transpose()?) {
                return Some(event);
            }
        }
        Some(CallEvent::Lost(ConnectionLostError::Cut))
    }
}
