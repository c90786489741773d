//! Fuzzes the parser for Redis (RESP) requests in the gate.

use bytes::Bytes;
use raft_gate::fuzzing::{
    MAX_REDIS_ARGS, MAX_REDIS_REQUEST_BYTES, RedisRequest, parse_redis_stream,
};

use super::assert_printable;

/// Parses a request stream as the gate does.
///
/// Input layout: the size of the chunks in which the stream arrives (1 byte), and the stream.
pub fn redis_requests(input: &[u8]) {
    let [chunk_size, stream @ ..] = input else { return };
    let requests = parse(stream, stream.len().max(1));
    assert_eq!(
        requests,
        parse(stream, 1 + usize::from(*chunk_size)),
        "the result depends on chunk boundaries"
    );
    for request in &requests {
        match request {
            RedisRequest::Command(args) => {
                assert!(!args.is_empty() && args.len() <= MAX_REDIS_ARGS);
                let array = encode_array(args);
                assert_eq!(parse(&array, array.len()), std::slice::from_ref(request));
            }
            RedisRequest::TooLarge => {
                assert!(stream.len() > MAX_REDIS_ARGS.min(MAX_REDIS_REQUEST_BYTES))
            }
            RedisRequest::Malformed(error) => assert_printable(error),
        }
    }
}

fn parse(stream: &[u8], chunk_size: usize) -> Vec<RedisRequest> {
    let parsed = parse_redis_stream(stream, chunk_size);
    // Each argument takes at least five bytes of input, and storing its position takes 16.
    assert!(
        parsed.peak_memory_bytes <= 5 * stream.len(),
        "a declared length must not allocate memory without data"
    );
    parsed.requests
}

fn encode_array(args: &[Bytes]) -> Vec<u8> {
    let mut array = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        array.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        array.extend_from_slice(arg);
        array.extend_from_slice(b"\r\n");
    }
    array
}
