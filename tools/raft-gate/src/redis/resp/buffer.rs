//! A FIFO byte buffer for the input and output of a connection.

use std::ops::{Deref, DerefMut};

use bytes::{Buf, BytesMut};

/// A FIFO byte buffer. [`BytesMut`] retains the memory of consumed bytes as long as any bytes
/// remain; this wrapper can free it.
#[derive(Debug, Default)]
pub(crate) struct ByteQueue {
    bytes: BytesMut,
    /// The number of consumed bytes whose memory may still be retained.
    consumed_bytes: usize,
}

impl ByteQueue {
    /// Adds bytes at the end.
    pub(crate) fn append(&mut self, data: &[u8]) {
        if self.bytes.capacity() - self.len() < data.len() {
            // While split-off parts are in use, `BytesMut` would copy everything on each append.
            let mut bytes = BytesMut::with_capacity(self.len() / 4 * 5 + data.len());
            bytes.extend_from_slice(&self.bytes);
            *self = ByteQueue { bytes, consumed_bytes: 0 };
        }
        self.bytes.extend_from_slice(data);
    }

    /// The buffer's approximate memory usage.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.consumed_bytes + self.bytes.capacity()
    }

    /// Discards the first `count` bytes.
    pub(crate) fn consume(&mut self, count: usize) {
        self.bytes.advance(count);
        self.consumed_bytes += count;
    }

    /// Removes and returns the first `count` bytes.
    pub(crate) fn take_front(&mut self, count: usize) -> BytesMut {
        self.consumed_bytes += count;
        self.bytes.split_to(count)
    }

    /// Frees the memory of the consumed bytes, unless that would copy more bytes than it frees. So
    /// the total amount copied never exceeds the amount that has passed through the buffer.
    pub(crate) fn compact(&mut self) {
        if self.consumed_bytes >= self.len() {
            self.bytes = BytesMut::from(&self.bytes[..]);
            self.consumed_bytes = 0;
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
