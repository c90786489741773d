//! The *links*: one connection to the leader for each user whose clients block or subscribe.
//!
//! Over a link, the gate sends *updates*, which register its blocked clients and subscriptions. The
//! leader sends *notifications*, which wake a client or deliver a message. This module only
//! transports them: the [`Gate`] builds the updates and handles the notifications. The event loop
//! calls [`LinkManager::read`] early in each iteration, and [`LinkManager::write`] at its end.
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
use raft_client::rules::{ClientRequest, Connection, HandshakeOptions};
use raft_client::{Dispatcher, ReplyReader};
use raft_commands::redis::link::LinkNotification;
use raft_model::Time;
use raft_ops::daemon;
use raft_wire::{ReplyBody, RequestBody};
use slab::Slab;

use super::transport::{DispatcherFactory, IoContext};
use crate::redis::gate::{Gate, UserId};
use crate::redis::io::{DialResult, Io};

/// A link's mio token is this value plus its index in `LinkManager::links`, far above the client
/// tokens. The dialer identifies the link by the same number.
pub(crate) const FIRST_LINK_TOKEN: usize = usize::MAX / 2;

/// A link is closed after this long without blocked or subscribed clients.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The minimum time between two searches for the leader.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);

/// The leader may be silent for at least this long, whatever the election timeout is.
const MIN_SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a leader that isn't silent may take to acknowledge an update. The response may be
/// queued behind many messages.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(30);

/// The time budget for reading from one link per event loop iteration. It is checked after each
/// reply.
const READ_TIME_BUDGET: Duration = Duration::from_millis(2);

/// The request id of every update. One id is enough, because only one update is in flight at a time.
const UPDATE_REQUEST_ID: u64 = u64::MAX;

/// The leader sends eight heartbeats per `max_silence`, the period that it announces. So after
/// `max_silence / PROBE_DELAY_DIVISOR`, two heartbeats have been missed.
const PROBE_DELAY_DIVISOR: u32 = 4;

/// The links of all users.
pub(crate) struct LinkManager<T: Io> {
    links: Slab<Link<T>>,
    factory: DispatcherFactory,
    /// The handshake, to which each link adds the credentials of its user.
    handshake: HandshakeOptions,
    /// Counts the dials of all links together, so that a link never takes the late socket of an earlier
    /// link with the same index.
    dial_attempts: u64,
}

struct Link<T: Io> {
    user: UserId,
    /// Finds the leader, and opens the link there. It then hands its connection over to [`LinkState::Open`].
    dispatcher: Dispatcher<T::Socket, ()>,
    state: LinkState<T>,
    /// The value of `LinkManager::dial_attempts` at this link's latest dial. Sockets from earlier
    /// dials are dropped.
    dial_attempt: u64,
    next_search_at: Time,
    /// When the link's user last had a blocked or subscribed client.
    last_needed_at: Time,
    /// Whether the socket may be readable. Set by a mio event, and also by a read that ran out of
    /// its time budget, because no further event would follow.
    is_ready: bool,
}

enum LinkState<T: Io> {
    /// The link is new, or was lost. A search starts at `next_search_at` if clients need the link.
    Closed,
    /// The dispatcher carries the request that opens the link.
    Searching,
    Open(Box<OpenLink<T>>),
}

/// A link that a leader has accepted.
struct OpenLink<T: Io> {
    connection: Connection<T::Socket>,
    /// When the leader last sent anything.
    last_received_at: Time,
    /// After this silence the link counts as lost.
    silence_timeout: Duration,
    /// After this shorter silence, the dispatcher probes the other nodes for a new leader.
    probe_delay: Duration,
    /// When to check for a new leader next. Each reply from the leader postpones this.
    next_probe_at: Time,
    /// When the in-flight update was sent; `None` if the last update has been acknowledged.
    update_sent_at: Option<Time>,
}

/// Why reading from a link has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LinkReadOutcome {
    /// Nothing more has arrived.
    Drained,
    /// The time budget for this iteration is used up.
    BudgetExhausted,
    /// The link can't be used any more.
    Lost,
}

impl<T: Io> LinkManager<T> {
    pub(crate) fn new(factory: DispatcherFactory, handshake: HandshakeOptions) -> LinkManager<T> {
        LinkManager { links: Slab::new(), factory, handshake, dial_attempts: 0 }
    }

    /// Records that the socket with this token has become readable or writable.
    pub(crate) fn on_ready(&mut self, token: usize) {
        if let Some(link) = self.links.get_mut(token - FIRST_LINK_TOKEN) {
            link.is_ready = true;
        }
    }

    /// Handles the result of a dial: a new socket, or an error.
    pub(crate) fn on_dial_result(
        &mut self,
        dial_result: DialResult<T::ConnectedSocket>,
        system: &T,
    ) {
        let token = Token(dial_result.upstream);
        let link = self.links.get_mut(token.0 - FIRST_LINK_TOKEN);
        if let Some(link) = link.filter(|link| link.dial_attempt == dial_result.attempt) {
            let socket = dial_result.result.and_then(|socket| system.register(socket, token));
            link.dispatcher.on_dialed(socket);
        }
    }

    /// When [`LinkManager::read`] or [`LinkManager::write`] next needs to be called.
    pub(crate) fn deadline(&self, gate: &Gate) -> Option<Time> {
        let deadline = |link: &Link<T>| match &link.state {
            // A time in the past makes the event loop continue immediately.
            _ if link.is_ready => Some(Time::ZERO),
            LinkState::Closed => gate.needs_link(link.user).then_some(link.next_search_at),
            LinkState::Searching => link.dispatcher.next_deadline(),
            LinkState::Open(open_link) => Some(
                open_link.next_probe_at.min(open_link.last_received_at + open_link.silence_timeout),
            ),
        };
        self.links.iter().filter_map(|(_, link)| deadline(link)).min()
    }

    /// Passes the leader's messages to the gate, detects a lost leader, and closes idle links.
    pub(crate) fn read(&mut self, gate: &mut Gate, now: Time) {
        gate.set_time(now);
        self.links.retain(|_, link| {
            if gate.needs_link(link.user) {
                link.last_needed_at = now;
            }
            let should_keep =
                gate.has_user(link.user) && now.since(link.last_needed_at) < IDLE_TIMEOUT;
            if should_keep {
                link.read(gate, now);
            } else {
                gate.on_idle_link_removed(link.user);
            }
            should_keep
        });
    }

    /// Opens the links that are needed, and sends the gate's pending updates.
    pub(crate) fn write(&mut self, gate: &mut Gate, io: &IoContext<'_, T>) {
        self.add_missing_links(gate, io.now);
        for (index, link) in self.links.iter_mut() {
            // The user's last client may have disconnected in this iteration. The next `read`
            // removes the link.
            if !gate.has_user(link.user) {
                continue;
            }
            link.start_search(gate, io.now, self.factory.timeout());
            if let Some(dial) = link.dispatcher.send(io.now) {
                self.dial_attempts += 1;
                link.dial_attempt = self.dial_attempts;
                let timeout = dial.deadline.since(io.now);
                io.system.dial(FIRST_LINK_TOKEN + index, link.dial_attempt, dial.address, timeout);
            }
            link.finish_search(gate, io.now);
            link.write(gate, io.now);
        }
    }

    /// Adds a closed link for each user that needs one and has none.
    fn add_missing_links(&mut self, gate: &mut Gate, now: Time) {
        while let Some((user, auth)) = gate.poll_new_link() {
            // The process may now hold a user's token, so it must not leave a core dump.
            daemon::disable_core_dumps();
            let handshake = self.handshake.clone().with_auth(auth);
            self.links.insert(Link {
                user,
                dispatcher: self.factory.create(handshake),
                state: LinkState::Closed,
                dial_attempt: 0,
                next_search_at: now,
                last_needed_at: now,
                is_ready: false,
            });
        }
    }
}

impl<T: Io> Link<T> {
    /// Reads an open link, and closes it if its leader is lost. If the link isn't open, advances
    /// the search.
    fn read(&mut self, gate: &mut Gate, now: Time) {
        let is_ready = std::mem::take(&mut self.is_ready);
        let LinkState::Open(open_link) = &mut self.state else {
            if is_ready {
                self.dispatcher.read();
            }
            return self.dispatcher.handle_timeout(now);
        };
        // If the gate itself was paused, the leader only seems silent. So the socket is read before the
        // link is given up.
        let outcome = if is_ready || open_link.is_silent(now) {
            open_link.read(self.user, gate, now)
        } else {
            LinkReadOutcome::Drained
        };
        if open_link.next_probe_at <= now {
            match self
                .dispatcher
                .check_for_new_leader(&open_link.connection, now.since(open_link.last_received_at))
            {
                Some(delay) => open_link.next_probe_at = now + delay,
                // Another node is the leader.
                None => return self.mark_lost(gate),
            }
        }
        let is_stuck =
            open_link.update_sent_at.is_some_and(|sent_at| now.since(sent_at) >= UPDATE_TIMEOUT);
        if outcome == LinkReadOutcome::Lost || open_link.is_silent(now) || is_stuck {
            return self.mark_lost(gate);
        }
        self.is_ready = outcome == LinkReadOutcome::BudgetExhausted;
    }

    fn write(&mut self, gate: &mut Gate, now: Time) {
        let LinkState::Open(open_link) = &mut self.state else { return };
        let result = open_link.write(self.user, gate, now);
        if result.is_err() {
            self.mark_lost(gate);
        }
    }

    /// Starts searching for the leader, if the link is closed and needed.
    fn start_search(&mut self, gate: &Gate, now: Time, timeout: Duration) {
        let is_due = matches!(self.state, LinkState::Closed) && self.next_search_at <= now;
        if is_due && gate.needs_link(self.user) {
            let request = ClientRequest::link(gate.link_open_request(self.user).encode());
            self.dispatcher.submit(request, (), now, timeout);
            self.state = LinkState::Searching;
            self.next_search_at = now + SEARCH_INTERVAL;
        }
    }

    /// Handles the result of the search, if it has finished. The link is then open on success, and
    /// closed otherwise.
    fn finish_search(&mut self, gate: &mut Gate, now: Time) {
        let Some(((), result)) = self.dispatcher.take_completed() else { return };
        self.state = LinkState::Closed;
        match (result, self.dispatcher.take_connection()) {
            (Ok(ReplyBody::Answer { answer: response, .. }), Some(connection)) => {
                self.state = LinkState::Open(Box::new(OpenLink::new(connection, &response, now)));
                gate.on_link_opened(self.user);
            }
            // The connection closed right after the response. Another search follows.
            (Ok(_), _) => {}
            (Err(error), _) => gate.on_link_open_failed(self.user, &error),
        }
    }

    /// Closes an open link. The next `write` searches again, if clients still need it.
    fn mark_lost(&mut self, gate: &mut Gate) {
        self.state = LinkState::Closed;
        gate.on_link_lost(self.user);
    }
}

impl<T: Io> OpenLink<T> {
    /// `response` is the leader's response to the open request: the number of milliseconds for
    /// which it may be silent.
    fn new(connection: Connection<T::Socket>, response: &[u8], now: Time) -> OpenLink<T> {
        let max_silence_ms = response.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
        let max_silence = Duration::from_millis(max_silence_ms.into());
        let probe_delay = max_silence / PROBE_DELAY_DIVISOR;
        OpenLink {
            connection,
            last_received_at: now,
            silence_timeout: max_silence.max(MIN_SILENCE_TIMEOUT),
            probe_delay,
            next_probe_at: now + probe_delay,
            update_sent_at: None,
        }
    }

    fn is_silent(&self, now: Time) -> bool {
        now.since(self.last_received_at) >= self.silence_timeout
    }

    /// Passes the leader's notifications and acknowledgements to the gate.
    fn read(&mut self, user: UserId, gate: &mut Gate, now: Time) -> LinkReadOutcome {
        let mut reader = ReplyReader::until_blocked();
        let elapsed = T::start_stopwatch();
        loop {
            let reply = match reader.read(&mut self.connection) {
                Ok(Some(reply)) => reply,
                // The handshake is outdated, for example because the gate's token has changed. The
                // node still checks permissions against the old token, so the link must reconnect.
                Ok(None) if self.connection.is_outdated() => return LinkReadOutcome::Lost,
                Ok(None) => return LinkReadOutcome::Drained,
                Err(_) => return LinkReadOutcome::Lost,
            };
            self.last_received_at = now;
            self.next_probe_at = now + self.probe_delay;
            match reply.body {
                // The leader has now sent all messages up to the entry `through`.
                ReplyBody::Events { through, events } => {
                    let Ok(notifications) = LinkNotification::decode_all(&events) else {
                        return LinkReadOutcome::Lost;
                    };
                    gate.handle_notifications(user, through, notifications);
                }
                ReplyBody::Answer { .. } if self.update_sent_at.is_some() => {
                    self.update_sent_at = None;
                    gate.on_update_acked(user);
                }
                // A rejection, for example because the node is no longer the leader.
                _ => return LinkReadOutcome::Lost,
            }
            if elapsed() >= READ_TIME_BUDGET {
                return LinkReadOutcome::BudgetExhausted;
            }
        }
    }

    /// Sends the gate's next update, unless one is in flight, and flushes the socket.
    fn write(&mut self, user: UserId, gate: &mut Gate, now: Time) -> io::Result<()> {
        if self.update_sent_at.is_none()
            && let Some((update, consistency)) = gate.poll_link_update(user)
        {
            // On the wire, an update is the query of a scan.
            let body = RequestBody::Scan { consistency, query: update.encode().into() };
            self.connection.channel.queue_request(UPDATE_REQUEST_ID, UPDATE_TIMEOUT, body);
            self.update_sent_at = Some(now);
        }
        self.connection.write().map(drop)
    }
}
