//! Tests of commands and queries for a custom state machine.

use raft_model::LogId;
use raft_state::kv::{self, CommandRejection, Query, Response};
use raft_state::machine::{Context, SerdeMachine, custom};
use raft_wire::{ReplyBody, RequestBody};
use serde::{Deserialize, Serialize};

use super::fake::{FakeNode, Reaction};
use super::support::{
    FakeNodeExt, LONG_TIMEOUT, default_reaction, encode_response, reply_to_read, reply_to_write,
    unknown_outcome_reason,
};
use crate::{ClientError, Pipeline, SequenceOutcome, UnknownOutcomeReason};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct EchoMachine;

impl SerdeMachine for EchoMachine {
    const NAME: &'static str = "echo";
    type Command = Option<u32>;
    type Reply = u32;
    type Query = String;
    type Answer = String;

    fn apply(&mut self, _: &Context<'_>, _: Option<u32>) -> u32 {
        unreachable!("the fake node responds instead")
    }

    fn query(&self, _: &Context<'_>, _: String) -> String {
        unreachable!("the fake node responds instead")
    }
}

/// Starts a node that echoes each command and query. It drops the first reply to sequence number 1,
/// and rejects the command `end` as if the session had ended.
pub(super) fn start_echo_node() -> FakeNode {
    let mut has_disconnected = false;
    FakeNode::start(move |request| {
        let (RequestBody::Write(bytes) | RequestBody::Read { query: bytes, .. }) = &request.body
        else {
            return Reaction::Ignore;
        };
        let (Some("echo"), after_name) = custom::split_machine_name(bytes).unwrap() else {
            return default_reaction(request);
        };
        if let RequestBody::Read { .. } = request.body {
            return with_reply(default_reaction(request), after_name);
        }
        let (session, command) = custom::split_command(after_name).unwrap();
        if session.is_some_and(|header| header.number == 1) && !has_disconnected {
            has_disconnected = true;
            return Reaction::Disconnect;
        }
        let rejection = reply_to_write(5, &Response::Refused(CommandRejection::SessionForgotten));
        if command == b"end" { rejection } else { with_reply(rejection, command) }
    })
}

/// Replaces the payload of `reaction` with the state machine reply `reply`.
fn with_reply(mut reaction: Reaction, reply: &[u8]) -> Reaction {
    if let Reaction::Reply(ReplyBody::Done { answer, .. } | ReplyBody::Answer { answer, .. }) =
        &mut reaction
    {
        *answer = [&[custom::CUSTOM_TAG], reply].concat().into();
    }
    reaction
}

#[test]
fn session_command_is_resent_unchanged_and_reply_is_decoded() {
    let node = start_echo_node();
    let mut client = node.client(LONG_TIMEOUT);
    client.open_session(b"s").unwrap();
    assert_eq!(client.propose::<EchoMachine>(&Some(7)).unwrap().answer, 7);
    let requests = node.requests();
    // Two requests open the session, and the command is sent twice.
    assert_eq!(requests.len(), 4);
    assert_eq!(requests[2].body, requests[3].body);
    assert_eq!(client.query::<EchoMachine>(&"hello".to_owned()).unwrap().answer, "hello");
    assert_eq!(client.propose_bytes("echo", b"\x01").unwrap().answer, b"\x01");
    assert_eq!(client.query_bytes("echo", b"").unwrap().answer, b"");
    assert!(client.propose_bytes("echo", b"end").unwrap_err().is_session_ended());
}

#[test]
fn command_without_session_is_sent_once() {
    let node = FakeNode::start(|_| Reaction::Disconnect);
    let mut client = node.client(LONG_TIMEOUT);
    assert!(matches!(client.propose::<EchoMachine>(&Some(7)), Err(ClientError::Unknown(_))));
    assert_eq!(node.request_count(), 1);
}

#[test]
fn undecodable_reply_is_an_unknown_outcome() {
    // The echoed `None` can't be decoded as the `u32` reply.
    let error = start_echo_node().client(LONG_TIMEOUT).propose::<EchoMachine>(&None).unwrap_err();
    assert!(matches!(unknown_outcome_reason(error), UnknownOutcomeReason::Answer(_)));
}

#[test]
fn pipeline_resends_commands_and_decodes_replies() {
    let node = start_echo_node();
    let mut pipeline = Pipeline::open(node.options(LONG_TIMEOUT), b"p").unwrap();
    let ticket = pipeline.propose::<EchoMachine>(&Some(7)).unwrap();
    let (received_ticket, result) = pipeline.receive_reply::<EchoMachine>().unwrap().unwrap();
    assert_eq!((received_ticket, result.unwrap().answer), (ticket, 7));
    pipeline.propose_bytes("echo", b"a").unwrap();
    pipeline.propose_bytes("echo", b"b").unwrap();
    assert_eq!(pipeline.receive_bytes().unwrap().unwrap().1.unwrap().answer, b"a");
    pipeline.close().unwrap();
}

#[test]
fn cached_reply_can_be_read_from_the_session() {
    // A session caches this rejection instead of a reply that is too large.
    let too_large_response =
        encode_response(&Response::Refused(CommandRejection::NumberForgotten { lowest: 3 }));
    let node = FakeNode::start(move |request| {
        let RequestBody::Read { query, .. } = &request.body else { return Reaction::Ignore };
        let applied = |answer| kv::SequenceOutcome::Done { id: LogId::ORIGIN, answer };
        let outcome = match Query::decode(query).unwrap() {
            Query::Outcome { name: b"s", number: 1 } => applied(&[custom::CUSTOM_TAG, 7]),
            Query::Outcome { name: b"s", number: 2 } => applied(&too_large_response),
            _ => kv::SequenceOutcome::NotDone,
        };
        reply_to_read(1, &Response::Outcome(outcome))
    });
    let mut client = node.client(LONG_TIMEOUT);
    let cached_reply = |seq| {
        client
            .cached_response::<EchoMachine>(b"s", seq)
            .unwrap()
            .answer
            .map(|applied| applied.answer)
    };
    let expected = [Ok(7), Err(SequenceOutcome::Forgotten), Err(SequenceOutcome::NotDone)];
    assert_eq!([1, 2, 3].map(cached_reply), expected);
    assert_eq!(client.cached_response_bytes(b"s", 1).unwrap().answer.unwrap().answer, [7]);
}

#[test]
fn invalid_machine_name_is_rejected_before_sending() {
    let node = start_echo_node();
    let mut client = node.client(LONG_TIMEOUT);
    for name in [String::new(), "x".repeat(300)] {
        assert!(matches!(client.propose_bytes(&name, b""), Err(ClientError::Refused(_))));
        assert!(matches!(client.query_bytes(&name, b""), Err(ClientError::Refused(_))));
    }
    assert_eq!(node.request_count(), 0);
}
