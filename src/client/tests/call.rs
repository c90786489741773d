//! Tests of the retry logic of a single call, with scripted events instead of a socket.
//!
//! Nodes are identified by their ports. The client knows ports 1 to 3, and tries them in that
//! order. `connect_and_send` returns the port that was chosen, and `redirect` takes the term and
//! the port of the leader. A call times out after 6 seconds.

use std::io::ErrorKind;
use std::time::Duration;

use raft_model::{Index, LogTime, StartNumber};
use raft_state::kv::{CommandRejection, KeyRange, Operation, Query, Response, WatchQuery};
use raft_wire::{
    Consistency, DecodedFrame, FrameReader, HelloRejection, MEMORY_FULL, PERMISSION_DENIED,
    RejectionCode, ReplyBody, Request,
};

use super::call_harness::{
    CallHarness, PUT_OPERATION, TIMEOUT, connection_lost, connection_refused, read_request,
    sequenced_write_request, start_and_send, start_call, start_call_with, write_request,
};
use super::support::{
    OPEN_SESSION, PUT_RESPONSE, endpoint, rejection_code, rejection_reason, rejection_reply,
    session_fields, unknown_outcome_reason,
};
use crate::{
    AttemptResult, Call, CallAction, CallEvent, Channel, ClientError, ClientRequest, ConnectError,
    ConnectionLostError, HandshakeOptions, ReadResponse, RejectionReason, Sequencer, Session,
    UnknownOutcomeReason,
};

/// The time that one node gets when failover is possible.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The request that the call sends with request id 9, as a node decodes it.
fn decode_sent_request(call: &Call) -> Request {
    let mut channel = Channel::new(&HandshakeOptions::new(None, StartNumber(1)), None);
    call.write_request(&mut channel, 9);
    let mut bytes = Vec::new();
    channel.write_to(&mut bytes).unwrap();
    let mut reader = FrameReader::inbound();
    reader.fill(&mut &bytes[..], bytes.len()).unwrap();
    reader.read_hello().unwrap().unwrap();
    match reader.next_frame().unwrap().unwrap().decode().unwrap() {
        DecodedFrame::Request(request) => request,
        other => panic!("expected a request, got {other:?}"),
    }
}

/// The `(seq, lowest pending seq, session opening time)` that `request` is sent with.
fn sent_session_fields(request: ClientRequest) -> Option<(u64, u64, LogTime)> {
    session_fields(&decode_sent_request(&start_and_send(request).call))
}

#[test]
fn request_carries_its_id_and_remaining_timeout() {
    let mut write = start_call(write_request());
    write.now = write.now + Duration::from_secs(1);
    write.inject(connection_refused());
    write.connect_and_send();
    let request = decode_sent_request(&write.call);
    assert_eq!((request.id, request.timeout_ms), (9, 5000));
}

#[test]
fn hinted_leader_is_tried_next_and_stays_preferred() {
    let mut write = start_and_send(write_request());
    write.redirect(5, 9);
    assert_eq!(write.connect_and_send(), 9);
    write.complete_put();
    let (_, action) = Call::begin(read_request(), &write.options, &mut write.finder, write.now);
    assert!(matches!(action, CallAction::Connect { endpoint, .. } if endpoint.address.port == 9));
}

#[test]
fn hint_is_followed_once_per_term() {
    let mut write = start_call(write_request());
    let mut tried_ports = Vec::new();
    for (term, port) in [(5, 3), (5, 1), (4, 1), (6, 8)] {
        tried_ports.push(write.connect_and_send());
        write.redirect(term, port);
    }
    tried_ports.push(write.connect_and_send());
    assert_eq!(tried_ports, [1, 3, 2, 3, 8]);
    write.reject(RejectionCode::NotLeader);
    assert!(matches!(write.action, CallAction::Pause { .. }), "all nodes have been tried");
}

#[test]
fn redirect_loop_backs_off_and_fails_with_no_leader() {
    let mut write = start_call(write_request());
    let mut backoff_count = 0;
    let mut attempt_count = 0;
    loop {
        match write.action {
            CallAction::Connect { .. } => {
                let other_port = if write.connect_and_send() == 1 { 2 } else { 1 };
                attempt_count += 1;
                write.redirect(7, other_port);
            }
            CallAction::Pause { .. } => {
                write.advance_time();
                backoff_count += 1;
            }
            _ => break,
        }
    }
    assert!(write.now <= write.deadline);
    // Each round tries the three nodes and at most one hint.
    assert!(
        attempt_count <= (backoff_count + 1) * 4,
        "{attempt_count} requests, {backoff_count} backoffs"
    );
    assert!((12..40).contains(&backoff_count), "{backoff_count} backoffs");
    let error = write.into_error();
    assert_eq!((error.attempts().len(), rejection_reason(error)), (3, RejectionReason::NoLeader));
}

#[test]
fn busy_node_is_retried_with_exponential_backoff() {
    for code in [
        RejectionCode::Busy,
        RejectionCode::DiskFull,
        RejectionCode::NotYet,
        RejectionCode::NoTarget,
        RejectionCode::Transferring,
    ] {
        let mut write = start_call(write_request());
        let mut max_delay = Duration::from_millis(10);
        for _ in 0..10 {
            assert_eq!(write.connect_and_send(), 1);
            write.reject(code);
            let delay = write.advance_time();
            assert!((max_delay / 2..=max_delay).contains(&delay), "{delay:?} of {max_delay:?}");
            max_delay = (max_delay * 2).min(Duration::from_millis(500));
        }
        assert_eq!(write.connect_and_send(), 1);
        write.complete_put();
    }
}

#[test]
fn final_rejections_fail_the_request_immediately() {
    for (mut harness, code) in [
        (start_call(write_request()), RejectionCode::TooLarge),
        (start_call(ClientRequest::take_snapshot()), RejectionCode::DiskFull),
        (start_call(ClientRequest::transfer(None)), RejectionCode::TransferFailed),
        (start_call_with(write_request(), |options| options.patient = false), RejectionCode::Busy),
        (
            start_call_with(write_request(), |options| options.fixed = true),
            RejectionCode::NotLeader,
        ),
        // The backoff would outlast the deadline.
        (
            start_call_with(write_request(), |opts| opts.timeout = Duration::from_millis(4)),
            RejectionCode::Busy,
        ),
    ] {
        harness.connect_and_send();
        harness.inject(CallEvent::Replied(rejection_reply(code, Some((5, 3)))));
        assert_eq!(rejection_code(harness.into_error()), code);
    }
}

#[test]
fn final_rejection_keeps_node_preferred_without_backoff() {
    let mut write = start_call(write_request());
    for (code, text) in [
        (RejectionCode::DiskFull, MEMORY_FULL),
        (RejectionCode::Unsupported, PERMISSION_DENIED),
        (RejectionCode::TooLarge, ""),
        (RejectionCode::BadRequest, ""),
    ] {
        assert_eq!(write.connect_and_send(), 1);
        let text = text.to_owned();
        write.inject(CallEvent::Replied(ReplyBody::Refused { code, leader: None, text }));
        assert!(matches!(write.action, CallAction::End(Err(_))));
        (write.call, write.action) =
            Call::begin(sequenced_write_request(), &write.options, &mut write.finder, write.now);
    }
    assert_eq!(write.connect_and_send(), 1);
}

#[test]
fn without_retries_each_node_is_tried_once() {
    let mut write = start_call_with(write_request(), |options| options.patient = false);
    for _ in 0..3 {
        write.inject(connection_refused());
    }
    assert_eq!(write.into_rejection_reason(), RejectionReason::CannotConnect);
}

#[test]
fn single_attempt_gets_the_full_timeout() {
    let mut status = start_call_with(ClientRequest::status(), |options| {
        options.patient = false;
        options.endpoints.truncate(1);
    });
    assert_eq!(
        status.action_deadline(),
        Some(status.deadline),
        "the handshake gets the full timeout"
    );
    status.connect_and_send();
    assert_eq!(
        status.action_deadline(),
        Some(status.deadline),
        "the response gets the full timeout"
    );
}

#[test]
fn non_repeatable_request_is_not_retried_after_unknown_outcome() {
    let text = || "stopping".to_owned();
    for (request, event, unknown_reason) in [
        (write_request(), connection_lost(), UnknownOutcomeReason::Cut(endpoint(1))),
        (
            write_request(),
            CallEvent::Replied(ReplyBody::Unknown { text: text() }),
            UnknownOutcomeReason::Node(text()),
        ),
        (
            write_request(),
            CallEvent::Lost(ConnectionLostError::Goodbye(text())),
            UnknownOutcomeReason::Closed(endpoint(1), text()),
        ),
        (ClientRequest::transfer(None), connection_lost(), UnknownOutcomeReason::Cut(endpoint(1))),
    ] {
        let mut harness = start_and_send(request);
        harness.inject(event);
        assert_eq!(harness.into_unknown_reason(), unknown_reason);
    }
}

#[test]
fn unsent_write_fails_over_to_the_next_node() {
    let mut write = start_call(write_request());
    assert_eq!(write.expect_connect(), 1);
    write.inject(connection_refused());
    assert_eq!(write.expect_connect(), 2);
    write.advance_time();
    assert_eq!(write.connect_and_send(), 3);
    write.complete_put();
}

#[test]
fn unsequenced_write_waits_until_deadline_then_is_unknown() {
    let mut write = start_and_send(write_request());
    assert_eq!(write.advance_time(), TIMEOUT);
    assert_eq!(write.into_unknown_reason(), UnknownOutcomeReason::TimedOut(TIMEOUT));
}

#[test]
fn sequenced_write_is_retried_after_any_unknown_outcome() {
    let mut write = start_and_send(sequenced_write_request());
    let first_body = decode_sent_request(&write.call).body;
    write.inject(connection_lost());
    assert_eq!(write.connect_and_send(), 2);
    assert_eq!(write.advance_time(), ATTEMPT_TIMEOUT);
    assert_eq!(write.connect_and_send(), 3);
    write.inject(CallEvent::Replied(ReplyBody::Unknown { text: String::new() }));
    write.advance_time();
    assert_eq!(write.connect_and_send(), 1);
    assert_eq!(decode_sent_request(&write.call).body, first_body, "the same bytes each time");
    write.complete_put();
}

#[test]
fn sequenced_write_stays_unknown_after_later_rejections() {
    let reason_after = |script: &dyn Fn(&mut CallHarness)| {
        let mut write = start_and_send(sequenced_write_request());
        write.inject(connection_lost());
        write.connect_and_send();
        script(&mut write);
        write.into_unknown_reason()
    };
    let disconnected = UnknownOutcomeReason::Cut(endpoint(1));
    assert_eq!(reason_after(&|write| write.reject(RejectionCode::TooLarge)), disconnected);
    let in_use = Response::Refused(CommandRejection::SessionInUse { opened_at: LogTime(5) });
    assert_eq!(reason_after(&|write| write.respond(&in_use)), disconnected);
    let above_window = Response::Refused(CommandRejection::AboveWindow { lowest: 5 });
    assert_eq!(reason_after(&|write| write.respond(&above_window)), disconnected);
    let reject_forever = |write: &mut CallHarness| {
        while write.action_deadline().is_some() {
            match write.action {
                CallAction::Send { .. } => write.reject(RejectionCode::NoLeader),
                CallAction::Connect { .. } => write.inject(CallEvent::Connected),
                _ => drop(write.advance_time()),
            }
        }
    };
    assert_eq!(reason_after(&reject_forever), disconnected);
}

#[test]
fn sequenced_write_is_rejected_if_every_attempt_was() {
    let mut write = start_and_send(sequenced_write_request());
    write.reject(RejectionCode::Busy);
    write.advance_time();
    write.connect_and_send();
    write.respond(&Response::Refused(CommandRejection::AboveWindow { lowest: 5 }));
    assert_eq!(
        write.into_rejection_reason(),
        RejectionReason::Store(CommandRejection::AboveWindow { lowest: 5 })
    );
}

#[test]
fn store_rejection_resolves_earlier_unknown_attempts() {
    for rejection in [CommandRejection::NotANumber, CommandRejection::Overflow] {
        let mut write = start_and_send(sequenced_write_request());
        write.inject(connection_lost());
        write.connect_and_send();
        write.respond(&Response::Refused(rejection));
        assert_eq!(write.into_rejection_reason(), RejectionReason::Store(rejection));
    }
}

#[test]
fn evicted_session_or_seq_makes_the_outcome_unknown() {
    for rejection in
        [CommandRejection::SessionForgotten, CommandRejection::NumberForgotten { lowest: 9 }]
    {
        let mut write = start_and_send(sequenced_write_request());
        write.respond(&Response::Refused(rejection));
        assert_eq!(write.into_unknown_reason(), UnknownOutcomeReason::Forgotten(rejection));
    }
}

#[test]
fn read_fails_over_and_is_rejected_on_timeout() {
    let mut read = start_and_send(read_request());
    read.inject(connection_lost());
    assert_eq!(read.connect_and_send(), 2);
    assert_eq!(read.advance_time(), ATTEMPT_TIMEOUT);
    assert_eq!(read.connect_and_send(), 3);
    assert_eq!(read.advance_time(), ATTEMPT_TIMEOUT);
    read.advance_time();
    read.connect_and_send();
    read.advance_time();
    assert_eq!(read.now, read.deadline);
    let error = read.into_error();
    assert_eq!(error.attempts().len(), 3, "one attempt is listed per node");
    assert_eq!(rejection_reason(error), RejectionReason::TimedOut(TIMEOUT));
}

#[test]
fn deadline_applies_while_connecting() {
    let mut write = start_call(write_request());
    while write.action_deadline().is_some() {
        write.advance_time();
    }
    assert!(write.now <= write.deadline);
    assert_eq!(write.into_rejection_reason(), RejectionReason::CannotConnect);
}

#[test]
fn nothing_is_sent_if_connected_at_the_deadline() {
    let mut write = start_call(write_request());
    write.now = write.deadline;
    write.inject(CallEvent::Connected);
    assert_eq!(write.into_rejection_reason(), RejectionReason::TimedOut(TIMEOUT));
}

#[test]
fn handshake_rejection_reason_is_reported() {
    let mut write = start_call(write_request());
    while write.action_deadline().is_some() {
        let (code, text) = (HelloRejection::WRONG_NAME, "another cluster".to_owned());
        match write.action {
            CallAction::Connect { .. } => {
                write.inject(CallEvent::Unopened(ConnectError::Refused { code, text }));
            }
            _ => drop(write.advance_time()),
        }
    }
    let error = write.into_error();
    assert!(error.attempts().iter().all(|attempt| {
        attempt.result == AttemptResult::Unwelcome("another cluster".to_owned())
    }));
    assert!(matches!(
        rejection_reason(error),
        RejectionReason::Door { code: HelloRejection::WRONG_NAME, .. }
    ));
}

#[test]
fn mismatched_reply_is_unknown_for_write_and_rejected_for_read() {
    let mut write = start_and_send(write_request());
    write.inject(CallEvent::Replied(ReplyBody::Pong));
    assert!(matches!(write.into_unknown_reason(), UnknownOutcomeReason::Answer(_)));
    let mut read = start_and_send(read_request());
    read.respond(&PUT_RESPONSE);
    let error = read.into_error();
    assert!(error.is_unreadable());
    assert!(matches!(error, ClientError::Refused(_)));
}

#[test]
fn read_with_fixed_endpoints_ignores_leader_hints() {
    let mut read = start_call_with(read_request(), |options| options.fixed = true);
    read.connect_and_send();
    read.redirect(5, 9);
    assert_eq!(read.expect_connect(), 2);
}

#[test]
fn session_seqs_increase_and_only_the_current_one_is_pending() {
    let mut sequencer = Sequencer::default();
    sequencer.set_session(Session::new(b"s", LogTime(77)));
    for seq in 1..=3 {
        let opened_at = LogTime(77);
        assert_eq!(
            sent_session_fields(sequencer.write_request(PUT_OPERATION).unwrap()),
            Some((seq, seq, opened_at))
        );
    }
    assert!(sequencer.take_session().is_some());
    assert_eq!(sent_session_fields(sequencer.write_request(PUT_OPERATION).unwrap()), None);
}

#[test]
fn explicit_seq_is_used_once_and_preserves_cached_responses() {
    let heard_ago = Some(Duration::ZERO);
    let response =
        |answer| ReadResponse { read_index: Index(9), log_time: LogTime(90), heard_ago, answer };
    let mut sequencer = Sequencer::default();
    sequencer.set_next_seq(b"job", 7, &response(Some(OPEN_SESSION))).unwrap();
    // The lowest sequence number (3) and the opening time (40) come from `OPEN_SESSION`.
    assert_eq!(
        sent_session_fields(sequencer.write_request(PUT_OPERATION).unwrap()),
        Some((7, 3, LogTime(40)))
    );
    assert_eq!(sent_session_fields(sequencer.write_request(PUT_OPERATION).unwrap()), None);
    sequencer.set_next_seq(b"job", 1, &response(None)).unwrap();
    assert_eq!(
        sent_session_fields(sequencer.write_request(PUT_OPERATION).unwrap()),
        Some((1, 1, LogTime(90)))
    );
    let error = sequencer.set_next_seq(b"job", 2, &response(None)).unwrap_err();
    assert_eq!(
        unknown_outcome_reason(error),
        UnknownOutcomeReason::Forgotten(CommandRejection::SessionForgotten)
    );
}

#[test]
fn session_state_is_always_read_linearizably() {
    let query = Query::Session { name: b"s" };
    let expected = ClientRequest::query(&query, Consistency::Linearizable).unwrap();
    assert_eq!(Session::state_request(b"s").unwrap(), expected);
    assert!(Session::state_request(b"").is_err());
}

#[test]
fn bad_request_rejection_of_valid_request_becomes_unsupported() {
    let reported_code = |request: ClientRequest| {
        let mut harness = start_and_send(request);
        harness.reject(RejectionCode::BadRequest);
        rejection_code(harness.into_error())
    };
    assert_eq!(reported_code(write_request()), RejectionCode::Unsupported);
    assert_eq!(reported_code(read_request()), RejectionCode::Unsupported);
    let watch = |is_detailed| {
        ClientRequest::watch_query(None, WatchQuery { keys: KeyRange::all(), is_detailed })
    };
    assert_eq!(reported_code(watch(true)), RejectionCode::Unsupported);
    assert_eq!(reported_code(watch(false)), RejectionCode::BadRequest);
    // An empty key is invalid in every version.
    let empty_key = Sequencer::default().write_request(Operation::Delete { key: b"" }).unwrap();
    assert_eq!(reported_code(empty_key), RejectionCode::BadRequest);
}

/// Returns why a lease read fails when the followers redirect to port 1, and `script_leader`
/// supplies the events of that node.
fn lease_read_rejection(mut script_leader: impl FnMut(&mut CallHarness)) -> RejectionReason {
    let query = Query::Get { keys: vec![b"k"] };
    let mut read = start_call(ClientRequest::query(&query, Consistency::Lease).unwrap());
    loop {
        match &read.action {
            CallAction::Connect { endpoint, .. } if endpoint.address.port == 1 => {
                script_leader(&mut read)
            }
            CallAction::Connect { .. } => {
                read.connect_and_send();
                read.redirect(5, 1);
            }
            CallAction::End(_) => return read.into_rejection_reason(),
            CallAction::Send { .. } | CallAction::Pause { .. } => _ = read.advance_time(),
        }
    }
}

#[test]
fn leader_overload_is_reported_despite_later_redirects() {
    for code in [RejectionCode::TimedOut, RejectionCode::Busy] {
        // The leader rejects the first attempt, and is unresponsive afterwards.
        let mut rejections = 0..1;
        let reason = lease_read_rejection(|read| {
            read.connect_and_send();
            match rejections.next() {
                Some(_) => read.reject(code),
                None => _ = read.advance_time(),
            }
        });
        assert_eq!(reason, RejectionReason::Node { code, text: code.meaning().to_owned() });
    }
}

#[test]
fn unresponsive_leader_is_reported_as_timeout() {
    let reason = lease_read_rejection(|read| {
        read.connect_and_send();
        read.advance_time();
    });
    assert_eq!(reason, RejectionReason::TimedOut(TIMEOUT));
}

#[test]
fn overload_is_not_reported_after_the_leader_exits() {
    // The leader rejects the first attempt, and is unreachable afterwards.
    let mut rejections = 0..1;
    let reason = lease_read_rejection(|read| match rejections.next() {
        Some(_) => {
            read.connect_and_send();
            read.reject(RejectionCode::TimedOut);
        }
        None => read.inject(connection_refused()),
    });
    assert_eq!(reason, RejectionReason::NoLeader);
}

#[test]
fn error_names_the_leader_only_if_a_node_follows_one_that_is_unreachable() {
    // Node 1 is unreachable, node 3 knows no leader, and node 2 rejects the write with `code`.
    let error_message = |code| {
        let mut write = start_call(write_request());
        loop {
            match &write.action {
                CallAction::Connect { endpoint, .. } if endpoint.address.port == 1 => {
                    write.inject(connection_refused())
                }
                CallAction::Connect { .. } => match (write.connect_and_send(), code) {
                    (2, RejectionCode::NotLeader) => write.redirect(5, 1),
                    _ => write.reject(RejectionCode::NoLeader),
                },
                CallAction::End(_) => return write.into_error().to_string(),
                CallAction::Send { .. } | CallAction::Pause { .. } => _ = write.advance_time(),
            }
        }
    };
    let message = error_message(RejectionCode::NotLeader);
    for part in ["127.0.0.1:2 says: ", "127.0.0.1:1: connection refused", "transfer-leader"] {
        assert!(message.contains(part), "{message}");
    }
    assert_eq!(error_message(RejectionCode::NoLeader), "no leader was found; nothing was changed");
}

#[test]
fn dial_cut_short_by_deadline_does_not_hide_connection_refused() {
    let too_little_time = Duration::from_millis(1);
    let enough_time = Duration::from_secs(2);
    for (remaining, expected) in
        [(too_little_time, ErrorKind::ConnectionRefused), (enough_time, ErrorKind::TimedOut)]
    {
        let mut read = start_call(read_request());
        (1..=3).for_each(|_| read.inject(connection_refused()));
        read.now = read.now + (TIMEOUT - remaining);
        read.inject(CallEvent::TimePassed);
        let port = read.expect_connect();
        while read.action_deadline().is_some() {
            read.advance_time();
        }
        let error = read.into_error();
        let attempt = error.attempts().iter().find(|attempt| attempt.endpoint.address.port == port);
        let result = &attempt.unwrap().result;
        assert!(matches!(result, AttemptResult::Unreachable { kind, .. } if *kind == expected));
    }
}
