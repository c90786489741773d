//! Tests of what the blocking client adds to the sans-I/O logic: sockets, the clock, and the
//! methods of `Client`.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_model::{Configuration, Index, LogId, LogTime, SnapshotId, Term};
use raft_state::kv::{
    Command, CommandRejection, ExpectedState, Expiry, InspectedKey, InspectedPage, InspectedPart,
    Item, KeyRange, MAX_KEY_BYTES, PreviousState, Query, RangeQuery, Response, Scan,
};
use raft_test_cluster::lone_node::free_port;
use raft_test_support::wait::wait_until;
use raft_wire::{HelloRejection, RejectionCode, ReplyBody, RequestBody, RetainedSnapshot};

use super::fake::{FakeNode, Reaction};
use super::support::{
    FakeNodeExt, LONG_TIMEOUT, OPEN_SESSION, PUT_RESPONSE, SHORT_TIMEOUT, default_reaction,
    endpoint, idle_for, redirect_to, reject, rejection_code, rejection_reason, rejection_reply,
    reply_to_read, reply_to_write, session_fields, start_session_node, unknown_outcome_reason,
    write_reply,
};
use crate::survey;
use crate::{
    AttemptResult, Client, Endpoint, LeaderFinder, Options, RejectionReason, SwapResult,
    UnknownOutcomeReason, Value, Watch,
};

/// An upper bound for any operation that doesn't wait for a timeout, even on a busy host.
const MAX_ELAPSED: Duration = Duration::from_secs(30);

fn listen() -> (TcpListener, Endpoint) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let endpoint = endpoint(listener.local_addr().unwrap().port());
    (listener, endpoint)
}

#[test]
fn client_follows_leader_hint_and_remembers_the_leader() {
    let leader = FakeNode::start(|_| reply_to_write(5, &PUT_RESPONSE));
    let port = leader.port();
    let follower = FakeNode::start(move |_| redirect_to(port));
    let mut client = follower.client(LONG_TIMEOUT);
    for _ in 0..3 {
        let response = client.put(b"k", b"v").unwrap();
        assert_eq!(response.id, LogId::new(Term(3), Index(5)));
        assert_eq!(response.answer, 1);
    }
    assert_eq!((follower.request_count(), leader.request_count()), (1, 3));
}

#[test]
fn write_with_truncated_reply_is_unknown_and_not_retried() {
    let node = FakeNode::start(|_| Reaction::DisconnectMidReply(write_reply(5, &PUT_RESPONSE)));
    let mut client = node.client(LONG_TIMEOUT);
    let started_at = Instant::now();
    let error = client.put(b"k", b"v").unwrap_err();
    assert_eq!(unknown_outcome_reason(error), UnknownOutcomeReason::Cut(node.endpoint()));
    assert_eq!(node.request_count(), 1);
    assert!(started_at.elapsed() < MAX_ELAPSED, "the call must not wait for its timeout");
}

#[test]
fn session_write_is_retried_with_the_same_seq() {
    let mut remaining_disconnects = 2;
    let node = start_session_node(move |_| {
        remaining_disconnects -= 1;
        if remaining_disconnects >= 0 {
            Reaction::Disconnect
        } else {
            reply_to_write(5, &PUT_RESPONSE)
        }
    });
    let mut client = node.client(LONG_TIMEOUT);
    client.open_session(b"s").unwrap();
    client.put(b"a", b"1").unwrap();
    client.put(b"b", b"2").unwrap();
    client.close_session().unwrap();
    // Each element is `(seq, lowest pending seq, session opening time)`. The fake node's log time
    // is 77.
    let headers: Vec<_> = node.requests().iter().filter_map(session_fields).collect();
    let opened_at = LogTime(77);
    assert_eq!(
        headers,
        [(1, 1, opened_at), (1, 1, opened_at), (1, 1, opened_at), (2, 2, opened_at)]
    );
}

#[test]
fn rejection_followed_by_disconnect_is_a_rejection() {
    let node =
        FakeNode::start(|_| Reaction::ReplyThenGoodbye(rejection_reply(RejectionCode::Busy, None)));
    assert_eq!(
        rejection_code(node.client(SHORT_TIMEOUT).put(b"k", b"v").unwrap_err()),
        RejectionCode::Busy
    );
    assert!(
        (2..60).contains(&node.request_count()),
        "expected retries with backoff, got {} requests",
        node.request_count()
    );
}

#[test]
fn on_timeout_write_is_unknown_and_read_is_rejected() {
    let node = FakeNode::start(|_| Reaction::Ignore);
    let mut client = node.client(SHORT_TIMEOUT);
    let started_at = Instant::now();
    assert_eq!(
        unknown_outcome_reason(client.put(b"k", b"v").unwrap_err()),
        UnknownOutcomeReason::TimedOut(SHORT_TIMEOUT)
    );
    assert!(started_at.elapsed() >= SHORT_TIMEOUT && started_at.elapsed() < MAX_ELAPSED);
    assert_eq!(node.request_count(), 1);
    assert_eq!(
        rejection_reason(client.get(&[b"k"]).unwrap_err()),
        RejectionReason::TimedOut(SHORT_TIMEOUT)
    );
}

#[test]
fn read_fails_over_from_unresponsive_node() {
    let unresponsive = FakeNode::start(|_| Reaction::Ignore);
    let healthy = FakeNode::start(|_| reply_to_read(1, &Response::Values(vec![None])));
    let mut client = unresponsive.client(Duration::from_secs(4));
    // With this seed, the first node is tried first.
    client.dispatcher.finder =
        LeaderFinder::new(vec![unresponsive.endpoint(), healthy.endpoint()], false, 0);
    let response = client.get(&[b"k"]).unwrap();
    assert_eq!(response.answer, [None]);
    assert_eq!(response.read_index, Index(9));
    // While the second node is being dialed, the leader probe may request the first node's status.
    let mut requests = unresponsive.requests();
    requests.retain(|request| request.body != RequestBody::Status);
    assert_eq!(requests.len(), 1, "{requests:?}");
}

#[test]
fn unreachable_cluster_error_lists_every_node() {
    let endpoints = vec![endpoint(free_port()), endpoint(free_port())];
    let mut client = Client::new(Options { timeout: SHORT_TIMEOUT, ..Options::new(endpoints) });
    let error = client.put(b"k", b"v").unwrap_err();
    assert_eq!(error.attempts().len(), 2);
    for attempt in error.attempts() {
        assert_eq!(attempt.result.to_string(), "connection refused");
    }
    assert_eq!(rejection_reason(error), RejectionReason::CannotConnect);
}

#[test]
fn foreign_protocol_is_reported() {
    let (listener, endpoint) = listen();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let _ = stream.unwrap().write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
    });
    let options = Options { timeout: SHORT_TIMEOUT, ..Options::new(vec![endpoint]) };
    let error = Client::new(options).put(b"k", b"v").unwrap_err();
    let RejectionReason::Door { code, text } = rejection_reason(error) else {
        panic!("expected a handshake rejection")
    };
    assert_eq!(code, HelloRejection::PROTOCOL);
    assert!(text.contains("HTTP"), "{text}");
}

#[test]
fn wrong_cluster_rejection_is_reported() {
    let node = FakeNode::rejecting(HelloRejection::WRONG_NAME);
    let mut client = node.client(SHORT_TIMEOUT);
    let error = client.put(b"k", b"v").unwrap_err();
    assert!(matches!(error.attempts()[0].result, AttemptResult::Unwelcome(_)));
    assert!(matches!(
        rejection_reason(error),
        RejectionReason::Door { code: HelloRejection::WRONG_NAME, .. }
    ));
    assert_eq!(node.request_count(), 0);
}

#[test]
fn connection_closed_while_idle_is_replaced_before_sending() {
    for stop in [FakeNode::stop, FakeNode::shut_down] {
        let port = free_port();
        let node = FakeNode::start_on_port(port, None, |_| reply_to_write(5, &PUT_RESPONSE));
        let mut client = node.client(LONG_TIMEOUT);
        client.put(b"k", b"1").unwrap();
        stop(&node);
        wait_until("the listener to close", || {
            TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err()
        });
        // The client only checks a connection before sending if it has been idle for a while.
        idle_for(Duration::from_millis(150));
        let restarted = FakeNode::start_on_port(port, None, |_| reply_to_write(6, &PUT_RESPONSE));
        assert_eq!(client.put(b"k", b"2").unwrap().id.index, Index(6));
        assert_eq!(restarted.request_count(), 1);
    }
}

#[test]
fn failed_session_close_can_be_retried() {
    let mut remaining_rejections = 1;
    // `default_reaction` closes sessions at index 9, so this rejects the first close.
    let node = FakeNode::start(move |request| match default_reaction(request) {
        Reaction::Reply(ReplyBody::Done { at, .. })
            if at.index == Index(9) && remaining_rejections > 0 =>
        {
            remaining_rejections -= 1;
            reject(RejectionCode::TooLarge)
        }
        reaction => reaction,
    });
    let mut client = node.client(LONG_TIMEOUT);
    client.open_session(b"s").unwrap();
    client.close_session().unwrap_err();
    let request_count = node.request_count();
    client.close_session().unwrap();
    assert_eq!(node.request_count(), request_count + 1);
    client.close_session().unwrap();
    assert_eq!(node.request_count(), request_count + 1, "no session remains to be closed");
}

#[test]
fn requests_of_one_call_share_its_deadline() {
    let latency = Duration::from_millis(300);
    let node = FakeNode::start(move |request| {
        thread::sleep(latency);
        default_reaction(request)
    });
    let mut client = node.client(SHORT_TIMEOUT);
    client.open_session(b"s").unwrap();
    let remaining = SHORT_TIMEOUT - latency;
    let second_timeout_ms = node.requests()[1].timeout_ms;
    assert!(
        u128::from(second_timeout_ms) <= remaining.as_millis(),
        "{second_timeout_ms} ms, though only {remaining:?} are left"
    );
}

#[test]
fn explicit_seq_is_sent_with_the_session_opening_time() {
    let node = FakeNode::start(|request| match &request.body {
        RequestBody::Read { .. } => reply_to_read(90, &Response::Session(Some(OPEN_SESSION))),
        _ => reply_to_write(5, &PUT_RESPONSE),
    });
    let mut client = node.client(LONG_TIMEOUT);
    client.set_next_seq(b"job", 7).unwrap();
    client.put(b"k", b"v").unwrap();
    // The lowest sequence number (3) and the opening time (40) come from `OPEN_SESSION`.
    assert_eq!(session_fields(&node.requests()[1]), Some((7, 3, LogTime(40))));
}

#[test]
fn every_response_kind_is_decoded() {
    let last = LogId::new(Term(3), Index(7));
    let id = SnapshotId { last, bytes: 4096, hash: 9 };
    let snapshot = RetainedSnapshot { id, log_time: LogTime(5) };
    let node = FakeNode::start(move |request| match &request.body {
        RequestBody::Read { query, .. } => match Query::decode(query).unwrap() {
            Query::Get { .. } => {
                let item = Item { value: b"v", version: 3, mod_index: Index(8) };
                reply_to_read(1, &Response::Values(vec![Some(item), None]))
            }
            Query::Scan(_) => {
                reply_to_read(1, &Response::Page { items: vec![], cursor: Some(b"next") })
            }
            Query::Session { .. } => reply_to_read(1, &Response::Session(None)),
            other => panic!("unexpected query {other:?}"),
        },
        RequestBody::Write(command) => match Command::decode(command).unwrap().name() {
            "del" => reply_to_write(2, &Response::Deleted { existed: true }),
            "cas" => reply_to_write(3, &Response::NotSwapped(PreviousState::Absent)),
            "incr" => reply_to_write(4, &Response::Incremented { value: -7, version: 2 }),
            _ => reply_to_write(5, &Response::Refused(CommandRejection::NotANumber)),
        },
        RequestBody::Transfer(_) => reject(RejectionCode::NoTarget),
        RequestBody::Ping => Reaction::Reply(ReplyBody::Pong),
        RequestBody::TakeSnapshot | RequestBody::Snapshots => {
            Reaction::Reply(ReplyBody::Snapshots(vec![snapshot]))
        }
        RequestBody::SnapshotPiece { offset, .. } => {
            Reaction::Reply(ReplyBody::Piece(Bytes::copy_from_slice(&offset.to_le_bytes())))
        }
        RequestBody::ChangeMembers { expected, .. } => {
            Reaction::Reply(ReplyBody::Members { index: expected.next() })
        }
        RequestBody::Status | RequestBody::Log(_) => Reaction::Ignore,
        RequestBody::Scan { .. } | RequestBody::Watch { .. } => Reaction::Ignore,
    });
    let mut client = node.client(LONG_TIMEOUT);
    let members = Configuration::default();
    assert_eq!(client.change_members(Index(7), members).unwrap(), Index(8));
    let values = client.get(&[b"a", b"b"]).unwrap().answer;
    let value = Value { value: b"v".to_vec(), version: 3, mod_index: Index(8) };
    assert_eq!(values, [Some(value), None]);
    let page = client.scan(&Scan::ALL).unwrap().answer;
    assert_eq!((page.records.len(), page.cursor.as_deref()), (0, Some(&b"next"[..])));
    assert!(client.delete(b"k").unwrap().answer);
    let swap = client.compare_and_swap(b"k", ExpectedState::Absent, b"v").unwrap().answer;
    assert_eq!(swap, SwapResult::Absent);
    assert_eq!(client.increment(b"k", -7).unwrap().answer.value, -7);
    let error = client.put(b"k", b"v").unwrap_err();
    assert_eq!(rejection_reason(error), RejectionReason::Store(CommandRejection::NotANumber));
    client.ping().unwrap();
    assert_eq!(
        (client.take_snapshot().unwrap(), client.snapshots().unwrap()),
        (snapshot, vec![snapshot])
    );
    assert_eq!(client.snapshot_chunk(id, 258).unwrap()[..], 258_u64.to_le_bytes());
}

#[test]
fn mismatched_response_is_an_error() {
    let node = FakeNode::start(|_| reply_to_write(5, &Response::Deleted { existed: true }));
    let mut client = node.client(LONG_TIMEOUT);
    assert!(matches!(
        unknown_outcome_reason(client.put(b"k", b"v").unwrap_err()),
        UnknownOutcomeReason::Answer(_)
    ));
    assert!(matches!(
        rejection_reason(client.get(&[b"k"]).unwrap_err()),
        RejectionReason::Answer(_)
    ));
}

#[test]
fn survey_tries_each_node_once_without_waiting_for_dead_nodes() {
    let live_node = FakeNode::start(|_| reject(RejectionCode::BadRequest));
    let mut options = live_node.options(LONG_TIMEOUT);
    options.endpoints.push(endpoint(free_port()));
    let started_at = Instant::now();
    let results = survey(&options);
    assert!(started_at.elapsed() < MAX_ELAPSED, "{:?}", started_at.elapsed());
    assert_eq!(results.len(), 2);
    assert!(results.iter().all(|(_, result)| result.is_err()));
    assert_eq!(live_node.request_count(), 1);
}

#[test]
fn invalid_request_size_is_rejected_before_sending() {
    let node = FakeNode::start(|_| reply_to_write(5, &PUT_RESPONSE));
    let mut client = node.client(LONG_TIMEOUT);
    let large_value = vec![0; 6 << 20];
    let error = client
        .compare_and_swap(b"k", ExpectedState::Value(&large_value), &large_value)
        .unwrap_err();
    assert!(matches!(rejection_reason(error), RejectionReason::TooLarge { .. }));
    for name in [&b""[..], &[b'x'; 300]] {
        assert_eq!(
            rejection_reason(client.open_session(name).unwrap_err()),
            RejectionReason::SessionName
        );
        assert_eq!(
            rejection_reason(client.set_next_seq(name, 1).unwrap_err()),
            RejectionReason::SessionName
        );
    }
    assert_eq!(node.request_count(), 0);
}

/// Starts a proxy to `node` that forwards small chunks with a delay, and returns its endpoint.
fn start_slow_proxy(node: &FakeNode) -> Endpoint {
    let ((listener, endpoint), node_port) = (listen(), node.port());
    thread::spawn(move || {
        while let Ok((client, _)) = listener.accept() {
            let Ok(node) = TcpStream::connect((Ipv4Addr::LOCALHOST, node_port)) else { return };
            for (from, to) in [(&client, &node), (&node, &client)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || {
                    let mut chunk = [0; 4096];
                    while let Ok(length @ 1..) = from.read(&mut chunk) {
                        thread::sleep(Duration::from_millis(50));
                        if to.write_all(&chunk[..length]).is_err() {
                            break;
                        }
                    }
                    // If either side closes its connection, close both.
                    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                });
            }
        }
    });
    endpoint
}

/// Opens a watch through a slow proxy and drops its connection. Its next index is 6 until it
/// reconnects.
fn disconnected_watch(timeout: Duration) -> (FakeNode, Watch) {
    let mut through = 4;
    let node = FakeNode::start(move |request| {
        let RequestBody::Watch { .. } = request.body else { return Reaction::Ignore };
        through += 1;
        Reaction::Reply(ReplyBody::Events { through: Index(through), events: Bytes::new() })
    });
    let options = Options { timeout, ..Options::new(vec![start_slow_proxy(&node)]) };
    let watch = Watch::open(options, KeyRange::all(), Some(Index(6))).unwrap();
    assert_eq!(watch.next_index(), Index(6));
    node.close_connections();
    (node, watch)
}

#[test]
fn watch_reconnects_despite_short_poll_timeouts() {
    let (_node, mut watch) = disconnected_watch(LONG_TIMEOUT);
    let started_at = Instant::now();
    while watch.next_index() == Index(6) {
        let _ = watch.next(Duration::from_millis(1));
        assert!(started_at.elapsed() < MAX_ELAPSED, "the watch never reconnected");
    }
}

#[test]
fn rarely_polled_watch_makes_progress() {
    let (_node, mut watch) = disconnected_watch(SHORT_TIMEOUT);
    for _ in 0..3 {
        let _ = watch.next(Duration::ZERO);
        idle_for(SHORT_TIMEOUT * 5 / 4);
    }
    assert!(watch.next_index() > Index(6), "the watch keeps treating the node as unresponsive");
}

#[test]
fn interrupted_inspection_returns_a_valid_resume_key() {
    let longest_key = vec![b'k'; MAX_KEY_BYTES as usize];
    let mut after_longest = longest_key.clone();
    *after_longest.last_mut().unwrap() = b'l';
    for (key, resume_key) in [(b"k".to_vec(), b"k\0".to_vec()), (longest_key, after_longest)] {
        let inspected_key = InspectedKey {
            key: &key,
            version: 1,
            created: Index(1),
            mod_index: Index(1),
            end: Expiry::Never,
            length: 1,
            value: None,
        };
        let page = InspectedPage {
            id: LogId::new(Term(3), Index(9)),
            log_time: LogTime(1),
            session_timeout: SHORT_TIMEOUT,
            parts: vec![InspectedPart::Key(inspected_key)],
        };
        let mut response = Vec::new();
        page.encode(&mut response);
        let part = ReplyBody::Part {
            read_index: Index(9),
            log_time: LogTime(1),
            heard_ago: Some(Duration::ZERO),
            answer: response.into(),
        };
        let node = FakeNode::start(move |_| Reaction::ReplyThenGoodbye(part.clone()));
        let mut client = node.client(LONG_TIMEOUT);
        let mut pages = client.inspected_pages(&RangeQuery::new(b"", b"")).unwrap();
        assert_eq!(pages.next().unwrap().unwrap().answer.len(), 1);
        assert_eq!(pages.next().unwrap().unwrap_err().next, resume_key);
    }
}
