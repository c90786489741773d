//! The links to the leader: one connection for each user whose clients wait or subscribe.

use std::io;
use std::time::Duration;

use mio::Token;
use raft_node::client::rules::{Ask, Connection, Greeting};
use raft_node::client::{Dispatcher, Options, ReplyReader};
use raft_node::daemon;
use raft_node::model::Time;
use raft_node::redis::link::Notice;
use raft_node::wire::{ReplyBody, RequestBody};
use slab::Slab;

use super::dialer::Dialer;
use super::transport::{Dialed, Dispatchers, Io, Transport};
use crate::redis::gate::{Gate, UserId};

/// The tokens of links, which are also their numbers for the dialer, begin here: above those of clients.
pub(crate) const FIRST_LINK: usize = usize::MAX / 2;

/// After this time without waiting or subscribed clients, a link is closed.
const IDLE: Duration = Duration::from_secs(60);

/// The least time between two searches for the leader.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);

/// The leader may be silent for at least this long, whatever the election timeout is.
const LEAST_PATIENCE: Duration = Duration::from_secs(1);

/// A leader that isn't silent has this long to answer an update. It first sends the messages before it.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long notices are read from a link in one turn. The last reply can take longer.
const TURN_TIME: Duration = Duration::from_millis(2);

/// The id of all updates. They go one at a time.
const UPDATE: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct Links<T: Transport = Dialer> {
    all: Slab<Link<T>>,
    dispatchers: Dispatchers,
    greeting: Greeting,
    /// The number of the last socket that was dialed.
    attempts: u64,
}

#[derive(Debug)]
struct Link<T: Transport> {
    user: UserId,
    /// Finds the leader, and opens the link there.
    dispatcher: Dispatcher<T::Socket, ()>,
    stage: Stage<T>,
    /// The number of its latest attempt to connect. Sockets from earlier attempts are dropped.
    attempt: u64,
    /// When the next search may begin.
    search_at: Time,
    /// When it was last needed.
    used: Time,
    /// Whether its socket may have something to read.
    is_ready: bool,
}

#[derive(Debug)]
enum Stage<T: Transport> {
    Closed,
    Searching,
    Open(Box<Open<T>>),
}

/// A link that a leader has accepted.
#[derive(Debug)]
struct Open<T: Transport> {
    connection: Connection<T::Socket>,
    /// When the leader was heard last.
    heard: Time,
    /// After this silence the link counts as lost.
    patience: Duration,
    /// After this silence the other nodes are asked who leads.
    look_after: Duration,
    /// When that is done next.
    look_at: Time,
    /// When the update was sent that isn't answered yet.
    asked: Option<Time>,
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

    /// Something has happened on the socket with this token.
    pub(crate) fn ready(&mut self, token: usize) {
        if let Some(link) = self.all.get_mut(token - FIRST_LINK) {
            link.is_ready = true;
        }
    }

    /// A socket is open, or couldn't be opened.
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
        let deadline = |link: &Link<T>| match &link.stage {
            _ if link.is_ready => Some(Time::ZERO),
            Stage::Closed => gate.needs_link(link.user).then_some(link.search_at),
            Stage::Searching => link.dispatcher.timer(),
            Stage::Open(open) => Some(open.look_at.min(open.heard + open.patience)),
        };
        self.all.iter().filter_map(|(_, link)| deadline(link)).min()
    }

    /// Gives the gate what the leader has sent, and notices if the leader is lost. Closes idle links.
    pub(crate) fn read(&mut self, gate: &mut Gate, now: Time) {
        self.all.retain(|_, link| {
            if gate.needs_link(link.user) {
                link.used = now;
            }
            let is_kept = gate.has_user(link.user) && now.since(link.used) < IDLE;
            match is_kept {
                true => link.read(gate, now),
                false => gate.link_closed(link.user),
            }
            is_kept
        });
    }

    /// Opens the links that are needed, and sends what the gate has for the leader.
    pub(crate) fn write(&mut self, gate: &mut Gate, io: &Io<'_, T>) {
        self.add_new(gate, io.now);
        for (number, link) in self.all.iter_mut() {
            // Its last client may have gone in this turn.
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
                stage: Stage::Closed,
                attempt: 0,
                search_at: now,
                used: now,
                is_ready: false,
            });
        }
    }
}

impl<T: Transport> Link<T> {
    fn read(&mut self, gate: &mut Gate, now: Time) {
        let is_ready = std::mem::take(&mut self.is_ready);
        let Stage::Open(open) = &mut self.stage else {
            if is_ready {
                self.dispatcher.read();
            }
            return self.dispatcher.time_passed(now);
        };
        // If the gate itself was paused, the leader only seems silent. So the socket is read before the
        // link is given up.
        let end = match is_ready || open.is_silent(now) {
            true => open.read(self.user, gate, now),
            false => ReadEnd::Drained,
        };
        if open.look_at <= now {
            match self.dispatcher.look_beyond(&open.connection, now.since(open.heard)) {
                Some(pause) => open.look_at = now + pause,
                // Another node leads.
                None => return self.lose(gate),
            }
        }
        let is_stuck = open.asked.is_some_and(|asked| now.since(asked) >= UPDATE_TIMEOUT);
        if end == ReadEnd::Lost || open.is_silent(now) || is_stuck {
            return self.lose(gate);
        }
        self.is_ready = end == ReadEnd::TurnOver;
    }

    fn write(&mut self, gate: &mut Gate, now: Time) {
        let Stage::Open(open) = &mut self.stage else { return };
        let written = open.write(self.user, gate, now);
        if written.is_err() {
            self.lose(gate);
        }
    }

    /// Begins to look for the leader, if the link is closed and needed.
    fn begin_search(&mut self, gate: &Gate, now: Time, timeout: Duration) {
        let is_due = matches!(self.stage, Stage::Closed) && self.search_at <= now;
        if is_due && gate.needs_link(self.user) {
            let ask = Ask::link(gate.opening(self.user).encode());
            self.dispatcher.submit(ask, (), now, timeout);
            self.stage = Stage::Searching;
            self.search_at = now + SEARCH_INTERVAL;
        }
    }

    fn end_search(&mut self, gate: &mut Gate, now: Time) {
        let Some(((), result)) = self.dispatcher.take_ended() else { return };
        self.stage = Stage::Closed;
        match (result, self.dispatcher.take_connection()) {
            (Ok(ReplyBody::Answer { answer, .. }), Some(connection)) => {
                self.stage = Stage::Open(Box::new(Open::new(connection, &answer, now)));
                gate.link_opened(self.user);
            }
            // The connection has ended right after the answer. The next search follows.
            (Ok(_), _) => {}
            (Err(failure), _) => gate.link_failed(self.user, &failure),
        }
    }

    fn lose(&mut self, gate: &mut Gate) {
        self.stage = Stage::Closed;
        gate.link_lost(self.user);
    }
}

impl<T: Transport> Open<T> {
    /// The leader's `answer` says for how many milliseconds it may be silent.
    fn new(connection: Connection<T::Socket>, answer: &[u8], now: Time) -> Open<T> {
        let milliseconds = answer.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
        let allowed = Duration::from_millis(milliseconds.into());
        // The leader reports eight times within that, so this is after two missing reports.
        let look_after = allowed / 4;
        Open {
            connection,
            heard: now,
            patience: allowed.max(LEAST_PATIENCE),
            look_after,
            look_at: now + look_after,
            asked: None,
        }
    }

    fn is_silent(&self, now: Time) -> bool {
        now.since(self.heard) >= self.patience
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
            self.heard = now;
            self.look_at = now + self.look_after;
            match reply.body {
                ReplyBody::Events { through, events } => {
                    let Ok(notices) = Notice::decode_all(&events) else { return ReadEnd::Lost };
                    gate.notified(user, through, notices);
                }
                ReplyBody::Answer { .. } if self.asked.is_some() => {
                    self.asked = None;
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

    fn write(&mut self, user: UserId, gate: &mut Gate, now: Time) -> io::Result<()> {
        if self.asked.is_none()
            && let Some((update, consistency)) = gate.next_update(user)
        {
            let body = RequestBody::Scan { consistency, query: update.encode().into() };
            self.connection.channel.request(UPDATE, UPDATE_TIMEOUT, body);
            self.asked = Some(now);
        }
        self.connection.write().map(drop)
    }
}
