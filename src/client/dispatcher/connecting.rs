//! How a dispatcher opens a connection to the node that it has chosen.

use std::io::{self, Read, Write};
use std::net::IpAddr;

use raft_model::Time;

use super::{DialRequest, DispatchState, Dispatcher};
use crate::routes::Route;
use crate::{ConnectError, Connection};

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Asks the loop for a socket to the endpoint, by this route or else by the preferred one.
    pub(super) fn start_dial(&mut self, route: Option<Route>, until: Time) -> DialRequest {
        self.route =
            route.unwrap_or_else(|| self.handshake.routes().preferred_route(&self.endpoint));
        self.connection = None;
        self.state = DispatchState::Connecting { until };
        DialRequest { address: self.route.address.clone(), deadline: until }
    }

    /// Takes the socket of the last [`DialRequest`], and the address that it is connected to.
    pub fn on_dialed(&mut self, socket: io::Result<(S, IpAddr)>) {
        if !self.is_connecting() {
            return;
        }
        // A ping on the earlier connection will never be answered.
        self.stall_detector.is_ping_pending = false;
        let result = socket.map_err(ConnectError::Unreachable).and_then(|(socket, address)| {
            self.route.peer_ip = Some(address);
            Ok(Connection::with_recipient(&self.handshake, self.route.recipient, socket, address)?)
        });
        match result {
            Ok(connection) => self.connection = Some(connection),
            Err(error) => self.on_connect_failed(&error),
        }
    }

    /// The dial or the handshake has failed. Nothing was sent, and each request notes why for its error.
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
