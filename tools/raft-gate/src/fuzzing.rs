//! What the fuzz targets call: the parsers of the gate, without their connections.

use bytes::Bytes;

pub use crate::etcd::fuzzing::{EtcdMessage, EtcdProtocol, parse_etcd_stream};
use crate::redis::resp::{MAX_ARGS, MAX_REQUEST_BYTES, Request, RequestReader};

/// The most words of a request of a Redis client.
pub const MAX_REDIS_ARGS: usize = MAX_ARGS;

/// The most bytes of a request of a Redis client.
pub const MAX_REDIS_REQUEST_BYTES: usize = MAX_REQUEST_BYTES;

/// What a Redis client has sent.
#[derive(PartialEq, Eq, Debug)]
pub enum RedisRequest {
    /// A command and its arguments.
    Command(Vec<Bytes>),
    /// A request beyond the limits.
    TooLarge,
    /// Why the connection ends.
    Malformed(String),
}

/// What the gate has made of the stream of a Redis client.
#[derive(Default, Debug)]
pub struct ParsedRedisStream {
    /// The requests up to the first malformed one.
    pub requests: Vec<RedisRequest>,
    /// The most memory that the connection has kept between two reads.
    pub peak_memory_bytes: usize,
}

/// Reads the stream of a Redis client, which arrives in pieces of this length.
pub fn parse_redis_stream(stream: &[u8], chunk_len: usize) -> ParsedRedisStream {
    let mut reader = RequestReader::default();
    let mut parsed = ParsedRedisStream::default();
    let mut scratch = vec![0; chunk_len];
    for mut chunk in stream.chunks(chunk_len) {
        reader.fill(&mut chunk, &mut scratch).expect("bytes in memory can be read");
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
