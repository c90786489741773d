//! Bytes that come at the end and are taken from the beginning.

use std::ops::{Deref, DerefMut};

use bytes::{Buf, BytesMut};

/// Bytes that come at the end and are taken from the beginning. [`BytesMut`] keeps the memory of those
/// that were taken for as long as there are others; this frees it.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    bytes: BytesMut,
    /// How many bytes were taken whose memory may still be kept.
    taken: usize,
}

impl Buffer {
    /// Adds bytes at the end.
    pub(crate) fn append(&mut self, more: &[u8]) {
        if self.bytes.capacity() - self.len() < more.len() {
            // While parts that were taken are in use, `BytesMut` would copy everything for each addition.
            let mut bytes = BytesMut::with_capacity(self.len() / 4 * 5 + more.len());
            bytes.extend_from_slice(&self.bytes);
            *self = Buffer { bytes, taken: 0 };
        }
        self.bytes.extend_from_slice(more);
    }

    /// About how much memory it takes.
    pub(crate) fn held_bytes(&self) -> usize {
        self.taken + self.bytes.capacity()
    }

    /// Drops the first bytes.
    pub(crate) fn skip(&mut self, count: usize) {
        self.bytes.advance(count);
        self.taken += count;
    }

    /// Takes out the first bytes.
    pub(crate) fn take(&mut self, count: usize) -> BytesMut {
        self.taken += count;
        self.bytes.split_to(count)
    }

    /// Frees the memory of the bytes that were taken, unless there are fewer of them than would have to
    /// be copied. So all calls together copy no more than what has passed through.
    pub(crate) fn release(&mut self) {
        if self.taken >= self.len() {
            self.bytes = BytesMut::from(&self.bytes[..]);
            self.taken = 0;
        }
    }
}

impl Deref for Buffer {
    type Target = BytesMut;

    fn deref(&self) -> &BytesMut {
        &self.bytes
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }
}
