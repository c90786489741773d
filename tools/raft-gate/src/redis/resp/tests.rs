//! Tests of the request parser with complete, fragmented, malformed and oversized input.

use bytes::Bytes;
use proptest::prelude::*;

use super::request::{MAX_ARGS, MAX_REQUEST_BYTES, ProtocolError, Request, RequestReader};
use crate::seeded_proptest_config;

/// Gives the reader some bytes, and returns the requests that are then complete.
fn feed(reader: &mut RequestReader, mut bytes: &[u8]) -> Vec<Request> {
    let mut requests = Vec::new();
    let mut scratch = vec![0; bytes.len().min(1 << 16)];
    while !bytes.is_empty() {
        reader.fill(&mut bytes, &mut scratch).unwrap();
        requests.extend(std::iter::from_fn(|| reader.next_request()));
        reader.compact();
    }
    requests
}

fn parse_all(bytes: &[u8]) -> Vec<Request> {
    feed(&mut RequestReader::default(), bytes)
}

fn command(args: &[&str]) -> Request {
    Request::Command(args.iter().map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect())
}

#[test]
fn parses_array_and_inline_requests() {
    let bytes =
        b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n*1\n$4\nPING\r\n  set k \"a b\" \n*1\r\n$0\r\n\r\n";
    let expected = [
        command(&["GET", "k"]),
        command(&["PING"]),
        command(&["PING"]),
        command(&["set", "k", "a b"]),
    ];
    assert_eq!(parse_all(bytes), [&expected[..], &[command(&[""])]].concat());
}

#[test]
fn empty_requests_are_ignored() {
    assert_eq!(parse_all(b"\r\n\n  \n*0\r\n*-1\r\nPING\r\n"), [command(&["PING"])]);
    // This holds for any number of empty requests.
    let blank_lines = [&b"\n".repeat(1 << 20)[..], b"PING\n"].concat();
    assert_eq!(parse_all(&blank_lines), [command(&["PING"])]);
}

#[test]
fn parsing_is_independent_of_split_points() {
    let bytes =
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\na\r\nb\r\nGET 'k'\r\n*0\r\n*1\r\n$4\r\nPING\r\n";
    let expected = [command(&["SET", "k", "a\r\nb"]), command(&["GET", "k"]), command(&["PING"])];
    for first_cut in 0..bytes.len() {
        for second_cut in first_cut..bytes.len() {
            let mut reader = RequestReader::default();
            let chunks = [&bytes[..first_cut], &bytes[first_cut..second_cut], &bytes[second_cut..]];
            let requests = chunks.map(|chunk| feed(&mut reader, chunk)).concat();
            assert_eq!(requests, expected, "cut at {first_cut} and {second_cut}");
        }
    }
}

#[test]
fn protocol_error_stops_parsing() {
    let long_line = |prefix: &[u8]| [prefix, &b"1".repeat(1 << 16)].concat();
    for (bytes, expected) in [
        (b"*x\r\n".to_vec(), ProtocolError::InvalidArrayLength),
        (b"*\r\n".to_vec(), ProtocolError::InvalidArrayLength),
        (b"*2147483648\r\n".to_vec(), ProtocolError::InvalidArrayLength),
        (b"*1\r\n$x\r\n".to_vec(), ProtocolError::InvalidBulkLength),
        (b"*1\r\n$-1\r\n".to_vec(), ProtocolError::InvalidBulkLength),
        (b"*1\r\n$536870913\r\n".to_vec(), ProtocolError::InvalidBulkLength),
        (b"*1\r\nPING\r\n".to_vec(), ProtocolError::ExpectedBulk(b'P')),
        (b"*1\r\n\r\n".to_vec(), ProtocolError::ExpectedBulk(b' ')),
        (b"GET \"k\r\n".to_vec(), ProtocolError::UnbalancedQuotes),
        (b"POST / HTTP/1.1\r\n".to_vec(), ProtocolError::HttpRequest),
        (b"host: localhost\r\n".to_vec(), ProtocolError::HttpRequest),
        (long_line(b"GET "), ProtocolError::InlineTooLong),
        (long_line(b"*"), ProtocolError::ArrayHeaderTooLong),
        (long_line(b"*1\r\n$"), ProtocolError::BulkHeaderTooLong),
    ] {
        let mut reader = RequestReader::default();
        let requests = feed(&mut reader, &[b"PING\n", &bytes[..]].concat());
        let text = String::from_utf8_lossy(&bytes[..bytes.len().min(30)]).into_owned();
        assert_eq!(requests, [command(&["PING"]), Request::Malformed(expected)], "{text:?}");
    }
}

#[test]
fn oversized_request_is_discarded_as_it_arrives() {
    let chunk = [b'x'; 1 << 16];
    let mut reader = RequestReader::default();
    // The first argument alone is within the limit.
    let first_arg_len = MAX_REQUEST_BYTES - (1 << 16);
    assert_eq!(feed(&mut reader, format!("*4\r\n${first_arg_len}\r\n").as_bytes()), []);
    for _ in 0..first_arg_len / chunk.len() {
        assert_eq!(feed(&mut reader, &chunk), []);
    }
    assert!(reader.memory_bytes() >= first_arg_len);
    assert_eq!(feed(&mut reader, b"\r\n$536870912\r\n"), []);
    for _ in 0..(512 << 20) / chunk.len() {
        assert_eq!(feed(&mut reader, &chunk), []);
        assert_eq!(reader.memory_bytes(), 0);
    }
    let rest = feed(&mut reader, b"\r\n$1\r\na\r\n$0\r\n\r\n*1\r\n$4\r\nPING\r\n");
    assert_eq!(rest, [Request::TooLarge, command(&["PING"])]);
}

#[test]
fn argument_count_is_limited() {
    let request = |count: usize| {
        let args = b"$1\r\nk\r\n".repeat(count);
        [format!("*{count}\r\n").as_bytes(), &args, b"PING\r\n"].concat()
    };
    let [Request::Command(max_args), last] = &parse_all(&request(MAX_ARGS))[..] else {
        panic!("expected two requests")
    };
    assert_eq!((max_args.len(), last), (MAX_ARGS, &command(&["PING"])));
    assert_eq!(parse_all(&request(MAX_ARGS + 1)), [Request::TooLarge, command(&["PING"])]);
}

/// This test would take hours if the parser rescanned or recopied earlier input.
#[test]
fn parsing_cost_is_independent_of_fragmentation() {
    let value = b"v".repeat(MAX_REQUEST_BYTES - 100);
    let large_arg =
        [format!("*2\r\n$4\r\nECHO\r\n${}\r\n", value.len()).as_bytes(), &value, b"\r\n"].concat();
    let many_args =
        [format!("*{MAX_ARGS}\r\n").as_bytes(), &b"$1\r\nk\r\n".repeat(MAX_ARGS)].concat();
    for (bytes, arg_count) in [(large_arg, 2), (many_args, MAX_ARGS)] {
        let mut reader = RequestReader::default();
        let mut requests = Vec::new();
        for chunk in bytes.chunks(5) {
            requests.extend(feed(&mut reader, chunk));
        }
        let [Request::Command(args)] = &requests[..] else { panic!("expected one request") };
        assert_eq!(args.len(), arg_count);
        assert_eq!(reader.memory_bytes(), 0);
    }
}

#[test]
fn large_buffer_is_freed_when_few_bytes_remain() {
    let value = b"v".repeat(1 << 20);
    let request = [b"*1\r\n$1048576\r\n", &value[..], b"\r\n*"].concat();
    let mut reader = RequestReader::default();
    assert_eq!(feed(&mut reader, &request).len(), 1);
    assert_eq!(reader.buffered_len(), 1);
    assert!(
        reader.capacity() < 100,
        "capacity of {} bytes for one buffered byte",
        reader.capacity()
    );
}

/// Byte streams that consist mostly of valid requests, with malformed input in between.
fn arb_stream() -> impl Strategy<Value = Vec<u8>> {
    let parts = prop_oneof![
        8 => prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 0..4).prop_map(encode_array),
        4 => "[a-c '\"\\\\]{0,9}\r?\n".prop_map(String::into_bytes),
        2 => r"[*$]-?[0-9]{1,9}\r?\n".prop_map(String::into_bytes),
        1 => prop::collection::vec(any::<u8>(), 0..9),
    ];
    prop::collection::vec(parts, 0..9).prop_map(|parts| parts.concat())
}

fn encode_array(args: Vec<Vec<u8>>) -> Vec<u8> {
    let args =
        args.iter().map(|arg| [format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    let args: Vec<Vec<u8>> = args.collect();
    [format!("*{}\r\n", args.len()).into_bytes(), args.concat()].concat()
}

#[test]
fn arbitrary_input_parses_identically_for_any_fragmentation() {
    let chunk_lengths = prop::collection::vec(1..9_usize, 1..9);
    proptest!(seeded_proptest_config(2_000), |(bytes in arb_stream(), lengths in chunk_lengths)| {
        let mut reader = RequestReader::default();
        let (mut requests, mut rest) = (Vec::new(), &bytes[..]);
        for length in lengths.iter().cycle() {
            let (chunk, tail) = rest.split_at(rest.len().min(*length));
            requests.extend(feed(&mut reader, chunk));
            // Memory usage depends on the bytes received, never on a declared length.
            prop_assert!(reader.capacity() <= 64 + 4 * bytes.len());
            // After a malformed request, the gate closes the connection.
            if tail.is_empty() || matches!(requests.last(), Some(Request::Malformed(_))) {
                break;
            }
            rest = tail;
        }
        let mut expected = parse_all(&bytes);
        let is_malformed = |request: &Request| matches!(request, Request::Malformed(_));
        if let Some(end) = expected.iter().position(is_malformed) {
            expected.truncate(end + 1);
        }
        prop_assert_eq!(requests, expected);
    });
}
