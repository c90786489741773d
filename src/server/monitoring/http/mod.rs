//! HTTP for monitoring: `/metrics`, `/livez` and `/readyz`.
//!
//! The event loop answers after everything else of a turn, and within bounds of its own: in the
//! number of connections, their bytes and their time, and in how often it does so at all. So no
//! scraper can disturb the cluster, and nobody who only connects keeps a scraper out.

mod connection;
mod endpoints;
mod etcd;
mod process;
mod request;
#[cfg(test)]
mod tests;

use std::array;
use std::io;
use std::time::Duration;

use mio::event::Event;
use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token};
use raft_model::Time;

use self::connection::HttpConnection;
pub(crate) use self::endpoints::{
    AutoJoinRecord, MonitoringView, metrics_page, respond, respond_during_startup,
};
pub(crate) use self::process::process_lines;
use self::request::{HttpEndpoint, HttpResponse};

/// The most connections. If another one arrives, the oldest is closed.
pub(crate) const MAX_CONNECTIONS: usize = 16;

/// The token of the listeners. Those of the connections follow. Other connections have numbers that
/// grow from 0 and never reach this one.
const LISTENER_TOKEN: usize = usize::MAX / 2;

/// The time from one round to the next. In a round, the node accepts one connection and answers one
/// request.
const ROUND_INTERVAL: Duration = Duration::from_millis(5);

/// How long the node waits when it has run out of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// The HTTP port of a node. Without listeners, it does nothing.
#[derive(Debug)]
pub(crate) struct HttpServer {
    registry: Registry,
    listeners: Vec<TcpListener>,
    connections: [Option<HttpConnection>; MAX_CONNECTIONS],
    /// Whether connections may be waiting to be accepted.
    is_accept_ready: bool,
    /// When the next round may begin.
    next_round: Time,
}

impl HttpServer {
    /// Listens on these sockets, whose events `registry` reports.
    pub(crate) fn new(
        registry: Registry,
        mut listeners: Vec<TcpListener>,
    ) -> io::Result<HttpServer> {
        for listener in &mut listeners {
            registry.register(listener, Token(LISTENER_TOKEN), Interest::READABLE)?;
        }
        let connections = Default::default();
        Ok(HttpServer {
            registry,
            listeners,
            connections,
            is_accept_ready: false,
            next_round: Time::ZERO,
        })
    }

    /// Moves the port with its connections to another event loop, whose clock begins at zero.
    pub(crate) fn move_to(mut self, registry: Registry) -> io::Result<HttpServer> {
        for listener in &mut self.listeners {
            self.registry.deregister(listener)?;
        }
        let mut server = HttpServer::new(registry, self.listeners)?;
        for (slot, connection) in self.connections.into_iter().flatten().enumerate() {
            let mut connection = connection.with_new_deadline(Time::ZERO);
            self.registry.deregister(&mut connection.stream)?;
            server.register_stream(&mut connection.stream, slot)?;
            server.connections[slot] = Some(connection);
        }
        Ok(server)
    }

    /// Asks for the events of the connection at this place.
    fn register_stream(&self, stream: &mut TcpStream, slot: usize) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.registry.register(stream, Token(LISTENER_TOKEN + 1 + slot), interest)
    }

    /// Notes an event. Returns false if it is about something else.
    pub(crate) fn handle_event(&mut self, event: &Event) -> bool {
        let Some(slot) = event.token().0.checked_sub(LISTENER_TOKEN) else { return false };
        match slot.checked_sub(1) {
            None => self.is_accept_ready = true,
            Some(slot) => {
                if let Some(Some(connection)) = self.connections.get_mut(slot) {
                    connection.is_ready = true;
                }
            }
        }
        true
    }

    /// How long to wait for events at most, if a turn began at `now`.
    pub(crate) fn timeout(&self, now: Time) -> Option<Duration> {
        let connections = || self.connections.iter().flatten();
        let deadline =
            if self.is_accept_ready || connections().any(|connection| connection.is_ready) {
                Some(self.next_round)
            } else {
                connections().map(|connection| connection.deadline).min()
            };
        deadline.map(|deadline| deadline.since(now))
    }

    /// Does a round, if there is something to do and the last one is long enough ago.
    pub(crate) fn run_round(
        &mut self,
        now: Time,
        mut respond: impl FnMut(HttpEndpoint) -> HttpResponse,
    ) {
        if self.timeout(now) != Some(Duration::ZERO) {
            return;
        }
        self.next_round = now + ROUND_INTERVAL;
        if self.is_accept_ready {
            self.accept(now);
        }
        let mut has_responded = false;
        for slot in self.slots_by_age() {
            let Some(connection) = &mut self.connections[slot] else { continue };
            let mut is_finished = false;
            if connection.is_ready && !has_responded {
                connection.is_ready = false;
                let result = connection.advance(|page| {
                    has_responded = true;
                    respond(page)
                });
                is_finished = !result.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
            }
            if is_finished || connection.deadline <= now {
                // Closing a socket removes it from the poll.
                self.connections[slot] = None;
            }
        }
    }

    fn accept(&mut self, now: Time) {
        // The listeners take turns, so that a busy one can't starve the others.
        self.listeners.rotate_left(1);
        let is_would_block = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
        let mut attempts = self.listeners.iter().map(TcpListener::accept);
        match attempts.find(|result| !result.as_ref().is_err_and(is_would_block)) {
            None => self.is_accept_ready = false,
            // The listener stays ready, and no event would say when there are descriptors again.
            Some(Err(_)) => self.next_round = now + ACCEPT_BACKOFF,
            Some(Ok((mut stream, _))) => {
                // A place without a connection, or that of the oldest one.
                let [slot, ..] = self.slots_by_age();
                let registered = self.register_stream(&mut stream, slot);
                self.connections[slot] = registered.ok().map(|()| HttpConnection::new(stream, now));
            }
        }
    }

    /// The free places, then those of the connections, the oldest first.
    fn slots_by_age(&self) -> [usize; MAX_CONNECTIONS] {
        let mut slots = array::from_fn(|slot| slot);
        slots.sort_by_key(|slot| {
            self.connections[*slot].as_ref().map(|connection| connection.deadline)
        });
        slots
    }
}
