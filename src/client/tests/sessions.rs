//! Tests of lease-like sessions, which any client can create and renew.

use std::time::Duration;

use raft_model::{Index, LogId, LogTime, Term};
use raft_state::kv::{Command, InspectedPage, Inspection, Response, SessionState};
use raft_wire::{ReplyBody, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::support::{FakeNodeExt, LONG_TIMEOUT, OPEN_SESSION, reply_to_read, reply_to_write};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Starts a node at log time 77 that reports `session` as the session's state, and has a session
/// timeout of one minute.
fn start_node(session: Option<SessionState>) -> FakeNode {
    FakeNode::start(move |request| match &request.body {
        RequestBody::Read { .. } => reply_to_read(77, &Response::Session(session)),
        // The client reads the cluster's session timeout with an inspection, which is sent as a
        // scan.
        RequestBody::Scan { .. } => {
            let (id, log_time) = (LogId::new(Term(3), Index(9)), LogTime(77));
            let page = InspectedPage { id, log_time, session_timeout: MINUTE, parts: Vec::new() };
            let mut encoded_page = Vec::new();
            page.encode(&mut encoded_page);
            let (read_index, heard_ago, answer) = (id.index, None, encoded_page.into());
            Reaction::Reply(ReplyBody::Answer { read_index, log_time, heard_ago, answer })
        }
        _ => reply_to_write(10, &Response::SessionOpened),
    })
}

/// The opening time and the timeout in the `OpenSession` command that the node received.
fn open_session_args(node: &FakeNode) -> Option<(LogTime, Option<Duration>)> {
    node.requests().iter().find_map(|request| match &request.body {
        RequestBody::Scan { query, .. } => {
            let inspection = Inspection::decode(query);
            assert_eq!(inspection, Ok(Inspection::default()), "the inspection must not read keys");
            None
        }
        RequestBody::Write(command) => match Command::decode(command) {
            Ok(Command::OpenSession { id, timeout }) => Some((id.opened_at, timeout)),
            other => panic!("unexpected command {other:?}"),
        },
        _ => None,
    })
}

#[test]
fn creating_or_renewing_a_session_does_not_read_its_keys() {
    for (requested, granted) in [(SECOND, SECOND), (2 * MINUTE, MINUTE)] {
        let node = start_node(None);
        let created = node.client(LONG_TIMEOUT).create_session(b"s", requested).unwrap();
        assert_eq!(created.unwrap().answer, granted);
        assert_eq!(open_session_args(&node), Some((LogTime(77), Some(granted))));
    }
    for (current_timeout, renewed_timeout) in
        [(Some(SECOND), SECOND), (Some(2 * MINUTE), MINUTE), (None, MINUTE)]
    {
        let node = start_node(Some(SessionState { timeout: current_timeout, ..OPEN_SESSION }));
        assert_eq!(node.client(LONG_TIMEOUT).create_session(b"s", MINUTE).unwrap(), None);
        let renewed = node.client(LONG_TIMEOUT).renew_session(b"s").unwrap();
        assert_eq!(renewed.unwrap().answer, renewed_timeout);
        assert_eq!(open_session_args(&node), Some((OPEN_SESSION.opened_at, Some(renewed_timeout))));
    }
}
