//! Requests of Redis clients.

use bytes::Bytes;
use raft_gate::fuzzing::{MAX_REDIS_BYTES, MAX_REDIS_WORDS, RedisRequest, read_redis};

use super::assert_printable;

/// Reads a stream as the gate does.
///
/// The input: into how long pieces the stream is cut (1 byte), and the stream.
pub fn redis_requests(input: &[u8]) {
    let [length, stream @ ..] = input else { return };
    let requests = read(stream, stream.len().max(1));
    assert_eq!(requests, read(stream, 1 + usize::from(*length)), "it depends on how it is cut");
    for request in &requests {
        match request {
            RedisRequest::Words(words) => {
                assert!(!words.is_empty() && words.len() <= MAX_REDIS_WORDS);
                let array = as_array(words);
                assert_eq!(read(&array, array.len()), std::slice::from_ref(request));
            }
            RedisRequest::TooLarge => assert!(stream.len() > MAX_REDIS_WORDS.min(MAX_REDIS_BYTES)),
            RedisRequest::Malformed(error) => assert_printable(error),
        }
    }
}

fn read(stream: &[u8], piece_bytes: usize) -> Vec<RedisRequest> {
    let read = read_redis(stream, piece_bytes);
    // Each argument takes at least five bytes, and its place 16.
    assert!(read.most_held_bytes <= 5 * stream.len(), "lengths alone must not take memory");
    read.requests
}

fn as_array(words: &[Bytes]) -> Vec<u8> {
    let mut array = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        array.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        array.extend_from_slice(word);
        array.extend_from_slice(b"\r\n");
    }
    array
}
