//! The *links*: one connection to the leader for each user whose clients block or subscribe.
//!
//! Over a link the gate sends *updates*, which register its blocked clients and subscriptions. The leader
//! sends *notices*, which wake a client or deliver a message. This file only moves them: the [`Gate`] builds
//! the updates and acts on the notices. The event loop calls [`Links::read`] early in each turn, and
//! [`Links::write`] at its end.
//!
//! ```text
//!         clients need it               a leader accepts it
//! Closed -----------------> Searching ---------------------> Open
//!    ^--- the search fails -----'                              |
//!    '--- the socket fails, or the leader is silent or replaced
//! ```

use std::io;
use std::time::Duration;

use mio::Token;
use raft_client::rules::{Ask, Connection, Greeting};
use raft_client::{Dispatcher, Options, ReplyReader};
use raft_commands::redis::link::Notice;
use raft_model::Time;
use raft_ops::daemon;
use raft_wire::{ReplyBody, RequestBody};
use slab::Slab;

use super::dialer::Dialer;
use super::transport::{Dialed, Dispatchers, Io, Transport};
use crate::redis::gate::{Gate, UserId};

/// A link's mio token is this plus its index in `Links::all`, far above the tokens of clients. The dialer
/// knows the link by the same number.
pub(crate) const FIRST_LINK: usize = usize::MAX / 2;

/// After this time without waiting or subscribed clients, a link is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The least time between two searches for the leader.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);

/// The leader may be silent for at least this long, whatever the election timeout is.
const MIN_SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// A leader that isn't silent has this long to answer an update. The answer may queue after many messages.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long notices are read from a link in one turn. The time is checked after each reply.
const TURN_TIME: Duration = Duration::from_millis(2);

/// The request id of every update. One id is enough, because only one update is in flight at a time.
const UPDATE_ID: u64 = u64::MAX;

/// The leader sends eight heartbeats within the silence that it allows. So after that silence divided by
/// this, two heartbeats are missing.
const LOOKOUT_DIVISOR: u32 = 4;

/// The links of all users.
#[derive(Debug)]
pub(crate) struct Links<T: Transport = Dialer> {
    all: Slab<Link<T>>,
    dispatchers: Dispatchers,
    /// The handshake, to which each link adds the credentials of its user.
    greeting: Greeting,
    /// Counts the dials of all links together, so that a link never takes the late socket of an earlier
    /// link with the same index.
    attempts: u64,
}

#[derive(Debug)]
struct Link<T: Transport> {
    user: UserId,
    /// Finds the leader, and opens the link there. It then hands its connection over to [`LinkState::Open`].
    dispatcher: Dispatcher<T::Socket, ()>,
    state: LinkState<T>,
    /// The value of `Links::attempts` at its latest dial. Sockets from earlier dials are dropped.
    attempt: u64,
    /// When the next search may begin.
    search_at: Time,
    /// When its user last had a blocked or subscribed client.
    last_needed: Time,
    /// Whether its socket may have something to read. An event of mio sets this, and so does a read that the
    /// end of the turn has cut short, because no further event would follow.
    is_ready: bool,
}

#[derive(Debug)]
enum LinkState<T: Transport> {
    /// The link is new, or was lost. A search begins at `search_at` if clients need the link.
    Closed,
    /// The dispatcher carries the request that opens the link.
    Searching,
    Open(Box<Open<T>>),
}

/// A link that a leader has accepted.
#[derive(Debug)]
struct Open<T: Transport> {
    connection: Connection<T::Socket>,
    /// When the leader last sent anything.
    heard_at: Time,
    /// After this silence the link counts as lost.
    silence_timeout: Duration,
    /// After this shorter silence the dispatcher's lookout asks the other nodes who leads.
    lookout_delay: Duration,
    /// When the lookout is consulted next. Each reply of the leader puts this off.
    next_lookout_at: Time,
    /// When the update in flight was sent; `None` if the last one is answered.
    update_sent_at: Option<Time>,
}

/// Why the reading of a link has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadEnd {
    /// Nothing more has arrived.
    Drained,
    /// The time of this turn is over.
    TurnOver,
    /// The link can't be used any more.
    Lost,
}

impl Links {
    pub(crate) fn new(options: &Options, greeting: &Greeting) -> Links {
        Links::with(Dispatchers::new(options), greeting)
    }
}

impl<T: Transport> Links<T> {
    /// Like [`Links::new`], for any transport.
    pub(crate) fn with(dispatchers: Dispatchers, greeting: &Greeting) -> Links<T> {
        Links { all: Slab::new(), dispatchers, greeting: greeting.clone(), attempts: 0 }
    }

    /// Notes that the socket with this token has become readable or writable.
    pub(crate) fn ready(&mut self, token: usize) {
        if let Some(link) = self.all.get_mut(token - FIRST_LINK) {
            link.is_ready = true;
        }
    }

    /// Takes the result of a dial: a new socket, or an error.
    pub(crate) fn dialed(&mut self, dialed: Dialed<T::Connected>, registry: &T::Registry) {
        let token = Token(dialed.upstream);
        let link = self.all.get_mut(token.0 - FIRST_LINK);
        if let Some(link) = link.filter(|link| link.attempt == dialed.attempt) {
            let socket = dialed.result.and_then(|socket| T::register(registry, socket, token));
            link.dispatcher.dialed(socket);
        }
    }

    /// When [`Links::read`] or [`Links::write`] has something to do.
    pub(crate) fn deadline(&self, gate: &Gate) -> Option<Time> {
        let deadline = |link: &Link<T>| match &link.state {
            // A time in the past makes the event loop go on at once.
            _ if link.is_ready => Some(Time::ZERO),
            LinkState::Closed => gate.needs_link(link.user).then_some(link.search_at),
            LinkState::Searching => link.dispatcher.timer(),
            LinkState::Open(open) => {
                Some(open.next_lookout_at.min(open.heard_at + open.silence_timeout))
            }
        };
        self.all.iter().filter_map(|(_, link)| deadline(link)).min()
    }

    /// Gives the gate what the leader has sent, and notices if the leader is lost. Closes idle links.
    pub(crate) fn read(&mut self, gate: &mut Gate, now: Time) {
        gate.note_time(now);
        self.all.retain(|_, link| {
            if gate.needs_link(link.user) {
                link.last_needed = now;
            }
            let is_kept = gate.has_user(link.user) && now.since(link.last_needed) < IDLE_TIMEOUT;
            if is_kept {
                link.read(gate, now);
            } else {
                gate.link_closed(link.user);
            }
            is_kept
        });
    }

    /// Opens the links that are needed, and sends what the gate has for the leader.
    pub(crate) fn write(&mut self, gate: &mut Gate, io: &Io<'_, T>) {
        self.add_new(gate, io.now);
        for (number, link) in self.all.iter_mut() {
            // The user's last client may have gone in this turn. The next `read` removes the link.
            if !gate.has_user(link.user) {
                continue;
            }
            link.begin_search(gate, io.now, self.dispatchers.timeout());
            if let Some(dial) = link.dispatcher.send(io.now) {
                self.attempts += 1;
                link.attempt = self.attempts;
                let within = dial.until.since(io.now);
                io.dialer.dial(FIRST_LINK + number, link.attempt, dial.address, within);
            }
            link.end_search(gate, io.now);
            link.write(gate, io.now);
        }
    }

    /// Adds a closed link for each user that needs one and has none.
    fn add_new(&mut self, gate: &mut Gate, now: Time) {
        while let Some((user, access)) = gate.next_new_link() {
            daemon::keep_secrets();
            let greeting = self.greeting.clone().with(access);
            self.all.insert(Link {
                user,
                dispatcher: self.dispatchers.make(greeting),
                state: LinkState::Closed,
                attempt: 0,
                search_at: now,
                last_needed: now,
                is_ready: false,
            });
        }
    }
}

impl<T: Transport> Link<T> {
    /// Reads an open link, and closes it if its leader is lost. Otherwise lets the search go on.
    fn read(&mut self, gate: &mut Gate, now: Time) {
        let is_ready = std::mem::take(&mut self.is_ready);
        let LinkState::Open(open) = &mut self.state else {
            if is_ready {
                self.dispatcher.read();
            }
            return self.dispatcher.handle_timeout(now);
        };
        // If the gate itself was paused, the leader only seems silent. So the socket is read before the
        // link is given up.
        let end = if is_ready || open.is_silent(now) {
            open.read(self.user, gate, now)
        } else {
            ReadEnd::Drained
        };
        if open.next_lookout_at <= now {
            match self.dispatcher.check_for_new_leader(&open.connection, now.since(open.heard_at)) {
                Some(pause) => open.next_lookout_at = now + pause,
                // Another node leads.
                None => return self.lose(gate),
            }
        }
        let is_stuck =
            open.update_sent_at.is_some_and(|sent_at| now.since(sent_at) >= UPDATE_TIMEOUT);
        if end == ReadEnd::Lost || open.is_silent(now) || is_stuck {
            return self.lose(gate);
        }
        self.is_ready = end == ReadEnd::TurnOver;
    }

    fn write(&mut self, gate: &mut Gate, now: Time) {
        let LinkState::Open(open) = &mut self.state else { return };
        let written = open.write(self.user, gate, now);
        if written.is_err() {
            self.lose(gate);
        }
    }

    /// Begins to look for the leader, if the link is closed and needed.
    fn begin_search(&mut self, gate: &Gate, now: Time, timeout: Duration) {
        let is_due = matches!(self.state, LinkState::Closed) && self.search_at <= now;
        if is_due && gate.needs_link(self.user) {
            let ask = Ask::link(gate.opening(self.user).encode());
            self.dispatcher.submit(ask, (), now, timeout);
            self.state = LinkState::Searching;
            self.search_at = now + SEARCH_INTERVAL;
        }
    }

    /// Takes the outcome of the search, if it has ended. After a success the link is open, and otherwise
    /// closed.
    fn end_search(&mut self, gate: &mut Gate, now: Time) {
        let Some(((), result)) = self.dispatcher.take_ended() else { return };
        self.state = LinkState::Closed;
        match (result, self.dispatcher.take_connection()) {
            (Ok(ReplyBody::Answer { answer, .. }), Some(connection)) => {
                self.state = LinkState::Open(Box::new(Open::new(connection, &answer, now)));
                gate.link_opened(self.user);
            }
            // The connection has ended right after the answer. The next search follows.
            (Ok(_), _) => {}
            (Err(failure), _) => gate.link_failed(self.user, &failure),
        }
    }

    /// Closes an open link. The next `write` searches again, if clients still need it.
    fn lose(&mut self, gate: &mut Gate) {
        self.state = LinkState::Closed;
        gate.link_lost(self.user);
    }
}

impl<T: Transport> Open<T> {
    /// `answer` is the leader's answer to the opening request: the milliseconds for which it may be silent.
    fn new(connection: Connection<T::Socket>, answer: &[u8], now: Time) -> Open<T> {
        let milliseconds = answer.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
        let allowed = Duration::from_millis(milliseconds.into());
        let lookout_delay = allowed / LOOKOUT_DIVISOR;
        Open {
            connection,
            heard_at: now,
            silence_timeout: allowed.max(MIN_SILENCE_TIMEOUT),
            lookout_delay,
            next_lookout_at: now + lookout_delay,
            update_sent_at: None,
        }
    }

    fn is_silent(&self, now: Time) -> bool {
        now.since(self.heard_at) >= self.silence_timeout
    }

    /// Gives the gate the leader's notices and confirmations.
    fn read(&mut self, user: UserId, gate: &mut Gate, now: Time) -> ReadEnd {
        let mut reader = ReplyReader::until_blocked();
        let elapsed = T::start_stopwatch();
        loop {
            let reply = match reader.read(&mut self.connection) {
                Ok(Some(reply)) => reply,
                // The handshake no longer holds, for example because the gate's token has changed. The node
                // still checks rights by the old token, so the link must connect again.
                Ok(None) if self.connection.is_outdated() => return ReadEnd::Lost,
                Ok(None) => return ReadEnd::Drained,
                Err(_) => return ReadEnd::Lost,
            };
            self.heard_at = now;
            self.next_lookout_at = now + self.lookout_delay;
            match reply.body {
                // The leader has now sent all messages up to the entry `through`.
                ReplyBody::Events { through, events } => {
                    let Ok(notices) = Notice::decode_all(&events) else { return ReadEnd::Lost };
                    gate.notified(user, through, notices);
                }
                ReplyBody::Answer { .. } if self.update_sent_at.is_some() => {
                    self.update_sent_at = None;
                    gate.updated(user);
                }
                // A refusal, for example because the node no longer leads.
                _ => return ReadEnd::Lost,
            }
            if elapsed() >= TURN_TIME {
                return ReadEnd::TurnOver;
            }
        }
    }

    /// Sends the gate's next update, unless one is in flight, and flushes the socket.
    fn write(&mut self, user: UserId, gate: &mut Gate, now: Time) -> io::Result<()> {
        if self.update_sent_at.is_none()
            && let Some((update, consistency)) = gate.next_update(user)
        {
            // On the wire, an update is the query of a scan.
            let body = RequestBody::Scan { consistency, query: update.encode().into() };
            self.connection.channel.request(UPDATE_ID, UPDATE_TIMEOUT, body);
            self.update_sent_at = Some(now);
        }
        self.connection.write().map(drop)
    }
}
