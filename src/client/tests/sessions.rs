//! Sessions that any client can create and renew.

use std::time::Duration;

use raft_model::{Index, LogId, LogTime, Term};
use raft_state::kv::{Answer, Command, InspectedPage, Inspection, SessionState};
use raft_wire::{ReplyBody, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::parts::{FakeNodeExt, LONG, OPEN, done, seen};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// A node at which this session may be open. No session lives longer than a minute there.
fn node(open: Option<SessionState>) -> FakeNode {
    FakeNode::start(move |request| match &request.body {
        RequestBody::Read { .. } => seen(77, &Answer::Session(open)),
        RequestBody::Scan { .. } => {
            let (id, log_time) = (LogId::new(Term(3), Index(9)), LogTime(77));
            let page = InspectedPage { id, log_time, session_timeout: MINUTE, parts: Vec::new() };
            let mut answer = Vec::new();
            page.encode(&mut answer);
            let (read_index, heard_ago, answer) = (id.index, None, answer.into());
            Reaction::Reply(ReplyBody::Answer { read_index, log_time, heard_ago, answer })
        }
        _ => done(10, &Answer::SessionOpened),
    })
}

/// With which opening time and timeout the session was opened.
fn opened(node: &FakeNode) -> Option<(LogTime, Option<Duration>)> {
    node.requests().iter().find_map(|request| match &request.body {
        RequestBody::Scan { query, .. } => {
            let asked = Inspection::decode(query);
            assert_eq!(asked, Ok(Inspection::default()), "that needs no permission to read keys");
            None
        }
        RequestBody::Write(command) => match Command::decode(command) {
            Ok(Command::OpenSession { id, timeout }) => Some((id.opened_at, timeout)),
            other => panic!("nobody sends {other:?} here"),
        },
        _ => None,
    })
}

#[test]
fn to_create_or_renew_a_session_a_client_need_not_read_its_keys() {
    for (wished, granted) in [(SECOND, SECOND), (2 * MINUTE, MINUTE)] {
        let node = node(None);
        let created = node.client(LONG).create_session(b"s", wished).unwrap();
        assert_eq!(created.unwrap().answer, granted);
        assert_eq!(opened(&node), Some((LogTime(77), Some(granted))));
    }
    for (own, kept) in [(Some(SECOND), SECOND), (Some(2 * MINUTE), MINUTE), (None, MINUTE)] {
        let node = node(Some(SessionState { timeout: own, ..OPEN }));
        assert_eq!(node.client(LONG).create_session(b"s", MINUTE).unwrap(), None);
        let renewed = node.client(LONG).renew_session(b"s").unwrap();
        assert_eq!(renewed.unwrap().answer, kept);
        assert_eq!(opened(&node), Some((OPEN.opened_at, Some(kept))));
    }
}
