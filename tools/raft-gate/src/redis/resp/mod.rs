//! The protocol of Redis: requests that clients send.

mod buffer;
mod inline;
mod request;
#[cfg(test)]
mod tests;

pub(crate) use buffer::Buffer;
pub(crate) use request::{Filled, MAX_REQUEST_BYTES, MAX_WORDS, Reader, Request};
