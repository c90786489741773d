//! Requests of Redis clients. `raft-gate` is a program without a library, so the files of its parser
//! are modules here too.

use super::assert_printable;
use request::{MAX_REQUEST_BYTES, MAX_WORDS, Reader, Request};

#[path = "../../../tools/raft-gate/src/redis/resp/buffer.rs"]
mod buffer;
#[path = "../../../tools/raft-gate/src/redis/resp/inline.rs"]
mod inline;
#[allow(dead_code, reason = "the gate needs more of it")]
#[path = "../../../tools/raft-gate/src/redis/resp/request.rs"]
mod request;

/// Reads a stream as the gate does.
///
/// The input: into how long pieces the stream is cut (1 byte), and the stream.
pub fn redis_requests(input: &[u8]) {
    let [length, stream @ ..] = input else { return };
    let requests = read(stream, stream.len().max(1));
    assert_eq!(requests, read(stream, 1 + usize::from(*length)), "it depends on how it is cut");
    for request in &requests {
        match request {
            Request::Words(words) => {
                assert!(!words.is_empty() && words.len() <= MAX_WORDS);
                let mut array = format!("*{}\r\n", words.len()).into_bytes();
                for word in words {
                    array.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
                    array.extend_from_slice(word);
                    array.extend_from_slice(b"\r\n");
                }
                assert_eq!(read(&array, array.len()), std::slice::from_ref(request));
            }
            Request::TooLarge => assert!(stream.len() > MAX_WORDS.min(MAX_REQUEST_BYTES)),
            Request::Malformed(error) => assert_printable(&error.to_string()),
        }
    }
}

/// All requests up to the first mistake, which ends a connection.
fn read(stream: &[u8], length: usize) -> Vec<Request> {
    let mut reader = Reader::default();
    let mut requests = Vec::new();
    let mut scratch = vec![0; length];
    for mut piece in stream.chunks(length) {
        reader.fill(&mut piece, &mut scratch).expect("bytes in memory can be read");
        while let Some(request) = reader.next() {
            let is_end = matches!(request, Request::Malformed(_));
            requests.push(request);
            if is_end {
                return requests;
            }
        }
        reader.release();
        // Each argument takes at least five bytes, and its place 16.
        assert!(reader.held_bytes() <= 5 * stream.len(), "lengths alone must not take memory");
    }
    requests
}
