//! Tests of lock waiters whose requests fail in various ways. A *waiter* is a client's key in the
//! queue of a distributed lock, and its *predecessor* is the waiter just ahead of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use raft_model::Index;
use raft_state::kv::{Command, Item, PageItem, Query, Response};
use raft_wire::{ReplyBody, Request, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::support::{
    FakeNodeExt, LONG_TIMEOUT, OPEN_SESSION, decode_command, default_reaction, reply_to_read,
    reply_to_write,
};
use crate::{AcquireError, ClientError, Lock, RejectionReason};

/// The session name, and key suffix, of the waiter written by entry 4.
const PREDECESSOR_SESSION: &[u8] = b"lock-0123456789abcdef";

/// Acts as a node on which entry 5 writes the client's waiter key. If `has_predecessor`, entry 4
/// wrote an earlier waiter.
fn handle_request(request: &Request, has_predecessor: bool) -> Reaction {
    match &request.body {
        RequestBody::Write(command) => match Command::decode(command).unwrap() {
            Command::Transact { .. } => {
                reply_to_write(8, &Response::Transacted { matched: true, answers: Vec::new() })
            }
            _ => default_reaction(request),
        },
        RequestBody::Read { query, .. } => match Query::decode(query).unwrap() {
            Query::Session { name } => reply_to_read(
                77,
                &Response::Session((name == PREDECESSOR_SESSION).then_some(OPEN_SESSION)),
            ),
            Query::Get { .. } => {
                let item = |index| Some(Item { value: b"", version: 1, mod_index: Index(index) });
                let values = vec![item(5), item(4).filter(|_| has_predecessor)];
                reply_to_read(77, &Response::Values(values))
            }
            _ => {
                let key = [b"l/", PREDECESSOR_SESSION].concat();
                let waiter = |index| PageItem {
                    key: &key,
                    value: None,
                    version: 1,
                    mod_index: Index(index),
                };
                let waiters =
                    if has_predecessor { vec![waiter(4), waiter(5)] } else { vec![waiter(5)] };
                reply_to_read(77, &Response::Page { items: waiters, cursor: None })
            }
        },
        RequestBody::Watch { .. } => {
            Reaction::Reply(ReplyBody::Events { through: Index(9), events: Bytes::new() })
        }
        _ => Reaction::Reply(ReplyBody::Pong),
    }
}

#[test]
fn enqueue_timeout_closes_the_session() {
    // The node never acknowledges the write of the waiter's key.
    let node = FakeNode::start(|request| match handle_request(request, false) {
        Reaction::Reply(ReplyBody::Done { at, .. }) if at.index == Index(5) => Reaction::Ignore,
        reaction => reaction,
    });
    Lock::enqueue(node.options(Duration::from_secs(2)), b"l", b"", Duration::from_secs(600))
        .unwrap_err();
    assert_eq!(node.command_names().last(), Some(&"session_close"));
}

#[test]
fn waiter_is_renewed_before_its_predecessor_is_checked() {
    let node = FakeNode::start(|request| handle_request(request, false));
    let mut lock =
        Lock::enqueue(node.options(LONG_TIMEOUT), b"l", b"", Duration::from_secs(3)).unwrap();
    while !lock.needs_renewal() {
        thread::yield_now();
    }
    let request_count = node.request_count();
    lock.acquire_within(Duration::ZERO).unwrap();
    assert!(
        matches!(node.requests()[request_count].body, RequestBody::Write(_)),
        "the renewal must come first"
    );
}

#[test]
fn acquire_after_timeout_sees_that_the_lock_is_free() {
    let has_predecessor = Arc::new(AtomicBool::new(true));
    let node_flag = Arc::clone(&has_predecessor);
    let node =
        FakeNode::start(move |request| handle_request(request, node_flag.load(Ordering::Relaxed)));
    let mut lock =
        Lock::enqueue(node.options(LONG_TIMEOUT), b"l", b"", Duration::from_secs(600)).unwrap();
    assert!(matches!(lock.acquire_within(Duration::from_millis(50)), Err(AcquireError::Held)));
    has_predecessor.store(false, Ordering::Relaxed);
    lock.acquire_within(Duration::ZERO).unwrap();
}

#[test]
fn renew_fails_if_key_was_deleted_or_overwritten() {
    let node = FakeNode::start(|request| match decode_command(request) {
        Some(Command::Transact { .. }) => {
            reply_to_write(8, &Response::Transacted { matched: false, answers: Vec::new() })
        }
        _ => handle_request(request, false),
    });
    let mut lock =
        Lock::enqueue(node.options(LONG_TIMEOUT), b"l", b"", Duration::from_secs(600)).unwrap();
    lock.acquire_within(Duration::ZERO).unwrap();
    assert!(lock.renew().unwrap_err().is_session_ended());
}

#[test]
fn lost_lock_is_closed_only_when_it_is_dropped() {
    let node = FakeNode::start(|request| match decode_command(request) {
        Some(Command::Transact { .. }) => {
            reply_to_write(8, &Response::Transacted { matched: false, answers: Vec::new() })
        }
        _ => handle_request(request, false),
    });
    let enqueue = || Lock::enqueue(node.options(LONG_TIMEOUT), b"l", b"", Duration::from_secs(600));
    let mut lock = enqueue().unwrap();
    lock.acquire_within(Duration::ZERO).unwrap();
    lock.renew().unwrap_err();
    // Its requests would follow the close on the same connection.
    let _later = enqueue().unwrap();
    assert!(!node.command_names().contains(&"session_close"));
    drop(lock);
    while !node.command_names().contains(&"session_close") {
        thread::yield_now();
    }
}

#[test]
fn calls_to_a_silent_node_time_out_after_a_third_of_the_ttl() {
    let is_silent = Arc::new(AtomicBool::new(false));
    let node_flag = Arc::clone(&is_silent);
    let node = FakeNode::start(move |request| match request.body {
        RequestBody::Read { .. } if node_flag.load(Ordering::Relaxed) => Reaction::Ignore,
        _ => handle_request(request, false),
    });
    let mut lock =
        Lock::enqueue(node.options(LONG_TIMEOUT), b"l", b"", Duration::from_secs(3)).unwrap();
    is_silent.store(true, Ordering::Relaxed);
    let Err(AcquireError::Failed(ClientError::Refused(error))) =
        lock.acquire_within(Duration::ZERO)
    else {
        panic!()
    };
    assert_eq!(error.reason, RejectionReason::TimedOut(Duration::from_secs(1)));
}

#[test]
fn failed_enqueue_names_the_key_that_it_could_not_remove() {
    let node = FakeNode::start(|request| match decode_command(request) {
        Some(command) if command.name() != "session_open" => Reaction::Ignore,
        _ => handle_request(request, false),
    });
    let ttl = Duration::from_secs(600);
    Lock::enqueue(node.options(Duration::from_secs(2)), b"left", b"", ttl).unwrap_err();
    assert!(Lock::leaving_keys().iter().any(|key| key.starts_with(b"left/lock-")));
}
