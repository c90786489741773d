//! Tests of the dispatcher with several requests and a manual clock.

use std::io::ErrorKind;
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use raft_model::{Index, LogTime, StartNumber, Time};
use raft_wire::{Consistency, ReplyBody, RequestBody, SLOW_REQUESTS_PING_ID};

use super::fake::{FakeNode, Reaction};
use super::support::{FakeNodeExt, TIMEOUT, at_ms};
use crate::{
    AttemptResult, ClientError, ClientRequest, Dispatcher, Endpoint, HandshakeOptions, Options,
};

/// Returns a node that replies only to pings, and a dispatcher with a status request from time 0
/// and a ping from `ping_at`.
fn dispatcher_with_two_requests(ping_at: Time) -> (FakeNode, Dispatcher<TcpStream, &'static str>) {
    let node = FakeNode::start(|request| match request.body {
        RequestBody::Ping => Reaction::Reply(ReplyBody::Pong),
        _ => Reaction::Ignore,
    });
    let handshake = HandshakeOptions::new(None, StartNumber(1));
    let mut dispatcher = Dispatcher::new(node.options(TIMEOUT), handshake, 0);
    dispatcher.submit(ClientRequest::status(), "status", Time::ZERO, TIMEOUT);
    dispatcher.submit(ClientRequest::ping(), "ping", ping_at, TIMEOUT);
    (node, dispatcher)
}

#[test]
fn expiring_request_does_not_shorten_the_handshake() {
    let (_node, mut dispatcher) = dispatcher_with_two_requests(at_ms(8999));
    // The status request has 1 ms remaining, but the dial gets the full connect timeout of 1
    // second.
    assert_eq!(dispatcher.send(at_ms(8999)).unwrap().deadline, at_ms(9999));
    assert_eq!(dispatcher.next_deadline(), Some(at_ms(9000)));
    dispatcher.handle_timeout(at_ms(9000));
    assert!(matches!(dispatcher.take_completed(), Some(("status", Err(_)))));
    assert!(dispatcher.send(at_ms(9000)).is_none() && dispatcher.take_completed().is_none());
    assert!(dispatcher.is_connecting());
}

#[test]
fn dial_cut_short_by_deadline_does_not_hide_connection_refused() {
    for (dialed_at_ms, expected) in
        [(8999, ErrorKind::ConnectionRefused), (7000, ErrorKind::TimedOut)]
    {
        let (_node, mut dispatcher) = dispatcher_with_two_requests(Time::ZERO);
        dispatcher.send(Time::ZERO).unwrap();
        dispatcher.on_dialed(Err(ErrorKind::ConnectionRefused.into()));
        assert!(dispatcher.send(Time::ZERO).is_none(), "expected a backoff");
        dispatcher.handle_timeout(at_ms(dialed_at_ms));
        dispatcher.send(at_ms(dialed_at_ms)).unwrap();
        dispatcher.on_dialed(Err(ErrorKind::TimedOut.into()));
        dispatcher.handle_timeout(at_ms(9000));
        let error = dispatcher.take_completed().unwrap().1.unwrap_err();
        let result = &error.attempts()[0].result;
        assert!(matches!(result, AttemptResult::Unreachable { kind, .. } if *kind == expected));
    }
}

#[test]
fn attempt_timeout_counts_from_the_last_reply() {
    let (node, mut dispatcher) = dispatcher_with_two_requests(Time::ZERO);
    dispatcher.send(Time::ZERO).unwrap();
    node.accept_dial(&mut dispatcher);
    while dispatcher.take_completed().is_none() {
        dispatcher.send(Time::ZERO);
        thread::sleep(Duration::from_millis(1)); // polls
        dispatcher.read();
    }
    // The pong is timestamped at 2 seconds, and the attempt timeout is 3 seconds.
    dispatcher.send(at_ms(2000));
    dispatcher.handle_timeout(at_ms(4999));
    assert!(dispatcher.connection.is_some());
    dispatcher.handle_timeout(at_ms(5000));
    assert!(dispatcher.connection.is_none() && dispatcher.take_completed().is_none());
}

#[cfg(feature = "etcd")]
#[test]
fn etcd_request_outlasts_its_deadline_while_node_replies_to_pings() {
    let (node, mut dispatcher) = dispatcher_with_two_requests(Time::ZERO);
    let etcd_request = ClientRequest::etcd_read(&Default::default(), Consistency::Linearizable);
    dispatcher.submit(etcd_request.unwrap(), "call", Time::ZERO, TIMEOUT);
    dispatcher.send(Time::ZERO).unwrap();
    node.accept_dial(&mut dispatcher);
    for now in [0, 2000, 4000, 6000, 8000].map(at_ms) {
        while dispatcher.take_completed().is_none() {
            dispatcher.send(now);
            thread::sleep(Duration::from_millis(1)); // polls
            dispatcher.read();
        }
        dispatcher.handle_timeout(now);
        dispatcher.send(now);
        if now < at_ms(8000) {
            dispatcher.submit(ClientRequest::ping(), "ping", now, TIMEOUT);
        }
    }
    dispatcher.handle_timeout(at_ms(10_999));
    assert!(matches!(dispatcher.take_completed(), Some(("status", Err(_)))));
    assert!(dispatcher.take_completed().is_none());
    // The node has been unresponsive for 3 seconds.
    dispatcher.handle_timeout(at_ms(11_000));
    assert!(matches!(dispatcher.take_completed(), Some(("call", Err(_)))));
}

#[test]
fn preferred_endpoint_is_dialed_first() {
    let nodes = ["a:1", "b:1", "c:1"].map(|node| Endpoint::parse(node).unwrap());
    let handshake = HandshakeOptions::new(None, StartNumber(1));
    let mut dispatcher =
        Dispatcher::<TcpStream, _>::new(Options::new(nodes.to_vec()), handshake, 0);
    dispatcher.prefer_endpoint(&nodes[2]);
    dispatcher.submit(ClientRequest::ping(), (), Time::ZERO, TIMEOUT);
    assert_eq!(dispatcher.send(Time::ZERO).unwrap().address, nodes[2].address);
    assert_eq!(dispatcher.endpoint(), &nodes[2]);
}

/// Sends a request to a node that reports `long_running_id` as long-running and then disconnects,
/// up to three times in a row. Returns the error if the request has failed.
fn error_after_disconnects(
    client_request: ClientRequest,
    long_running_id: u64,
) -> Option<ClientError> {
    let node = FakeNode::start(move |request| match request.body {
        RequestBody::Ping if request.id == SLOW_REQUESTS_PING_ID => {
            Reaction::ReplyThenDisconnect(ReplyBody::Part {
                read_index: Index(1),
                log_time: LogTime(1),
                heard_ago: None,
                answer: long_running_id.to_le_bytes().to_vec().into(),
            })
        }
        _ => Reaction::Ignore,
    });
    let handshake = HandshakeOptions::new(None, StartNumber(1));
    let timeout = Duration::from_secs(3600);
    let mut dispatcher = Dispatcher::<TcpStream, ()>::new(node.options(timeout), handshake, 0);
    dispatcher.submit(client_request, (), Time::ZERO, timeout);
    let mut now = Time::ZERO;
    for disconnect_count in 0..3 {
        let ping_count = || {
            node.requests().iter().filter(|received| received.id == SLOW_REQUESTS_PING_ID).count()
        };
        while ping_count() == disconnect_count || dispatcher.connection.is_some() {
            if dispatcher.send(now).is_some() {
                node.accept_dial(&mut dispatcher);
            }
            thread::sleep(Duration::from_millis(1)); // polls
            dispatcher.read();
            if !dispatcher.is_connecting() {
                now = now + Duration::from_millis(10);
                dispatcher.handle_timeout(now);
            }
        }
        if let Some(((), outcome)) = dispatcher.take_completed() {
            return Some(outcome.unwrap_err());
        }
    }
    None
}

#[test]
fn only_long_running_request_is_not_retried_after_disconnect() {
    let read = || ClientRequest::execute_read(b"", Consistency::Lease).unwrap();
    // The read is the dispatcher's first request, so its id is 1.
    assert!(error_after_disconnects(read(), 2).is_none(), "a different request was long-running");
    let error = error_after_disconnects(read(), 1).unwrap();
    assert!(error.may_have_crashed_node() && matches!(error, ClientError::Refused(_)), "{error}");
}
