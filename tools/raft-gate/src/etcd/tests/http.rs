//! Requests as they arrive: whole, in pieces, wrong, or too long.

use std::io::{self, Read, Write};

use proptest::prelude::*;

use crate::etcd::http::{Connection, JSON, MAX_BODY_BYTES, Request, Unread};
use crate::etcd::places::Places;
use crate::etcd::problem::{BUSY, Code, TOO_LARGE};
use crate::repeatable;

/// A client that has sent everything already, in pieces of this length, and remembers the answers.
struct Client {
    input: io::Cursor<Vec<u8>>,
    piece: usize,
    output: Vec<u8>,
}

impl Read for Client {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(self.piece);
        self.input.read(&mut buffer[..length])
    }
}

impl Write for Client {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn client(input: &[u8], piece: usize) -> Connection<Client> {
    let input = io::Cursor::new(input.to_vec());
    Connection::new(Client { input, piece, output: Vec::new() })
}

fn read(connection: &mut Connection<Client>) -> Result<Request, Unread> {
    connection.read(&Places::new(1))
}

/// The first request of these bytes.
fn first(input: &[u8]) -> Result<Request, Unread> {
    read(&mut client(input, usize::MAX))
}

/// Answers a request with this head. Returns what the client gets, and whether the connection ends.
fn answered(head: &str, answer: fn(&mut Connection<Client>) -> io::Result<()>) -> (String, bool) {
    let mut connection = client(format!("{head}\r\n\r\n").as_bytes(), usize::MAX);
    read(&mut connection).unwrap();
    answer(&mut connection).unwrap();
    (String::from_utf8(connection.stream().output.clone()).unwrap(), connection.is_last)
}

#[test]
fn a_body_has_a_length_or_comes_in_chunks() {
    let stream = b"POST /v3/kv/put?x=y HTTP/1.1\r\nHost: gate:2379\r\nContent-Length: 5\r\n\r\nhello\
        \r\nPOST /v3/kv/put HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3;a=b\r\nhel\r\n2\r\nlo\r\n\
        0\r\nSome: trailer\r\n\r\nGET /version HTTP/1.1\r\nConnection: close\r\n\r\n";
    for piece in 1..stream.len() {
        let mut connection = client(stream, piece);
        for _ in 0..2 {
            let request = read(&mut connection).unwrap();
            assert_eq!((&*request.head.method, &request.body[..]), ("POST", &b"hello"[..]));
            assert_eq!(request.head.path, "/v3/kv/put");
            assert!(!connection.is_last);
        }
        let request = read(&mut connection).unwrap();
        assert_eq!((&*request.head.method, request.body.len()), ("GET", 0));
        assert!(connection.is_last && !connection.has_more().unwrap());
    }
}

#[test]
fn headers_say_who_asks_and_where() {
    let request = first(
        b"POST / HTTP/1.1\r\nhOST: gate:2379\r\nAuthorization: secret\r\nOrigin: http://a\r\n\r\n",
    );
    let head = request.unwrap().head;
    assert_eq!((head.host.as_deref(), head.token), (Some("gate:2379"), Some("secret".into())));
    assert!(head.is_from_page);
}

#[test]
fn a_client_that_waits_for_a_sign_gets_one_unless_its_body_is_too_long() {
    let request = |length: u64| {
        format!("POST / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: {length}\r\n\r\nbody")
    };
    let mut connection = client(request(4).as_bytes(), usize::MAX);
    assert_eq!(read(&mut connection).unwrap().body, b"body");
    assert_eq!(connection.stream().output, b"HTTP/1.1 100 Continue\r\n\r\n");
    let mut connection = client(request(MAX_BODY_BYTES + 1).as_bytes(), usize::MAX);
    assert!(matches!(read(&mut connection), Err(Unread::Refused(it)) if it == TOO_LARGE));
    assert!(connection.stream().output.is_empty());
}

#[test]
fn a_body_has_a_most_length() {
    let length = MAX_BODY_BYTES as usize;
    let whole = |length: usize| {
        let head = format!("POST / HTTP/1.1\r\nContent-Length: {length}\r\n\r\n");
        [head.as_bytes(), &vec![b'x'; length]].concat()
    };
    let chunked = |length: usize| {
        let head = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
        let chunk = [b"10000\r\n", &[b'x'; 0x10000][..], b"\r\n"].concat();
        let last = length % 0x10000;
        let rest =
            [format!("{last:x}\r\n").as_bytes(), &vec![b'x'; last], b"\r\n0\r\n\r\n"].concat();
        let rest = if last == 0 { b"0\r\n\r\n".to_vec() } else { rest };
        [&head[..], &chunk.repeat(length / 0x10000), &rest].concat()
    };
    for stream in [whole(length), chunked(length)] {
        assert_eq!(first(&stream).unwrap().body.len(), length);
    }
    for stream in [whole(length + 1), chunked(length + 1)] {
        assert!(matches!(first(&stream), Err(Unread::Refused(it)) if it == TOO_LARGE));
    }
}

#[test]
fn only_so_many_long_requests_are_held_at_a_time() {
    let places = Places::new(1);
    let long = format!("POST / HTTP/1.1\r\nContent-Length: 70000\r\n\r\n{}", "x".repeat(70_000));
    let read = || client(long.as_bytes(), usize::MAX).read(&places);
    let held = read().unwrap();
    assert!(matches!(read(), Err(Unread::Refused(it)) if it == BUSY));
    drop(held);
    assert!(read().is_ok());
}

#[test]
fn what_is_no_request_is_refused() {
    let long = format!("GET / HTTP/1.1\r\nA: {}\r\n\r\n", "x".repeat(20_000));
    for stream in [
        "hello\r\n\r\n",
        "GET / HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
        "GET / HTTP/1.1\r\nContent-Length: +1\r\n\r\n",
        "GET / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
        "GET / HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        "GET / HTTP/1.1\r\nTransfer-Encoding: gzip\r\n\r\n",
        "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n",
        "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nab\r\n",
        &long,
    ] {
        let mut connection = client(stream.as_bytes(), usize::MAX);
        let Err(Unread::Refused(problem)) = read(&mut connection) else { panic!("{stream:?}") };
        assert!(problem.code == Code::InvalidArgument && problem != TOO_LARGE, "{stream:?}");
        assert!(connection.is_last);
    }
    for stream in ["", "GET / HT", "POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\nhell"] {
        assert!(matches!(first(stream.as_bytes()), Err(Unread::Cut(_))), "{stream:?}");
    }
}

#[test]
fn answers_suit_the_request() {
    let answer = |head| answered(head, |it| it.answer(200, JSON, b"{}")).0;
    let head = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n";
    assert_eq!(answer("GET / HTTP/1.1"), format!("{head}\r\n{{}}"));
    assert_eq!(answer("HEAD / HTTP/1.1"), format!("{head}\r\n"));
    assert_eq!(answer("GET / HTTP/1.0"), format!("{head}Connection: close\r\n\r\n{{}}"));
}

#[test]
fn the_connection_stays_open_as_the_version_and_the_options_say() {
    for (head, told) in [
        ("HTTP/1.1\r\nConnection: TE, close", Some("close")),
        ("HTTP/1.1\r\nConnection: Close\r\nConnection: keep-alive", Some("close")),
        ("HTTP/1.1\r\nConnection: TE, closed", None),
        ("HTTP/1.0\r\nConnection: keep-alive", Some("keep-alive")),
        ("HTTP/1.0\r\nConnection: TE,Keep-Alive", Some("keep-alive")),
        ("HTTP/1.0\r\nConnection: keep-alive, close", Some("close")),
        (
            "HTTP/1.0\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n\r\n0",
            Some("close"),
        ),
    ] {
        let (answer, is_last) =
            answered(&format!("POST / {head}"), |it| it.answer(200, JSON, b"{}"));
        assert_eq!(answer.lines().find_map(|it| it.strip_prefix("Connection: ")), told, "{head}");
        assert_eq!(is_last, told == Some("close"), "{head}");
    }
}

#[test]
fn a_client_of_http_1_0_gets_no_sign() {
    let request = b"POST / HTTP/1.0\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\nbody";
    let mut connection = client(request, usize::MAX);
    assert_eq!(read(&mut connection).unwrap().body, b"body");
    assert_eq!(connection.stream().output, b"");
}

#[test]
fn a_target_may_name_the_host() {
    for (target, host, path) in [
        ("http://gate:2379/version?x", "gate:2379", "/version"),
        ("HTTPS://[::1]:2379/v3/kv/put", "[::1]:2379", "/v3/kv/put"),
        ("http://gate?x=/version", "gate", ""),
        ("/a?b=http://gate/version", "other", "/a"),
        ("/http://gate/version", "other", "/http://gate/version"),
    ] {
        let request = format!("GET {target} HTTP/1.1\r\nHost: other\r\n\r\n");
        let head = first(request.as_bytes()).unwrap().head;
        assert_eq!((head.host.as_deref(), head.path.as_str()), (Some(host), path));
    }
}

#[test]
fn a_refusal_has_a_body_unless_its_own_request_is_head() {
    for (before, refused, has_body) in [("GET", "HEAD", false), ("HEAD", "GET", true)] {
        let stream =
            format!("{before} / HTTP/1.1\r\n\r\n{refused} / HTTP/1.1\r\nExpect: x\r\n\r\n");
        let mut connection = client(stream.as_bytes(), usize::MAX);
        read(&mut connection).unwrap();
        read(&mut connection).unwrap_err();
        connection.answer(400, JSON, b"{}").unwrap();
        assert_eq!(connection.stream().output.ends_with(b"{}"), has_body, "{refused}");
    }
}

#[test]
fn parts_are_chunks_unless_the_client_is_too_old() {
    let answer = |version: &str| {
        let (output, is_last) = answered(&format!("POST / {version}"), |it| {
            it.begin_parts().and_then(|()| it.part(b"0123456789")).and_then(|()| it.end_parts())
        });
        assert!(is_last);
        let (head, body) = output.split_once("\r\n\r\n").unwrap();
        // Patroni needs the socket, which Python's http.client gives up after this header.
        assert_eq!(head.contains("Connection: close"), version == "HTTP/1.0");
        body.to_owned()
    };
    assert_eq!(answer("HTTP/1.1"), "a\r\n0123456789\r\n0\r\n\r\n");
    assert_eq!(answer("HTTP/1.0"), "0123456789");
}

/// Streams that are mostly requests, with mistakes in between.
fn streams() -> impl Strategy<Value = Vec<u8>> {
    let parts = prop_oneof![
        4 => Just("POST /v3/kv/put HTTP/1.1\r\n".to_owned()),
        2 => (0..9_u8).prop_map(|length| format!("Content-Length: {length}\r\n")),
        2 => Just("Transfer-Encoding: chunked\r\n".to_owned()),
        2 => "[A-Za-z]{1,4}: [ -~]{0,5}\r\n",
        4 => Just("\r\n".to_owned()),
        2 => "[0-9a-f]{1,2}\r\n",
        2 => "[ -~\r\n]{0,9}",
    ];
    prop::collection::vec(parts, 0..12).prop_map(|parts| parts.concat().into_bytes())
}

#[test]
fn any_bytes_give_the_same_requests_however_they_are_cut() {
    let requests = |stream: &[u8], piece| {
        let mut connection = client(stream, piece);
        let mut requests = Vec::new();
        loop {
            match read(&mut connection) {
                Ok(request) => requests.push(format!("{request:?}")),
                Err(end) => return (requests, end.to_string()),
            }
        }
    };
    proptest!(repeatable(5_000), |(stream in streams(), piece in 1..9_usize)| {
        prop_assert_eq!(requests(&stream, piece), requests(&stream, usize::MAX));
    });
}
