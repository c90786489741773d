//! A watch over blocking sockets.

use std::thread;
use std::time::{Duration, Instant};

use raft_model::{Index, Time};
use raft_state::kv::{KeyRange, WatchQuery};

use super::call::Event;
use super::clock::Clock;
use super::finder::Finder;
use super::options::LATE;
use super::routes::Route;
use super::socket::Paced;
use super::{
    Broken, Connection, Endpoint, EventDetails, Greeting, Lost, Options, Setup, Told, Unopened,
    WatchEnd, WatchNext, Watching,
};

/// Reports every change of some keys, in the order of the log.
///
/// Any node can serve a watch. When the connection is lost, the watch continues at another node by
/// itself, without a gap and without reporting anything twice. To follow a state, read it first,
/// then watch from the entry after the read index.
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
/// let users = client.scan(&Scan { prefix: b"user:", ..Scan::ALL })?;
/// let from = Some(users.read_index.next());
/// let mut watch = Watch::open(options, KeyRange::prefix(b"user:"), from)?;
/// client.put(b"user:1", b"ben")?;
/// let told = watch.next(Duration::from_secs(10))?.expect("something has changed");
/// assert_eq!(told.events[0].kind, KeyEventKind::Put { version: 2, value: b"ben".to_vec() });
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Watch {
    options: Options,
    rules: Watching,
    /// When the search for a node is logged as slow; `None` without a search, or after that.
    late: Option<Time>,
    greeting: Greeting,
    finder: Finder,
    connection: Option<Connection<Paced>>,
    /// What to do next; `None` at the beginning and after an end.
    doing: Option<WatchNext>,
    /// Changes that have arrived and weren't returned yet.
    told: Option<Told>,
    ahead_of: Option<Index>,
    /// The number of the last request for changes.
    request: u64,
    last_id: u64,
    clock: Clock,
}

impl Watch {
    /// Watches these keys, from the changes of the entry `from` on, or from now on if it is `None`.
    /// Returns as soon as a node serves the watch, or fails after [`Options::timeout`].
    ///
    /// If `from` isn't in the log yet, the watch waits for it and doesn't report the changes before
    /// it: see [`Watch::ahead_of`].
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    pub fn open(options: Options, keys: KeyRange, from: Option<Index>) -> Result<Watch, WatchEnd> {
        Watch::open_with(options.into(), keys, from)
    }

    /// Like [`Watch::open`], with an [`Access`](super::Access).
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    pub fn open_with(setup: Setup, keys: KeyRange, from: Option<Index>) -> Result<Watch, WatchEnd> {
        Watch::open_as(setup, WatchQuery { keys, is_detailed: false }, from, rand::random())
    }

    /// Like [`Watch::open_with`], but the watch knows more about each key that is written: see
    /// [`Watch::next_with_details`]. This needs nodes that support feature level 5.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use std::time::Duration;
    /// use raft_node::client::{Client, Endpoint, KeyLife, Options, Watch};
    /// use raft_node::kv::KeyRange;
    ///
    /// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
    /// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
    /// let options = Options::new(vec![endpoint]);
    /// let mut client = Client::new(options.clone());
    /// let created = client.put(b"user:1", b"ann")?.id.index;
    /// let users = KeyRange::prefix(b"user:");
    /// let mut watch = Watch::open_detailed(options.into(), users, Some(created))?;
    /// let (told, details) =
    ///     watch.next_with_details(Duration::from_secs(10))?.expect("something has changed");
    /// assert_eq!((told.events.len(), details.len()), (1, 1));
    /// let details = details[0].as_ref().expect("the key was written");
    /// assert_eq!((details.created, &details.life), (created, &Some(KeyLife::Permanent)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open_detailed(
        setup: Setup,
        keys: KeyRange,
        from: Option<Index>,
    ) -> Result<Watch, WatchEnd> {
        Watch::open_as(setup, WatchQuery { keys, is_detailed: true }, from, rand::random())
    }

    /// Begins now, at the first endpoint that answers instead of a random one. A benchmark needs that
    /// for repeatable results.
    #[doc(hidden)]
    pub fn open_in_order(setup: Setup, keys: KeyRange) -> Result<Watch, WatchEnd> {
        let seed = 0;
        Watch::open_as(setup, WatchQuery { keys, is_detailed: false }, None, seed)
    }

    fn open_as(
        setup: Setup,
        query: WatchQuery,
        from: Option<Index>,
        seed: u64,
    ) -> Result<Watch, WatchEnd> {
        let greeting = setup.greeting();
        let options = setup.options;
        let finder = Finder::new(options.endpoints.clone(), options.fixed, seed);
        let clock = Clock::start();
        let mut watch = Watch {
            rules: Watching::with(options.clone(), query, from),
            options,
            late: Some(clock.now() + LATE),
            greeting,
            finder,
            connection: None,
            doing: None,
            told: None,
            ahead_of: None,
            request: 0,
            last_id: 0,
            clock,
        };
        while !watch.rules.is_listening() {
            // The search for a node has a deadline of its own.
            watch.step(Time::from_nanos(u64::MAX))?;
        }
        let node = watch.connection.as_ref().and_then(|connection| connection.node.as_ref());
        let last = node.map(|node| node.last.index);
        watch.ahead_of = last.filter(|last| from.is_some_and(|from| from > last.next()));
        Ok(watch)
    }

    /// The last entry of the node's log, if the watch was asked to begin further ahead than the next
    /// one.
    ///
    /// Either the node lags, which does no harm, or the entry isn't there yet. That happens if its
    /// index is from another cluster, or from before a restore by a version before 0.9, and then the watch
    /// misses changes. The [`read_index`](super::Seen::read_index) of a linearizable read tells which.
    #[must_use]
    pub const fn ahead_of(&self) -> Option<Index> {
        self.ahead_of
    }

    /// Waits for the next changes. Returns `None` if there are none within `max_wait`. While the
    /// watch looks for another node this may take longer, usually a second.
    ///
    /// # Errors
    ///
    /// After [`WatchEnd::Failed`] you can call this again, and miss nothing. After the others, read
    /// the state again and open a new watch.
    pub fn next(&mut self, max_wait: Duration) -> Result<Option<Told>, WatchEnd> {
        let deadline = self.clock.now() + max_wait;
        loop {
            if let Some(told) = self.told.take() {
                return Ok(Some(told));
            }
            if !self.step(deadline)? {
                return Ok(None);
            }
        }
    }

    /// Like [`Watch::next`], with the details of each change. They are `None` if the key wasn't
    /// written but deleted, or if the watch wasn't opened with [`Watch::open_detailed`].
    ///
    /// # Errors
    ///
    /// As for [`Watch::next`].
    pub fn next_with_details(
        &mut self,
        max_wait: Duration,
    ) -> Result<Option<(Told, EventDetails)>, WatchEnd> {
        let told = self.next(max_wait)?;
        Ok(told.map(|told| (told, self.rules.take_details())))
    }

    /// The first entry whose changes weren't all reported. Another watch can continue there, also
    /// in another process. If some changes of that entry were reported, they are reported again.
    #[must_use]
    pub fn next_index(&self) -> Index {
        self.rules.next_index().expect("a node has told where it begins")
    }

    /// Does the next step, until `deadline` at most. Returns whether the step is done.
    fn step(&mut self, deadline: Time) -> Result<bool, WatchEnd> {
        let now = self.clock.now();
        if self.late.take_if(|late| now >= *late).is_some() {
            self.options.log_search();
        }
        let was_listening = self.rules.is_listening();
        let next = match self.doing.take() {
            // The node gets its full time, however briefly the caller waits.
            Some(WatchNext::Connect { endpoint, until }) => self.connect(&endpoint, until),
            Some(WatchNext::Send { until }) => {
                self.send(until);
                WatchNext::Wait { until }
            }
            Some(WatchNext::Wait { until }) => match self.receive(until.min(deadline)) {
                None if deadline < until => return Ok(self.put_off(WatchNext::Wait { until })),
                event => self.handle(event.unwrap_or(Event::TimePassed)),
            },
            Some(WatchNext::Pause { until }) => {
                thread::sleep(until.min(deadline).since(now));
                if deadline < until {
                    return Ok(self.put_off(WatchNext::Pause { until }));
                }
                self.handle(Event::TimePassed)
            }
            Some(WatchNext::Told { .. } | WatchNext::End(_)) | None => {
                self.rules.begin(&mut self.finder, now)
            }
        };
        self.late = match self.rules.is_listening() {
            true => None,
            false if was_listening => Some(self.clock.now() + LATE),
            false => self.late,
        };
        self.doing = Some(match next {
            WatchNext::End(end) => return Err(end),
            WatchNext::Told { told, until } => {
                self.told = Some(told);
                WatchNext::Wait { until }
            }
            next => next,
        });
        Ok(true)
    }

    fn put_off(&mut self, next: WatchNext) -> bool {
        self.doing = Some(next);
        false
    }

    fn handle(&mut self, event: Event) -> WatchNext {
        self.rules.handle(&mut self.finder, self.clock.now(), event)
    }

    fn connect(&mut self, endpoint: &Endpoint, until: Time) -> WatchNext {
        self.connection = None;
        let route = self.greeting.routes().first(endpoint);
        match self.handshake(&route, self.clock.instant(until)) {
            Ok(connection) => {
                let node = self.connection.insert(connection).node.as_ref();
                let cluster = node.and_then(|node| Some((node.cluster?, node.epoch)));
                self.rules.connected(&mut self.finder, self.clock.now(), cluster)
            }
            Err(unopened) => {
                // The next round takes the other way.
                self.greeting.routes().failed(endpoint, &route);
                self.handle(Event::Unopened(unopened))
            }
        }
    }

    fn handshake(&self, route: &Route, deadline: Instant) -> Result<Connection<Paced>, Unopened> {
        let (socket, address) = Paced::dial(&route.address, deadline)?;
        let mut connection = Connection::begin_to(&self.greeting, route.to, socket, address)?;
        connection.flush(deadline).map_err(Broken::from)?;
        let accepted = connection.receive(deadline, |connection| {
            connection.next_reply()?;
            Ok(connection.is_accepted().then_some(()))
        })?;
        if accepted.is_none() {
            return Err(Unopened::timed_out());
        }
        Ok(connection)
    }

    /// If the connection doesn't take the request, the next wait for a reply finds that it is lost.
    fn send(&mut self, until: Time) {
        let Some(connection) = &mut self.connection else { return };
        self.last_id += 1;
        if !self.rules.is_listening() {
            self.request = self.last_id;
        }
        self.rules.write_request(&mut connection.channel, self.last_id);
        if connection.flush(self.clock.instant(until)).is_err() {
            self.connection = None;
        }
    }

    /// Waits for the next reply or the end of the connection; `None` if there was neither in time.
    fn receive(&mut self, until: Time) -> Option<Event> {
        let Some(connection) = &mut self.connection else { return Some(Event::Lost(Lost::Cut)) };
        loop {
            let lost = match connection.receive(self.clock.instant(until), Connection::next_reply) {
                Ok(None) => return None,
                // The node ends the watch when the earlier token is removed.
                Ok(Some(_)) if connection.is_outdated() => Lost::Cut,
                Ok(Some(reply)) if [self.request, self.last_id].contains(&reply.id) => {
                    return Some(Event::Replied(reply.body));
                }
                Ok(Some(_)) => continue,
                Err(broken) => broken.into(),
            };
            self.connection = None;
            return Some(Event::Lost(lost));
        }
    }
}
