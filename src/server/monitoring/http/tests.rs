//! The port over real sockets, with a clock of its own.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use mio::{Events, Poll};

use super::request::StatusCode;
use super::*;

/// How long anything here may take.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(20);

struct Port {
    poll: Poll,
    http: Http,
    address: SocketAddr,
    now: Time,
    answers: usize,
}

impl Port {
    fn open() -> Port {
        let listener = TcpListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (poll, address) = (Poll::new().unwrap(), listener.local_addr().unwrap());
        let http = Http::new(poll.registry().try_clone().unwrap(), vec![listener]).unwrap();
        Port { poll, http, address, now: Time::ZERO, answers: 0 }
    }

    fn connect(&self) -> TcpStream {
        let client = TcpStream::connect(self.address).unwrap();
        client.set_nonblocking(true).unwrap();
        client
    }

    fn ask(&self, request: &str) -> TcpStream {
        let mut client = self.connect();
        client.write_all(request.as_bytes()).unwrap();
        client
    }

    /// A turn of the event loop. Takes what events there are.
    fn turn(&mut self) {
        let mut events = Events::with_capacity(64);
        self.poll.poll(&mut events, Some(Duration::from_millis(1))).unwrap();
        for event in &events {
            assert!(self.http.note(event));
        }
        self.http.turn(self.now, |_| {
            self.answers += 1;
            Response::line(StatusCode::Ok, "the answer")
        });
    }

    /// Lets time pass until the node has closed the connection, and returns what it has sent.
    fn response(&mut self, client: &mut TcpStream) -> String {
        let (mut received, begun) = (Vec::new(), Instant::now());
        loop {
            assert!(begun.elapsed() < EXCHANGE_TIMEOUT, "{:?}", String::from_utf8_lossy(&received));
            self.turn();
            self.now = self.now + PAUSE;
            match client.read_to_end(&mut received) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => {
                    result.unwrap();
                    return String::from_utf8(received).unwrap();
                }
            }
        }
    }
}

const REQUEST: &str = "GET /livez HTTP/1.1\r\nHost: a\r\n\r\n";

#[test]
fn the_port_keeps_its_connections_when_it_moves_to_another_event_loop() {
    let mut port = Port::open();
    let mut early = port.connect();
    // Connections are accepted in order, so the early one is by the time of this response.
    port.response(&mut port.ask(REQUEST));
    let poll = Poll::new().unwrap();
    let http = port.http.move_to(poll.registry().try_clone().unwrap()).unwrap();
    let mut port = Port { poll, http, address: port.address, now: Time::ZERO, answers: 0 };
    early.write_all(REQUEST.as_bytes()).unwrap();
    assert!(port.response(&mut early).ends_with("the answer\n"));
    assert!(port.response(&mut port.ask(REQUEST)).ends_with("the answer\n"));
}

#[test]
fn a_request_that_arrives_in_pieces_is_answered_once() {
    let mut port = Port::open();
    let mut client = port.ask(&REQUEST[..10]);
    (0..3).for_each(|_| port.turn());
    client.write_all(&REQUEST.as_bytes()[10..]).unwrap();
    let response = port.response(&mut client);
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    let end = "\r\nContent-Length: 11\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n";
    assert!(response.ends_with(&format!("{end}the answer\n")), "{response}");
    assert_eq!(port.answers, 1);
    let response = port.response(&mut port.ask("HEAD /livez HTTP/1.1\r\n\r\n"));
    assert!(response.ends_with("\r\nConnection: close\r\n\r\n"), "{response}");
}

#[test]
fn connections_that_say_nothing_keep_nobody_out_and_end() {
    let mut port = Port::open();
    let mut silent: Vec<TcpStream> = (0..2 * MAX_CONNECTIONS).map(|_| port.connect()).collect();
    assert!(port.response(&mut port.ask(REQUEST)).contains("the answer"));
    let second = Time::ZERO + Duration::from_secs(1);
    assert!(port.now < second, "it had to wait until {:?}", port.now);
    for client in &mut silent {
        assert_eq!(port.response(client), "");
    }
    assert!(port.http.connections.iter().all(Option::is_none));
    assert_eq!(port.http.timeout(port.now), None, "nothing is left to wait for");
}

#[test]
fn requests_take_turns_however_many_there_are() {
    let mut port = Port::open();
    let mut clients: Vec<TcpStream> = (0..4).map(|_| port.ask(REQUEST)).collect();
    let begun = Instant::now();
    while port.answers == 0 {
        assert!(begun.elapsed() < EXCHANGE_TIMEOUT);
        port.turn();
        port.now = port.now + PAUSE;
    }
    let before = port.answers;
    port.now = port.http.next_round;
    port.turn();
    let after = port.answers;
    assert_eq!((before, after), (1, 2), "one in each round");
    // No time passes, so no round follows.
    (0..10).for_each(|_| port.turn());
    assert_eq!(port.answers, after);
    for client in &mut clients {
        assert!(port.response(client).contains("the answer"));
    }
}

#[test]
fn a_request_that_has_no_end_is_refused() {
    let mut port = Port::open();
    let response =
        port.response(&mut port.ask(&format!("GET /livez HTTP/1.1\r\nA: {}", "b".repeat(20_000))));
    assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
    assert_eq!(port.answers, 0);
}

#[test]
fn a_refusal_of_head_has_no_body() {
    let mut port = Port::open();
    for (request, status) in [
        ("HEAD /nope HTTP/1.1\r\n\r\n", "404"),
        ("\r\nHEAD /metrics?names=x HTTP/1.1\r\n\r\n", "400"),
        ("HEAD /livez HTTP/1.1\r\nno header\r\n\r\n", "400"),
        (&format!("HEAD /livez HTTP/1.1\r\nA: {}", "b".repeat(20_000)), "431"),
    ] {
        let response = port.response(&mut port.ask(request));
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
        assert!(response.ends_with("\r\nConnection: close\r\n\r\n"), "{response}");
    }
}

#[test]
fn every_client_gets_one_response_and_is_told_that_the_connection_ends() {
    let mut port = Port::open();
    for rest in [
        "HTTP/1.1\r\nConnection: TE, close",
        "HTTP/1.0\r\nConnection: keep-alive",
        "HTTP/1.0\r\nExpect: 100-continue",
    ] {
        let response = port.response(&mut port.ask(&format!("GET /livez {rest}\r\n\r\n")));
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        assert!(response.ends_with("\r\nConnection: close\r\n\r\nthe answer\n"), "{response}");
    }
}
