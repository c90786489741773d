//! How a dispatcher opens a connection to the node that it has chosen.

use std::io::{self, Read, Write};
use std::net::IpAddr;

use raft_model::Time;

use super::{Dial, DispatchState, Dispatcher};
use crate::routes::Route;
use crate::{Connection, Unopened};

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Asks the loop for a socket to the endpoint, by this route or else by the preferred one.
    pub(super) fn dial(&mut self, route: Option<Route>, until: Time) -> Dial {
        self.route = route.unwrap_or_else(|| self.greeting.routes().first(&self.endpoint));
        self.connection = None;
        self.state = DispatchState::Connecting { until };
        Dial { address: self.route.address.clone(), until }
    }

    /// Takes the socket of the last [`Dial`], and the address that it is connected to.
    pub fn dialed(&mut self, socket: io::Result<(S, IpAddr)>) {
        if !self.is_connecting() {
            return;
        }
        // A ping on the earlier connection will never be answered.
        self.silence.is_pinged = false;
        let begun = socket.map_err(Unopened::Unreachable).and_then(|(socket, address)| {
            self.route.reached = Some(address);
            Ok(Connection::begin_to(&self.greeting, self.route.to, socket, address)?)
        });
        match begun {
            Ok(connection) => self.connection = Some(connection),
            Err(unopened) => self.connecting_failed(&unopened),
        }
    }

    /// The dial or the handshake has failed. Nothing was sent, and each request notes why for its error.
    pub(super) fn connecting_failed(&mut self, unopened: &Unopened) {
        let DispatchState::Connecting { until } = self.state else {
            unreachable!("nothing was dialed")
        };
        self.connection = None;
        self.state = DispatchState::Searching;
        for request in &mut self.requests {
            request.run.unopened(&self.endpoint, unopened, until);
        }
        self.fallback = self.greeting.routes().failed(&self.endpoint, &self.route);
        if self.fallback.is_some() {
            self.finder.retry_at_once(&self.endpoint);
        }
    }
}
