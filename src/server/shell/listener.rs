//! Accepting connections, with bounds on how many are accepted at a time and how many may be open
//! before their hello.

use std::io;
use std::time::Duration;

use log::Level;

use super::{Due, Server};
use crate::connections::connection::{Connection, ConnectionStage};
use crate::outside::Outside;

/// The most connections that one turn accepts.
const ACCEPTS: usize = 64;

/// The most connections without a hello. A hello may arrive some turns after its connection.
pub(super) const MAX_BEFORE_HELLO: usize = 4 * ACCEPTS;

/// How long the node waits when it has run out of file descriptors or memory.
const NO_DESCRIPTOR: Duration = Duration::from_millis(100);

impl<O: Outside> Server<O> {
    /// Accepts connections until none is waiting or the turn has accepted enough.
    pub(super) fn accept(&mut self) {
        for _ in 0..ACCEPTS {
            if !self.state.accepts || self.state.tls.is_busy() {
                return;
            }
            match self.outside.accept() {
                Ok((stream, remote)) => {
                    let patience = self.patience();
                    if let Err(error) = self.outside.prepare(&stream, patience) {
                        let (level, reason) = (Level::Warn, error.to_string());
                        self.journal.rejected(level, self.now, Some(remote), None, &reason);
                        continue;
                    }
                    self.limit_connections_before_hello();
                    let transport = self.state.tls.accepted();
                    let connection = Connection::accepted(stream, remote, transport);
                    if let Some(id) = self.register(connection) {
                        self.state.before_hello.push(id);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.state.accepts = false;
                }
                Err(error) if is_about_one_connection(&error) => {}
                Err(error) => {
                    // The listener stays ready, and no event would say when descriptors or memory
                    // are available again. So the node tries again after a while.
                    self.state.accepts = false;
                    self.state.deadlines.set(Due::Accepting, self.now + NO_DESCRIPTOR);
                    self.journal.accept_failed(self.now, &error.to_string());
                    let reason = format!("a connection couldn't be accepted: {error}");
                    self.journal.dropped(Level::Warn, self.now, None, None, &reason);
                }
            }
        }
    }

    /// Closes a connection without a hello if there are too many, so that they can't keep others out.
    ///
    /// It is a random one. If it were the oldest, none of many clients that come at once would finish
    /// its handshake.
    fn limit_connections_before_hello(&mut self) {
        if self.state.before_hello.len() < MAX_BEFORE_HELLO {
            return;
        }
        let connections = &self.state.connections;
        self.state.before_hello.retain(|id| {
            connections
                .get(id)
                .is_some_and(|connection| connection.stage == ConnectionStage::Accepted)
        });
        let count = self.state.before_hello.len();
        if count >= MAX_BEFORE_HELLO {
            let one = (self.outside.random() % count as u128) as usize;
            let one = self.state.before_hello.swap_remove(one);
            self.close(one, "too many connections haven't sent a hello");
        }
    }
}

/// Whether accept has failed because of the new connection, not because of the listener.
fn is_about_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
            | io::ErrorKind::TimedOut
            | io::ErrorKind::NetworkUnreachable
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::PermissionDenied
    )
}
