//! A sans-I/O state machine for a single request, for applications that manage their own
//! connections.

use std::time::Duration;

use raft_model::Time;
use raft_wire::ReplyBody;

use super::ClientRequest;
use super::tracker::{AttemptDecision, RequestTracker, RetryTarget};
use crate::connection::{ConnectError, ConnectionLostError};
use crate::routing::leader_finder::LeaderFinder;
use crate::{Channel, ClientError, Endpoint, Options};

/// Drives one request to completion, without using sockets, clocks or randomness.
///
/// Each step returns the next [action](CallAction). The application performs it and reports the
/// resulting [`CallEvent`], until the call ends. Every call ends by its deadline, provided that
/// [`CallEvent::TimePassed`] is reported on time.
///
/// ```
/// use std::time::Duration;
/// use raft_node::client::{ClientRequest, Call, Endpoint, CallEvent, LeaderFinder, CallAction, Options};
/// use raft_node::model::Time;
/// use raft_node::wire::ReplyBody;
///
/// let options = Options::new(vec![Endpoint::parse("127.0.0.1:3111")?]);
/// let mut finder = LeaderFinder::new(options.endpoints.clone(), options.fixed, 7);
/// let now = Time::ZERO;
/// let (mut call, next) = Call::begin(ClientRequest::ping(), &options, &mut finder, now);
/// assert!(matches!(next, CallAction::Connect { .. }));
/// let next = call.handle(&mut finder, now, CallEvent::Connected);
/// assert!(matches!(next, CallAction::Send { .. }));
/// let now = now + Duration::from_millis(1);
/// let next = call.handle(&mut finder, now, CallEvent::Replied(ReplyBody::Pong));
/// assert!(matches!(next, CallAction::End(Ok(ReplyBody::Pong))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Call {
    /// Holds the request and the results of its attempts, and decides whether to retry.
    tracker: RequestTracker,
    state: CallState,
}

/// What a call is waiting for.
#[derive(Debug)]
enum CallState {
    Connecting(Endpoint),
    AwaitingReply { endpoint: Endpoint, timeout: Duration },
    BackingOff,
    Finished,
}

/// The next action that the application must perform for a call.
#[derive(Debug)]
pub enum CallAction {
    /// Connect to this node and complete the handshake, or reuse an open connection to it. Then
    /// report [`CallEvent::Connected`] or [`CallEvent::Unopened`].
    Connect {
        /// The node to connect to.
        endpoint: Endpoint,
        /// When to report [`CallEvent::TimePassed`] instead.
        until: Time,
    },
    /// Encode the request with [`Call::write_request`] and send it on that connection. Then report
    /// [`CallEvent::Replied`] or [`CallEvent::Lost`].
    Send {
        /// When to report [`CallEvent::TimePassed`] instead.
        until: Time,
    },
    /// Back off before the next attempt.
    Pause {
        /// When to report [`CallEvent::TimePassed`].
        until: Time,
    },
    /// The call has finished with the node's reply or an error. If [`ClientError::is_unreadable`],
    /// the reply didn't match the request, and the connection must be closed.
    End(Result<ReplyBody, ClientError>),
}

/// The result of a call's last action, as reported by the application.
#[derive(Debug)]
pub enum CallEvent {
    /// The connection is open, and the node has accepted the handshake.
    Connected,
    /// Connecting failed, so no part of the request was sent.
    #[doc(alias = "ConnectFailed")]
    Unopened(ConnectError),
    /// The node has replied.
    Replied(ReplyBody),
    /// The connection is lost. The request, or part of it, may have arrived.
    Lost(ConnectionLostError),
    /// Timeout: the deadline given in the [`CallAction`] was reached.
    #[doc(alias = "Timeout")]
    TimePassed,
}

impl Call {
    /// Starts a request at time `now`, and returns the call with its first action.
    pub fn begin(
        request: ClientRequest,
        options: &Options,
        finder: &mut LeaderFinder,
        now: Time,
    ) -> (Call, CallAction) {
        let tracker = RequestTracker::new(request, options, now + options.timeout, options.timeout);
        // `Finished` is a placeholder, which `next_action` replaces unless it gives up.
        let mut call = Call { tracker, state: CallState::Finished };
        let action = call.next_action(None, finder, now);
        (call, action)
    }

    /// Handles an event and returns the next action.
    ///
    /// # Panics
    ///
    /// If the event is invalid in the current state, for example a reply before anything was sent.
    pub fn handle(&mut self, finder: &mut LeaderFinder, now: Time, event: CallEvent) -> CallAction {
        let state = std::mem::replace(&mut self.state, CallState::Finished);
        let decision = match (state, event) {
            (CallState::Connecting(endpoint), CallEvent::Connected) => {
                match self.tracker.on_connected(now) {
                    Some(timeout) => {
                        self.state = CallState::AwaitingReply { endpoint, timeout };
                        return CallAction::Send { until: now + timeout };
                    }
                    None => AttemptDecision::Complete(self.tracker.give_up()),
                }
            }
            (CallState::Connecting(endpoint), CallEvent::Unopened(connect_error)) => {
                self.tracker.on_connect_failed(&endpoint, &connect_error, now);
                return self.next_action(None, finder, now);
            }
            (CallState::Connecting(endpoint), CallEvent::TimePassed) => {
                self.tracker.on_connect_failed(&endpoint, &ConnectError::timed_out(), now);
                return self.next_action(None, finder, now);
            }
            (CallState::AwaitingReply { endpoint, .. }, CallEvent::Replied(body)) => {
                self.tracker.on_reply(finder, &endpoint, body)
            }
            (CallState::AwaitingReply { endpoint, .. }, CallEvent::Lost(lost_error)) => {
                self.tracker.on_connection_lost(&endpoint, &lost_error)
            }
            (CallState::AwaitingReply { endpoint, .. }, CallEvent::TimePassed) => {
                self.tracker.on_timeout(&endpoint)
            }
            (CallState::BackingOff, CallEvent::TimePassed) => {
                return self.next_action(None, finder, now);
            }
            (state, event) => panic!("unexpected event {event:?} in call state {state:?}"),
        };
        match decision {
            AttemptDecision::Complete(result) => CallAction::End(result),
            AttemptDecision::Retry(retry) => self.next_action(Some(retry), finder, now),
        }
    }

    /// Appends the request to the channel's output buffer, after [`CallAction::Send`]. The reply
    /// will carry `id`, which must be unique on the connection.
    ///
    /// # Panics
    ///
    /// If the last action wasn't [`CallAction::Send`].
    pub fn write_request(&self, channel: &mut Channel, id: u64) {
        let CallState::AwaitingReply { timeout, .. } = self.state else {
            panic!("nothing to send in call state {:?}", self.state);
        };
        self.tracker.request.write_request(channel, id, timeout);
    }

    pub(crate) fn send_deadline(&self) -> Time {
        self.tracker.send_deadline()
    }

    /// Decides whether to try the next node, back off, or give up.
    fn next_action(
        &mut self,
        retry: Option<RetryTarget>,
        finder: &mut LeaderFinder,
        now: Time,
    ) -> CallAction {
        let Some(action) = self.tracker.next_action(retry, finder, now) else {
            return CallAction::End(self.tracker.give_up());
        };
        self.state = match &action {
            CallAction::Connect { endpoint, .. } => CallState::Connecting(endpoint.clone()),
            _ => CallState::BackingOff,
        };
        action
    }
}
