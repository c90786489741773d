//! The options and answers that the tests share.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::fake::{FakeNode, Reaction};
use crate::client::{Endpoint, Options};
use crate::kv::{Answer, Command};
use crate::model::{Index, LogId, LogTime, NodeId, Term};
use crate::wire::{LeaderHint, RefusalCode, ReplyBody, Request, RequestBody};

impl FakeNode {
    pub(super) fn endpoint(&self) -> Endpoint {
        endpoint(self.port())
    }
}

pub(super) fn endpoint(port: u16) -> Endpoint {
    Endpoint::parse(&format!("127.0.0.1:{port}")).unwrap()
}

/// Options for these nodes, in this order, with this timeout.
pub(super) fn options(nodes: &[&FakeNode], timeout: Duration) -> Options {
    let endpoints = nodes.iter().map(|node| node.endpoint()).collect();
    Options { timeout, ..Options::new(endpoints) }
}

pub(super) fn encoded(answer: &Answer<'_>) -> Bytes {
    let mut bytes = Vec::new();
    answer.encode(&mut bytes);
    bytes.into()
}

pub(super) fn done(index: u64, answer: &Answer<'_>) -> Reaction {
    let at = LogId::new(Term(3), Index(index));
    Reaction::Reply(ReplyBody::Done { at, answer: encoded(answer) })
}

pub(super) fn seen(log_time: u64, answer: &Answer<'_>) -> Reaction {
    Reaction::Reply(ReplyBody::Answer {
        read_index: Index(9),
        log_time: LogTime(log_time),
        heard_ago: Some(Duration::ZERO),
        answer: encoded(answer),
    })
}

pub(super) fn refused(code: RefusalCode, leader: Option<(u64, u16)>) -> Reaction {
    let leader = leader.map(|(term, port)| LeaderHint {
        id: NodeId::new(2).unwrap(),
        term: Term(term),
        address: format!("127.0.0.1:{port}"),
    });
    Reaction::Reply(ReplyBody::Refused { code, leader, text: code.meaning().to_owned() })
}

/// The number of a change in its session.
pub(super) fn number(request: &Request) -> Option<u64> {
    let RequestBody::Write(command) = &request.body else { return None };
    match Command::decode(command).unwrap() {
        Command::Change { session, .. } => session.map(|part| part.number),
        _ => None,
    }
}

/// The answers of a node without sessions. Every change is a put.
pub(super) fn session_reaction(request: &Request) -> Reaction {
    let RequestBody::Write(command) = &request.body else {
        return seen(77, &Answer::Session(None));
    };
    match Command::decode(command).unwrap() {
        Command::CloseSession(_) => done(9, &Answer::SessionClosed),
        Command::OpenSession { .. } => done(4, &Answer::SessionOpened),
        _ => done(5, &Answer::Put { version: 1 }),
    }
}

/// Waits for this long without sending a request.
pub(super) fn idle(time: Duration) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        thread::sleep(Duration::from_millis(10));
    }
}
