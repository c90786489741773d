//! The dispatcher with several requests, at times that the test chooses.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::Duration;

use raft_model::{Index, LogTime, StartNumber, Time};
use raft_wire::{Consistency, LISTENING_PING, ReplyBody, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::parts::FakeNodeExt;
use crate::{Ask, AttemptResult, Dispatcher, Endpoint, Failure, Greeting, Options};

const TIMEOUT: Duration = Duration::from_secs(9);

fn at(milliseconds: u64) -> Time {
    Time::ZERO + Duration::from_millis(milliseconds)
}

/// A dispatcher with an old request for the status and a young ping, and a node that answers only pings.
fn two_requests(ping_at: Time) -> (FakeNode, Dispatcher<TcpStream, &'static str>) {
    let node = FakeNode::start(|request| match request.body {
        RequestBody::Ping => Reaction::Reply(ReplyBody::Pong),
        _ => Reaction::Silence,
    });
    let greeting = Greeting::new(None, StartNumber(1));
    let mut dispatcher = Dispatcher::new(node.options(TIMEOUT), greeting, 0);
    dispatcher.submit(Ask::status(), "status", Time::ZERO, TIMEOUT);
    dispatcher.submit(Ask::ping(), "ping", ping_at, TIMEOUT);
    (node, dispatcher)
}

#[test]
fn a_request_that_is_about_to_time_out_does_not_cut_the_handshake_short() {
    let (_node, mut dispatcher) = two_requests(at(8999));
    assert_eq!(dispatcher.send(at(8999)).unwrap().until, at(9999));
    assert_eq!(dispatcher.timer(), Some(at(9000)));
    dispatcher.handle_timeout(at(9000));
    assert!(matches!(dispatcher.take_ended(), Some(("status", Err(_)))));
    assert!(dispatcher.send(at(9000)).is_none() && dispatcher.take_ended().is_none());
    assert!(dispatcher.is_connecting());
}

#[test]
fn a_dial_that_the_deadline_cuts_short_does_not_hide_that_the_port_is_closed() {
    for (dialed_at, expected) in [(8999, ErrorKind::ConnectionRefused), (7000, ErrorKind::TimedOut)]
    {
        let (_node, mut dispatcher) = two_requests(Time::ZERO);
        dispatcher.send(Time::ZERO).unwrap();
        dispatcher.dialed(Err(ErrorKind::ConnectionRefused.into()));
        assert!(dispatcher.send(Time::ZERO).is_none(), "it pauses");
        dispatcher.handle_timeout(at(dialed_at));
        dispatcher.send(at(dialed_at)).unwrap();
        dispatcher.dialed(Err(ErrorKind::TimedOut.into()));
        dispatcher.handle_timeout(at(9000));
        let failure = dispatcher.take_ended().unwrap().1.unwrap_err();
        let result = &failure.tried()[0].result;
        assert!(matches!(result, AttemptResult::Unreachable { kind, .. } if *kind == expected));
    }
}

#[test]
fn a_node_is_silent_only_from_its_last_reply_on() {
    let (node, mut dispatcher) = two_requests(Time::ZERO);
    dispatcher.send(Time::ZERO).unwrap();
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, node.port())).unwrap();
    socket.set_nonblocking(true).unwrap();
    dispatcher.dialed(Ok((socket, Ipv4Addr::LOCALHOST.into())));
    while dispatcher.take_ended().is_none() {
        dispatcher.send(Time::ZERO);
        thread::sleep(Duration::from_millis(1)); // polls
        dispatcher.read();
    }
    // The pong is noticed after 2 seconds, and the node may be silent for 3.
    dispatcher.send(at(2000));
    dispatcher.handle_timeout(at(4999));
    assert!(dispatcher.connection.is_some());
    dispatcher.handle_timeout(at(5000));
    assert!(dispatcher.connection.is_none() && dispatcher.take_ended().is_none());
}

#[cfg(feature = "etcd")]
#[test]
fn a_call_of_etcd_outlasts_its_deadline_while_the_node_answers_pings() {
    let (node, mut dispatcher) = two_requests(Time::ZERO);
    let call = Ask::etcd_read(&Default::default(), Consistency::Linearizable);
    dispatcher.submit(call.unwrap(), "call", Time::ZERO, TIMEOUT);
    dispatcher.send(Time::ZERO).unwrap();
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, node.port())).unwrap();
    socket.set_nonblocking(true).unwrap();
    dispatcher.dialed(Ok((socket, Ipv4Addr::LOCALHOST.into())));
    for now in [0, 2000, 4000, 6000, 8000].map(at) {
        while dispatcher.take_ended().is_none() {
            dispatcher.send(now);
            thread::sleep(Duration::from_millis(1)); // polls
            dispatcher.read();
        }
        dispatcher.handle_timeout(now);
        dispatcher.send(now);
        if now < at(8000) {
            dispatcher.submit(Ask::ping(), "ping", now, TIMEOUT);
        }
    }
    dispatcher.handle_timeout(at(10_999));
    assert!(matches!(dispatcher.take_ended(), Some(("status", Err(_)))));
    assert!(dispatcher.take_ended().is_none());
    // The node has been silent for 3 seconds.
    dispatcher.handle_timeout(at(11_000));
    assert!(matches!(dispatcher.take_ended(), Some(("call", Err(_)))));
}

#[test]
fn the_node_that_another_connection_has_found_is_asked_first() {
    let nodes = ["a:1", "b:1", "c:1"].map(|node| Endpoint::parse(node).unwrap());
    let greeting = Greeting::new(None, StartNumber(1));
    let mut dispatcher = Dispatcher::<TcpStream, _>::new(Options::new(nodes.to_vec()), greeting, 0);
    dispatcher.prefer(&nodes[2]);
    dispatcher.submit(Ask::ping(), (), Time::ZERO, TIMEOUT);
    assert_eq!(dispatcher.send(Time::ZERO).unwrap().address, nodes[2].address);
    assert_eq!(dispatcher.endpoint(), &nodes[2]);
}

/// Sends a request to a node that names this id as its suspect, and then cuts the connection, up to three times in
/// a row. Returns the failure if the request has ended.
fn failure_after_cuts(ask: Ask, suspect: u64) -> Option<Failure> {
    let node = FakeNode::start(move |request| match request.body {
        RequestBody::Ping if request.id == LISTENING_PING => Reaction::CutAfter(ReplyBody::Part {
            read_index: Index(1),
            log_time: LogTime(1),
            heard_ago: None,
            answer: suspect.to_le_bytes().to_vec().into(),
        }),
        _ => Reaction::Silence,
    });
    let greeting = Greeting::new(None, StartNumber(1));
    let timeout = Duration::from_secs(3600);
    let mut dispatcher = Dispatcher::<TcpStream, ()>::new(node.options(timeout), greeting, 0);
    dispatcher.submit(ask, (), Time::ZERO, timeout);
    let mut now = Time::ZERO;
    for cuts in 0..3 {
        let pings = || node.requests().iter().filter(|sent| sent.id == LISTENING_PING).count();
        while pings() == cuts || dispatcher.connection.is_some() {
            if dispatcher.send(now).is_some() {
                let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, node.port())).unwrap();
                socket.set_nonblocking(true).unwrap();
                dispatcher.dialed(Ok((socket, Ipv4Addr::LOCALHOST.into())));
            }
            thread::sleep(Duration::from_millis(1)); // polls
            dispatcher.read();
            if !dispatcher.is_connecting() {
                now = now + Duration::from_millis(10);
                dispatcher.handle_timeout(now);
            }
        }
        if let Some(((), outcome)) = dispatcher.take_ended() {
            return Some(outcome.unwrap_err());
        }
    }
    None
}

#[test]
fn only_a_request_that_its_node_was_busy_with_is_not_repeated_after_a_cut() {
    let read = || Ask::execute_read(b"", Consistency::Lease).unwrap();
    assert!(failure_after_cuts(read(), 2).is_none(), "another request was the suspect");
    let failure = failure_after_cuts(read(), 1).unwrap();
    assert!(failure.may_have_ended_node() && matches!(failure, Failure::Refused(_)), "{failure}");
}
