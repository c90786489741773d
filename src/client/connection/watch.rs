//! The connection of a watch. The blocking and the async watch add only the waiting.

use std::io::{Read, Write};

use raft_model::Time;
use raft_wire::Reply;

use crate::routing::routes::Route;
use crate::{
    CallEvent, ClientSetup, ConnectError, Connection, ConnectionError, ConnectionLostError,
    Endpoint, HandshakeOptions, LeaderFinder, WatchAction, WatchCall,
};

#[derive(Debug)]
pub(crate) struct WatchConnection<S> {
    pub(crate) call: WatchCall,
    pub(crate) handshake: HandshakeOptions,
    pub(crate) finder: LeaderFinder,
    pub(crate) connection: Option<Connection<S>>,
    /// The id of the latest watch request, as opposed to pings.
    watch_request_id: u64,
    last_request_id: u64,
}

impl<S: Read + Write> WatchConnection<S> {
    pub(crate) fn new(setup: &ClientSetup, call: WatchCall, seed: u64) -> WatchConnection<S> {
        WatchConnection {
            call,
            handshake: setup.handshake_options(),
            finder: LeaderFinder::new(setup.options.endpoints.clone(), setup.options.fixed, seed),
            connection: None,
            watch_request_id: 0,
            last_request_id: 0,
        }
    }

    pub(crate) fn begin(&mut self, now: Time) -> WatchAction {
        self.call.begin(&mut self.finder, now)
    }

    pub(crate) fn handle(&mut self, now: Time, event: CallEvent) -> WatchAction {
        self.call.handle(&mut self.finder, now, event)
    }

    /// Closes the connection, and returns the route for a new one.
    pub(crate) fn start_connecting(&mut self, endpoint: &Endpoint) -> Route {
        self.connection = None;
        self.handshake.routes().preferred_route(endpoint)
    }

    /// Returns until when to keep waiting for a `connection` whose time to open has run out.
    pub(crate) fn time_out_opening(
        &mut self,
        now: Time,
        connection: &mut Connection<S>,
    ) -> Result<Time, ConnectError> {
        let remaining = self.call.search_deadline().unwrap_or(now).since(now);
        Ok(now + connection.time_out_opening(&mut self.finder, remaining)?)
    }

    /// Takes a connection whose handshake was accepted, or the failure to get one.
    pub(crate) fn finish_connecting(
        &mut self,
        now: Time,
        endpoint: &Endpoint,
        route: &Route,
        result: Result<Connection<S>, ConnectError>,
    ) -> WatchAction {
        match result {
            Ok(connection) => {
                let node = self.connection.insert(connection).node.as_ref();
                let cluster = node.and_then(|node| Some((node.cluster?, node.epoch)));
                self.call.on_connected(&mut self.finder, now, cluster)
            }
            Err(error) => {
                // The next attempt at this node uses its other route.
                self.handshake.routes().on_failure(endpoint, route);
                self.handle(now, CallEvent::Unopened(error))
            }
        }
    }

    /// Puts the next request into the connection's output buffer.
    pub(crate) fn queue_request(&mut self) {
        let Some(connection) = &mut self.connection else { return };
        self.last_request_id += 1;
        if !self.call.is_listening() {
            self.watch_request_id = self.last_request_id;
        }
        self.call.write_request(&mut connection.channel, self.last_request_id);
    }

    /// Turns the result of a read into an event. `None` for the reply to an earlier request.
    pub(crate) fn on_received(
        &mut self,
        result: Result<Reply, ConnectionError>,
    ) -> Option<CallEvent> {
        let cause = match result {
            // The handshake is outdated, for example because the client's token has changed.
            // Reconnect, because the node would end the watch once the old token is removed.
            Ok(_) if self.connection.as_ref().is_some_and(Connection::is_outdated) => {
                ConnectionLostError::Cut
            }
            Ok(reply) => {
                let is_awaited = [self.watch_request_id, self.last_request_id].contains(&reply.id);
                return is_awaited.then_some(CallEvent::Replied(reply.body));
            }
            Err(error) => error.into(),
        };
        self.connection = None;
        Some(CallEvent::Lost(cause))
    }
}
