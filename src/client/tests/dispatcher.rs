//! The dispatcher with several requests, at times that the test chooses.

use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::Duration;

use super::fake::{FakeNode, Reaction};
use crate::client::{Ask, Dispatcher, Endpoint, Greeting, Options};
use crate::model::{StartNumber, Time};
use crate::wire::{ReplyBody, RequestBody};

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
    dispatcher.time_passed(at(9000));
    assert!(matches!(dispatcher.take_ended(), Some(("status", Err(_)))));
    assert!(dispatcher.send(at(9000)).is_none() && dispatcher.take_ended().is_none());
    assert!(dispatcher.is_connecting());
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
    dispatcher.time_passed(at(4999));
    assert!(dispatcher.connection.is_some());
    dispatcher.time_passed(at(5000));
    assert!(dispatcher.connection.is_none() && dispatcher.take_ended().is_none());
}

#[cfg(feature = "etcd")]
#[test]
fn a_call_of_etcd_outlasts_its_deadline_while_the_node_answers_pings() {
    let (node, mut dispatcher) = two_requests(Time::ZERO);
    let call = Ask::etcd_read(&Default::default(), crate::wire::Consistency::Linearizable);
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
        dispatcher.time_passed(now);
        dispatcher.send(now);
        if now < at(8000) {
            dispatcher.submit(Ask::ping(), "ping", now, TIMEOUT);
        }
    }
    dispatcher.time_passed(at(10_999));
    assert!(matches!(dispatcher.take_ended(), Some(("status", Err(_)))));
    assert!(dispatcher.take_ended().is_none());
    // The node has been silent for 3 seconds.
    dispatcher.time_passed(at(11_000));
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
