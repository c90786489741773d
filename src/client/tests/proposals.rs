//! Commands and queries of another machine than the store.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fake::{FakeNode, Reaction};
use super::parts::{done, options, session_reaction};
use crate::client::{Client, Doubt, Failure, Options};
use crate::kv::{Answer, Refusal};
use crate::machine::{Context, SerdeMachine, own};
use crate::wire::{ReplyBody, RequestBody};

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
pub(super) fn echo() -> (FakeNode, Options) {
    let mut is_cut = false;
    let node = FakeNode::start(move |request| {
        let (RequestBody::Write(bytes) | RequestBody::Read { query: bytes, .. }) = &request.body
        else {
            return Reaction::Silence;
        };
        let (Some("echo"), mut bytes) = own::split_name(bytes).unwrap() else {
            return session_reaction(request);
        };
        let mut reaction = done(5, &Answer::Refused(Refusal::SessionForgotten));
        if let RequestBody::Write(_) = request.body {
            let session;
            (session, bytes) = own::split_command(bytes).unwrap();
            if session.is_some_and(|it| it.number == 1) && !std::mem::replace(&mut is_cut, true) {
                return Reaction::Cut;
            }
        } else {
            reaction = session_reaction(request);
        }
        if let Reaction::Reply(ReplyBody::Done { answer, .. } | ReplyBody::Answer { answer, .. }) =
            &mut reaction
            && bytes != b"end"
        {
            *answer = [&[own::OWN], bytes].concat().into();
        }
        reaction
    });
    let options = options(&[&node], Duration::from_secs(60));
    (node, options)
}

#[test]
fn a_command_in_a_session_is_sent_again_unchanged_and_its_reply_decoded() {
    let (node, options) = echo();
    let mut client = Client::new(options);
    client.open_session(b"s").unwrap();
    assert_eq!(client.propose::<Echo>(&Some(7)).unwrap().answer, 7);
    let requests = node.requests();
    assert_eq!((requests.len(), &requests[2].body), (4, &requests[3].body));
    assert_eq!(client.query::<Echo>(&"hello".to_owned()).unwrap().answer, "hello");
    assert_eq!(client.propose_bytes("echo", b"\x01").unwrap().answer, b"\x01");
    assert_eq!(client.query_bytes("echo", b"").unwrap().answer, b"");
    assert!(client.propose_bytes("echo", b"end").unwrap_err().is_by_end_of_session());
}

#[test]
fn a_command_without_a_session_is_sent_once() {
    let node = FakeNode::start(|_| Reaction::Cut);
    let mut client = Client::new(options(&[&node], Duration::from_secs(60)));
    assert!(matches!(client.propose::<Echo>(&Some(7)), Err(Failure::Unknown(_))));
    assert_eq!(node.count(), 1);
}

#[test]
fn a_reply_that_cannot_be_decoded_is_no_refusal() {
    let (_node, options) = echo();
    let failure = Client::new(options).propose::<Echo>(&None).unwrap_err();
    assert!(matches!(failure, Failure::Unknown(it) if matches!(it.doubt, Doubt::Answer(_))));
}

#[test]
fn a_name_that_no_machine_can_have_is_refused_before_anything_is_sent() {
    let (node, options) = echo();
    let mut client = Client::new(options);
    for name in [String::new(), "x".repeat(300)] {
        assert!(matches!(client.propose_bytes(&name, b""), Err(Failure::Refused(_))));
        assert!(matches!(client.query_bytes(&name, b""), Err(Failure::Refused(_))));
    }
    assert_eq!(node.count(), 0);
}
