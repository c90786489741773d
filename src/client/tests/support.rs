//! Shared test helpers: timeouts, canned replies, and accessors for errors and requests.

use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_model::{Index, LogId, LogTime, NodeId, Term, Time};
use raft_state::kv::{Command, Response, SessionState};
use raft_wire::{LeaderHint, RejectionCode, ReplyBody, Request, RequestBody};

use super::fake::{FakeNode, Reaction};
use crate::{
    Client, ClientError, Dispatcher, Endpoint, Options, RejectionReason, UnknownOutcomeReason,
};

pub(super) const PUT_RESPONSE: Response<'static> = Response::Put { version: 1 };

/// A timeout that no test may reach.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// A timeout for requests that never get a response.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for tests with a manual clock.
pub(super) const TIMEOUT: Duration = Duration::from_secs(9);

pub(super) fn at_ms(milliseconds: u64) -> Time {
    Time::ZERO + Duration::from_millis(milliseconds)
}

/// The state of an open session.
pub(super) const OPEN_SESSION: SessionState = SessionState {
    opened_at: LogTime(40),
    active_at: LogTime(50),
    lowest: 3,
    answers: 2,
    timeout: None,
};

/// Extends the fake node with helpers that use this crate's types.
pub(super) trait FakeNodeExt {
    fn endpoint(&self) -> Endpoint;
    /// Client options with this node as the only endpoint.
    fn options(&self, timeout: Duration) -> Options;
    fn client(&self, timeout: Duration) -> Client;
    /// Completes a dispatcher's dial with a connection to this node.
    fn accept_dial<T>(&self, dispatcher: &mut Dispatcher<TcpStream, T>);
    /// The names of the commands received so far.
    fn command_names(&self) -> Vec<&'static str>;
}

impl FakeNodeExt for FakeNode {
    fn endpoint(&self) -> Endpoint {
        endpoint(self.port())
    }

    fn options(&self, timeout: Duration) -> Options {
        Options { timeout, ..Options::new(vec![self.endpoint()]) }
    }

    fn client(&self, timeout: Duration) -> Client {
        Client::new(self.options(timeout))
    }

    fn accept_dial<T>(&self, dispatcher: &mut Dispatcher<TcpStream, T>) {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port())).unwrap();
        socket.set_nonblocking(true).unwrap();
        dispatcher.on_dialed(Ok((socket, Ipv4Addr::LOCALHOST.into())));
    }

    fn command_names(&self) -> Vec<&'static str> {
        self.requests().iter().filter_map(|request| Some(decode_command(request)?.name())).collect()
    }
}

pub(super) fn endpoint(port: u16) -> Endpoint {
    Endpoint::parse(&format!("127.0.0.1:{port}")).unwrap()
}

#[track_caller]
pub(super) fn rejection_reason(error: ClientError) -> RejectionReason {
    let ClientError::Refused(rejected) = error else {
        panic!("expected a rejection, got: {error}")
    };
    rejected.reason
}

/// The code with which a node rejected the request.
#[track_caller]
pub(super) fn rejection_code(error: ClientError) -> RejectionCode {
    match rejection_reason(error) {
        RejectionReason::Node { code, .. } => code,
        other => panic!("expected a rejection by a node, got: {other:?}"),
    }
}

#[track_caller]
pub(super) fn unknown_outcome_reason(error: ClientError) -> UnknownOutcomeReason {
    let ClientError::Unknown(unknown) = error else {
        panic!("expected an unknown outcome, got: {error}")
    };
    unknown.doubt
}

pub(super) fn encode_response(response: &Response<'_>) -> Bytes {
    let mut bytes = Vec::new();
    response.encode(&mut bytes);
    bytes.into()
}

/// The reply to a write that was applied at `index` in term 3.
pub(super) fn write_reply(index: u64, response: &Response<'_>) -> ReplyBody {
    ReplyBody::Done { at: LogId::new(Term(3), Index(index)), answer: encode_response(response) }
}

pub(super) fn reply_to_write(index: u64, response: &Response<'_>) -> Reaction {
    Reaction::Reply(write_reply(index, response))
}

/// Replies to a read at read index 9.
pub(super) fn reply_to_read(log_time: u64, response: &Response<'_>) -> Reaction {
    Reaction::Reply(ReplyBody::Answer {
        read_index: Index(9),
        log_time: LogTime(log_time),
        heard_ago: Some(Duration::ZERO),
        answer: encode_response(response),
    })
}

/// A rejection, with an optional leader hint given as `(term, port)`.
pub(super) fn rejection_reply(code: RejectionCode, leader: Option<(u64, u16)>) -> ReplyBody {
    let leader = leader.map(|(term, port)| LeaderHint {
        id: NodeId::new(2).unwrap(),
        term: Term(term),
        address: format!("127.0.0.1:{port}"),
    });
    ReplyBody::Refused { code, leader, text: code.meaning().to_owned() }
}

pub(super) fn reject(code: RejectionCode) -> Reaction {
    Reaction::Reply(rejection_reply(code, None))
}

/// Replies as a follower that redirects to the leader at `port`.
pub(super) fn redirect_to(port: u16) -> Reaction {
    Reaction::Reply(rejection_reply(RejectionCode::NotLeader, Some((3, port))))
}

pub(super) fn decode_command(request: &Request) -> Option<Command<'_>> {
    let RequestBody::Write(command) = &request.body else { return None };
    Some(Command::decode(command).unwrap())
}

/// The session fields of a write: `(seq, lowest pending seq, session opening time)`.
pub(super) fn session_fields(request: &Request) -> Option<(u64, u64, LogTime)> {
    let Command::Change { session, .. } = decode_command(request)? else { return None };
    session.map(|header| (header.number, header.lowest, header.id.opened_at))
}

/// Replies as a node that has no sessions yet, and treats every write as a put.
pub(super) fn default_reaction(request: &Request) -> Reaction {
    match decode_command(request) {
        None => reply_to_read(77, &Response::Session(None)),
        Some(Command::CloseSession(_)) => reply_to_write(9, &Response::SessionClosed),
        Some(Command::OpenSession { .. }) => reply_to_write(4, &Response::SessionOpened),
        Some(_) => reply_to_write(5, &PUT_RESPONSE),
    }
}

/// Starts a node that opens and closes sessions, and calls `react` with the sequence number of each
/// write.
pub(super) fn start_session_node(
    mut react: impl FnMut(u64) -> Reaction + Send + 'static,
) -> FakeNode {
    FakeNode::start(move |request| match session_fields(request) {
        Some((seq, ..)) => react(seq),
        None => default_reaction(request),
    })
}

/// Waits for `duration` without sending a request.
pub(super) fn idle_for(duration: Duration) {
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        thread::sleep(Duration::from_millis(10));
    }
}
