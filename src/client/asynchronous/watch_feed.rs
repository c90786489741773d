//! Drives a sans-I/O `WatchCall` over tokio's sockets.

use std::io;
use std::mem::take;
use std::pin::pin;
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
    CallEvent, ClientError, ConnectError, Connection, ConnectionError, ConnectionLostError,
    KeyEvent, ReplyReader, WatchAction, WatchBatch, WatchCall, WatchError, dial,
};

/// A node that has been silent for this long is pinged.
const PING_DELAY: Duration = Duration::from_secs(1);

/// The changes of one watch. Cancelling a future loses none of them.
#[derive(Debug)]
pub(super) struct WatchFeed {
    client: AsyncClient,
    link: WatchConnection<AsyncSocket>,
    /// `None` initially and after an error.
    next_action: Option<WatchAction>,
    /// The changes that were received but not taken yet.
    backlog: Vec<KeyEvent>,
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
        let mut feed =
            WatchFeed { client: client.clone(), link, next_action: None, backlog: Vec::new() };
        while !feed.link.call.is_listening() {
            feed.step().await?;
        }
        Ok(feed)
    }

    /// Waits for at least one change.
    pub(super) async fn next_batch(&mut self) -> Result<WatchBatch, WatchError> {
        while self.backlog.is_empty() {
            self.step().await?;
        }
        Ok(self.take_batch())
    }

    /// Returns all changes up to at least the entry `index`, even if there are none.
    pub(super) async fn catch_up_to(&mut self, index: Index) -> Result<WatchBatch, WatchError> {
        while !self.link.call.is_listening() || self.link.call.next_index() <= Some(index) {
            self.step().await?;
        }
        Ok(self.take_batch())
    }

    /// Runs a linearizable read, and skips the changes up to the index that it returns. Later ones
    /// are received meanwhile, since the node keeps them only briefly under load.
    pub(super) async fn start_after<T>(
        &mut self,
        read: impl Future<Output = Result<(T, Index), ClientError>>,
    ) -> Result<(T, Index), WatchError> {
        let mut read = pin!(read);
        let (output, index) = loop {
            tokio::select! {
                result = &mut read => break result?,
                result = self.step() => result?,
            }
        };
        self.backlog.retain(|event| event.index > index);
        self.link.call.skip_through(index);
        Ok((output, index))
    }

    fn take_batch(&mut self) -> WatchBatch {
        let next_index = self.link.call.next_index().expect("an open watch knows its position");
        WatchBatch { events: take(&mut self.backlog), through: next_index.previous() }
    }

    /// Performs the next action. If it is cancelled, the next step waits again or reconnects.
    async fn step(&mut self) -> Result<(), WatchError> {
        let clock = self.client.inner.clock;
        let action = match self.next_action.take() {
            None => self.link.begin(clock.now()),
            Some(WatchAction::Connect { endpoint, until }) => {
                if let Some(members) = &self.client.inner.members {
                    self.link.finder.set_endpoints(members.endpoints());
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
                self.next_action = Some(WatchAction::Wait { until });
                let event = self.next_event(until).await;
                self.link.handle(clock.now(), event)
            }
            Some(WatchAction::Pause { until }) => {
                sleep_until(clock.instant_at(until).into()).await;
                self.link.handle(clock.now(), CallEvent::TimePassed)
            }
            Some(WatchAction::Told { .. } | WatchAction::End(_)) => unreachable!("handled below"),
        };
        self.next_action = match action {
            WatchAction::Told { mut told, until } => {
                self.backlog.append(&mut told.events);
                Some(WatchAction::Wait { until })
            }
            WatchAction::End(error) => return Err(self.on_error(error)),
            action => Some(action),
        };
        Ok(())
    }

    fn on_error(&mut self, mut error: WatchError) -> WatchError {
        self.next_action = None;
        let node = self.link.connection.as_ref().and_then(|connection| connection.node.as_ref());
        match (&mut error, node) {
            (WatchError::Anew, Some(node)) => self.client.inner.keeper.observe_epoch(node.epoch),
            (WatchError::Anew, None) => self.client.inner.keeper.on_cluster_replaced(),
            (WatchError::Gone { next, .. }, _) => {
                *next = self.backlog.first().map_or(*next, |event| event.index);
            }
            (WatchError::Failed(_), _) => {}
        }
        error
    }

    async fn open_connection(
        &mut self,
        route: &Route,
        mut deadline: Instant,
    ) -> Result<Connection<AsyncSocket>, ConnectError> {
        let address = route.address.clone();
        // Resolving a host name blocks.
        let stream = spawn_blocking(move || dial(&address, deadline)).await;
        let (socket, peer_ip) = AsyncSocket::new(stream.map_err(io::Error::other)??)?;
        let mut connection =
            Connection::with_recipient(&self.link.handshake, route.recipient, socket, peer_ip)?;
        let poll_accepted = |connection: &mut Connection<_>| {
            // This processes the handshake reply. No request was sent, so there is no other reply.
            ReplyReader::until_blocked().read(connection)?;
            Ok(connection.is_accepted().then_some(()))
        };
        while exchange(&mut connection, deadline, poll_accepted).await?.is_none() {
            let clock = self.client.inner.clock;
            deadline = clock.instant_at(self.link.time_out_opening(clock.now(), &mut connection)?);
        }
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
