//! A test harness that drives a sans-I/O `Call` with scripted events.

use std::io;
use std::time::Duration;

use raft_model::{LogTime, Time};
use raft_state::kv::{Operation, Query, Response};
use raft_wire::{Consistency, RejectionCode, ReplyBody};

use super::support::{
    PUT_RESPONSE, endpoint, rejection_reason, rejection_reply, unknown_outcome_reason, write_reply,
};
use crate::{
    Call, CallAction, CallEvent, ClientError, ClientRequest, ConnectError, ConnectionLostError,
    LeaderFinder, Options, RejectionReason, Sequencer, Session, UnknownOutcomeReason,
};

pub(super) const PUT_OPERATION: Operation<'static> = Operation::Put { key: b"k", value: b"v" };
pub(super) const TIMEOUT: Duration = Duration::from_secs(6);

/// A call to a cluster whose nodes have the ports 1 to 3, and are tried in that order.
pub(super) struct CallHarness {
    pub(super) options: Options,
    pub(super) finder: LeaderFinder,
    pub(super) now: Time,
    pub(super) deadline: Time,
    pub(super) call: Call,
    /// The action that the call has requested last.
    pub(super) action: CallAction,
}

pub(super) fn start_call(request: ClientRequest) -> CallHarness {
    start_call_with(request, |_| {})
}

pub(super) fn start_call_with(
    request: ClientRequest,
    configure: impl FnOnce(&mut Options),
) -> CallHarness {
    let mut options = Options { timeout: TIMEOUT, ..Options::new((1..=3).map(endpoint).collect()) };
    configure(&mut options);
    CallHarness::new(request, options, 0, Time::from_nanos(1_000_000))
}

/// Starts a call and sends its request to the first node.
pub(super) fn start_and_send(request: ClientRequest) -> CallHarness {
    let mut harness = start_call(request);
    assert_eq!(harness.connect_and_send(), 1);
    harness
}

impl CallHarness {
    pub(super) fn new(
        request: ClientRequest,
        options: Options,
        seed: u64,
        now: Time,
    ) -> CallHarness {
        let mut finder = LeaderFinder::new(options.endpoints.clone(), options.fixed, seed);
        let (call, action) = Call::begin(request, &options, &mut finder, now);
        CallHarness { deadline: now + options.timeout, options, finder, now, call, action }
    }

    pub(super) fn inject(&mut self, event: CallEvent) {
        self.action = self.call.handle(&mut self.finder, self.now, event);
    }

    /// Asserts that the next action is to connect, and returns the target port.
    #[track_caller]
    pub(super) fn expect_connect(&self) -> u16 {
        match &self.action {
            CallAction::Connect { endpoint, .. } => endpoint.address.port,
            other => panic!("expected Connect, got {other:?}"),
        }
    }

    /// Sends the request to the next node. Returns the node's port.
    #[track_caller]
    pub(super) fn connect_and_send(&mut self) -> u16 {
        let port = self.expect_connect();
        self.inject(CallEvent::Connected);
        assert!(matches!(self.action, CallAction::Send { .. }), "{:?}", self.action);
        port
    }

    pub(super) fn reject(&mut self, code: RejectionCode) {
        self.inject(CallEvent::Replied(rejection_reply(code, None)));
    }

    /// Replies as a follower, with a hint that the leader of `term` is at `port`.
    pub(super) fn redirect(&mut self, term: u64, port: u16) {
        self.inject(CallEvent::Replied(rejection_reply(
            RejectionCode::NotLeader,
            Some((term, port)),
        )));
    }

    /// Replies that the write was applied, with the result `response`.
    pub(super) fn respond(&mut self, response: &Response<'_>) {
        self.inject(CallEvent::Replied(write_reply(5, response)));
    }

    pub(super) fn action_deadline(&self) -> Option<Time> {
        match self.action {
            CallAction::Connect { until, .. }
            | CallAction::Send { until }
            | CallAction::Pause { until } => Some(until),
            CallAction::End(_) => None,
        }
    }

    /// Advances the clock to the current action's deadline. Returns the elapsed time.
    #[track_caller]
    pub(super) fn advance_time(&mut self) -> Duration {
        let until = self.action_deadline().expect("the call is still running");
        let elapsed = until.since(self.now);
        self.now = until;
        self.inject(CallEvent::TimePassed);
        elapsed
    }

    /// Acknowledges the put, and asserts that the call succeeds.
    #[track_caller]
    pub(super) fn complete_put(&mut self) {
        self.respond(&PUT_RESPONSE);
        assert!(
            matches!(self.action, CallAction::End(Ok(ReplyBody::Done { .. }))),
            "{:?}",
            self.action
        );
    }

    #[track_caller]
    pub(super) fn into_error(self) -> ClientError {
        let CallAction::End(Err(error)) = self.action else {
            panic!("expected an error, got {:?}", self.action)
        };
        error
    }

    #[track_caller]
    pub(super) fn into_rejection_reason(self) -> RejectionReason {
        rejection_reason(self.into_error())
    }

    #[track_caller]
    pub(super) fn into_unknown_reason(self) -> UnknownOutcomeReason {
        unknown_outcome_reason(self.into_error())
    }
}

pub(super) fn write_request() -> ClientRequest {
    Sequencer::default().write_request(PUT_OPERATION).unwrap()
}

pub(super) fn sequenced_write_request() -> ClientRequest {
    let mut sequencer = Sequencer::default();
    sequencer.set_session(Session::new(b"s", LogTime(77)));
    sequencer.write_request(PUT_OPERATION).unwrap()
}

pub(super) fn read_request() -> ClientRequest {
    ClientRequest::query(&Query::Get { keys: vec![b"k"] }, Consistency::Linearizable).unwrap()
}

pub(super) fn connection_lost() -> CallEvent {
    CallEvent::Lost(ConnectionLostError::Cut)
}

pub(super) fn connection_refused() -> CallEvent {
    CallEvent::Unopened(ConnectError::Unreachable(io::Error::from(
        io::ErrorKind::ConnectionRefused,
    )))
}
