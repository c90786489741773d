//! The options and answers that the tests share.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_model::{Index, LogId, LogTime, NodeId, Term};
use raft_state::kv::{Answer, Command, SessionState};
use raft_wire::{LeaderHint, RefusalCode, ReplyBody, Request, RequestBody};

use super::fake::{FakeNode, Reaction};
use crate::{Client, Doubt, Endpoint, Failure, Options, Reason};

pub(super) const PUT: Answer<'static> = Answer::Put { version: 1 };

/// A timeout that no test may reach.
pub(super) const LONG: Duration = Duration::from_secs(60);

/// A timeout for what is never answered.
pub(super) const SHORT: Duration = Duration::from_secs(1);

/// What the cluster remembers of an open session.
pub(super) const OPEN: SessionState = SessionState {
    opened_at: LogTime(40),
    active_at: LogTime(50),
    lowest: 3,
    answers: 2,
    timeout: None,
};

/// What a mock node offers with the types of this crate.
pub(super) trait FakeNodeExt {
    fn endpoint(&self) -> Endpoint;
    /// Options for this node alone.
    fn options(&self, timeout: Duration) -> Options;
    fn client(&self, timeout: Duration) -> Client;
    /// The names of the commands that have arrived.
    fn commands(&self) -> Vec<&'static str>;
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

    fn commands(&self) -> Vec<&'static str> {
        self.requests().iter().filter_map(|request| Some(command(request)?.name())).collect()
    }
}

pub(super) fn endpoint(port: u16) -> Endpoint {
    Endpoint::parse(&format!("127.0.0.1:{port}")).unwrap()
}

#[track_caller]
pub(super) fn reason(failure: Failure) -> Reason {
    let Failure::Refused(refused) = failure else { panic!("not known: {failure}") };
    refused.reason
}

/// The code with which a node has refused the request.
#[track_caller]
pub(super) fn code(failure: Failure) -> RefusalCode {
    match reason(failure) {
        Reason::Node { code, .. } => code,
        other => panic!("not refused by a node: {other:?}"),
    }
}

#[track_caller]
pub(super) fn doubt(failure: Failure) -> Doubt {
    let Failure::Unknown(unknown) = failure else { panic!("refused: {failure}") };
    unknown.doubt
}

pub(super) fn encoded(answer: &Answer<'_>) -> Bytes {
    let mut bytes = Vec::new();
    answer.encode(&mut bytes);
    bytes.into()
}

pub(super) fn applied(index: u64, answer: &Answer<'_>) -> ReplyBody {
    ReplyBody::Done { at: LogId::new(Term(3), Index(index)), answer: encoded(answer) }
}

pub(super) fn done(index: u64, answer: &Answer<'_>) -> Reaction {
    Reaction::Reply(applied(index, answer))
}

pub(super) fn seen(log_time: u64, answer: &Answer<'_>) -> Reaction {
    Reaction::Reply(ReplyBody::Answer {
        read_index: Index(9),
        log_time: LogTime(log_time),
        heard_ago: Some(Duration::ZERO),
        answer: encoded(answer),
    })
}

/// A refusal, which may name the term and the port of the leader.
pub(super) fn refusal(code: RefusalCode, leader: Option<(u64, u16)>) -> ReplyBody {
    let leader = leader.map(|(term, port)| LeaderHint {
        id: NodeId::new(2).unwrap(),
        term: Term(term),
        address: format!("127.0.0.1:{port}"),
    });
    ReplyBody::Refused { code, leader, text: code.meaning().to_owned() }
}

pub(super) fn refused(code: RefusalCode) -> Reaction {
    Reaction::Reply(refusal(code, None))
}

/// The reply of a follower that names the leader at this port.
pub(super) fn referred(port: u16) -> Reaction {
    Reaction::Reply(refusal(RefusalCode::NotLeader, Some((3, port))))
}

pub(super) fn command(request: &Request) -> Option<Command<'_>> {
    let RequestBody::Write(command) = &request.body else { return None };
    Some(Command::decode(command).unwrap())
}

/// The session part of a change: its number, the lowest number, and when the session was opened.
pub(super) fn numbers(request: &Request) -> Option<(u64, u64, LogTime)> {
    let Command::Change { session, .. } = command(request)? else { return None };
    session.map(|part| (part.number, part.lowest, part.id.opened_at))
}

/// The answers of a node without sessions. Every change is a put.
pub(super) fn session_reaction(request: &Request) -> Reaction {
    match command(request) {
        None => seen(77, &Answer::Session(None)),
        Some(Command::CloseSession(_)) => done(9, &Answer::SessionClosed),
        Some(Command::OpenSession { .. }) => done(4, &Answer::SessionOpened),
        Some(_) => done(5, &PUT),
    }
}

/// A node that opens and closes sessions, and reacts to a change by its number.
pub(super) fn by_number(mut react: impl FnMut(u64) -> Reaction + Send + 'static) -> FakeNode {
    FakeNode::start(move |request| match numbers(request) {
        Some((number, ..)) => react(number),
        None => session_reaction(request),
    })
}

/// Waits for this long without sending a request.
pub(super) fn idle(time: Duration) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        thread::sleep(Duration::from_millis(10));
    }
}
