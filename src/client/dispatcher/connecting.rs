//! The dispatcher's connection setup: requesting a dial, starting the handshake, and handling their
//! failures. A node is dialed by one of two *routes*: its host name or its observed IP address.

use std::io::{self, Read, Write};
use std::net::IpAddr;

use raft_model::Time;

use super::{DialRequest, DispatchState, Dispatcher};
use crate::routing::routes::Route;
use crate::{ConnectError, Connection};

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Requests a socket to the current endpoint, via `route` if given and the preferred route
    /// otherwise.
    pub(super) fn start_dial(&mut self, route: Option<Route>, until: Time) -> DialRequest {
        self.route =
            route.unwrap_or_else(|| self.handshake.routes().preferred_route(&self.endpoint));
        self.connection = None;
        self.dial_count += 1;
        self.state = DispatchState::Connecting { until };
        DialRequest { address: self.route.address.clone(), deadline: until }
    }

    /// Handles the result of the last [`DialRequest`]: the socket and its peer address, or an
    /// error.
    pub fn on_dialed(&mut self, dial_result: io::Result<(S, IpAddr)>) {
        if !self.is_connecting() {
            return;
        }
        // A ping sent on the previous connection will never get a reply.
        self.stall_detector.is_ping_pending = false;
        if let Some(members) = &mut self.members {
            members.refresh_at = Time::ZERO;
        }
        let result =
            dial_result.map_err(ConnectError::Unreachable).and_then(|(socket, peer_ip)| {
                self.route.peer_ip = Some(peer_ip);
                Ok(Connection::with_recipient(
                    &self.handshake,
                    self.route.recipient,
                    socket,
                    peer_ip,
                )?)
            });
        match result {
            Ok(connection) => self.connection = Some(connection),
            Err(error) => self.on_connect_failed(&error),
        }
    }

    /// Handles a failed dial or handshake. Nothing was sent, and each request records the cause for
    /// its error message.
    pub(super) fn on_connect_failed(&mut self, error: &ConnectError) {
        let DispatchState::Connecting { until } = self.state else {
            unreachable!("nothing was dialed")
        };
        self.connection = None;
        self.state = DispatchState::Searching;
        for request in &mut self.requests {
            request.tracker.on_connect_failed(&self.endpoint, error, until);
        }
        self.fallback_route = self.handshake.routes().on_failure(&self.endpoint, &self.route);
        if self.fallback_route.is_some() {
            self.finder.retry_immediately(&self.endpoint);
        }
    }
}
