//! One request at a time, for programs that manage their connections themselves.

use std::time::Duration;

use raft_model::Time;
use raft_wire::ReplyBody;

use super::ask::Ask;
use super::connection::{Lost, Unopened};
use super::finder::Finder;
use super::run::{Judged, Retry, Run};
use super::{Channel, Endpoint, Failure, Options};

/// One request from start to end, without socket, clock or randomness.
///
/// It says what to do [next](Next). The program does that and reports the [`Event`], until the call
/// has ended. Every call ends by its deadline if [`Event::TimePassed`] is reported in time.
///
/// ```
/// use std::time::Duration;
/// use raft_node::client::{Ask, Call, Endpoint, Event, Finder, Next, Options};
/// use raft_node::model::Time;
/// use raft_node::wire::ReplyBody;
///
/// let options = Options::new(vec![Endpoint::parse("127.0.0.1:3111")?]);
/// let mut finder = Finder::new(options.endpoints.clone(), options.fixed, 7);
/// let now = Time::ZERO;
/// let (mut call, next) = Call::begin(Ask::ping(), &options, &mut finder, now);
/// assert!(matches!(next, Next::Connect { .. }));
/// let next = call.handle(&mut finder, now, Event::Connected);
/// assert!(matches!(next, Next::Send { .. }));
/// let now = now + Duration::from_millis(1);
/// let next = call.handle(&mut finder, now, Event::Replied(ReplyBody::Pong));
/// assert!(matches!(next, Next::End(Ok(ReplyBody::Pong))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Call {
    run: Run,
    state: CallState,
}

/// What a call waits for.
#[derive(Debug)]
enum CallState {
    Connecting(Endpoint),
    Answering { endpoint: Endpoint, timeout: Duration },
    Pausing,
    Ended,
}

/// What a program has to do next for a call.
#[derive(Debug)]
pub enum Next {
    /// Open a connection to this node, handshake included, or use the one that is open. Then report
    /// [`Event::Connected`] or [`Event::Unopened`].
    Connect {
        /// The node to connect to.
        endpoint: Endpoint,
        /// When to report [`Event::TimePassed`] instead.
        until: Time,
    },
    /// Send the request, which [`Call::write_request`] writes, on that connection. Then report
    /// [`Event::Replied`] or [`Event::Lost`].
    Send {
        /// When to report [`Event::TimePassed`] instead.
        until: Time,
    },
    /// Wait.
    Pause {
        /// When to report [`Event::TimePassed`].
        until: Time,
    },
    /// The call has ended, with the node's answer or with a failure. If [`Failure::is_unreadable`],
    /// the answer didn't belong to the request: close the connection.
    End(Result<ReplyBody, Failure>),
}

/// What has happened since a call said what to do next.
#[derive(Debug)]
pub enum Event {
    /// The connection is open, and the node has accepted the handshake.
    Connected,
    /// The connection couldn't be opened, so nothing of the request was sent.
    Unopened(Unopened),
    /// The node has replied.
    Replied(ReplyBody),
    /// The connection is lost. The request, or part of it, may have arrived.
    Lost(Lost),
    /// The time given by [`Next`] has come.
    TimePassed,
}

impl Call {
    /// Begins a request at the time `now`, and returns what to do first.
    pub fn begin(ask: Ask, options: &Options, finder: &mut Finder, now: Time) -> (Call, Next) {
        let run = Run::begin(ask, options, now + options.timeout, options.timeout);
        let mut call = Call { run, state: CallState::Ended };
        let next = call.try_next(None, finder, now);
        (call, next)
    }

    /// Takes an event, and returns what to do next.
    ///
    /// # Panics
    ///
    /// If the event can't happen now, for example a reply before anything was sent.
    pub fn handle(&mut self, finder: &mut Finder, now: Time, event: Event) -> Next {
        let state = std::mem::replace(&mut self.state, CallState::Ended);
        let judged = match (state, event) {
            (CallState::Connecting(endpoint), Event::Connected) => match self.run.connected(now) {
                Some(timeout) => {
                    self.state = CallState::Answering { endpoint, timeout };
                    return Next::Send { until: now + timeout };
                }
                None => Judged::End(self.run.give_up()),
            },
            (CallState::Connecting(endpoint), Event::Unopened(unopened)) => {
                self.run.unopened(&endpoint, &unopened, now);
                return self.try_next(None, finder, now);
            }
            (CallState::Connecting(endpoint), Event::TimePassed) => {
                self.run.unopened(&endpoint, &Unopened::timed_out(), now);
                return self.try_next(None, finder, now);
            }
            (CallState::Answering { endpoint, .. }, Event::Replied(body)) => {
                self.run.replied(finder, &endpoint, body)
            }
            (CallState::Answering { endpoint, .. }, Event::Lost(lost)) => {
                self.run.lost(&endpoint, &lost)
            }
            (CallState::Answering { endpoint, .. }, Event::TimePassed) => {
                self.run.timed_out(&endpoint)
            }
            (CallState::Pausing, Event::TimePassed) => return self.try_next(None, finder, now),
            (state, event) => panic!("{event:?} can't happen to a call that is {state:?}"),
        };
        match judged {
            Judged::End(result) => Next::End(result),
            Judged::Retry(retry) => self.try_next(Some(retry), finder, now),
        }
    }

    /// Adds the request to the output of the channel, after [`Next::Send`]. Its reply has the
    /// number `id`, which must be unique on its connection.
    ///
    /// # Panics
    ///
    /// If the last step wasn't [`Next::Send`].
    pub fn write_request(&self, channel: &mut Channel, id: u64) {
        let CallState::Answering { timeout, .. } = self.state else {
            panic!("nothing is to be sent by a call that is {:?}", self.state);
        };
        self.run.write_request(channel, id, timeout);
    }

    /// Asks the next node, pauses, or gives up.
    fn try_next(&mut self, retry: Option<Retry>, finder: &mut Finder, now: Time) -> Next {
        let Some(next) = self.run.next(retry, finder, now) else {
            return Next::End(self.run.give_up());
        };
        self.state = match &next {
            Next::Connect { endpoint, .. } => CallState::Connecting(endpoint.clone()),
            _ => CallState::Pausing,
        };
        next
    }
}
