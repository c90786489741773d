//! The protocol of Redis: requests that clients send, and replies in versions 2 and 3.

mod buffer;
mod inline;
mod number;
mod reply;
mod request;
#[cfg(test)]
mod tests;

pub(crate) use buffer::Buffer;
pub(crate) use number::digits;
pub(crate) use reply::{Reply, Version, encode_bulk};
pub(crate) use request::{Filled, MAX_REQUEST_BYTES, MAX_WORDS, Reader, Request};
