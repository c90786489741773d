//! What the blocking loop adds to the rules: sockets, the clock, and the calls of `Client`.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_model::{Configuration, Index, LogId, LogTime, SnapshotId, Term};
use raft_state::kv::{
    Answer, Command, Expected, Found, InspectedKey, InspectedPage, InspectedPart, Item, KeyEnd,
    KeyRange, MAX_KEY_BYTES, Query, RangeQuery, Refusal, Scan,
};
use raft_wire::{HelloRefusal, KeptSnapshot, RefusalCode, ReplyBody, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::parts::{
    FakeNodeExt, LONG, OPEN, PUT, SHORT, applied, by_number, code, done, doubt, endpoint, idle,
    numbers, reason, referred, refusal, refused, seen, session_reaction,
};
use crate::{
    AttemptResult, Client, Doubt, Endpoint, Finder, Options, Reason, Swap, Value, Watch, survey,
};

/// Longer than anything takes that doesn't wait for a timeout, however busy the machine is.
const LATE: Duration = Duration::from_secs(30);

fn listen() -> (TcpListener, Endpoint) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let endpoint = endpoint(listener.local_addr().unwrap().port());
    (listener, endpoint)
}

#[test]
fn a_hint_leads_to_the_leader_and_the_leader_is_asked_first_from_then_on() {
    let leader = FakeNode::start(|_| done(5, &PUT));
    let port = leader.port();
    let follower = FakeNode::start(move |_| referred(port));
    let mut client = follower.client(LONG);
    for _ in 0..3 {
        let done = client.put(b"k", b"v").unwrap();
        assert_eq!(done.id, LogId::new(Term(3), Index(5)));
        assert_eq!(done.answer, 1);
    }
    assert_eq!((follower.count(), leader.count()), (1, 3));
}

#[test]
fn a_write_that_was_cut_in_its_reply_is_unknown_and_sent_once() {
    let node = FakeNode::start(|_| Reaction::CutIn(applied(5, &PUT)));
    let mut client = node.client(LONG);
    let begun = Instant::now();
    let failure = client.put(b"k", b"v").unwrap_err();
    assert_eq!(doubt(failure), Doubt::Cut(node.endpoint()));
    assert_eq!(node.count(), 1);
    assert!(begun.elapsed() < LATE, "nothing is waited for");
}

#[test]
fn a_write_in_a_session_is_sent_again_with_its_number_until_it_is_done() {
    let mut cuts = 2;
    let node = by_number(move |_| {
        cuts -= 1;
        if cuts >= 0 { Reaction::Cut } else { done(5, &PUT) }
    });
    let mut client = node.client(LONG);
    client.open_session(b"s").unwrap();
    client.put(b"a", b"1").unwrap();
    client.put(b"b", b"2").unwrap();
    client.close_session().unwrap();
    let numbers: Vec<_> = node.requests().iter().filter_map(numbers).collect();
    let time = LogTime(77);
    assert_eq!(numbers, [(1, 1, time), (1, 1, time), (1, 1, time), (2, 2, time)]);
}

#[test]
fn a_node_that_refuses_and_hangs_up_leaves_no_doubt() {
    let node = FakeNode::start(|_| Reaction::Last(refusal(RefusalCode::Busy, None)));
    assert_eq!(code(node.client(SHORT).put(b"k", b"v").unwrap_err()), RefusalCode::Busy);
    assert!((2..60).contains(&node.count()), "it is asked again, after pauses: {}", node.count());
}

#[test]
fn without_an_answer_a_write_is_unknown_and_a_read_refused_at_the_deadline() {
    let node = FakeNode::start(|_| Reaction::Silence);
    let mut client = node.client(SHORT);
    let begun = Instant::now();
    assert_eq!(doubt(client.put(b"k", b"v").unwrap_err()), Doubt::TimedOut(SHORT));
    assert!(begun.elapsed() >= SHORT && begun.elapsed() < LATE);
    assert_eq!(node.count(), 1);
    assert_eq!(reason(client.get(&[b"k"]).unwrap_err()), Reason::TimedOut(SHORT));
}

#[test]
fn a_read_moves_to_the_next_node_when_one_is_silent() {
    let silent = FakeNode::start(|_| Reaction::Silence);
    let other = FakeNode::start(|_| seen(1, &Answer::Values(vec![None])));
    let mut client = silent.client(Duration::from_secs(4));
    // With this seed, the first node is asked first.
    client.dispatcher.finder = Finder::new(vec![silent.endpoint(), other.endpoint()], false, 0);
    let seen = client.get(&[b"k"]).unwrap();
    assert_eq!(seen.answer, [None]);
    assert_eq!(seen.read_index, Index(9));
    // While the second node is dialed, the lookout may ask the first for its status.
    let mut requests = silent.requests();
    requests.retain(|request| request.body != RequestBody::Status);
    assert_eq!(requests.len(), 1, "{requests:?}");
}

#[test]
fn without_a_listening_node_nothing_was_changed_and_every_node_is_named() {
    let endpoints = [listen(), listen()].map(|(_, endpoint)| endpoint).to_vec();
    let mut client = Client::new(Options { timeout: SHORT, ..Options::new(endpoints) });
    let failure = client.put(b"k", b"v").unwrap_err();
    assert_eq!(failure.tried().len(), 2);
    for attempt in failure.tried() {
        assert_eq!(attempt.result.to_string(), "connection refused");
    }
    assert_eq!(reason(failure), Reason::CannotConnect);
}

#[test]
fn a_port_that_speaks_something_else_is_told_from_a_node() {
    let (listener, endpoint) = listen();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let _ = stream.unwrap().write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
    });
    let options = Options { timeout: SHORT, ..Options::new(vec![endpoint]) };
    let failure = Client::new(options).put(b"k", b"v").unwrap_err();
    let Reason::Door { code, text } = reason(failure) else {
        panic!("the connection wasn't refused")
    };
    assert_eq!(code, HelloRefusal::PROTOCOL);
    assert!(text.contains("HTTP"), "{text}");
}

#[test]
fn a_node_of_another_cluster_says_so() {
    let node = FakeNode::refusing(HelloRefusal::WRONG_NAME);
    let mut client = node.client(SHORT);
    let failure = client.put(b"k", b"v").unwrap_err();
    assert!(matches!(failure.tried()[0].result, AttemptResult::Unwelcome(_)));
    assert!(matches!(reason(failure), Reason::Door { code: HelloRefusal::WRONG_NAME, .. }));
    assert_eq!(node.count(), 0);
}

#[test]
fn a_connection_that_was_closed_meanwhile_leaves_no_doubt() {
    for stop in [FakeNode::stop, FakeNode::leave] {
        let first = FakeNode::start(|_| done(5, &PUT));
        let port = first.port();
        let mut client = first.client(LONG);
        client.put(b"k", b"1").unwrap();
        stop(&first);
        // The client checks a connection before it sends only if the connection was idle for a
        // while.
        idle(Duration::from_millis(150));
        let again = FakeNode::start_at(port, None, |_| done(6, &PUT));
        assert_eq!(client.put(b"k", b"2").unwrap().id.index, Index(6));
        assert_eq!(again.count(), 1);
    }
}

#[test]
fn a_session_that_could_not_be_closed_is_open_until_it_is_closed() {
    let mut refusals = 1;
    let node = FakeNode::start(move |request| match session_reaction(request) {
        Reaction::Reply(ReplyBody::Done { at, .. }) if at.index == Index(9) && refusals > 0 => {
            refusals -= 1;
            refused(RefusalCode::TooLarge)
        }
        reaction => reaction,
    });
    let mut client = node.client(LONG);
    client.open_session(b"s").unwrap();
    client.close_session().unwrap_err();
    let count = node.count();
    client.close_session().unwrap();
    assert_eq!(node.count(), count + 1);
    client.close_session().unwrap();
    assert_eq!(node.count(), count + 1, "there is none any more");
}

#[test]
fn the_requests_of_one_call_share_its_time() {
    let moment = Duration::from_millis(300);
    let node = FakeNode::start(move |request| {
        thread::sleep(moment);
        session_reaction(request)
    });
    let mut client = node.client(SHORT);
    client.open_session(b"s").unwrap();
    let left = SHORT - moment;
    let second = node.requests()[1].timeout_ms;
    assert!(u128::from(second) <= left.as_millis(), "{second} ms, though only {left:?} are left");
}

#[test]
fn a_number_of_another_process_is_sent_with_the_time_its_session_was_opened() {
    let node = FakeNode::start(|request| match &request.body {
        RequestBody::Read { .. } => seen(90, &Answer::Session(Some(OPEN))),
        _ => done(5, &PUT),
    });
    let mut client = node.client(LONG);
    client.number_next(b"job", 7).unwrap();
    client.put(b"k", b"v").unwrap();
    assert_eq!(numbers(&node.requests()[1]), Some((7, 3, LogTime(40))));
}

#[test]
fn answers_of_every_kind_are_read() {
    let last = LogId::new(Term(3), Index(7));
    let id = SnapshotId { last, bytes: 4096, hash: 9 };
    let kept = KeptSnapshot { id, log_time: LogTime(5) };
    let node = FakeNode::start(move |request| match &request.body {
        RequestBody::Read { query, .. } => match Query::decode(query).unwrap() {
            Query::Get { .. } => {
                let item = Item { value: b"v", version: 3, mod_index: Index(8) };
                seen(1, &Answer::Values(vec![Some(item), None]))
            }
            Query::Scan(_) => seen(1, &Answer::Page { items: vec![], cursor: Some(b"next") }),
            Query::Session { .. } => seen(1, &Answer::Session(None)),
            other => panic!("nobody asks {other:?} here"),
        },
        RequestBody::Write(command) => match Command::decode(command).unwrap().name() {
            "del" => done(2, &Answer::Deleted { existed: true }),
            "cas" => done(3, &Answer::NotSwapped(Found::Absent)),
            "incr" => done(4, &Answer::Incremented { value: -7, version: 2 }),
            _ => done(5, &Answer::Refused(Refusal::NotANumber)),
        },
        RequestBody::Transfer(_) => refused(RefusalCode::NoTarget),
        RequestBody::Ping => Reaction::Reply(ReplyBody::Pong),
        RequestBody::TakeSnapshot | RequestBody::Snapshots => {
            Reaction::Reply(ReplyBody::Snapshots(vec![kept]))
        }
        RequestBody::SnapshotPiece { offset, .. } => {
            Reaction::Reply(ReplyBody::Piece(Bytes::copy_from_slice(&offset.to_le_bytes())))
        }
        RequestBody::ChangeMembers { expected, .. } => {
            Reaction::Reply(ReplyBody::Members { index: expected.next() })
        }
        RequestBody::Status | RequestBody::Log(_) => Reaction::Silence,
        RequestBody::Scan { .. } | RequestBody::Watch { .. } => Reaction::Silence,
    });
    let mut client = node.client(LONG);
    let members = Configuration::default();
    assert_eq!(client.change_members(Index(7), members).unwrap(), Index(8));
    let values = client.get(&[b"a", b"b"]).unwrap().answer;
    let value = Value { value: b"v".to_vec(), version: 3, mod_index: Index(8) };
    assert_eq!(values, [Some(value), None]);
    let page = client.scan(&Scan::ALL).unwrap().answer;
    assert_eq!((page.records.len(), page.cursor.as_deref()), (0, Some(&b"next"[..])));
    assert!(client.delete(b"k").unwrap().answer);
    let swap = client.compare_and_swap(b"k", Expected::Absent, b"v").unwrap().answer;
    assert_eq!(swap, Swap::Absent);
    assert_eq!(client.increment(b"k", -7).unwrap().answer.value, -7);
    let failure = client.put(b"k", b"v").unwrap_err();
    assert_eq!(reason(failure), Reason::Store(Refusal::NotANumber));
    client.ping().unwrap();
    assert_eq!((client.take_snapshot().unwrap(), client.snapshots().unwrap()), (kept, vec![kept]));
    assert_eq!(client.snapshot_chunk(id, 258).unwrap()[..], 258_u64.to_le_bytes());
}

#[test]
fn an_answer_to_another_question_is_no_answer() {
    let node = FakeNode::start(|_| done(5, &Answer::Deleted { existed: true }));
    let mut client = node.client(LONG);
    assert!(matches!(doubt(client.put(b"k", b"v").unwrap_err()), Doubt::Answer(_)));
    assert!(matches!(reason(client.get(&[b"k"]).unwrap_err()), Reason::Answer(_)));
}

#[test]
fn a_survey_asks_each_node_once_and_waits_for_none_that_is_down() {
    let up = FakeNode::start(|_| refused(RefusalCode::BadRequest));
    let mut options = up.options(LONG);
    options.endpoints.push(listen().1);
    let begun = Instant::now();
    let answers = survey(&options);
    assert!(begun.elapsed() < LATE, "{:?}", begun.elapsed());
    assert_eq!(answers.len(), 2);
    assert!(answers.iter().all(|(_, answer)| answer.is_err()));
    assert_eq!(up.count(), 1);
}

#[test]
fn what_no_frame_can_hold_is_refused_before_anything_is_sent() {
    let node = FakeNode::start(|_| done(5, &PUT));
    let mut client = node.client(LONG);
    let large = vec![0; 6 << 20];
    let failure = client.compare_and_swap(b"k", Expected::Value(&large), &large).unwrap_err();
    assert!(matches!(reason(failure), Reason::TooLarge { .. }));
    for name in [&b""[..], &[b'x'; 300]] {
        assert_eq!(reason(client.open_session(name).unwrap_err()), Reason::SessionName);
        assert_eq!(reason(client.number_next(name, 1).unwrap_err()), Reason::SessionName);
    }
    assert_eq!(node.count(), 0);
}

/// An endpoint that leads to the node over a slow link, which carries a few bytes at a time.
fn far_away(node: &FakeNode) -> Endpoint {
    let ((listener, endpoint), target) = (listen(), node.port());
    thread::spawn(move || {
        while let Ok((caller, _)) = listener.accept() {
            let Ok(node) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)) else { return };
            for (from, to) in [(&caller, &node), (&node, &caller)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || {
                    let mut chunk = [0; 4096];
                    while let Ok(length @ 1..) = from.read(&mut chunk) {
                        thread::sleep(Duration::from_millis(50));
                        if to.write_all(&chunk[..length]).is_err() {
                            break;
                        }
                    }
                    // If either end closes the connection, so does this one.
                    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                });
            }
        }
    });
    endpoint
}

/// A watch whose connection to a distant node was cut. Its next index is 6 until it is served again.
fn cut_watch(timeout: Duration) -> (FakeNode, Watch) {
    let mut through = 4;
    let node = FakeNode::start(move |request| {
        let RequestBody::Watch { .. } = request.body else { return Reaction::Silence };
        through += 1;
        Reaction::Reply(ReplyBody::Events { through: Index(through), events: Bytes::new() })
    });
    let options = Options { timeout, ..Options::new(vec![far_away(&node)]) };
    let watch = Watch::open(options, KeyRange::all(), None).unwrap();
    assert_eq!(watch.next_index(), Index(6));
    node.cut();
    (node, watch)
}

#[test]
fn a_watch_reconnects_however_short_the_callers_patience_is() {
    let (_node, mut watch) = cut_watch(LONG);
    let begun = Instant::now();
    while watch.next_index() == Index(6) {
        let _ = watch.next(Duration::from_millis(1));
        assert!(begun.elapsed() < LATE, "it never finds it");
    }
}

#[test]
fn a_watch_misses_nothing_however_rarely_it_is_read() {
    let (_node, mut watch) = cut_watch(SHORT);
    for _ in 0..3 {
        let _ = watch.next(Duration::ZERO);
        idle(SHORT * 5 / 4);
    }
    assert!(watch.next_index() > Index(6), "it takes the node for silent each time");
}

#[test]
fn an_interrupted_inspection_says_where_to_continue_with_a_key_that_is_allowed() {
    let longest = vec![b'k'; MAX_KEY_BYTES as usize];
    let mut after_longest = longest.clone();
    *after_longest.last_mut().unwrap() = b'l';
    for (key, next) in [(b"k".to_vec(), b"k\0".to_vec()), (longest, after_longest)] {
        let told = InspectedKey {
            key: &key,
            version: 1,
            created: Index(1),
            mod_index: Index(1),
            end: KeyEnd::Never,
            length: 1,
            value: None,
        };
        let page = InspectedPage {
            id: LogId::new(Term(3), Index(9)),
            log_time: LogTime(1),
            session_timeout: SHORT,
            parts: vec![InspectedPart::Key(told)],
        };
        let mut answer = Vec::new();
        page.encode(&mut answer);
        let part = ReplyBody::Part {
            read_index: Index(9),
            log_time: LogTime(1),
            heard_ago: Some(Duration::ZERO),
            answer: answer.into(),
        };
        let node = FakeNode::start(move |_| Reaction::Last(part.clone()));
        let mut client = node.client(LONG);
        let mut pages = client.inspected_pages(&RangeQuery::new(b"", b"")).unwrap();
        assert_eq!(pages.next().unwrap().unwrap().answer.len(), 1);
        assert_eq!(pages.next().unwrap().unwrap_err().next, next);
    }
}
