//! Tests of pipelined writes, and of how the dispatcher handles failures among them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raft_state::kv::{CommandRejection, Operation, Response, SESSION_WINDOW};
use raft_wire::{RejectionCode, ReplyBody};

use super::fake::{FakeNode, Reaction};
use super::support::{
    FakeNodeExt, LONG_TIMEOUT, PUT_RESPONSE, SHORT_TIMEOUT, idle_for, redirect_to, reject,
    rejection_code, reply_to_write, session_fields, start_session_node, write_reply,
};
use crate::{ClientError, Pipeline, Ticket};

/// Opens a pipeline to `node`, and submits `write_count` writes.
fn open_pipeline(node: &FakeNode, timeout: Duration, write_count: u64) -> Pipeline {
    let mut pipeline = Pipeline::open(node.options(timeout), b"p").unwrap();
    assert!((0..write_count).all(|key| submit_put(&mut pipeline, key).is_some()));
    pipeline
}

fn submit_put(pipeline: &mut Pipeline, key: u64) -> Option<Ticket> {
    let (key, value) = (key.to_be_bytes(), [1; 100]);
    pipeline.submit(&Operation::Put { key: &key, value: &value })
}

/// Submits `write_count` more writes, and returns all outcomes in submission order.
fn submit_and_drain(pipeline: &mut Pipeline, write_count: u64) -> Vec<&'static str> {
    let (mut outcomes, mut submitted_count) = (BTreeMap::new(), 0);
    loop {
        while submitted_count < write_count && submit_put(pipeline, submitted_count).is_some() {
            submitted_count += 1;
        }
        let Some((ticket, result)) = pipeline.receive().unwrap() else {
            return outcomes.into_values().collect();
        };
        let outcome = match result {
            Ok(_) => "done",
            Err(ClientError::Refused(_)) => "rejected",
            Err(ClientError::Unknown(_)) => "unknown",
        };
        assert!(outcomes.insert(ticket, outcome).is_none(), "{ticket:?} twice");
    }
}

/// The sequence numbers of all writes that the node has received.
fn received_seqs(node: &FakeNode) -> Vec<u64> {
    node.requests().iter().filter_map(session_fields).map(|(seq, ..)| seq).collect()
}

#[cfg(feature = "tls")]
#[test]
fn busy_pipeline_switches_to_a_new_token() {
    let node = start_session_node(|seq| reply_to_write(seq, &PUT_RESPONSE));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "old").unwrap();
    let files = crate::ClientAuthFiles { token: Some(file.path().into()), ..Default::default() };
    let auth = files.load(None).unwrap();
    let mut pipeline =
        Pipeline::open_with(node.options(LONG_TIMEOUT).with_auth(&auth), b"p").unwrap();
    submit_put(&mut pipeline, 1).unwrap();
    std::fs::write(&file, "new").unwrap();
    auth.reload().unwrap();
    assert_eq!(submit_and_drain(&mut pipeline, 2), ["done"; 3]);
    assert_eq!(node.hellos().last().unwrap().authentication.proof, b"new");
    assert_eq!(received_seqs(&node).len(), 3, "none was sent twice");
}

#[test]
fn responses_may_arrive_out_of_order() {
    let node = start_session_node(|seq| match seq % 3 {
        1 => Reaction::ReplyLater(write_reply(seq, &PUT_RESPONSE)),
        _ => reply_to_write(seq, &PUT_RESPONSE),
    });
    let mut pipeline = open_pipeline(&node, LONG_TIMEOUT, 0);
    assert_eq!(submit_and_drain(&mut pipeline, 3000), ["done"; 3000]);
    pipeline.close().unwrap();
    assert!(matches!(node.command_names()[..], ["session_open", .., "session_close"]));
}

#[test]
fn unacknowledged_writes_are_resent_with_the_same_seqs() {
    let mut remaining_disconnects = 5;
    let node = start_session_node(move |seq| {
        if seq % 400 == 399 && remaining_disconnects > 0 {
            remaining_disconnects -= 1;
            return Reaction::Disconnect;
        }
        reply_to_write(seq, &PUT_RESPONSE)
    });
    assert_eq!(submit_and_drain(&mut open_pipeline(&node, LONG_TIMEOUT, 0), 2000), ["done"; 2000]);
    assert_eq!(BTreeSet::from_iter(received_seqs(&node)).len(), 2000);
    assert!(received_seqs(&node).len() > 2000, "some were sent again");
}

#[test]
fn temporarily_rejected_writes_are_retried() {
    let mut rejected_seqs = BTreeSet::new();
    let node = start_session_node(move |seq| match seq % 7 {
        0 if rejected_seqs.insert(seq) => reject(RejectionCode::Busy),
        _ => reply_to_write(seq, &PUT_RESPONSE),
    });
    assert_eq!(submit_and_drain(&mut open_pipeline(&node, LONG_TIMEOUT, 0), 500), ["done"; 500]);
}

#[test]
fn pipeline_follows_redirect_after_leader_steps_down() {
    let new_leader = start_session_node(|seq| reply_to_write(seq, &PUT_RESPONSE));
    let port = new_leader.port();
    let old_leader = start_session_node(move |seq| {
        if seq > 50 { redirect_to(port) } else { reply_to_write(seq, &PUT_RESPONSE) }
    });
    assert_eq!(
        submit_and_drain(&mut open_pipeline(&old_leader, LONG_TIMEOUT, 0), 500),
        ["done"; 500]
    );
    assert!(new_leader.request_count() >= 450, "{}", new_leader.request_count());
}

#[test]
fn permanent_rejections_do_not_affect_other_writes() {
    let node = start_session_node(|seq| match seq {
        3 => reject(RejectionCode::TooLarge),
        4 => reply_to_write(4, &Response::Refused(CommandRejection::SessionForgotten)),
        _ => reply_to_write(seq, &PUT_RESPONSE),
    });
    let mut pipeline = open_pipeline(&node, LONG_TIMEOUT, 5);
    // This write exceeds the maximum frame size.
    pipeline.submit(&Operation::Put { key: b"k", value: &vec![0; 9 << 20] }).unwrap();
    let expected = ["done", "done", "rejected", "rejected", "done", "rejected", "done"];
    assert_eq!(submit_and_drain(&mut pipeline, 1), expected);
}

#[test]
fn receive_times_out_and_can_succeed_later() {
    let is_unresponsive = Arc::new(AtomicBool::new(true));
    let node_flag = Arc::clone(&is_unresponsive);
    let node = start_session_node(move |seq| {
        if node_flag.load(Ordering::Relaxed) {
            Reaction::Ignore
        } else {
            reply_to_write(seq, &PUT_RESPONSE)
        }
    });
    let (mut pipeline, started_at) = (open_pipeline(&node, SHORT_TIMEOUT, 1), Instant::now());
    assert!(matches!(pipeline.receive(), Err(ClientError::Unknown(_))));
    assert!(started_at.elapsed() < SHORT_TIMEOUT * 30, "{:?}", started_at.elapsed());
    assert_eq!(pipeline.in_flight(), 1);
    is_unresponsive.store(false, Ordering::Relaxed);
    assert_eq!(submit_and_drain(&mut pipeline, 0), ["done"]);
}

#[test]
fn response_that_arrived_while_idle_is_received() {
    let node = start_session_node(|seq| reply_to_write(seq, &PUT_RESPONSE));
    let mut pipeline = open_pipeline(&node, SHORT_TIMEOUT, 1);
    pipeline.flush();
    idle_for(SHORT_TIMEOUT * 5 / 4);
    assert_eq!(submit_and_drain(&mut pipeline, 0), ["done"]);
    // Two of the requests opened the session.
    assert_eq!(node.request_count(), 3, "the write must be sent only once");
}

#[test]
fn writes_rejected_until_timeout_are_reported_as_rejected() {
    let node = start_session_node(|_| reject(RejectionCode::DiskFull));
    let mut pipeline = open_pipeline(&node, Duration::from_secs(2), 1000);
    assert_eq!(rejection_code(pipeline.receive().unwrap_err()), RejectionCode::DiskFull);
    assert_eq!(pipeline.in_flight(), 1000);
}

#[test]
fn close_reports_a_failed_write() {
    let node = start_session_node(|seq| match seq {
        2 => reject(RejectionCode::TooLarge),
        _ => reply_to_write(seq, &PUT_RESPONSE),
    });
    assert_eq!(
        rejection_code(open_pipeline(&node, LONG_TIMEOUT, 3).close().unwrap_err()),
        RejectionCode::TooLarge
    );
    assert_eq!(node.command_names().last(), Some(&"session_close"));
}

#[test]
fn in_flight_writes_are_limited_to_the_session_window() {
    let mut pipeline =
        open_pipeline(&start_session_node(|_| Reaction::Ignore), LONG_TIMEOUT, SESSION_WINDOW);
    assert!(!pipeline.has_capacity() && submit_put(&mut pipeline, 0).is_none());
}

#[test]
fn rejection_after_unknown_attempt_is_unknown() {
    let mut seen_seqs = BTreeSet::new();
    // The first attempt of each write fails in a different way, and every retry is rejected.
    let node = start_session_node(move |seq| match seq {
        _ if !seen_seqs.insert(seq) => reject(RejectionCode::TooLarge),
        1 => reject(RejectionCode::Busy),
        2 => Reaction::Reply(ReplyBody::Unknown { text: "stepped down".to_owned() }),
        _ => Reaction::Disconnect,
    });
    let mut pipeline = open_pipeline(&node, LONG_TIMEOUT, 0);
    assert_eq!(
        [(); 3].map(|()| submit_and_drain(&mut pipeline, 1)),
        [["rejected"], ["unknown"], ["unknown"]]
    );
}

#[test]
fn writes_rejected_by_follower_and_leader_are_reported_as_rejected() {
    let leader = FakeNode::start(|_| reject(RejectionCode::TooLarge));
    let port = leader.port();
    let follower = start_session_node(move |_| redirect_to(port));
    assert_eq!(
        submit_and_drain(&mut open_pipeline(&follower, LONG_TIMEOUT, 100), 0),
        ["rejected"; 100]
    );
}

#[test]
fn session_end_is_unknown_only_after_a_lost_response() {
    let mut is_first_write = true;
    let node = start_session_node(move |seq| {
        if std::mem::take(&mut is_first_write) {
            Reaction::Disconnect
        } else {
            reply_to_write(seq, &Response::Refused(CommandRejection::SessionForgotten))
        }
    });
    let mut pipeline = open_pipeline(&node, LONG_TIMEOUT, 0);
    for is_unknown in [true, false] {
        submit_put(&mut pipeline, 1).unwrap();
        let error = pipeline.receive().unwrap().unwrap().1.unwrap_err();
        assert!(error.is_session_ended(), "{error}");
        assert_eq!(matches!(error, ClientError::Unknown(_)), is_unknown, "{error}");
    }
}
