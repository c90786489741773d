//! Requests as they arrive: whole, in pieces, wrong, or far too large.

use bytes::Bytes;
use proptest::prelude::*;

use super::request::{MAX_REQUEST_BYTES, MAX_WORDS, ProtocolError, Reader, Request};
use crate::repeatable;

/// Gives the reader some bytes, and returns the requests that are then complete.
fn read(reader: &mut Reader, mut bytes: &[u8]) -> Vec<Request> {
    let mut requests = Vec::new();
    let mut scratch = vec![0; bytes.len().min(1 << 16)];
    while !bytes.is_empty() {
        reader.fill(&mut bytes, &mut scratch).unwrap();
        requests.extend(std::iter::from_fn(|| reader.next()));
        reader.release();
    }
    requests
}

fn all(bytes: &[u8]) -> Vec<Request> {
    read(&mut Reader::default(), bytes)
}

fn words(words: &[&str]) -> Request {
    Request::Words(words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
}

#[test]
fn requests_are_arrays_or_lines() {
    let bytes =
        b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n*1\n$4\nPING\r\n  set k \"a b\" \n*1\r\n$0\r\n\r\n";
    let expected =
        [words(&["GET", "k"]), words(&["PING"]), words(&["PING"]), words(&["set", "k", "a b"])];
    assert_eq!(all(bytes), [&expected[..], &[words(&[""])]].concat());
}

#[test]
fn requests_without_words_are_ignored() {
    assert_eq!(all(b"\r\n\n  \n*0\r\n*-1\r\nPING\r\n"), [words(&["PING"])]);
    // However many there are.
    let many = [&b"\n".repeat(1 << 20)[..], b"PING\n"].concat();
    assert_eq!(all(&many), [words(&["PING"])]);
}

#[test]
fn a_request_is_the_same_wherever_it_is_cut() {
    let bytes =
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\na\r\nb\r\nGET 'k'\r\n*0\r\n*1\r\n$4\r\nPING\r\n";
    let expected = [words(&["SET", "k", "a\r\nb"]), words(&["GET", "k"]), words(&["PING"])];
    for first in 0..bytes.len() {
        for second in first..bytes.len() {
            let mut reader = Reader::default();
            let pieces = [&bytes[..first], &bytes[first..second], &bytes[second..]];
            let requests = pieces.map(|piece| read(&mut reader, piece)).concat();
            assert_eq!(requests, expected, "cut at {first} and {second}");
        }
    }
}

#[test]
fn nothing_is_read_after_a_mistake() {
    let long = |first: &[u8]| [first, &b"1".repeat(1 << 16)].concat();
    for (bytes, expected) in [
        (b"*x\r\n".to_vec(), ProtocolError::Count),
        (b"*\r\n".to_vec(), ProtocolError::Count),
        (b"*2147483648\r\n".to_vec(), ProtocolError::Count),
        (b"*1\r\n$x\r\n".to_vec(), ProtocolError::Length),
        (b"*1\r\n$-1\r\n".to_vec(), ProtocolError::Length),
        (b"*1\r\n$536870913\r\n".to_vec(), ProtocolError::Length),
        (b"*1\r\nPING\r\n".to_vec(), ProtocolError::NoArgument(b'P')),
        (b"*1\r\n\r\n".to_vec(), ProtocolError::NoArgument(b' ')),
        (b"GET \"k\r\n".to_vec(), ProtocolError::Quotes),
        (b"POST / HTTP/1.1\r\n".to_vec(), ProtocolError::Http),
        (b"host: localhost\r\n".to_vec(), ProtocolError::Http),
        (long(b"GET "), ProtocolError::LongLine),
        (long(b"*"), ProtocolError::LongCount),
        (long(b"*1\r\n$"), ProtocolError::LongLength),
    ] {
        let mut reader = Reader::default();
        let requests = read(&mut reader, &[b"PING\n", &bytes[..]].concat());
        let text = String::from_utf8_lossy(&bytes[..bytes.len().min(30)]).into_owned();
        assert_eq!(requests, [words(&["PING"]), Request::Malformed(expected)], "{text:?}");
    }
}

#[test]
fn what_is_too_large_is_dropped_while_it_arrives() {
    let piece = [b'x'; 1 << 16];
    let mut reader = Reader::default();
    // The first argument would be kept by itself.
    let kept = MAX_REQUEST_BYTES - (1 << 16);
    assert_eq!(read(&mut reader, format!("*4\r\n${kept}\r\n").as_bytes()), []);
    for _ in 0..kept / piece.len() {
        assert_eq!(read(&mut reader, &piece), []);
    }
    assert!(reader.held_bytes() >= kept);
    assert_eq!(read(&mut reader, b"\r\n$536870912\r\n"), []);
    for _ in 0..(512 << 20) / piece.len() {
        assert_eq!(read(&mut reader, &piece), []);
        assert_eq!(reader.held_bytes(), 0);
    }
    let rest = read(&mut reader, b"\r\n$1\r\na\r\n$0\r\n\r\n*1\r\n$4\r\nPING\r\n");
    assert_eq!(rest, [Request::TooLarge, words(&["PING"])]);
}

#[test]
fn a_request_has_so_many_words_and_no_more() {
    let request = |count: usize| {
        let words = b"$1\r\nk\r\n".repeat(count);
        [format!("*{count}\r\n").as_bytes(), &words, b"PING\r\n"].concat()
    };
    let [Request::Words(most), last] = &all(&request(MAX_WORDS))[..] else {
        panic!("two requests")
    };
    assert_eq!((most.len(), last), (MAX_WORDS, &words(&["PING"])));
    assert_eq!(all(&request(MAX_WORDS + 1)), [Request::TooLarge, words(&["PING"])]);
}

/// Searching or copying again what has arrived before would take hours.
#[test]
fn the_cost_of_a_request_does_not_depend_on_its_pieces() {
    let value = b"v".repeat(MAX_REQUEST_BYTES - 100);
    let long =
        [format!("*2\r\n$4\r\nECHO\r\n${}\r\n", value.len()).as_bytes(), &value, b"\r\n"].concat();
    let many = [format!("*{MAX_WORDS}\r\n").as_bytes(), &b"$1\r\nk\r\n".repeat(MAX_WORDS)].concat();
    for (bytes, count) in [(long, 2), (many, MAX_WORDS)] {
        let mut reader = Reader::default();
        let mut requests = Vec::new();
        for piece in bytes.chunks(5) {
            requests.extend(read(&mut reader, piece));
        }
        let [Request::Words(words)] = &requests[..] else { panic!("one request") };
        assert_eq!(words.len(), count);
        assert_eq!(reader.held_bytes(), 0);
    }
}

#[test]
fn the_rest_of_a_large_buffer_is_not_kept_for_a_few_bytes() {
    let value = b"v".repeat(1 << 20);
    let request = [b"*1\r\n$1048576\r\n", &value[..], b"\r\n*"].concat();
    let mut reader = Reader::default();
    assert_eq!(read(&mut reader, &request).len(), 1);
    assert_eq!(reader.buffered(), 1);
    assert!(reader.capacity() < 100, "{} bytes for one", reader.capacity());
}

/// Streams that are mostly requests, with mistakes in between.
fn streams() -> impl Strategy<Value = Vec<u8>> {
    let parts = prop_oneof![
        8 => prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 0..4).prop_map(array),
        4 => "[a-c '\"\\\\]{0,9}\r?\n".prop_map(String::into_bytes),
        2 => r"[*$]-?[0-9]{1,9}\r?\n".prop_map(String::into_bytes),
        1 => prop::collection::vec(any::<u8>(), 0..9),
    ];
    prop::collection::vec(parts, 0..9).prop_map(|parts| parts.concat())
}

fn array(words: Vec<Vec<u8>>) -> Vec<u8> {
    let words = words
        .iter()
        .map(|word| [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    let words: Vec<Vec<u8>> = words.collect();
    [format!("*{}\r\n", words.len()).into_bytes(), words.concat()].concat()
}

#[test]
fn any_bytes_give_the_same_requests_however_they_are_cut() {
    let pieces = prop::collection::vec(1..9_usize, 1..9);
    proptest!(repeatable(2_000), |(bytes in streams(), lengths in pieces)| {
        let mut reader = Reader::default();
        let (mut requests, mut rest) = (Vec::new(), &bytes[..]);
        for length in lengths.iter().cycle() {
            let (piece, after) = rest.split_at(rest.len().min(*length));
            requests.extend(read(&mut reader, piece));
            // What is kept is what has arrived, and never what a length announces.
            prop_assert!(reader.capacity() <= 64 + 4 * bytes.len());
            // The gate ends the connection.
            if after.is_empty() || matches!(requests.last(), Some(Request::Malformed(_))) {
                break;
            }
            rest = after;
        }
        let mut expected = all(&bytes);
        let is_end = |request: &Request| matches!(request, Request::Malformed(_));
        if let Some(end) = expected.iter().position(is_end) {
            expected.truncate(end + 1);
        }
        prop_assert_eq!(requests, expected);
    });
}
