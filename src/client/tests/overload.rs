//! Tests how the dispatcher treats a leader that is alive, but slow to take writes.

use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};

use raft_model::{StartNumber, Time};
use raft_test_support::wait::{wait_for, wait_until};
use raft_wire::{RejectionCode, ReplyBody, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::support::{FakeNodeExt, PUT_RESPONSE, TIMEOUT, at_ms, reply_to_write};
use crate::{ClientError, ClientRequest, Dispatcher, HandshakeOptions, RejectionReason};

struct SlowLeader {
    _node: FakeNode,
    dispatcher: Dispatcher<TcpStream, usize>,
    /// The timeout of each write that the node has received.
    timeouts_ms: Receiver<u32>,
}

impl SlowLeader {
    /// Submits numbered writes of these sizes to a node that reacts to each with `reaction`.
    fn start(
        sizes: &[usize],
        reaction: impl Fn() -> Reaction + Send + Sync + 'static,
    ) -> SlowLeader {
        let (sender, timeouts_ms) = channel();
        let node = FakeNode::start(move |request| match request.body {
            RequestBody::Ping => Reaction::Reply(ReplyBody::Pong),
            _ => {
                let _ = sender.send(request.timeout_ms);
                reaction()
            }
        });
        let handshake = HandshakeOptions::new(None, StartNumber(1));
        let mut dispatcher = Dispatcher::new(node.options(TIMEOUT), handshake, 0);
        let session = crate::Session::new(b"s", raft_model::LogTime(1));
        for (tag, size) in sizes.iter().enumerate() {
            let header = session.header(tag as u64 + 1, 1);
            let write = ClientRequest::propose(Some(header), "m", &vec![0; *size]).unwrap();
            dispatcher.submit(write, tag, Time::ZERO, TIMEOUT);
        }
        dispatcher.send(Time::ZERO).unwrap();
        node.accept_dial(&mut dispatcher);
        SlowLeader { _node: node, dispatcher, timeouts_ms }
    }

    /// Exchanges data until the node has received another write, and returns its timeout.
    fn next_write(&mut self, now: Time) -> u32 {
        wait_for("the next write", || {
            self.dispatcher.read();
            assert!(self.dispatcher.send(now).is_none(), "the connection was given up");
            self.timeouts_ms.try_recv().ok()
        })
    }

    fn exchange_until(&mut self, now: Time, condition: fn(&Dispatcher<TcpStream, usize>) -> bool) {
        wait_until("the node's replies", || {
            self.dispatcher.read();
            self.dispatcher.send(now);
            condition(&self.dispatcher)
        });
    }
}

fn reject_as_busy() -> Reaction {
    let text = "overloaded".to_owned();
    Reaction::Reply(ReplyBody::Refused { code: RejectionCode::Busy, leader: None, text })
}

fn is_busy(result: &Result<ReplyBody, ClientError>) -> bool {
    matches!(result, Err(ClientError::Refused(rejection))
        if matches!(rejection.reason, RejectionReason::Node { code: RejectionCode::Busy, .. }))
}

#[test]
fn write_gets_its_whole_timeout_at_the_leader() {
    let mut leader = SlowLeader::start(&[1], || Reaction::Ignore);
    assert_eq!(leader.next_write(Time::ZERO), 9000);
}

#[test]
fn write_that_is_held_back_too_long_is_rejected_unsent() {
    let mut leader = SlowLeader::start(&[3 << 20, 3 << 20, 1], || Reaction::Ignore);
    leader.next_write(at_ms(4000));
    leader.next_write(at_ms(4000));
    assert_eq!(leader.dispatcher.in_flight.count, 2);
    leader.dispatcher.handle_timeout(at_ms(5999));
    assert!(leader.dispatcher.take_completed().is_none());
    leader.dispatcher.handle_timeout(at_ms(6000));
    let (tag, result) = leader.dispatcher.take_completed().unwrap();
    assert!(tag == 2 && is_busy(&result), "{result:?}");
}

#[test]
fn write_is_not_resent_to_a_busy_leader_shortly_before_its_deadline() {
    let mut leader = SlowLeader::start(&[1], reject_as_busy);
    leader.exchange_until(Time::ZERO, Dispatcher::is_backing_off);
    leader.dispatcher.handle_timeout(at_ms(6000));
    assert!(leader.dispatcher.send(at_ms(6000)).is_none());
    assert!(is_busy(&leader.dispatcher.take_completed().unwrap().1));
}

#[test]
fn rejected_pipeline_is_resent_gradually() {
    let count = AtomicU64::new(0);
    let mut leader =
        SlowLeader::start(&[1; 200], move || match count.fetch_add(1, Ordering::Relaxed) {
            0..200 => reject_as_busy(),
            index @ 200..240 => reply_to_write(index, &PUT_RESPONSE),
            _ => Reaction::Ignore,
        });
    leader.exchange_until(Time::ZERO, Dispatcher::is_backing_off);
    leader.dispatcher.handle_timeout(at_ms(1000));
    leader.dispatcher.send(at_ms(1000));
    assert_eq!(leader.dispatcher.in_flight.count, 32);
    leader.exchange_until(at_ms(1000), |dispatcher| dispatcher.completed.len() == 40);
    assert_eq!(leader.dispatcher.in_flight.count, 42);
    // A read doesn't wait for the limit.
    leader.dispatcher.submit(ClientRequest::status(), 200, at_ms(1000), TIMEOUT);
    leader.dispatcher.send(at_ms(1000));
    assert_eq!(leader.dispatcher.in_flight.count, 161);
}
