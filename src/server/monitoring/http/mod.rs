//! The HTTP server for monitoring: `/metrics`, `/livez` and `/readyz`.
//!
//! The event loop serves HTTP last in each iteration, with separate limits on the number of
//! connections, their bytes, their duration and the request rate. A scraper therefore can't disturb
//! the cluster, and idle connections can't lock out a scraper.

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
pub(crate) use self::process::format_process_metrics;
use self::request::{HttpEndpoint, HttpResponse};

/// The maximum number of connections. When another one arrives, the oldest is closed.
pub(crate) const MAX_HTTP_CONNECTIONS: usize = 16;

/// The poll token shared by the listeners. HTTP connections use the tokens after it. The node's
/// other connections count up from 0 and never reach this value.
const LISTENER_TOKEN: usize = usize::MAX / 2;

/// The minimum time between rounds. Each round accepts at most one connection and responds to at
/// most one request.
const ROUND_INTERVAL: Duration = Duration::from_millis(5);

/// The delay before accepting again after running out of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// A node's HTTP server. It does nothing if it has no listeners.
#[derive(Debug)]
pub(crate) struct HttpServer {
    registry: Registry,
    listeners: Vec<TcpListener>,
    connections: [Option<HttpConnection>; MAX_HTTP_CONNECTIONS],
    /// Whether connections may be waiting to be accepted.
    is_accept_ready: bool,
    /// The earliest time for the next round.
    next_round_at: Time,
}

impl HttpServer {
    /// Creates a server and registers `listeners` with `registry`.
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
            next_round_at: Time::ZERO,
        })
    }

    /// Moves the server and its connections to another event loop, whose clock starts at zero.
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

    /// Registers the connection in `slot` for readiness events.
    fn register_stream(&self, stream: &mut TcpStream, slot: usize) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.registry.register(stream, Token(LISTENER_TOKEN + 1 + slot), interest)
    }

    /// Handles a readiness event. Returns `false` if the event doesn't belong to this server.
    pub(crate) fn handle_event(&mut self, event: &Event) -> bool {
        let Some(token_offset) = event.token().0.checked_sub(LISTENER_TOKEN) else { return false };
        match token_offset.checked_sub(1) {
            None => self.is_accept_ready = true,
            Some(slot) => {
                if let Some(Some(connection)) = self.connections.get_mut(slot) {
                    connection.is_ready = true;
                }
            }
        }
        true
    }

    /// Returns the maximum poll timeout for a loop iteration that started at `now`.
    pub(crate) fn timeout(&self, now: Time) -> Option<Duration> {
        let connections = || self.connections.iter().flatten();
        let deadline =
            if self.is_accept_ready || connections().any(|connection| connection.is_ready) {
                Some(self.next_round_at)
            } else {
                connections().map(|connection| connection.deadline).min()
            };
        deadline.map(|deadline| deadline.since(now))
    }

    /// Runs a round if there is work and the round interval has elapsed.
    pub(crate) fn run_round(
        &mut self,
        now: Time,
        mut respond: impl FnMut(HttpEndpoint) -> HttpResponse,
    ) {
        if self.timeout(now) != Some(Duration::ZERO) {
            return;
        }
        self.next_round_at = now + ROUND_INTERVAL;
        if self.is_accept_ready {
            self.accept(now);
        }
        let mut has_responded = false;
        for slot in self.slots_by_age() {
            let Some(connection) = &mut self.connections[slot] else { continue };
            let mut is_finished = false;
            if connection.is_ready && !has_responded {
                connection.is_ready = false;
                let result = connection.advance(|endpoint| {
                    has_responded = true;
                    respond(endpoint)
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
        // Accept round-robin, so that a busy listener can't starve the others.
        self.listeners.rotate_left(1);
        let is_would_block = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
        let mut attempts = self.listeners.iter().map(TcpListener::accept);
        match attempts.find(|result| !result.as_ref().is_err_and(is_would_block)) {
            None => self.is_accept_ready = false,
            // The listener stays ready, and no event signals that file descriptors are available
            // again.
            Some(Err(_)) => self.next_round_at = now + ACCEPT_BACKOFF,
            Some(Ok((mut stream, _))) => {
                // Use a free slot, or else evict the oldest connection.
                let [slot, ..] = self.slots_by_age();
                let registered = self.register_stream(&mut stream, slot);
                self.connections[slot] = registered.ok().map(|()| HttpConnection::new(stream, now));
            }
        }
    }

    /// Returns the free slots, followed by the occupied slots from oldest to newest.
    fn slots_by_age(&self) -> [usize; MAX_HTTP_CONNECTIONS] {
        let mut slots = array::from_fn(|slot| slot);
        slots.sort_by_key(|slot| {
            self.connections[*slot].as_ref().map(|connection| connection.deadline)
        });
        slots
    }
}
