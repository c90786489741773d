//! A place in the queue for a lock, with requests that fail in every way.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use raft_model::Index;
use raft_state::kv::{Answer, Command, PageItem, Query};
use raft_wire::{ReplyBody, Request, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::parts::{FakeNodeExt, LONG, OPEN, command, done, seen, session_reaction};
use crate::Lock;

/// The session of the place that entry 4 wrote, and the end of its key.
const OTHER: &[u8] = b"lock-0123456789abcdef";

/// A node where entry 5 writes the place. `others` says whether there is a place before it, written
/// by entry 4.
fn react(request: &Request, others: bool) -> Reaction {
    match &request.body {
        RequestBody::Write(command) => match Command::decode(command).unwrap() {
            Command::Transact { .. } => {
                done(8, &Answer::Transacted { matched: true, answers: Vec::new() })
            }
            _ => session_reaction(request),
        },
        RequestBody::Read { query, .. } => match Query::decode(query).unwrap() {
            Query::Session { name } => seen(77, &Answer::Session((name == OTHER).then_some(OPEN))),
            _ => {
                let key = [b"l/", OTHER].concat();
                let place = |index| PageItem {
                    key: &key,
                    value: None,
                    version: 1,
                    mod_index: Index(index),
                };
                let places = if others { vec![place(4), place(5)] } else { vec![place(5)] };
                seen(77, &Answer::Page { items: places, cursor: None })
            }
        },
        RequestBody::Watch { .. } => {
            Reaction::Reply(ReplyBody::Events { through: Index(9), events: Bytes::new() })
        }
        _ => Reaction::Reply(ReplyBody::Pong),
    }
}

#[test]
fn a_place_without_an_answer_is_given_up() {
    let node = FakeNode::start(|request| match react(request, false) {
        Reaction::Reply(ReplyBody::Done { at, .. }) if at.index == Index(5) => Reaction::Silence,
        reaction => reaction,
    });
    Lock::queue_up(node.options(Duration::from_secs(2)), b"l", b"", Duration::from_secs(600))
        .unwrap_err();
    assert_eq!(node.commands().last(), Some(&"session_close"));
}

#[test]
fn a_place_is_kept_alive_before_the_one_before_it_is_checked() {
    let node = FakeNode::start(|request| react(request, false));
    let mut lock = Lock::queue_up(node.options(LONG), b"l", b"", Duration::from_secs(3)).unwrap();
    while !lock.wants_to_be_kept() {
        thread::yield_now();
    }
    let count = node.count();
    assert!(lock.acquire(Duration::ZERO).unwrap());
    assert!(matches!(node.requests()[count].body, RequestBody::Write(_)), "it is lost meanwhile");
}

#[test]
fn a_client_whose_wait_timed_out_learns_that_the_lock_is_free() {
    let others = Arc::new(AtomicBool::new(true));
    let seen = Arc::clone(&others);
    let node = FakeNode::start(move |request| react(request, seen.load(Ordering::Relaxed)));
    let mut lock = Lock::queue_up(node.options(LONG), b"l", b"", Duration::from_secs(600)).unwrap();
    assert!(!lock.acquire(Duration::from_millis(50)).unwrap());
    others.store(false, Ordering::Relaxed);
    assert!(lock.acquire(Duration::ZERO).unwrap());
}

#[test]
fn keeping_a_place_fails_where_its_key_was_deleted_or_overwritten() {
    let node = FakeNode::start(|request| match command(request) {
        Some(Command::Transact { .. }) => {
            done(8, &Answer::Transacted { matched: false, answers: Vec::new() })
        }
        _ => react(request, false),
    });
    let mut lock = Lock::queue_up(node.options(LONG), b"l", b"", Duration::from_secs(600)).unwrap();
    assert!(lock.acquire(Duration::ZERO).unwrap());
    assert!(lock.keep().unwrap_err().is_by_end_of_session());
}
