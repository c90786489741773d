//! Many changes in flight, and what the dispatcher does when some of them fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raft_state::kv::{Answer, Operation, Refusal, SESSION_WINDOW};
use raft_wire::{RefusalCode, ReplyBody};

use super::fake::{FakeNode, Reaction};
use super::parts::{
    FakeNodeExt, LONG, PUT, SHORT, applied, by_number, code, done, idle, numbers, referred, refused,
};
use crate::{Failure, Pipeline, Ticket};

/// A pipeline to this node, to which so many changes were submitted.
fn open(node: &FakeNode, timeout: Duration, changes: u64) -> Pipeline {
    let mut pipeline = Pipeline::open(node.options(timeout), b"p").unwrap();
    assert!((0..changes).all(|key| put(&mut pipeline, key).is_some()));
    pipeline
}

fn put(pipeline: &mut Pipeline, key: u64) -> Option<Ticket> {
    let (key, value) = (key.to_be_bytes(), [1; 100]);
    pipeline.submit(&Operation::Put { key: &key, value: &value })
}

/// Submits this many further changes. Returns all outcomes, in the order of their submission.
fn run(pipeline: &mut Pipeline, count: u64) -> Vec<&'static str> {
    let (mut outcomes, mut submitted) = (BTreeMap::new(), 0);
    loop {
        while submitted < count && put(pipeline, submitted).is_some() {
            submitted += 1;
        }
        let Some((ticket, result)) = pipeline.receive().unwrap() else {
            return outcomes.into_values().collect();
        };
        let outcome = match result {
            Ok(_) => "done",
            Err(Failure::Refused(_)) => "refused",
            Err(Failure::Unknown(_)) => "unknown",
        };
        assert!(outcomes.insert(ticket, outcome).is_none(), "{ticket:?} twice");
    }
}

/// The number of each change that has arrived.
fn arrived(node: &FakeNode) -> Vec<u64> {
    node.requests().iter().filter_map(numbers).map(|(number, ..)| number).collect()
}

#[cfg(feature = "tls")]
#[test]
fn a_pipeline_that_is_never_empty_changes_to_a_new_token() {
    let node = by_number(|number| done(number, &PUT));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "old").unwrap();
    let files = crate::AccessFiles { token: Some(file.path().into()), ..Default::default() };
    let access = files.load(None).unwrap();
    let mut pipeline = Pipeline::open_with(node.options(LONG).with(&access), b"p").unwrap();
    put(&mut pipeline, 1).unwrap();
    std::fs::write(&file, "new").unwrap();
    access.reload().unwrap();
    assert_eq!(run(&mut pipeline, 2), ["done"; 3]);
    assert_eq!(node.hellos().last().unwrap().authentication.proof, b"new");
    assert_eq!(arrived(&node).len(), 3, "none was sent twice");
}

#[test]
fn many_changes_are_under_way_at_once_and_answers_come_in_any_order() {
    let node = by_number(|number| match number % 3 {
        1 => Reaction::ReplyLater(applied(number, &PUT)),
        _ => done(number, &PUT),
    });
    let mut pipeline = open(&node, LONG, 0);
    assert_eq!(run(&mut pipeline, 3000), ["done"; 3000]);
    pipeline.close().unwrap();
    assert!(matches!(node.commands()[..], ["session_open", .., "session_close"]));
}

#[test]
fn what_a_failing_leader_left_unanswered_is_sent_to_the_next_one_with_the_same_numbers() {
    let mut cuts = 5;
    let node = by_number(move |number| {
        if number % 400 == 399 && cuts > 0 {
            cuts -= 1;
            return Reaction::Cut;
        }
        done(number, &PUT)
    });
    assert_eq!(run(&mut open(&node, LONG, 0), 2000), ["done"; 2000]);
    assert_eq!(BTreeSet::from_iter(arrived(&node)).len(), 2000);
    assert!(arrived(&node).len() > 2000, "some were sent again");
}

#[test]
fn a_change_that_was_refused_for_the_moment_is_sent_again_and_the_rest_continues() {
    let mut refusals = BTreeSet::new();
    let node = by_number(move |number| match number % 7 {
        0 if refusals.insert(number) => refused(RefusalCode::Busy),
        _ => done(number, &PUT),
    });
    assert_eq!(run(&mut open(&node, LONG, 0), 500), ["done"; 500]);
}

#[test]
fn a_leader_that_stepped_down_is_left_for_the_one_it_names() {
    let next = by_number(|number| done(number, &PUT));
    let port = next.port();
    let first =
        by_number(move |number| if number > 50 { referred(port) } else { done(number, &PUT) });
    assert_eq!(run(&mut open(&first, LONG, 0), 500), ["done"; 500]);
    assert!(next.count() >= 450, "{}", next.count());
}

#[test]
fn what_can_never_be_done_is_refused_and_the_rest_is_done() {
    let node = by_number(|number| match number {
        3 => refused(RefusalCode::TooLarge),
        4 => done(4, &Answer::Refused(Refusal::SessionForgotten)),
        _ => done(number, &PUT),
    });
    let mut pipeline = open(&node, LONG, 5);
    // No frame can hold this one.
    pipeline.submit(&Operation::Put { key: b"k", value: &vec![0; 9 << 20] }).unwrap();
    let expected = ["done", "done", "refused", "refused", "done", "refused", "done"];
    assert_eq!(run(&mut pipeline, 1), expected);
}

#[test]
fn a_silent_cluster_ends_the_waiting_at_the_deadline_and_may_answer_later() {
    let is_silent = Arc::new(AtomicBool::new(true));
    let seen = Arc::clone(&is_silent);
    let node = by_number(move |number| match seen.load(Ordering::Relaxed) {
        true => Reaction::Silence,
        false => done(number, &PUT),
    });
    let (mut pipeline, begun) = (open(&node, SHORT, 1), Instant::now());
    assert!(matches!(pipeline.receive(), Err(Failure::Unknown(_))));
    assert!(begun.elapsed() < SHORT * 30, "{:?}", begun.elapsed());
    assert_eq!(pipeline.under_way(), 1);
    is_silent.store(false, Ordering::Relaxed);
    assert_eq!(run(&mut pipeline, 0), ["done"]);
}

#[test]
fn an_answer_that_arrived_while_the_client_was_idle_is_received() {
    let node = by_number(|number| done(number, &PUT));
    let mut pipeline = open(&node, SHORT, 1);
    pipeline.flush();
    idle(SHORT * 5 / 4);
    assert_eq!(run(&mut pipeline, 0), ["done"]);
    assert_eq!(node.count(), 3, "it was sent once");
}

#[test]
fn what_was_refused_until_the_time_was_over_leaves_no_doubt() {
    let node = by_number(|_| refused(RefusalCode::DiskFull));
    let mut pipeline = open(&node, Duration::from_secs(2), 1000);
    assert_eq!(code(pipeline.receive().unwrap_err()), RefusalCode::DiskFull);
    assert_eq!(pipeline.under_way(), 1000);
}

#[test]
fn closing_a_pipeline_tells_that_something_was_not_done() {
    let node = by_number(|number| match number {
        2 => refused(RefusalCode::TooLarge),
        _ => done(number, &PUT),
    });
    assert_eq!(code(open(&node, LONG, 3).close().unwrap_err()), RefusalCode::TooLarge);
    assert_eq!(node.commands().last(), Some(&"session_close"));
}

#[test]
fn no_more_is_under_way_than_the_session_remembers() {
    let mut pipeline = open(&by_number(|_| Reaction::Silence), LONG, SESSION_WINDOW);
    assert!(!pipeline.has_room() && put(&mut pipeline, 0).is_none());
}

#[test]
fn a_change_that_is_refused_after_it_may_have_arrived_is_unknown() {
    let mut seen_before = BTreeSet::new();
    let node = by_number(move |number| match number {
        _ if !seen_before.insert(number) => refused(RefusalCode::TooLarge),
        1 => refused(RefusalCode::Busy),
        2 => Reaction::Reply(ReplyBody::Unknown { text: "stepped down".to_owned() }),
        _ => Reaction::Cut,
    });
    let mut pipeline = open(&node, LONG, 0);
    assert_eq!([(); 3].map(|()| run(&mut pipeline, 1)), [["refused"], ["unknown"], ["unknown"]]);
}

#[test]
fn changes_that_a_follower_and_then_the_leader_refuse_leave_no_doubt() {
    let leader = FakeNode::start(|_| refused(RefusalCode::TooLarge));
    let port = leader.port();
    let follower = by_number(move |_| referred(port));
    assert_eq!(run(&mut open(&follower, LONG, 100), 0), ["refused"; 100]);
}

#[test]
fn the_end_of_the_session_leaves_a_doubt_only_after_an_attempt_without_an_answer() {
    let mut is_first = true;
    let node = by_number(move |number| match std::mem::take(&mut is_first) {
        true => Reaction::Cut,
        false => done(number, &Answer::Refused(Refusal::SessionForgotten)),
    });
    let mut pipeline = open(&node, LONG, 0);
    for is_unknown in [true, false] {
        put(&mut pipeline, 1).unwrap();
        let failure = pipeline.receive().unwrap().unwrap().1.unwrap_err();
        assert!(failure.is_by_end_of_session(), "{failure}");
        assert_eq!(matches!(failure, Failure::Unknown(_)), is_unknown, "{failure}");
    }
}
