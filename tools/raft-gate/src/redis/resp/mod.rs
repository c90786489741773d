//! Parses client requests in RESP, the Redis protocol.

mod buffer;
mod inline;
mod peek;
mod request;
#[cfg(test)]
mod tests;

pub(crate) use buffer::ByteQueue;
pub(crate) use peek::peek_request;
pub(crate) use request::{MAX_ARGS, MAX_REQUEST_BYTES, ReadStatus, Request, RequestReader};
