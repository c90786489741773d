//! Commands and queries of another machine than the store.

use raft_model::LogId;
use raft_state::kv::{self, Answer, Query, Refusal};
use raft_state::machine::{Context, SerdeMachine, own};
use raft_wire::{ReplyBody, RequestBody};
use serde::{Deserialize, Serialize};

use super::fake::{FakeNode, Reaction};
use super::parts::{FakeNodeExt, LONG, done, doubt, encoded, seen, session_reaction};
use crate::{Doubt, Failure, NumberOutcome, Pipeline};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Echo;

impl SerdeMachine for Echo {
    const NAME: &'static str = "echo";
    type Command = Option<u32>;
    type Reply = u32;
    type Query = String;
    type Answer = String;

    fn apply(&mut self, _: &Context<'_>, _: Option<u32>) -> u32 {
        unreachable!("only the fake node answers")
    }

    fn query(&self, _: &Context<'_>, _: String) -> String {
        unreachable!("only the fake node answers")
    }
}

/// A node that replies with the bytes of each command and query. It loses the first reply to number 1,
/// and refuses the command `end` as if the session had ended.
pub(super) fn echo() -> FakeNode {
    let mut has_cut = false;
    FakeNode::start(move |request| {
        let (RequestBody::Write(bytes) | RequestBody::Read { query: bytes, .. }) = &request.body
        else {
            return Reaction::Silence;
        };
        let (Some("echo"), after_name) = own::split_name(bytes).unwrap() else {
            return session_reaction(request);
        };
        if let RequestBody::Read { .. } = request.body {
            return with_reply(session_reaction(request), after_name);
        }
        let (session, command) = own::split_command(after_name).unwrap();
        if session.is_some_and(|part| part.number == 1) && !has_cut {
            has_cut = true;
            return Reaction::Cut;
        }
        let refusal = done(5, &Answer::Refused(Refusal::SessionForgotten));
        if command == b"end" { refusal } else { with_reply(refusal, command) }
    })
}

/// Replaces the answer in a reaction with this reply of the machine.
fn with_reply(mut reaction: Reaction, reply: &[u8]) -> Reaction {
    if let Reaction::Reply(ReplyBody::Done { answer, .. } | ReplyBody::Answer { answer, .. }) =
        &mut reaction
    {
        *answer = [&[own::OWN], reply].concat().into();
    }
    reaction
}

#[test]
fn a_command_in_a_session_is_sent_again_unchanged_and_its_reply_decoded() {
    let node = echo();
    let mut client = node.client(LONG);
    client.open_session(b"s").unwrap();
    assert_eq!(client.propose::<Echo>(&Some(7)).unwrap().answer, 7);
    let requests = node.requests();
    // Two requests open the session, and the command is sent twice.
    assert_eq!(requests.len(), 4);
    assert_eq!(requests[2].body, requests[3].body);
    assert_eq!(client.query::<Echo>(&"hello".to_owned()).unwrap().answer, "hello");
    assert_eq!(client.propose_bytes("echo", b"\x01").unwrap().answer, b"\x01");
    assert_eq!(client.query_bytes("echo", b"").unwrap().answer, b"");
    assert!(client.propose_bytes("echo", b"end").unwrap_err().is_by_end_of_session());
}

#[test]
fn a_command_without_a_session_is_sent_once() {
    let node = FakeNode::start(|_| Reaction::Cut);
    let mut client = node.client(LONG);
    assert!(matches!(client.propose::<Echo>(&Some(7)), Err(Failure::Unknown(_))));
    assert_eq!(node.count(), 1);
}

#[test]
fn a_reply_that_cannot_be_decoded_is_no_refusal() {
    let failure = echo().client(LONG).propose::<Echo>(&None).unwrap_err();
    assert!(matches!(doubt(failure), Doubt::Answer(_)));
}

#[test]
fn a_pipeline_sends_commands_again_and_decodes_their_replies() {
    let node = echo();
    let mut pipeline = Pipeline::open(node.options(LONG), b"p").unwrap();
    let ticket = pipeline.propose::<Echo>(&Some(7)).unwrap();
    let (received, result) = pipeline.receive_reply::<Echo>().unwrap().unwrap();
    assert_eq!((received, result.unwrap().answer), (ticket, 7));
    pipeline.propose_bytes("echo", b"a").unwrap();
    pipeline.propose_bytes("echo", b"b").unwrap();
    assert_eq!(pipeline.receive_bytes().unwrap().unwrap().1.unwrap().answer, b"a");
    pipeline.close().unwrap();
}

#[test]
fn a_session_tells_the_reply_that_it_remembers() {
    let too_long = encoded(&Answer::Refused(Refusal::NumberForgotten { lowest: 3 }));
    let node = FakeNode::start(move |request| {
        let RequestBody::Read { query, .. } = &request.body else { return Reaction::Silence };
        let done = |answer| kv::NumberOutcome::Done { id: LogId::ORIGIN, answer };
        let outcome = match Query::decode(query).unwrap() {
            Query::Outcome { name: b"s", number: 1 } => done(&[own::OWN, 7]),
            Query::Outcome { name: b"s", number: 2 } => done(&too_long),
            _ => kv::NumberOutcome::NotDone,
        };
        seen(1, &Answer::Outcome(outcome))
    });
    let mut client = node.client(LONG);
    let reply =
        |number| client.remembered::<Echo>(b"s", number).unwrap().answer.map(|done| done.answer);
    let expected = [Ok(7), Err(NumberOutcome::Forgotten), Err(NumberOutcome::NotDone)];
    assert_eq!([1, 2, 3].map(reply), expected);
    assert_eq!(client.remembered_bytes(b"s", 1).unwrap().answer.unwrap().answer, [7]);
}

#[test]
fn a_name_that_no_machine_can_have_is_refused_before_anything_is_sent() {
    let node = echo();
    let mut client = node.client(LONG);
    for name in [String::new(), "x".repeat(300)] {
        assert!(matches!(client.propose_bytes(&name, b""), Err(Failure::Refused(_))));
        assert!(matches!(client.query_bytes(&name, b""), Err(Failure::Refused(_))));
    }
    assert_eq!(node.count(), 0);
}
