//! Bytes that come at the end and are taken from the beginning.

use std::ops::{Deref, DerefMut};

use bytes::{Buf, BytesMut};

/// Bytes that come at the end and are taken from the beginning. [`BytesMut`] keeps the memory of those
/// that were taken for as long as there are others; this frees it.
#[derive(Debug, Default)]
pub(crate) struct ByteQueue {
    bytes: BytesMut,
    /// How many bytes were taken whose memory may still be kept.
    consumed: usize,
}

impl ByteQueue {
    /// Adds bytes at the end.
    pub(crate) fn append(&mut self, data: &[u8]) {
        if self.bytes.capacity() - self.len() < data.len() {
            // While parts that were taken are in use, `BytesMut` would copy everything for each addition.
            let mut bytes = BytesMut::with_capacity(self.len() / 4 * 5 + data.len());
            bytes.extend_from_slice(&self.bytes);
            *self = ByteQueue { bytes, consumed: 0 };
        }
        self.bytes.extend_from_slice(data);
    }

    /// About how much memory it takes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.consumed + self.bytes.capacity()
    }

    /// Drops the first bytes.
    pub(crate) fn consume(&mut self, count: usize) {
        self.bytes.advance(count);
        self.consumed += count;
    }

    /// Takes out the first bytes.
    pub(crate) fn take_front(&mut self, count: usize) -> BytesMut {
        self.consumed += count;
        self.bytes.split_to(count)
    }

    /// Frees the memory of the bytes that were taken, unless there are fewer of them than would have to
    /// be copied. So all calls together copy no more than what has passed through.
    pub(crate) fn compact(&mut self) {
        if self.consumed >= self.len() {
            self.bytes = BytesMut::from(&self.bytes[..]);
            self.consumed = 0;
        }
    }
}

impl Deref for ByteQueue {
    type Target = BytesMut;

    fn deref(&self) -> &BytesMut {
        &self.bytes
    }
}

impl DerefMut for ByteQueue {
    fn deref_mut(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }
}
