//! Drives a sans-I/O `WatchCall` over tokio's sockets.

use std::io;
use std::time::{Duration, Instant};

use raft_model::{Index, Time};
use raft_state::kv::KeyRange;
use tokio::task::spawn_blocking;
use tokio::time::{sleep_until, timeout_at};

use super::AsyncClient;
use super::task::AsyncSocket;
use crate::connection::watch::WatchConnection;
use crate::routing::routes::Route;
use crate::{
    CallEvent, ConnectError, Connection, ConnectionError, ConnectionLostError, ReplyReader,
    WatchAction, WatchBatch, WatchCall, WatchError, dial,
};

/// A node that has been silent for this long is pinged.
const PING_DELAY: Duration = Duration::from_secs(1);

/// The changes of one watch. Its futures aren't safe to cancel unless it is dropped too.
#[derive(Debug)]
pub(super) struct WatchFeed {
    client: AsyncClient,
    link: WatchConnection<AsyncSocket>,
    /// `None` initially and after an error.
    next_action: Option<WatchAction>,
}

impl WatchFeed {
    /// Returns once a node serves the watch.
    pub(super) async fn open(
        client: &AsyncClient,
        keys: &KeyRange,
        from: Option<Index>,
    ) -> Result<WatchFeed, WatchError> {
        let setup = client.current_setup();
        let call = WatchCall::new(setup.options.clone(), keys.clone(), from);
        let link = WatchConnection::new(&setup, call.with_ping_delay(PING_DELAY), rand::random());
        let mut feed = WatchFeed { client: client.clone(), link, next_action: None };
        while !feed.link.call.is_listening() {
            // A batch stays in `next_action` until the step after the one that receives it.
            feed.step().await?;
        }
        Ok(feed)
    }

    pub(super) async fn next_batch(&mut self) -> Result<WatchBatch, WatchError> {
        loop {
            if let Some(batch) = self.step().await? {
                return Ok(batch);
            }
        }
    }

    /// Performs the next action.
    async fn step(&mut self) -> Result<Option<WatchBatch>, WatchError> {
        let clock = self.client.inner.clock;
        let mut batch = None;
        self.next_action = Some(match self.next_action.take() {
            None => self.link.begin(clock.now()),
            Some(WatchAction::Connect { endpoint, until }) => {
                if let Some(endpoints) = &self.client.inner.endpoints {
                    self.link.finder.set_endpoints(endpoints.get());
                }
                let route = self.link.start_connecting(&endpoint);
                let result = self.open_connection(&route, clock.instant_at(until)).await;
                self.link.finish_connecting(clock.now(), &endpoint, &route, result)
            }
            Some(WatchAction::Send { until }) => {
                self.link.queue_request();
                WatchAction::Wait { until }
            }
            Some(WatchAction::Wait { until }) => {
                let event = self.next_event(until).await;
                self.link.handle(clock.now(), event)
            }
            Some(WatchAction::Pause { until }) => {
                sleep_until(clock.instant_at(until).into()).await;
                self.link.handle(clock.now(), CallEvent::TimePassed)
            }
            Some(WatchAction::Told { told, until }) => {
                batch = Some(told);
                WatchAction::Wait { until }
            }
            Some(WatchAction::End(error)) => return Err(error),
        });
        Ok(batch)
    }

    async fn open_connection(
        &mut self,
        route: &Route,
        deadline: Instant,
    ) -> Result<Connection<AsyncSocket>, ConnectError> {
        let address = route.address.clone();
        // Resolving a host name blocks.
        let stream = spawn_blocking(move || dial(&address, deadline)).await;
        let (socket, peer_ip) = AsyncSocket::new(stream.map_err(io::Error::other)??)?;
        let mut connection =
            Connection::with_recipient(&self.link.handshake, route.recipient, socket, peer_ip)?;
        let accepted = exchange(&mut connection, deadline, |connection| {
            // This processes the handshake reply. No request was sent, so there is no other reply.
            ReplyReader::until_blocked().read(connection)?;
            Ok(connection.is_accepted().then_some(()))
        });
        accepted.await?.ok_or_else(ConnectError::timed_out)?;
        Ok(connection)
    }

    async fn next_event(&mut self, until: Time) -> CallEvent {
        let deadline = self.client.inner.clock.instant_at(until);
        while let Some(connection) = &mut self.link.connection {
            let read = |connection: &mut _| ReplyReader::until_blocked().read(connection);
            let Some(result) = exchange(connection, deadline, read).await.transpose() else {
                return CallEvent::TimePassed;
            };
            if let Some(event) = self.link.on_received(result) {
                return event;
            }
        }
        CallEvent::Lost(ConnectionLostError::Cut)
    }
}

/// Sends the connection's output, and reads until `poll` yields an item. `None` at the deadline.
async fn exchange<T>(
    connection: &mut Connection<AsyncSocket>,
    deadline: Instant,
    poll: impl Fn(&mut Connection<AsyncSocket>) -> Result<Option<T>, ConnectionError>,
) -> Result<Option<T>, ConnectionError> {
    loop {
        if let Some(item) = poll(connection)? {
            return Ok(Some(item));
        }
        connection.write()?;
        match timeout_at(deadline.into(), connection.socket().ready()).await {
            Ok(readiness) => readiness?,
            Err(_) => return Ok(None),
        }
    }
}
