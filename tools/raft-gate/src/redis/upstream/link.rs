//! The links to the leader: one connection for each user whose clients wait or subscribe.

use std::io;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Registry, Token};
use raft_node::client::rules::{Ask, Connection, Greeting};
use raft_node::client::{Dispatcher, Options, ReplyReader};
use raft_node::daemon;
use raft_node::model::Time;
use raft_node::redis::link::Notice;
use raft_node::wire::{ReplyBody, RequestBody};
use slab::Slab;

use super::connection::{Io, register};
use super::dialer::Dialed;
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
pub(crate) struct Links {
    all: Slab<Link>,
    options: Options,
    greeting: Greeting,
    /// The number of the last socket that was dialed.
    attempts: u64,
}

#[derive(Debug)]
struct Link {
    user: UserId,
    /// Finds the leader, and opens the link there.
    dispatcher: Dispatcher<TcpStream, ()>,
    state: State,
    attempt: u64,
    /// When the next search may begin.
    search_at: Time,
    /// When it was last needed.
    used: Time,
    /// Whether its socket may have something to read.
    is_ready: bool,
}

#[derive(Debug)]
enum State {
    Closed,
    Searching,
    Open(Box<Open>),
}

#[derive(Debug)]
struct Open {
    connection: Connection<TcpStream>,
    /// How long the leader may be silent, and when it was heard last.
    patience: Duration,
    heard: Time,
    /// After this silence the other nodes are asked who leads, and when that is done next.
    quiet: Duration,
    look_at: Time,
    /// When the update was sent that isn't answered yet.
    asked: Option<Time>,
}

impl Links {
    pub(crate) fn new(options: &Options, greeting: &Greeting) -> Links {
        // The greeting has the name. With it here, each new socket would warn if the cluster has another.
        let options = Options { cluster: None, ..options.clone() };
        Links { all: Slab::new(), options, greeting: greeting.clone(), attempts: 0 }
    }

    /// Something has happened on the socket with this token.
    pub(crate) fn ready(&mut self, token: usize) {
        if let Some(link) = self.all.get_mut(token - FIRST_LINK) {
            link.is_ready = true;
        }
    }

    /// A socket is open, or couldn't be opened.
    pub(crate) fn dialed(&mut self, dialed: Dialed, registry: &Registry) {
        let token = Token(dialed.upstream);
        let link = self.all.get_mut(token.0 - FIRST_LINK);
        if let Some(link) = link.filter(|link| link.attempt == dialed.attempt) {
            link.dispatcher
                .dialed(dialed.result.and_then(|socket| register(registry, socket, token)));
        }
    }

    /// When [`Links::read`] or [`Links::write`] has something to do.
    pub(crate) fn deadline(&self, gate: &Gate) -> Option<Time> {
        let deadline = |link: &Link| match &link.state {
            _ if link.is_ready => Some(Time::ZERO),
            State::Closed => gate.needs_link(link.user).then_some(link.search_at),
            State::Searching => link.dispatcher.timer(),
            State::Open(open) => Some(open.look_at.min(open.heard + open.patience)),
        };
        self.all.iter().filter_map(|(_, link)| deadline(link)).min()
    }

    /// Gives the gate what the leader has sent, and notices if the leader is lost.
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
    pub(crate) fn write(&mut self, gate: &mut Gate, io: &Io<'_>) {
        while let Some((user, access)) = gate.next_new_link() {
            daemon::keep_secrets();
            let greeting = self.greeting.clone().with(access);
            let dispatcher = Dispatcher::new(self.options.clone(), greeting, rand::random());
            let (state, search_at, used) = (State::Closed, io.now, io.now);
            self.all.insert(Link {
                user,
                dispatcher,
                state,
                attempt: 0,
                search_at,
                used,
                is_ready: false,
            });
        }
        for (number, link) in self.all.iter_mut() {
            // Its last client may have gone in this turn.
            if !gate.has_user(link.user) {
                continue;
            }
            if matches!(link.state, State::Closed)
                && link.search_at <= io.now
                && gate.needs_link(link.user)
            {
                let ask = Ask::link(gate.opening(link.user).encode());
                link.dispatcher.submit(ask, (), io.now, self.options.timeout);
                (link.state, link.search_at) = (State::Searching, io.now + SEARCH_INTERVAL);
            }
            if let Some(dial) = link.dispatcher.send(io.now) {
                self.attempts += 1;
                link.attempt = self.attempts;
                io.dialer.dial(
                    FIRST_LINK + number,
                    link.attempt,
                    dial.address,
                    dial.until.since(io.now),
                );
            }
            link.end_search(gate, io.now);
            if let State::Open(open) = &mut link.state
                && open.write(link.user, gate, io.now).is_err()
            {
                link.lose(gate);
            }
        }
    }
}

impl Link {
    fn read(&mut self, gate: &mut Gate, now: Time) {
        let is_ready = std::mem::take(&mut self.is_ready);
        let State::Open(open) = &mut self.state else {
            if is_ready {
                self.dispatcher.read();
            }
            return self.dispatcher.time_passed(now);
        };
        // A gate that was paused itself first looks at what has arrived.
        let is_silent = |open: &Open| now.since(open.heard) >= open.patience;
        let read =
            if is_ready || is_silent(open) { open.read(self.user, gate, now) } else { Some(false) };
        let is_stuck = open.asked.is_some_and(|asked| now.since(asked) >= UPDATE_TIMEOUT);
        let is_superseded = open.look_at <= now && {
            let pause = self.dispatcher.look_beyond(&open.connection, now.since(open.heard));
            open.look_at = now + pause.unwrap_or_default();
            pause.is_none()
        };
        match read {
            Some(has_more) if !is_silent(open) && !is_stuck && !is_superseded => {
                self.is_ready = has_more
            }
            _ => self.lose(gate),
        }
    }

    fn end_search(&mut self, gate: &mut Gate, now: Time) {
        let Some(((), result)) = self.dispatcher.take_ended() else { return };
        self.state = State::Closed;
        match (result, self.dispatcher.take_connection()) {
            (Ok(ReplyBody::Answer { answer, .. }), Some(connection)) => {
                let milliseconds = answer.first_chunk().map_or(0, |it| u32::from_le_bytes(*it));
                let allowed = Duration::from_millis(milliseconds.into());
                // That is two election timeouts, in which the leader reports eight times.
                let (patience, quiet) = (allowed.max(LEAST_PATIENCE), allowed / 4);
                let (heard, look_at) = (now, now + quiet);
                let open = Open { connection, patience, heard, quiet, look_at, asked: None };
                self.state = State::Open(Box::new(open));
                gate.link_opened(self.user);
            }
            (Ok(_), _) => {}
            (Err(failure), _) => gate.link_failed(self.user, &failure),
        }
    }

    fn lose(&mut self, gate: &mut Gate) {
        self.state = State::Closed;
        gate.link_lost(self.user);
    }
}

impl Open {
    /// Returns whether there may be more to read, or `None` if the link has ended.
    fn read(&mut self, user: UserId, gate: &mut Gate, now: Time) -> Option<bool> {
        let (mut reader, began) = (ReplyReader::new(false), Instant::now());
        while let Some(reply) = reader.read(&mut self.connection).ok()? {
            (self.heard, self.look_at) = (now, now + self.quiet);
            match reply.body {
                ReplyBody::Events { through, events } => {
                    gate.notified(user, through, Notice::decode_all(&events).ok()?);
                }
                ReplyBody::Answer { .. } if self.asked.take().is_some() => gate.updated(user),
                _ => return None,
            }
            if began.elapsed() >= TURN_TIME {
                return Some(true);
            }
        }
        // The node goes by the token or certificate that the connection has shown.
        (!self.connection.is_outdated()).then_some(false)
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
