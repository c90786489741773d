//! The rules of a watch, without socket, clock or randomness: at which node and entry it continues,
//! and what it has already reported.

use raft_model::{ClusterId, DecodeError, Epoch, Index, Time};
use raft_state::kv::{self, DetailedEvent, KeyRange, WatchQuery};
use raft_wire::{HelloRejection, ReplyBody, RequestBody};

use super::call::{Call, CallAction, CallEvent};
use super::leader_finder::LeaderFinder;
use super::request_tracker::attempt_timeout;
use super::{
    ClientError, ClientRequest, Endpoint, EventDetails, KeyDetails, KeyEvent, Options,
    RejectionReason, WatchBatch,
};

/// A watch from start to end, without socket, clock or randomness.
///
/// Like a [`Call`], it says what to do next and takes the event that follows. When its connection
/// is lost, it continues at another node, after the last entry that was reported.
#[derive(Debug)]
pub struct WatchCall {
    options: Options,
    query: WatchQuery,
    /// The details of the changes that were reported last.
    details: EventDetails,
    /// The first entry whose changes didn't all arrive. `None`: the watch begins now, and no node
    /// has said yet at which entry that is.
    next_index: Option<Index>,
    /// How many changes of that entry have arrived.
    delivered_in_entry: usize,
    /// How many of these the present node will send again.
    duplicates_to_skip: usize,
    /// The cluster that the entries belong to.
    cluster: Option<(ClusterId, Epoch)>,
    state: WatchState,
}

#[derive(Debug)]
enum WatchState {
    /// Looking for a node that serves the watch.
    Searching(Box<Call>),
    /// A node serves the watch. `is_asked`: it was silent for a while and was asked whether it is
    /// up.
    Listening {
        is_ping_pending: bool,
    },
    Ended,
}

/// What a program has to do next for a watch.
#[derive(Debug)]
pub enum WatchAction {
    /// Like [`CallAction::Connect`], but it must be a new connection. Then call [`WatchCall::on_connected`],
    /// or report [`Event::Unopened`].
    Connect {
        /// The node to connect to.
        endpoint: Endpoint,
        /// When to report [`Event::TimePassed`] instead.
        until: Time,
    },
    /// Send what [`WatchCall::write_request`] writes, then continue as for [`WatchAction::Wait`].
    Send {
        /// When to report [`Event::TimePassed`] instead.
        until: Time,
    },
    /// Wait for a reply, then report [`Event::Replied`] or [`Event::Lost`].
    Wait {
        /// When to report [`Event::TimePassed`] instead.
        until: Time,
    },
    /// Wait.
    Pause {
        /// When to report [`Event::TimePassed`].
        until: Time,
    },
    /// Changes have arrived: use them, then continue as for [`WatchAction::Wait`].
    Told {
        /// The changes.
        told: WatchBatch,
        /// When to report [`Event::TimePassed`] instead.
        until: Time,
    },
    /// The watch has ended.
    End(WatchError),
}

/// Why a watch has ended.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    /// No reachable node still has the changes of the next entry. Begin anew: read the state, then
    /// watch from the entry after the read index.
    #[error(
        "the changes of entry {next} are no longer available, only those from entry {first} on: \
         read the state, then watch from the entry after the read index"
    )]
    Gone {
        /// The first entry whose changes weren't all reported.
        next: Index,
        /// The first entry whose changes are still available.
        first: Index,
    },
    /// The cluster is another one, or continues from a restored state, so its entries aren't those
    /// that were watched. Begin anew, as for [`WatchError::Gone`].
    #[error(
        "the cluster is another one or was restored, so its changes don't follow those that were \
         watched: read the state, then watch from the entry after the read index"
    )]
    Anew,
    /// No node served the watch for as long as a call may take. You can try again, and miss
    /// nothing.
    #[error(transparent)]
    Failed(#[from] ClientError),
}

impl WatchCall {
    /// Watches these keys, from the changes of the entry `from` on, or from now on if it is `None`.
    #[must_use]
    pub const fn new(options: Options, keys: KeyRange, from: Option<Index>) -> WatchCall {
        WatchCall::with_query(options, WatchQuery { keys, is_detailed: false }, from)
    }

    /// Like [`WatchCall::new`], with the form of the changes.
    #[must_use]
    pub const fn with_query(options: Options, query: WatchQuery, from: Option<Index>) -> WatchCall {
        WatchCall {
            options,
            query,
            details: Vec::new(),
            next_index: from,
            delivered_in_entry: 0,
            duplicates_to_skip: 0,
            cluster: None,
            state: WatchState::Ended,
        }
    }

    /// Takes the details of the changes that were reported last, one for each. They are `None` for
    /// keys that weren't written, and in a watch that isn't detailed.
    pub fn take_details(&mut self) -> EventDetails {
        std::mem::take(&mut self.details)
    }

    /// The first entry whose changes weren't all reported: another watch can continue there. `None`
    /// if the watch begins now and no node has said yet at which entry that is.
    #[must_use]
    pub const fn next_index(&self) -> Option<Index> {
        self.next_index
    }

    /// Whether a node serves the watch.
    #[must_use]
    pub const fn is_listening(&self) -> bool {
        matches!(self.state, WatchState::Listening { .. })
    }

    /// Looks for a node that serves the watch, at the beginning and after an end.
    pub fn begin(&mut self, finder: &mut LeaderFinder, now: Time) -> WatchAction {
        let request = ClientRequest::watch_query(self.next_index, self.query.clone());
        let (call, action) = Call::begin(request, &self.options, finder, now);
        self.state = WatchState::Searching(Box::new(call));
        self.continue_search(now, action)
    }

    /// The connection is open, and the node has accepted the handshake. It said that it belongs to
    /// `cluster`.
    pub fn on_connected(
        &mut self,
        finder: &mut LeaderFinder,
        now: Time,
        cluster: Option<(ClusterId, Epoch)>,
    ) -> WatchAction {
        if self.cluster.is_some() && cluster.is_some() && self.cluster != cluster {
            self.state = WatchState::Ended;
            return WatchAction::End(WatchError::Anew);
        }
        self.cluster = self.cluster.or(cluster);
        self.handle(finder, now, CallEvent::Connected)
    }

    /// Takes an event, and returns what to do next.
    ///
    /// # Panics
    ///
    /// If the event can't happen now.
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
            (WatchState::Listening { .. }, _) => {
                finder.on_failure();
                self.begin(finder, now)
            }
            (WatchState::Ended, event) => {
                panic!("{event:?} can't happen to a watch that has ended")
            }
        }
    }

    /// Adds the next request to the output of the channel, after [`WatchAction::Send`]. Its replies
    /// have the number `id`, which must be unique on its connection.
    ///
    /// # Panics
    ///
    /// If there is nothing to send.
    pub fn write_request(&self, channel: &mut super::Channel, id: u64) {
        match &self.state {
            WatchState::Searching(call) => call.write_request(channel, id),
            _ => {
                channel.queue_request(id, attempt_timeout(self.options.timeout), RequestBody::Ping)
            }
        }
    }

    /// Continues after a step of the search for a node.
    fn continue_search(&mut self, now: Time, action: CallAction) -> WatchAction {
        let watch_error = match action {
            CallAction::Connect { endpoint, until } => {
                return WatchAction::Connect { endpoint, until };
            }
            CallAction::Send { until } => return WatchAction::Send { until },
            CallAction::Pause { until } => return WatchAction::Pause { until },
            CallAction::End(Ok(ReplyBody::Events { through, events })) => {
                self.duplicates_to_skip = self.delivered_in_entry;
                return self.handle_events(now, through, &events);
            }
            CallAction::End(Ok(ReplyBody::Gone { first })) => {
                WatchError::Gone { next: self.next_index.unwrap_or(first), first }
            }
            CallAction::End(Ok(other)) => unreachable!("{other:?} is no answer to a watch"),
            CallAction::End(Err(error))
                if self.cluster.is_some() && is_cluster_replaced(&error) =>
            {
                WatchError::Anew
            }
            CallAction::End(Err(error)) => WatchError::Failed(error),
        };
        self.state = WatchState::Ended;
        WatchAction::End(watch_error)
    }

    fn listen(&mut self, now: Time) -> WatchAction {
        self.state = WatchState::Listening { is_ping_pending: false };
        WatchAction::Wait { until: now + self.options.timeout }
    }

    fn handle_events(&mut self, now: Time, through: Index, events: &[u8]) -> WatchAction {
        match self.take_new_events(through, events) {
            Ok(batch) if batch.events.is_empty() => self.listen(now),
            Ok(batch) => {
                self.state = WatchState::Listening { is_ping_pending: false };
                WatchAction::Told { told: batch, until: now + self.options.timeout }
            }
            Err(error) => {
                self.state = WatchState::Ended;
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

    /// Takes the changes from a reply that didn't arrive before.
    fn take_new_events(
        &mut self,
        through: Index,
        events: &[u8],
    ) -> Result<WatchBatch, DecodeError> {
        let next_index = self.next_index.unwrap_or(through.next());
        let mut new_events = Vec::new();
        self.details.clear();
        for DetailedEvent { event, written } in self.decode_events(events)? {
            let is_duplicate = event.index == next_index && self.duplicates_to_skip > 0;
            if is_duplicate {
                self.duplicates_to_skip -= 1;
            } else if event.index >= next_index {
                new_events.push(KeyEvent::from(event));
                self.details.push(written.map(KeyDetails::from));
            }
        }
        if through >= next_index {
            (self.delivered_in_entry, self.duplicates_to_skip) = (0, 0);
        }
        self.next_index = Some(next_index.max(through.next()));
        self.delivered_in_entry += new_events.iter().filter(|event| event.index > through).count();
        Ok(WatchBatch { events: new_events, through })
    }
}

/// Whether only nodes of another cluster have answered.
fn is_cluster_replaced(error: &ClientError) -> bool {
    let ClientError::Refused(rejected) = error else { return false };
    matches!(rejected.reason, RejectionReason::Door { code: HelloRejection::WRONG_CLUSTER, .. })
}
