//! Accepts the connections of Redis clients, and enforces the client limit.

use std::io::{self, Write};

use mio::Token;

use super::{ERROR_LOG_INTERVAL, EventLoop, FIRST_CLIENT_TOKEN};
use crate::redis::io::{AcceptedConnection, Io};
use crate::redis::socket::RedisSocket;

const MAX_ACCEPTS_PER_ITERATION: usize = 64;

impl<I: Io> EventLoop<I> {
    pub(super) fn accept_connections(&mut self) {
        if std::mem::take(&mut self.has_pending_accepts) && self.restarting_since.is_none() {
            (0..self.io.listener_count()).for_each(|index| self.accept_from(index));
        }
    }

    fn accept_from(&mut self, listener_index: usize) {
        let is_sentinel = self.io.is_sentinel_listener(listener_index);
        // Sentinel clients wait in the kernel's queue until the leader has sent its list of gates.
        if is_sentinel && self.gate.sentinel.is_awaiting_roster() {
            return;
        }
        for _ in 0..MAX_ACCEPTS_PER_ITERATION {
            match self.io.accept(listener_index) {
                Ok(accepted) => self.admit_client(accepted, is_sentinel),
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // The next periodic check retries.
                Err(error) => return self.log_accept_error(&error),
            }
        }
        self.has_pending_accepts = true;
    }

    fn log_accept_error(&mut self, error: &io::Error) {
        let now = self.io.now();
        if self
            .accept_error_logged_at
            .is_none_or(|logged_at| now.since(logged_at) >= ERROR_LOG_INTERVAL)
        {
            self.accept_error_logged_at = Some(now);
            gate_event!(AcceptFailed; reason:% = error);
        }
    }

    fn admit_client(
        &mut self,
        mut accepted: AcceptedConnection<I::ClientStream>,
        is_sentinel: bool,
    ) {
        if self.gate.clients.len() >= self.max_clients {
            self.gate.clients.counters_mut().rejected_connections += 1;
            // After an error, Predis wouldn't try the next sentinel.
            if accepted.tls.is_none() && !is_sentinel {
                // If this write fails, the client still sees the connection close.
                let _ = accepted.stream.write(b"-ERR max number of clients reached\r\n");
            }
            return;
        }
        let client = if is_sentinel {
            self.gate.connect_sentinel_client(accepted.address.clone(), self.max_clients)
        } else {
            Some(self.gate.connect(accepted.address.clone()))
        };
        let Some(client) = client else { return };
        let token = Token(FIRST_CLIENT_TOKEN + client.slot);
        if let Err(error) = self.io.register_client(&accepted.stream, token) {
            self.gate.disconnect(client.slot);
            return self.log_accept_error(&error);
        }
        if self.sockets.len() <= client.slot {
            self.sockets.resize_with(client.slot + 1, || None);
        }
        self.gate.set_local_address(client.slot, accepted.local_address);
        self.sockets[client.slot] =
            Some(RedisSocket::new(accepted.stream, accepted.tls, self.io.now()));
    }
}
