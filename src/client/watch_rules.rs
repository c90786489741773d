//! The rules of a watch, without socket, clock or randomness: at which node and entry it continues,
//! and what it has already reported.

use raft_model::{ClusterId, Epoch, Index, Malformed, Time};
use raft_state::kv::{self, DetailedEvent, KeyRange, WatchQuery};
use raft_wire::{HelloRefusal, ReplyBody, RequestBody};

use super::call::{Call, Event, Next};
use super::finder::Finder;
use super::run::attempt_timeout;
use super::{Ask, Endpoint, EventDetails, Failure, KeyDetails, KeyEvent, Options, Reason, Told};

/// A watch from start to end, without socket, clock or randomness.
///
/// Like a [`Call`], it says what to do next and takes the event that follows. When its connection
/// is lost, it continues at another node, after the last entry that was reported.
#[derive(Debug)]
pub struct Watching {
    options: Options,
    query: WatchQuery,
    /// The details of the changes that were reported last.
    details: EventDetails,
    /// The first entry whose changes didn't all arrive. `None`: the watch begins now, and no node
    /// has said yet at which entry that is.
    next: Option<Index>,
    /// How many changes of that entry have arrived.
    told: usize,
    /// How many of these the present node will send again.
    again: usize,
    /// The cluster that the entries belong to.
    cluster: Option<(ClusterId, Epoch)>,
    state: WatchState,
}

#[derive(Debug)]
enum WatchState {
    /// Looking for a node that serves the watch.
    Asking(Box<Call>),
    /// A node serves the watch. `is_asked`: it was silent for a while and was asked whether it is
    /// up.
    Listening {
        is_asked: bool,
    },
    Ended,
}

/// What a program has to do next for a watch.
#[derive(Debug)]
pub enum WatchNext {
    /// Like [`Next::Connect`], but it must be a new connection. Then call [`Watching::connected`],
    /// or report [`Event::Unopened`].
    Connect {
        /// The node to connect to.
        endpoint: Endpoint,
        /// When to report [`Event::TimePassed`] instead.
        until: Time,
    },
    /// Send what [`Watching::write_request`] writes, then continue as for [`WatchNext::Wait`].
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
    /// Changes have arrived: use them, then continue as for [`WatchNext::Wait`].
    Told {
        /// The changes.
        told: Told,
        /// When to report [`Event::TimePassed`] instead.
        until: Time,
    },
    /// The watch has ended.
    End(WatchEnd),
}

/// Why a watch has ended.
#[derive(Debug, thiserror::Error)]
pub enum WatchEnd {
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
    /// that were watched. Begin anew, as for [`WatchEnd::Gone`].
    #[error(
        "the cluster is another one or was restored, so its changes don't follow those that were \
         watched: read the state, then watch from the entry after the read index"
    )]
    Anew,
    /// No node served the watch for as long as a call may take. You can try again, and miss
    /// nothing.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl Watching {
    /// Watches these keys, from the changes of the entry `from` on, or from now on if it is `None`.
    #[must_use]
    pub const fn new(options: Options, keys: KeyRange, from: Option<Index>) -> Watching {
        Watching::with(options, WatchQuery { keys, is_detailed: false }, from)
    }

    /// Like [`Watching::new`], with the form of the changes.
    #[must_use]
    pub const fn with(options: Options, query: WatchQuery, from: Option<Index>) -> Watching {
        Watching {
            options,
            query,
            details: Vec::new(),
            next: from,
            told: 0,
            again: 0,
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
        self.next
    }

    /// Whether a node serves the watch.
    #[must_use]
    pub const fn is_listening(&self) -> bool {
        matches!(self.state, WatchState::Listening { .. })
    }

    /// Looks for a node that serves the watch, at the beginning and after an end.
    pub fn begin(&mut self, finder: &mut Finder, now: Time) -> WatchNext {
        let ask = Ask::watch_as(self.next, self.query.clone());
        let (call, next) = Call::begin(ask, &self.options, finder, now);
        self.state = WatchState::Asking(Box::new(call));
        self.continue_search(now, next)
    }

    /// The connection is open, and the node has accepted the handshake. It said that it belongs to
    /// `cluster`.
    pub fn connected(
        &mut self,
        finder: &mut Finder,
        now: Time,
        cluster: Option<(ClusterId, Epoch)>,
    ) -> WatchNext {
        if self.cluster.is_some() && cluster.is_some() && self.cluster != cluster {
            self.state = WatchState::Ended;
            return WatchNext::End(WatchEnd::Anew);
        }
        self.cluster = self.cluster.or(cluster);
        self.handle(finder, now, Event::Connected)
    }

    /// Takes an event, and returns what to do next.
    ///
    /// # Panics
    ///
    /// If the event can't happen now.
    pub fn handle(&mut self, finder: &mut Finder, now: Time, event: Event) -> WatchNext {
        match (&mut self.state, event) {
            (WatchState::Asking(call), event) => {
                let next = call.handle(finder, now, event);
                self.continue_search(now, next)
            }
            (
                WatchState::Listening { .. },
                Event::Replied(ReplyBody::Events { through, events }),
            ) => self.handle_events(now, through, &events),
            (WatchState::Listening { .. }, Event::Replied(ReplyBody::Pong)) => self.listen(now),
            (WatchState::Listening { is_asked }, Event::TimePassed) if !*is_asked => {
                *is_asked = true;
                WatchNext::Send { until: now + attempt_timeout(self.options.timeout) }
            }
            (WatchState::Listening { .. }, _) => {
                finder.lost();
                self.begin(finder, now)
            }
            (WatchState::Ended, event) => {
                panic!("{event:?} can't happen to a watch that has ended")
            }
        }
    }

    /// Adds the next request to the output of the channel, after [`WatchNext::Send`]. Its replies
    /// have the number `id`, which must be unique on its connection.
    ///
    /// # Panics
    ///
    /// If there is nothing to send.
    pub fn write_request(&self, channel: &mut super::Channel, id: u64) {
        match &self.state {
            WatchState::Asking(call) => call.write_request(channel, id),
            _ => channel.request(id, attempt_timeout(self.options.timeout), RequestBody::Ping),
        }
    }

    /// Continues after a step of the search for a node.
    fn continue_search(&mut self, now: Time, next: Next) -> WatchNext {
        let end = match next {
            Next::Connect { endpoint, until } => return WatchNext::Connect { endpoint, until },
            Next::Send { until } => return WatchNext::Send { until },
            Next::Pause { until } => return WatchNext::Pause { until },
            Next::End(Ok(ReplyBody::Events { through, events })) => {
                self.again = self.told;
                return self.handle_events(now, through, &events);
            }
            Next::End(Ok(ReplyBody::Gone { first })) => {
                WatchEnd::Gone { next: self.next.unwrap_or(first), first }
            }
            Next::End(Ok(other)) => unreachable!("{other:?} is no answer to a watch"),
            Next::End(Err(failure)) if self.cluster.is_some() && is_replaced(&failure) => {
                WatchEnd::Anew
            }
            Next::End(Err(failure)) => WatchEnd::Failed(failure),
        };
        self.state = WatchState::Ended;
        WatchNext::End(end)
    }

    fn listen(&mut self, now: Time) -> WatchNext {
        self.state = WatchState::Listening { is_asked: false };
        WatchNext::Wait { until: now + self.options.timeout }
    }

    fn handle_events(&mut self, now: Time, through: Index, events: &[u8]) -> WatchNext {
        match self.take(through, events) {
            Ok(told) if told.events.is_empty() => self.listen(now),
            Ok(told) => {
                self.state = WatchState::Listening { is_asked: false };
                WatchNext::Told { told, until: now + self.options.timeout }
            }
            Err(error) => {
                self.state = WatchState::Ended;
                WatchNext::End(Failure::refused(Reason::Answer(error), Vec::new()).into())
            }
        }
    }

    fn decode<'a>(&self, events: &'a [u8]) -> Result<Vec<DetailedEvent<'a>>, Malformed> {
        if self.query.is_detailed {
            return DetailedEvent::decode_all(events);
        }
        let events = kv::Event::decode_all(events)?.into_iter();
        Ok(events.map(|event| DetailedEvent { event, written: None }).collect())
    }

    /// Takes the changes from a reply that didn't arrive before.
    fn take(&mut self, through: Index, events: &[u8]) -> Result<Told, Malformed> {
        let next = self.next.unwrap_or(through.next());
        let mut told = Vec::new();
        self.details.clear();
        for DetailedEvent { event, written } in self.decode(events)? {
            let is_known = event.index == next && self.again > 0;
            if is_known {
                self.again -= 1;
            } else if event.index >= next {
                told.push(KeyEvent::from(event));
                self.details.push(written.map(KeyDetails::from));
            }
        }
        if through >= next {
            (self.told, self.again) = (0, 0);
        }
        self.next = Some(next.max(through.next()));
        self.told += told.iter().filter(|event| event.index > through).count();
        Ok(Told { events: told, through })
    }
}

/// Whether only nodes of another cluster have answered.
fn is_replaced(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    matches!(refused.reason, Reason::Door { code: HelloRefusal::WRONG_CLUSTER, .. })
}
