//! Entry points for the fuzz targets: the gate's parsers, without any connection handling.

use bytes::Bytes;

pub use crate::etcd::fuzzing::{EtcdMessage, EtcdProtocol, parse_etcd_stream};
use crate::redis::resp::{MAX_ARGS, MAX_REQUEST_BYTES, Request, RequestReader};

/// The maximum number of arguments in a Redis request.
pub const MAX_REDIS_ARGS: usize = MAX_ARGS;

/// The maximum size of a Redis request.
pub const MAX_REDIS_REQUEST_BYTES: usize = MAX_REQUEST_BYTES;

/// A parsed request from a Redis client.
#[derive(PartialEq, Eq, Debug)]
pub enum RedisRequest {
    /// A command and its arguments.
    Command(Vec<Bytes>),
    /// A request that exceeds the limits.
    TooLarge,
    /// A protocol error, which closes the connection.
    Malformed(String),
}

/// The result of parsing a Redis client's byte stream.
#[derive(Default, Debug)]
pub struct ParsedRedisStream {
    /// The requests up to the first malformed one.
    pub requests: Vec<RedisRequest>,
    /// The peak memory that the connection retained between two reads.
    pub peak_memory_bytes: usize,
}

/// Parses a Redis client's byte stream, feeding it to the parser in chunks of `chunk_len` bytes.
pub fn parse_redis_stream(stream: &[u8], chunk_len: usize) -> ParsedRedisStream {
    let mut reader = RequestReader::default();
    let mut parsed = ParsedRedisStream::default();
    let mut scratch = vec![0; chunk_len];
    for mut chunk in stream.chunks(chunk_len) {
        reader.fill(&mut chunk, &mut scratch).expect("reading from a slice can't fail");
        while let Some(request) = reader.next_request() {
            match request {
                Request::Command(args) => parsed.requests.push(RedisRequest::Command(args)),
                Request::TooLarge => parsed.requests.push(RedisRequest::TooLarge),
                Request::Malformed(error) => {
                    parsed.requests.push(RedisRequest::Malformed(error.to_string()));
                    return parsed;
                }
            }
        }
        reader.compact();
        parsed.peak_memory_bytes = parsed.peak_memory_bytes.max(reader.memory_bytes());
    }
    parsed
}
