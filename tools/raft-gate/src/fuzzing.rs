//! What the fuzz targets call: the parsers of the gate, without their connections.

use bytes::Bytes;

pub use crate::etcd::fuzzing::{EtcdMessage, EtcdProtocol, read_etcd};
use crate::redis::resp::{MAX_REQUEST_BYTES, MAX_WORDS, Reader, Request};

/// The most words of a request of a Redis client.
pub const MAX_REDIS_WORDS: usize = MAX_WORDS;

/// The most bytes of a request of a Redis client.
pub const MAX_REDIS_BYTES: usize = MAX_REQUEST_BYTES;

/// What a Redis client has sent.
#[derive(PartialEq, Eq, Debug)]
pub enum RedisRequest {
    /// A command and its arguments.
    Words(Vec<Bytes>),
    /// A request beyond the limits.
    TooLarge,
    /// Why the connection ends.
    Malformed(String),
}

/// What the gate has made of the stream of a Redis client.
#[derive(Default, Debug)]
pub struct RedisStream {
    /// The requests up to the first malformed one.
    pub requests: Vec<RedisRequest>,
    /// The most memory that the connection has kept between two reads.
    pub most_held_bytes: usize,
}

/// Reads the stream of a Redis client, which arrives in pieces of this length.
pub fn read_redis(stream: &[u8], piece_bytes: usize) -> RedisStream {
    let mut reader = Reader::default();
    let mut read = RedisStream::default();
    let mut scratch = vec![0; piece_bytes];
    for mut piece in stream.chunks(piece_bytes) {
        reader.fill(&mut piece, &mut scratch).expect("bytes in memory can be read");
        while let Some(request) = reader.next() {
            match request {
                Request::Words(words) => read.requests.push(RedisRequest::Words(words)),
                Request::TooLarge => read.requests.push(RedisRequest::TooLarge),
                Request::Malformed(error) => {
                    read.requests.push(RedisRequest::Malformed(error.to_string()));
                    return read;
                }
            }
        }
        reader.release();
        read.most_held_bytes = read.most_held_bytes.max(reader.held_bytes());
    }
    read
}
