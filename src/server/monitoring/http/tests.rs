//! Tests of the HTTP server over real sockets, with a manual clock.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use mio::{Events, Poll};

use super::request::StatusCode;
use super::*;

/// The real-time limit for each wait in these tests.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

struct TestServer {
    poll: Poll,
    http: HttpServer,
    address: SocketAddr,
    now: Time,
    response_count: usize,
}

impl TestServer {
    fn start() -> TestServer {
        let listener = TcpListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (poll, address) = (Poll::new().unwrap(), listener.local_addr().unwrap());
        let http = HttpServer::new(poll.registry().try_clone().unwrap(), vec![listener]).unwrap();
        TestServer { poll, http, address, now: Time::ZERO, response_count: 0 }
    }

    fn connect(&self) -> TcpStream {
        let client = TcpStream::connect(self.address).unwrap();
        client.set_nonblocking(true).unwrap();
        client
    }

    fn send_request(&self, request: &str) -> TcpStream {
        let mut client = self.connect();
        client.write_all(request.as_bytes()).unwrap();
        client
    }

    /// Runs one event loop iteration, handling any pending events.
    fn run_iteration(&mut self) {
        let mut events = Events::with_capacity(64);
        self.poll.poll(&mut events, Some(Duration::from_millis(1))).unwrap();
        for event in &events {
            assert!(self.http.handle_event(event));
        }
        self.http.run_round(self.now, |_| {
            self.response_count += 1;
            HttpResponse::plain_text(StatusCode::Ok, "the answer")
        });
    }

    /// Advances the clock until the server closes the connection, and returns what the server sent.
    fn read_response(&mut self, client: &mut TcpStream) -> String {
        let (mut received, started_at) = (Vec::new(), Instant::now());
        loop {
            assert!(
                started_at.elapsed() < TEST_TIMEOUT,
                "{:?}",
                String::from_utf8_lossy(&received)
            );
            self.run_iteration();
            self.now = self.now + ROUND_INTERVAL;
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

const LIVENESS_REQUEST: &str = "GET /livez HTTP/1.1\r\nHost: a\r\n\r\n";

#[test]
fn connections_survive_move_to_another_event_loop() {
    let mut server = TestServer::start();
    let mut early_client = server.connect();
    // Connections are accepted in order, so `early_client` has been accepted once this response
    // arrives.
    server.read_response(&mut server.send_request(LIVENESS_REQUEST));
    let poll = Poll::new().unwrap();
    let http = server.http.move_to(poll.registry().try_clone().unwrap()).unwrap();
    let mut server =
        TestServer { poll, http, address: server.address, now: Time::ZERO, response_count: 0 };
    early_client.write_all(LIVENESS_REQUEST.as_bytes()).unwrap();
    assert!(server.read_response(&mut early_client).ends_with("the answer\n"));
    assert!(
        server.read_response(&mut server.send_request(LIVENESS_REQUEST)).ends_with("the answer\n")
    );
}

#[test]
fn fragmented_request_gets_one_response() {
    let mut server = TestServer::start();
    let mut client = server.send_request(&LIVENESS_REQUEST[..10]);
    (0..3).for_each(|_| server.run_iteration());
    client.write_all(&LIVENESS_REQUEST.as_bytes()[10..]).unwrap();
    let response = server.read_response(&mut client);
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    let last_headers =
        "\r\nContent-Length: 11\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n";
    assert!(response.ends_with(&format!("{last_headers}the answer\n")), "{response}");
    assert_eq!(server.response_count, 1);
    let response = server.read_response(&mut server.send_request("HEAD /livez HTTP/1.1\r\n\r\n"));
    assert!(response.ends_with("\r\nConnection: close\r\n\r\n"), "{response}");
}

#[test]
fn idle_connections_do_not_block_others_and_time_out() {
    let mut server = TestServer::start();
    let mut idle_clients: Vec<TcpStream> =
        (0..2 * MAX_HTTP_CONNECTIONS).map(|_| server.connect()).collect();
    assert!(
        server.read_response(&mut server.send_request(LIVENESS_REQUEST)).contains("the answer")
    );
    let one_second = Time::ZERO + Duration::from_secs(1);
    assert!(server.now < one_second, "the request had to wait until {:?}", server.now);
    for client in &mut idle_clients {
        assert_eq!(server.read_response(client), "");
    }
    assert!(server.http.connections.iter().all(Option::is_none));
    assert_eq!(server.http.timeout(server.now), None, "nothing is left to wait for");
}

#[test]
fn each_round_serves_one_request() {
    let mut server = TestServer::start();
    let mut clients: Vec<TcpStream> =
        (0..4).map(|_| server.send_request(LIVENESS_REQUEST)).collect();
    let started_at = Instant::now();
    while server.response_count == 0 {
        assert!(started_at.elapsed() < TEST_TIMEOUT);
        server.run_iteration();
        server.now = server.now + ROUND_INTERVAL;
    }
    let count_before = server.response_count;
    server.now = server.http.next_round_at;
    server.run_iteration();
    let count_after = server.response_count;
    assert_eq!((count_before, count_after), (1, 2), "one response per round");
    // The clock doesn't advance, so no further round runs.
    (0..10).for_each(|_| server.run_iteration());
    assert_eq!(server.response_count, count_after);
    for client in &mut clients {
        assert!(server.read_response(client).contains("the answer"));
    }
}

#[test]
fn oversized_request_head_is_rejected() {
    let mut server = TestServer::start();
    let response = server.read_response(
        &mut server.send_request(&format!("GET /livez HTTP/1.1\r\nA: {}", "b".repeat(20_000))),
    );
    assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
    assert_eq!(server.response_count, 0);
}

#[test]
fn error_response_to_head_request_has_no_body() {
    let mut server = TestServer::start();
    for (request, status) in [
        ("HEAD /nope HTTP/1.1\r\n\r\n", "404"),
        ("\r\nHEAD /metrics?names=x HTTP/1.1\r\n\r\n", "400"),
        ("HEAD /livez HTTP/1.1\r\nno header\r\n\r\n", "400"),
        (&format!("HEAD /livez HTTP/1.1\r\nA: {}", "b".repeat(20_000)), "431"),
    ] {
        let response = server.read_response(&mut server.send_request(request));
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
        assert!(response.ends_with("\r\nConnection: close\r\n\r\n"), "{response}");
    }
}

#[test]
fn every_client_gets_one_response_with_connection_close() {
    let mut server = TestServer::start();
    for version_and_header in [
        "HTTP/1.1\r\nConnection: TE, close",
        "HTTP/1.0\r\nConnection: keep-alive",
        "HTTP/1.0\r\nExpect: 100-continue",
    ] {
        let response = server.read_response(
            &mut server.send_request(&format!("GET /livez {version_and_header}\r\n\r\n")),
        );
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        assert!(response.ends_with("\r\nConnection: close\r\n\r\nthe answer\n"), "{response}");
    }
}
