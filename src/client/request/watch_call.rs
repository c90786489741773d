//! The sans-I/O state machine of a watch. It tracks which changes were delivered, and at which node
//! and entry to resume.

use std::time::Duration;

use raft_model::{ClusterId, DecodeError, Epoch, Index, Time};
use raft_state::kv::{self, DetailedEvent, KeyRange, WatchQuery};
use raft_wire::{HelloRejection, ReplyBody, RequestBody};

use super::call::{Call, CallAction, CallEvent};
use super::tracker::attempt_timeout;
use crate::routing::leader_finder::LeaderFinder;
use crate::{
    ClientError, ClientRequest, Endpoint, EventDetails, KeyDetails, KeyEvent, Options,
    RejectionReason, WatchBatch,
};

/// Drives a watch without using sockets, clocks or randomness.
///
/// Like a [`Call`], it returns the next action and handles the resulting event. When the connection
/// is lost, it resumes at another node, after the last reported entry.
#[derive(Debug)]
pub struct WatchCall {
    options: Options,
    /// How long the node may be silent before it is pinged.
    ping_delay: Duration,
    query: WatchQuery,
    /// The details of the last reported batch.
    details: EventDetails,
    /// The first entry whose changes haven't all been received. `None` if the watch starts now and
    /// no node has reported the current index yet.
    next_index: Option<Index>,
    /// The changes of entry `next_index` that the current node has sent so far.
    partial_entry: Vec<(KeyEvent, Option<KeyDetails>)>,
    /// The cluster that the entries belong to, with its epoch.
    cluster: Option<(ClusterId, Epoch)>,
    state: WatchState,
}

#[derive(Debug)]
enum WatchState {
    /// Looking for a node that serves the watch.
    Searching(Box<Call>),
    /// A node is serving the watch. `is_ping_pending` is set once it has been idle for a while and
    /// was pinged.
    Listening { is_ping_pending: bool },
    /// The watch hasn't started yet, or has stopped with an error.
    Inactive,
}

/// The next action that the application must perform for a watch.
#[derive(Debug)]
pub enum WatchAction {
    /// Like [`CallAction::Connect`], but the connection must be new. Then call
    /// [`WatchCall::on_connected`], or report [`CallEvent::Unopened`].
    Connect {
        /// The node to connect to.
        endpoint: Endpoint,
        /// When to report [`CallEvent::TimePassed`] instead.
        until: Time,
    },
    /// Send the request encoded by [`WatchCall::write_request`], then continue as for
    /// [`WatchAction::Wait`].
    Send {
        /// When to report [`CallEvent::TimePassed`] instead.
        until: Time,
    },
    /// Wait for a reply, then report [`CallEvent::Replied`] or [`CallEvent::Lost`].
    Wait {
        /// When to report [`CallEvent::TimePassed`] instead.
        until: Time,
    },
    /// Back off before the next attempt.
    Pause {
        /// When to report [`CallEvent::TimePassed`].
        until: Time,
    },
    /// Deliver a batch of changes, then continue as for [`WatchAction::Wait`].
    #[doc(alias = "Deliver")]
    Told {
        /// The batch of changes.
        told: WatchBatch,
        /// When to report [`CallEvent::TimePassed`] instead.
        until: Time,
    },
    /// The watch has ended.
    End(WatchError),
}

/// Why a watch has ended.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    /// Compacted: no reachable node still has the changes of the next entry. Read the state again,
    /// then watch from the entry after the read index.
    #[error(
        "the changes of entry {next} are no longer available, only those from entry {first} on: \
         read the state, then watch from the entry after the read index"
    )]
    #[doc(alias = "Compacted")]
    Gone {
        /// The first entry whose changes weren't all reported.
        next: Index,
        /// The first entry whose changes are still available.
        first: Index,
    },
    /// Cluster replaced: the nodes belong to a different or a restored cluster, so their entries
    /// don't continue the watched ones. Start over, as for [`WatchError::Gone`].
    #[error(
        "the cluster was replaced or restored, so its changes don't follow those that were \
         watched: read the state, then watch from the entry after the read index"
    )]
    #[doc(alias = "ClusterReplaced")]
    Anew,
    /// No node served the watch within the call timeout. You can retry without missing changes.
    #[error(transparent)]
    Failed(#[from] ClientError),
}

impl WatchCall {
    /// Watches `keys`, starting with the changes of entry `from`, or now if `from` is `None`.
    #[must_use]
    pub const fn new(options: Options, keys: KeyRange, from: Option<Index>) -> WatchCall {
        WatchCall::with_query(options, WatchQuery { keys, is_detailed: false }, from)
    }

    /// Like [`WatchCall::new`], but `query` also selects the level of detail.
    #[must_use]
    pub const fn with_query(options: Options, query: WatchQuery, from: Option<Index>) -> WatchCall {
        WatchCall {
            ping_delay: options.timeout,
            options,
            query,
            details: Vec::new(),
            next_index: from,
            partial_entry: Vec::new(),
            cluster: None,
            state: WatchState::Inactive,
        }
    }

    /// Reports no further changes of the entries up to `index`.
    pub(crate) fn skip_through(&mut self, index: Index) {
        self.next_index = self.next_index.max(Some(index.next()));
        self.partial_entry.retain(|(event, _)| event.index > index);
    }

    #[cfg(feature = "tokio")]
    pub(crate) fn with_ping_delay(self, ping_delay: Duration) -> WatchCall {
        WatchCall { ping_delay, ..self }
    }

    /// Takes the details of the last reported batch, with one element per event. An element is
    /// `None` if the event isn't a put, or the watch isn't detailed.
    pub fn take_details(&mut self) -> EventDetails {
        std::mem::take(&mut self.details)
    }

    /// The first entry whose changes haven't all been reported; another watch can resume there.
    /// `None` if the watch starts now and no node has reported the current index yet.
    #[must_use]
    pub const fn next_index(&self) -> Option<Index> {
        self.next_index
    }

    /// Whether a node is serving the watch.
    #[must_use]
    pub const fn is_listening(&self) -> bool {
        matches!(self.state, WatchState::Listening { .. })
    }

    /// When the search for a node ends, if one is under way.
    pub(crate) fn search_deadline(&self) -> Option<Time> {
        let WatchState::Searching(call) = &self.state else { return None };
        Some(call.send_deadline())
    }

    /// Starts the search for a node to serve the watch. Call this initially, and to resume after an
    /// error.
    pub fn begin(&mut self, finder: &mut LeaderFinder, now: Time) -> WatchAction {
        let request = ClientRequest::watch_query(self.next_index, self.query.clone());
        let (call, action) = Call::begin(request, &self.options, finder, now);
        self.state = WatchState::Searching(Box::new(call));
        self.continue_search(now, action)
    }

    /// Reports that the connection is open and the node has accepted the handshake. `cluster` is
    /// the cluster that the node belongs to.
    pub fn on_connected(
        &mut self,
        finder: &mut LeaderFinder,
        now: Time,
        cluster: Option<(ClusterId, Epoch)>,
    ) -> WatchAction {
        if self.cluster.is_some() && cluster.is_some() && self.cluster != cluster {
            self.state = WatchState::Inactive;
            return WatchAction::End(WatchError::Anew);
        }
        self.cluster = self.cluster.or(cluster);
        self.handle(finder, now, CallEvent::Connected)
    }

    /// Handles an event and returns the next action.
    ///
    /// # Panics
    ///
    /// If the event is invalid in the current state.
    pub fn handle(
        &mut self,
        finder: &mut LeaderFinder,
        now: Time,
        event: CallEvent,
    ) -> WatchAction {
        match (&mut self.state, event) {
            (WatchState::Searching(call), event) => {
                let action = call.handle(finder, now, event);
                self.continue_search(now, action)
            }
            (
                WatchState::Listening { .. },
                CallEvent::Replied(ReplyBody::Events { through, events }),
            ) => self.handle_events(now, through, &events),
            (WatchState::Listening { .. }, CallEvent::Replied(ReplyBody::Pong)) => self.listen(now),
            (WatchState::Listening { is_ping_pending }, CallEvent::TimePassed)
                if !*is_ping_pending =>
            {
                *is_ping_pending = true;
                WatchAction::Send { until: now + attempt_timeout(self.options.timeout) }
            }
            // The connection was lost, the ping timed out, or the node ended the watch.
            (WatchState::Listening { .. }, _) => {
                finder.on_failure();
                self.begin(finder, now)
            }
            (WatchState::Inactive, event) => {
                panic!("unexpected event {event:?} after the watch has ended")
            }
        }
    }

    /// Appends the next request to the channel's output buffer, after [`WatchAction::Send`]. Its
    /// replies will carry `id`, which must be unique on the connection.
    ///
    /// # Panics
    ///
    /// If there is nothing to send.
    pub fn write_request(&self, channel: &mut crate::Channel, id: u64) {
        match &self.state {
            WatchState::Searching(call) => call.write_request(channel, id),
            _ => {
                channel.queue_request(id, attempt_timeout(self.options.timeout), RequestBody::Ping)
            }
        }
    }

    /// Translates an action of the underlying call into a watch action.
    fn continue_search(&mut self, now: Time, action: CallAction) -> WatchAction {
        let watch_error = match action {
            CallAction::Connect { endpoint, until } => {
                return WatchAction::Connect { endpoint, until };
            }
            CallAction::Send { until } => return WatchAction::Send { until },
            CallAction::Pause { until } => return WatchAction::Pause { until },
            CallAction::End(Ok(ReplyBody::Events { through, events })) => {
                self.partial_entry.clear();
                return self.handle_events(now, through, &events);
            }
            CallAction::End(Ok(ReplyBody::Gone { first })) => {
                WatchError::Gone { next: self.next_index.unwrap_or(first), first }
            }
            CallAction::End(Ok(other)) => unreachable!("unexpected reply to a watch: {other:?}"),
            CallAction::End(Err(error))
                if self.cluster.is_some() && is_cluster_replaced(&error) =>
            {
                WatchError::Anew
            }
            CallAction::End(Err(error)) => WatchError::Failed(error),
        };
        self.state = WatchState::Inactive;
        WatchAction::End(watch_error)
    }

    fn listen(&mut self, now: Time) -> WatchAction {
        self.state = WatchState::Listening { is_ping_pending: false };
        WatchAction::Wait { until: now + self.ping_delay }
    }

    fn handle_events(&mut self, now: Time, through: Index, events: &[u8]) -> WatchAction {
        match self.take_new_events(through, events) {
            Ok(batch) if batch.events.is_empty() => self.listen(now),
            Ok(batch) => {
                self.state = WatchState::Listening { is_ping_pending: false };
                WatchAction::Told { told: batch, until: now + self.ping_delay }
            }
            Err(error) => {
                self.state = WatchState::Inactive;
                WatchAction::End(
                    ClientError::rejected(RejectionReason::Answer(error), Vec::new()).into(),
                )
            }
        }
    }

    fn decode_events<'a>(&self, events: &'a [u8]) -> Result<Vec<DetailedEvent<'a>>, DecodeError> {
        if self.query.is_detailed {
            return DetailedEvent::decode_all(events);
        }
        let events = kv::Event::decode_all(events)?.into_iter();
        Ok(events.map(|event| DetailedEvent { event, written: None }).collect())
    }

    /// Decodes the changes in a reply, and advances the resume position. The reply completes all
    /// entries up to `through`. Any changes of the next entry are held back until it is complete.
    fn take_new_events(
        &mut self,
        through: Index,
        events: &[u8],
    ) -> Result<WatchBatch, DecodeError> {
        let next_index = self.next_index.unwrap_or(through.next());
        for DetailedEvent { event, written } in self.decode_events(events)? {
            if event.index >= next_index {
                self.partial_entry.push((KeyEvent::from(event), written.map(KeyDetails::from)));
            }
        }
        self.next_index = Some(next_index.max(through.next()));
        let complete_count =
            self.partial_entry.partition_point(|(event, _)| event.index <= through);
        let (events, details) = self.partial_entry.drain(..complete_count).unzip();
        self.details = details;
        Ok(WatchBatch { events, through })
    }
}

/// Whether no node has accepted a connection, and the last to reject one belongs to another cluster.
pub(crate) fn is_cluster_replaced(error: &ClientError) -> bool {
    error.is_handshake_rejected_as(&[HelloRejection::WRONG_CLUSTER])
}
