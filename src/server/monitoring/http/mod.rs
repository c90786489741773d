//! HTTP for monitoring: `/metrics`, `/livez` and `/readyz`.
//!
//! The event loop answers after everything else of a turn, and within bounds of its own: in the
//! number of connections, their bytes and their time, and in how often it does so at all. So no
//! scraper can disturb the cluster, and nobody who only connects keeps a scraper out.

mod etcd;
mod exchange;
mod pages;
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

use self::exchange::Exchange;
pub(crate) use self::pages::{
    AutoJoined, View, answer, answer_while_starting, own as metrics_page,
};
pub(crate) use self::process::lines as process_lines;
use self::request::{Page, Response};

/// The most connections. If another one arrives, the oldest is closed.
pub(crate) const MAX_CONNECTIONS: usize = 16;

/// The token of the listeners. Those of the connections follow. Other connections have numbers that
/// grow from 0 and never reach this one.
const LISTENER: usize = usize::MAX / 2;

/// The time from one round to the next. In a round, the node accepts one connection and answers one
/// request.
const PAUSE: Duration = Duration::from_millis(5);

/// How long the node waits when it has run out of file descriptors or memory.
const NO_DESCRIPTOR: Duration = Duration::from_secs(1);

/// The HTTP port of a node. Without listeners, it does nothing.
#[derive(Debug)]
pub(crate) struct Http {
    registry: Registry,
    listeners: Vec<TcpListener>,
    connections: [Option<Exchange>; MAX_CONNECTIONS],
    /// Whether connections may be waiting to be accepted.
    accepts: bool,
    /// When the next round may begin.
    next_round: Time,
}

impl Http {
    /// Listens on these sockets, whose events `registry` reports.
    pub(crate) fn new(registry: Registry, mut listeners: Vec<TcpListener>) -> io::Result<Http> {
        for listener in &mut listeners {
            registry.register(listener, Token(LISTENER), Interest::READABLE)?;
        }
        let connections = Default::default();
        Ok(Http { registry, listeners, connections, accepts: false, next_round: Time::ZERO })
    }

    /// Moves the port with its connections to another event loop, whose clock begins at zero.
    pub(crate) fn move_to(mut self, registry: Registry) -> io::Result<Http> {
        for listener in &mut self.listeners {
            self.registry.deregister(listener)?;
        }
        let mut moved = Http::new(registry, self.listeners)?;
        for (place, exchange) in self.connections.into_iter().flatten().enumerate() {
            let mut exchange = exchange.renewed(Time::ZERO);
            self.registry.deregister(&mut exchange.stream)?;
            moved.watch(&mut exchange.stream, place)?;
            moved.connections[place] = Some(exchange);
        }
        Ok(moved)
    }

    /// Asks for the events of the connection at this place.
    fn watch(&self, stream: &mut TcpStream, place: usize) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.registry.register(stream, Token(LISTENER + 1 + place), interest)
    }

    /// Notes an event. Returns false if it is about something else.
    pub(crate) fn note(&mut self, event: &Event) -> bool {
        let Some(place) = event.token().0.checked_sub(LISTENER) else { return false };
        match place.checked_sub(1) {
            None => self.accepts = true,
            Some(place) => {
                if let Some(Some(exchange)) = self.connections.get_mut(place) {
                    exchange.is_ready = true;
                }
            }
        }
        true
    }

    /// How long to wait for events at most, if a turn began at `now`.
    pub(crate) fn timeout(&self, now: Time) -> Option<Duration> {
        let connections = || self.connections.iter().flatten();
        let at = match self.accepts || connections().any(|exchange| exchange.is_ready) {
            true => Some(self.next_round),
            false => connections().map(|exchange| exchange.until).min(),
        };
        at.map(|at| at.since(now))
    }

    /// Does a round, if there is something to do and the last one is long enough ago.
    pub(crate) fn turn(&mut self, now: Time, mut answer: impl FnMut(Page) -> Response) {
        if self.timeout(now) != Some(Duration::ZERO) {
            return;
        }
        self.next_round = now + PAUSE;
        if self.accepts {
            self.accept(now);
        }
        let mut has_answered = false;
        for place in self.by_age() {
            let Some(exchange) = &mut self.connections[place] else { continue };
            let mut has_ended = false;
            if exchange.is_ready && !has_answered {
                exchange.is_ready = false;
                let advanced = exchange.advance(|page| {
                    has_answered = true;
                    answer(page)
                });
                has_ended = !advanced.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
            }
            if has_ended || exchange.until <= now {
                // Closing a socket removes it from the poll.
                self.connections[place] = None;
            }
        }
    }

    fn accept(&mut self, now: Time) {
        // The listeners take turns, so that a busy one can't starve the others.
        self.listeners.rotate_left(1);
        let is_none = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
        let mut accepted = self.listeners.iter().map(TcpListener::accept);
        match accepted.find(|one| !one.as_ref().is_err_and(is_none)) {
            None => self.accepts = false,
            // The listener stays ready, and no event would say when there are descriptors again.
            Some(Err(_)) => self.next_round = now + NO_DESCRIPTOR,
            Some(Ok((mut stream, _))) => {
                // A place without a connection, or that of the oldest one.
                let [place, ..] = self.by_age();
                let registered = self.watch(&mut stream, place);
                self.connections[place] = registered.ok().map(|()| Exchange::new(stream, now));
            }
        }
    }

    /// The free places, then those of the connections, the oldest first.
    fn by_age(&self) -> [usize; MAX_CONNECTIONS] {
        let mut places = array::from_fn(|place| place);
        places.sort_by_key(|place| self.connections[*place].as_ref().map(|one| one.until));
        places
    }
}
