//! Encodes a long reply that [lists stored elements](super::listing), such as that of `LRANGE`,
//! chunk by chunk, as the gate reads it.
//!
//! The reply shares its collection or strings with the store. They are copy-on-write, so later
//! writes are not visible. Concatenated, the chunks are identical to a response that is built all
//! at once.

use std::{mem, vec};

use bytes::{BufMut, Bytes, BytesMut};
use raft_state::kv::{Map, Value};

use super::listing::{Listing, ReplyItem, ReplySize};
use super::reply::ReplyShape;

/// A chunk is complete once it reaches this length or this number of items. Items are never split.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_ITEMS: usize = 4096;

/// The response to a read-only batch of commands.
#[derive(Debug)]
pub enum BatchReadResponse {
    Complete(Vec<u8>),
    Chunked(ChunkedReply),
}

/// A reply that has been measured but not yet encoded.
#[derive(Debug)]
pub(super) struct LongReply {
    pub(super) shape: ReplyShape,
    pub(super) size: ReplySize,
    pub(super) source: ItemSource,
    /// The memory that the batch has reserved for this reply and the replies before it.
    pub(super) owned_bytes: usize,
}

/// The remaining items of a reply.
#[derive(Debug)]
pub(super) enum ItemSource {
    Map(Value, Listing),
    Strings(vec::IntoIter<Option<Bytes>>),
    /// Buffers of items that are already encoded.
    Encoded(vec::IntoIter<Vec<u8>>),
}

/// The unsent part of the response to a batch whose last command has a long reply.
#[derive(Debug)]
pub struct ChunkedReply {
    /// The bytes before the first item. Empty once the first chunk has been written.
    head: Vec<u8>,
    source: ItemSource,
    /// The bytes after the last item.
    tail: Vec<u8>,
    remaining_bytes: usize,
    owned_bytes: usize,
}

impl ChunkedReply {
    /// `head` and `tail` are the bytes of the response before and after the reply.
    pub(super) fn new(mut head: Vec<u8>, reply: LongReply, tail: Vec<u8>) -> ChunkedReply {
        let LongReply { shape, size, source, owned_bytes } = reply;
        shape.write_header(size.count, &mut head);
        let remaining_bytes = head.len() + size.encoded_len + tail.len();
        ChunkedReply { head, source, tail, remaining_bytes, owned_bytes }
    }

    /// Appends the next chunk, and returns the number of items in it.
    pub fn write_next_chunk(&mut self, out: &mut BytesMut) -> usize {
        let start = out.len();
        let count = match &mut self.source {
            // The head and the tail are separate chunks: together with a long item they might not
            // fit into a frame.
            _ if !self.head.is_empty() => {
                out.put_slice(&mem::take(&mut self.head));
                0
            }
            _ if self.remaining_bytes == self.tail.len() => {
                out.put_slice(&mem::take(&mut self.tail));
                0
            }
            ItemSource::Map(value, listing) => {
                let map =
                    value.as_ref().as_map().expect("the value was a map when it was measured");
                write_chunk(listing.take_items(map), ReplyItem::write, out)
            }
            ItemSource::Strings(strings) => write_chunk(strings, write_string, out),
            ItemSource::Encoded(buffers) => {
                write_chunk(buffers, |buffer, out| out.put_slice(&buffer), out)
            }
        };
        self.remaining_bytes -= out.len() - start;
        count
    }

    /// Returns the total length of the remaining chunks.
    #[must_use]
    pub const fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }

    /// Returns the approximate memory usage, excluding data shared with the store.
    #[must_use]
    pub const fn owned_bytes(&self) -> usize {
        self.owned_bytes
    }

    /// Returns the number of bytes shared with the store. A collection counts in full, however
    /// little of it the reply contains.
    pub fn shared_bytes(&self) -> usize {
        match &self.source {
            ItemSource::Map(value, _) => {
                value.as_ref().as_map().map_or(0, Map::memory_usage) as usize
            }
            ItemSource::Strings(_) => self.remaining_bytes,
            ItemSource::Encoded(_) => 0,
        }
    }

    pub(super) fn into_bytes(mut self) -> Vec<u8> {
        let mut out = BytesMut::with_capacity(self.remaining_bytes);
        while self.remaining_bytes > 0 {
            self.write_next_chunk(&mut out);
        }
        out.into()
    }
}

fn write_string(string: Option<Bytes>, out: &mut BytesMut) {
    ReplyItem::bulk_or_null(string.as_deref()).write(out);
}

/// Appends items until the chunk is full, and returns their number. Consumes only the items that it
/// writes.
fn write_chunk<T>(
    mut items: impl Iterator<Item = T>,
    write: impl Fn(T, &mut BytesMut),
    out: &mut BytesMut,
) -> usize {
    let end = out.len() + CHUNK_BYTES;
    let mut count = 0;
    while out.len() < end
        && count < CHUNK_ITEMS
        && let Some(item) = items.next()
    {
        write(item, out);
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_encoded_between_head_and_tail() {
        // The string takes a tag, a four-byte length and one byte. The null takes only a tag.
        let size = ReplySize { count: 2, encoded_len: 7 };
        let source = ItemSource::Strings(vec![Some("a".into()), None].into_iter());
        let reply = LongReply { shape: ReplyShape::Array, size, source, owned_bytes: 0 };
        let chunks = ChunkedReply::new(b"head".into(), reply, b"tail".into());
        assert_eq!(chunks.into_bytes(), b"head*\x02\0\0\0$\x01\0\0\0a_tail");
    }
}
