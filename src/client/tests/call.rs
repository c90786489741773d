//! The rules of one request, with events from the test instead of a socket.

use std::io::ErrorKind;
use std::time::Duration;

use raft_model::{Index, LogTime, StartNumber};
use raft_state::kv::{Answer, KeyRange, Operation, Query, Refusal, WatchQuery};
use raft_wire::{
    Consistency, FrameReader, HelloRefusal, Incoming, MEMORY_FULL, PERMISSION_DENIED, RefusalCode,
    ReplyBody, Request,
};

use super::asked::{
    Asked, CHANGE, TIMEOUT, asked, asked_with, connection_refused, cut, numbered_write, read, sent,
    write,
};
use super::parts::{OPEN, PUT, code, doubt, endpoint, numbers, reason, refusal};
use crate::{
    Ask, AttemptResult, Call, Channel, Doubt, Event, Failure, Greeting, Lost, Next, Numbering,
    Reason, Seen, Session, Unopened,
};

/// The time that one node gets if another one could be asked.
const SHARE: Duration = Duration::from_secs(2);

/// The request that the call sends, as a node decodes it.
fn request(call: &Call) -> Request {
    let mut channel = Channel::new(&Greeting::new(None, StartNumber(1)), None);
    call.write_request(&mut channel, 9);
    let mut bytes = Vec::new();
    channel.write_to(&mut bytes).unwrap();
    let mut reader = FrameReader::accepting();
    reader.fill(&mut &bytes[..], bytes.len()).unwrap();
    reader.hello().unwrap().unwrap();
    match reader.frame().unwrap().unwrap().decode().unwrap() {
        Incoming::Request(request) => request,
        other => panic!("no request: {other:?}"),
    }
}

fn session_of(ask: Ask) -> Option<(u64, u64, LogTime)> {
    numbers(&request(&sent(ask).call))
}

#[test]
fn a_request_goes_out_with_its_number_and_the_time_that_is_left() {
    let mut write = asked(write());
    write.now = write.now + Duration::from_secs(1);
    write.happens(connection_refused());
    write.sends_to();
    let request = request(&write.call);
    assert_eq!((request.id, request.timeout_ms), (9, 5000));
}

#[test]
fn the_leader_that_a_node_names_is_asked_next_and_stays_the_first_choice() {
    let mut write = sent(write());
    write.is_referred(5, 9);
    assert_eq!(write.sends_to(), 9);
    write.is_done();
    let (_, next) = Call::begin(read(), &write.options, &mut write.finder, write.now);
    assert!(matches!(next, Next::Connect { endpoint, .. } if endpoint.address.port == 9));
}

#[test]
fn a_hint_is_followed_once_for_each_term() {
    let mut write = asked(write());
    let mut order = Vec::new();
    for (term, port) in [(5, 3), (5, 1), (4, 1), (6, 8)] {
        order.push(write.sends_to());
        write.is_referred(term, port);
    }
    order.push(write.sends_to());
    assert_eq!(order, [1, 3, 2, 3, 8]);
    write.is_refused(RefusalCode::NotLeader);
    assert!(matches!(write.next, Next::Pause { .. }), "all have had their turn");
}

#[test]
fn nodes_that_name_each_other_end_in_pauses_and_then_in_no_leader() {
    let mut write = asked(write());
    let mut pauses = 0;
    let mut sent = 0;
    loop {
        match write.next {
            Next::Connect { .. } => {
                let other = if write.sends_to() == 1 { 2 } else { 1 };
                sent += 1;
                write.is_referred(7, other);
            }
            Next::Pause { .. } => {
                write.waits();
                pauses += 1;
            }
            _ => break,
        }
    }
    assert!(write.now <= write.deadline);
    assert!(sent <= (pauses + 1) * 4, "{sent} requests, {pauses} pauses");
    assert!((12..40).contains(&pauses), "{pauses} pauses");
    let failure = write.failure();
    assert_eq!((failure.tried().len(), reason(failure)), (3, Reason::NoLeader));
}

#[test]
fn a_busy_node_is_asked_again_after_pauses_that_grow() {
    for code in [
        RefusalCode::Busy,
        RefusalCode::DiskFull,
        RefusalCode::NotYet,
        RefusalCode::NoTarget,
        RefusalCode::Transferring,
    ] {
        let mut write = asked(write());
        let mut longest = Duration::from_millis(10);
        for _ in 0..10 {
            assert_eq!(write.sends_to(), 1);
            write.is_refused(code);
            let waited = write.waits();
            assert!((longest / 2..=longest).contains(&waited), "{waited:?} of {longest:?}");
            longest = (longest * 2).min(Duration::from_millis(500));
        }
        assert_eq!(write.sends_to(), 1);
        write.is_done();
    }
}

#[test]
fn some_refusals_end_a_request_at_once() {
    for (mut asked, refused) in [
        (asked(write()), RefusalCode::TooLarge),
        (asked(Ask::take_snapshot()), RefusalCode::DiskFull),
        (asked(Ask::transfer(None)), RefusalCode::TransferFailed),
        (asked_with(write(), |options| options.patient = false), RefusalCode::Busy),
        (asked_with(write(), |options| options.fixed = true), RefusalCode::NotLeader),
        // The pause would outlast the deadline.
        (asked_with(write(), |it| it.timeout = Duration::from_millis(4)), RefusalCode::Busy),
    ] {
        asked.sends_to();
        asked.happens(Event::Replied(refusal(refused, Some((5, 3)))));
        assert_eq!(code(asked.failure()), refused);
    }
}

#[test]
fn after_a_final_refusal_the_next_request_goes_to_the_same_node_without_a_pause() {
    let mut write = asked(write());
    for (code, text) in [
        (RefusalCode::DiskFull, MEMORY_FULL),
        (RefusalCode::Unsupported, PERMISSION_DENIED),
        (RefusalCode::TooLarge, ""),
        (RefusalCode::BadRequest, ""),
    ] {
        assert_eq!(write.sends_to(), 1);
        let text = text.to_owned();
        write.happens(Event::Replied(ReplyBody::Refused { code, leader: None, text }));
        assert!(matches!(write.next, Next::End(Err(_))));
        (write.call, write.next) =
            Call::begin(numbered_write(), &write.options, &mut write.finder, write.now);
    }
    assert_eq!(write.sends_to(), 1);
}

#[test]
fn where_there_is_no_patience_each_node_is_asked_once() {
    let mut write = asked_with(write(), |options| options.patient = false);
    for _ in 0..3 {
        write.happens(connection_refused());
    }
    assert_eq!(write.reason(), Reason::CannotConnect);
}

#[test]
fn a_single_node_that_is_asked_once_has_all_of_the_time() {
    let mut status = asked_with(Ask::status(), |options| {
        options.patient = false;
        options.endpoints.truncate(1);
    });
    assert_eq!(status.until(), Some(status.deadline), "it may be slow to greet");
    status.sends_to();
    assert_eq!(status.until(), Some(status.deadline), "and to answer");
}

#[test]
fn what_cannot_be_repeated_is_unknown_after_one_doubtful_attempt() {
    let text = || "stopping".to_owned();
    for (ask, event, doubt) in [
        (write(), cut(), Doubt::Cut(endpoint(1))),
        (write(), Event::Replied(ReplyBody::Unknown { text: text() }), Doubt::Node(text())),
        (write(), Event::Lost(Lost::Goodbye(text())), Doubt::Closed(endpoint(1), text())),
        (Ask::transfer(None), cut(), Doubt::Cut(endpoint(1))),
    ] {
        let mut asked = sent(ask);
        asked.happens(event);
        assert_eq!(asked.doubt(), doubt);
    }
}

#[test]
fn a_write_that_was_never_sent_goes_to_the_next_node() {
    let mut write = asked(write());
    assert_eq!(write.connects_to(), 1);
    write.happens(connection_refused());
    assert_eq!(write.connects_to(), 2);
    write.waits();
    assert_eq!(write.sends_to(), 3);
    write.is_done();
}

#[test]
fn a_write_gets_all_of_the_time_and_is_unknown_at_the_deadline() {
    let mut write = sent(write());
    assert_eq!(write.waits(), TIMEOUT);
    assert_eq!(write.doubt(), Doubt::TimedOut(TIMEOUT));
}

#[test]
fn a_numbered_write_is_sent_again_whatever_became_of_it() {
    let mut write = sent(numbered_write());
    let first = request(&write.call).body;
    write.happens(cut());
    assert_eq!(write.sends_to(), 2);
    assert_eq!(write.waits(), SHARE);
    assert_eq!(write.sends_to(), 3);
    write.happens(Event::Replied(ReplyBody::Unknown { text: String::new() }));
    write.waits();
    assert_eq!(write.sends_to(), 1);
    assert_eq!(request(&write.call).body, first, "the same bytes each time");
    write.is_done();
}

#[test]
fn a_numbered_write_that_may_have_arrived_is_unknown_however_it_ends() {
    let end = |happens: &dyn Fn(&mut Asked)| {
        let mut write = sent(numbered_write());
        write.happens(cut());
        write.sends_to();
        happens(&mut write);
        write.doubt()
    };
    let lost = Doubt::Cut(endpoint(1));
    assert_eq!(end(&|write| write.is_refused(RefusalCode::TooLarge)), lost);
    let in_use = Answer::Refused(Refusal::SessionInUse { opened_at: LogTime(5) });
    assert_eq!(end(&|write| write.is_answered(&in_use)), lost);
    let ahead = Answer::Refused(Refusal::AboveWindow { lowest: 5 });
    assert_eq!(end(&|write| write.is_answered(&ahead)), lost);
    let forever_refused = |write: &mut Asked| {
        while write.until().is_some() {
            match write.next {
                Next::Send { .. } => write.is_refused(RefusalCode::NoLeader),
                Next::Connect { .. } => write.happens(Event::Connected),
                _ => drop(write.waits()),
            }
        }
    };
    assert_eq!(end(&forever_refused), lost);
}

#[test]
fn a_numbered_write_that_was_refused_each_time_is_refused() {
    let mut write = sent(numbered_write());
    write.is_refused(RefusalCode::Busy);
    write.waits();
    write.sends_to();
    write.is_answered(&Answer::Refused(Refusal::AboveWindow { lowest: 5 }));
    assert_eq!(write.reason(), Reason::Store(Refusal::AboveWindow { lowest: 5 }));
}

#[test]
fn what_the_store_decided_is_the_answer_of_every_attempt() {
    for refusal in [Refusal::NotANumber, Refusal::Overflow] {
        let mut write = sent(numbered_write());
        write.happens(cut());
        write.sends_to();
        write.is_answered(&Answer::Refused(refusal));
        assert_eq!(write.reason(), Reason::Store(refusal));
    }
}

#[test]
fn a_forgotten_session_or_number_leaves_it_unknown() {
    for refusal in [Refusal::SessionForgotten, Refusal::NumberForgotten { lowest: 9 }] {
        let mut write = sent(numbered_write());
        write.is_answered(&Answer::Refused(refusal));
        assert_eq!(write.doubt(), Doubt::Forgotten(refusal));
    }
}

#[test]
fn a_read_is_asked_elsewhere_and_without_an_answer_nothing_was_changed() {
    let mut question = sent(read());
    question.happens(cut());
    assert_eq!(question.sends_to(), 2);
    assert_eq!(question.waits(), SHARE);
    assert_eq!(question.sends_to(), 3);
    assert_eq!(question.waits(), SHARE);
    question.waits();
    question.sends_to();
    question.waits();
    assert_eq!(question.now, question.deadline);
    let failure = question.failure();
    assert_eq!(failure.tried().len(), 3, "one line for each node");
    assert_eq!(reason(failure), Reason::TimedOut(TIMEOUT));
}

#[test]
fn the_deadline_ends_it_while_it_connects() {
    let mut write = asked(write());
    while write.until().is_some() {
        write.waits();
    }
    assert!(write.now <= write.deadline);
    assert_eq!(write.reason(), Reason::CannotConnect);
}

#[test]
fn nothing_is_sent_on_a_connection_that_comes_at_the_deadline() {
    let mut write = asked(write());
    write.now = write.deadline;
    write.happens(Event::Connected);
    assert_eq!(write.reason(), Reason::TimedOut(TIMEOUT));
}

#[test]
fn a_refused_connection_tells_why() {
    let mut write = asked(write());
    while write.until().is_some() {
        let (code, text) = (HelloRefusal::WRONG_NAME, "another cluster".to_owned());
        match write.next {
            Next::Connect { .. } => {
                write.happens(Event::Unopened(Unopened::Refused { code, text }));
            }
            _ => drop(write.waits()),
        }
    }
    let failure = write.failure();
    assert!(failure.tried().iter().all(|attempt| {
        attempt.result == AttemptResult::Unwelcome("another cluster".to_owned())
    }));
    assert!(matches!(reason(failure), Reason::Door { code: HelloRefusal::WRONG_NAME, .. }));
}

#[test]
fn an_answer_of_another_kind_is_unknown_for_a_write_and_refused_for_a_read() {
    let mut write = sent(write());
    write.happens(Event::Replied(ReplyBody::Pong));
    assert!(matches!(write.doubt(), Doubt::Answer(_)));
    let mut question = sent(read());
    question.is_answered(&PUT);
    let failure = question.failure();
    assert!(failure.is_unreadable());
    assert!(matches!(failure, Failure::Refused(_)));
}

#[test]
fn a_read_of_fixed_nodes_never_goes_to_the_leader_that_one_names() {
    let mut question = asked_with(read(), |options| options.fixed = true);
    question.sends_to();
    question.is_referred(5, 9);
    assert_eq!(question.connects_to(), 2);
}

#[test]
fn numbers_of_a_session_count_up_and_only_the_present_one_is_waited_for() {
    let mut numbering = Numbering::default();
    numbering.begin(Session::new(b"s", LogTime(77)));
    for number in 1..=3 {
        let time = LogTime(77);
        assert_eq!(session_of(numbering.change(CHANGE).unwrap()), Some((number, number, time)));
    }
    assert!(numbering.end().is_some());
    assert_eq!(session_of(numbering.change(CHANGE).unwrap()), None);
}

#[test]
fn a_number_that_was_given_is_used_once_and_keeps_what_the_session_remembers() {
    let heard_ago = Some(Duration::ZERO);
    let seen = |answer| Seen { read_index: Index(9), log_time: LogTime(90), heard_ago, answer };
    let mut numbering = Numbering::default();
    numbering.number_next(b"job", 7, &seen(Some(OPEN))).unwrap();
    assert_eq!(session_of(numbering.change(CHANGE).unwrap()), Some((7, 3, LogTime(40))));
    assert_eq!(session_of(numbering.change(CHANGE).unwrap()), None);
    numbering.number_next(b"job", 1, &seen(None)).unwrap();
    assert_eq!(session_of(numbering.change(CHANGE).unwrap()), Some((1, 1, LogTime(90))));
    let failure = numbering.number_next(b"job", 2, &seen(None)).unwrap_err();
    assert_eq!(doubt(failure), Doubt::Forgotten(Refusal::SessionForgotten));
}

#[test]
fn the_state_of_a_session_is_always_read_linearizably() {
    let question = Query::Session { name: b"s" };
    let asked = Ask::query(&question, Consistency::Linearizable).unwrap();
    assert_eq!(Session::ask(b"s").unwrap(), asked);
    assert!(Session::ask(b"").is_err());
}

#[test]
fn a_request_that_only_an_earlier_version_finds_malformed_is_unsupported() {
    let code = |ask: Ask| {
        let mut asked = sent(ask);
        asked.is_refused(RefusalCode::BadRequest);
        code(asked.failure())
    };
    assert_eq!(code(write()), RefusalCode::Unsupported);
    assert_eq!(code(read()), RefusalCode::Unsupported);
    let watch =
        |is_detailed| Ask::watch_as(None, WatchQuery { keys: KeyRange::all(), is_detailed });
    assert_eq!(code(watch(true)), RefusalCode::Unsupported);
    assert_eq!(code(watch(false)), RefusalCode::BadRequest);
    // No version has a key without a byte.
    let no_key = Numbering::default().change(Operation::Delete { key: b"" }).unwrap();
    assert_eq!(code(no_key), RefusalCode::BadRequest);
}

/// Why a read by lease fails, if the followers name the node at port 1, and `lead` plays that node.
fn reason_with_followers(mut lead: impl FnMut(&mut Asked)) -> Reason {
    let query = Query::Get { keys: vec![b"k"] };
    let mut read = asked(Ask::query(&query, Consistency::Lease).unwrap());
    loop {
        match &read.next {
            Next::Connect { endpoint, .. } if endpoint.address.port == 1 => lead(&mut read),
            Next::Connect { .. } => {
                read.sends_to();
                read.is_referred(5, 1);
            }
            Next::End(_) => return read.reason(),
            Next::Send { .. } | Next::Pause { .. } => _ = read.waits(),
        }
    }
}

#[test]
fn the_refusal_of_a_leader_without_time_is_the_reason_although_followers_were_asked_later() {
    for code in [RefusalCode::TimedOut, RefusalCode::Busy] {
        let mut refusals = 0..1;
        let reason = reason_with_followers(|read| {
            read.sends_to();
            match refusals.next() {
                Some(_) => read.is_refused(code),
                None => _ = read.waits(),
            }
        });
        assert_eq!(reason, Reason::Node { code, text: code.meaning().to_owned() });
    }
}

#[test]
fn a_leader_that_is_silent_was_found_all_the_same() {
    let reason = reason_with_followers(|read| {
        read.sends_to();
        read.waits();
    });
    assert_eq!(reason, Reason::TimedOut(TIMEOUT));
}

#[test]
fn the_refusal_of_a_leader_that_has_ended_since_is_no_reason() {
    let mut refusals = 0..1;
    let reason = reason_with_followers(|read| match refusals.next() {
        Some(_) => {
            read.sends_to();
            read.is_refused(RefusalCode::TimedOut);
        }
        None => read.happens(connection_refused()),
    });
    assert_eq!(reason, Reason::NoLeader);
}

#[test]
fn a_dial_that_the_deadline_cuts_short_does_not_hide_that_the_port_is_closed() {
    let too_little = Duration::from_millis(1);
    let enough = Duration::from_secs(2);
    for (left, expected) in
        [(too_little, ErrorKind::ConnectionRefused), (enough, ErrorKind::TimedOut)]
    {
        let mut read = asked(read());
        (1..=3).for_each(|_| read.happens(connection_refused()));
        read.now = read.now + (TIMEOUT - left);
        read.happens(Event::TimePassed);
        let port = read.connects_to();
        while read.until().is_some() {
            read.waits();
        }
        let failure = read.failure();
        let attempt = failure.tried().iter().find(|attempt| attempt.endpoint.address.port == port);
        let result = &attempt.unwrap().result;
        assert!(matches!(result, AttemptResult::Unreachable { kind, .. } if *kind == expected));
    }
}
