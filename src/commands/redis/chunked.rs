//! Encodes a long [listing](super::listing) part by part, while the gate reads it.
//!
//! It shares its collection or its strings with the store. They are copy-on-write, so later writes don't show. The
//! parts together are the same bytes as an answer that is built whole.

use std::{mem, vec};

use bytes::{BufMut, Bytes, BytesMut};
use raft_state::kv::{Map, Value};

use super::listing::{Listing, ReplyItem, ReplySize};
use super::reply::ReplyShape;

/// A part ends with the item that takes it to this length, or to this count.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_ITEMS: usize = 4096;

/// The answer to a batch that changes nothing.
#[derive(Debug)]
pub enum BatchReadResponse {
    Complete(Vec<u8>),
    Chunked(ChunkedReply),
}

/// A reply that is measured, and not encoded yet.
#[derive(Debug)]
pub(super) struct LongReply {
    pub(super) shape: ReplyShape,
    pub(super) size: ReplySize,
    pub(super) source: ItemSource,
    /// What the batch has reserved for this reply and those before it.
    pub(super) owned_bytes: usize,
}

/// The items that are left of a reply.
#[derive(Debug)]
pub(super) enum ItemSource {
    Map(Value, Listing),
    Strings(vec::IntoIter<Option<Bytes>>),
    /// Chunks of items that are encoded already.
    Encoded(vec::IntoIter<Vec<u8>>),
}

/// What is left of an answer whose last outcome is a long reply.
#[derive(Debug)]
pub struct ChunkedReply {
    /// What precedes the first item. It is empty after the first part.
    head: Vec<u8>,
    source: ItemSource,
    tail: Vec<u8>,
    remaining_bytes: usize,
    owned_bytes: usize,
}

impl ChunkedReply {
    /// `head` is the answer up to the reply, and `tail` follows the reply.
    pub(super) fn new(mut head: Vec<u8>, reply: LongReply, tail: Vec<u8>) -> ChunkedReply {
        let LongReply { shape, size, source, owned_bytes } = reply;
        shape.write_header(size.count, &mut head);
        let remaining_bytes = head.len() + size.encoded_len + tail.len();
        ChunkedReply { head, source, tail, remaining_bytes, owned_bytes }
    }

    /// Appends the next part, and returns the number of its items.
    pub fn write_next_chunk(&mut self, out: &mut BytesMut) -> usize {
        let start = out.len();
        let count = match &mut self.source {
            // Head and tail are parts of their own: together with a long item they might not fit into a frame.
            _ if !self.head.is_empty() => {
                out.put_slice(&mem::take(&mut self.head));
                0
            }
            _ if self.remaining_bytes == self.tail.len() => {
                out.put_slice(&mem::take(&mut self.tail));
                0
            }
            ItemSource::Map(value, listing) => {
                let map = value.as_ref().as_map().expect("it was measured as a map");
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

    /// The length of the parts that are still to come.
    #[must_use]
    pub const fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }

    /// About how much memory it takes, without what it shares with the store.
    #[must_use]
    pub const fn owned_bytes(&self) -> usize {
        self.owned_bytes
    }

    /// How much it shares with the store. That is the whole collection, however little of it the reply has.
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

/// Appends items until the part is full, and returns their number. It takes no item that it doesn't write.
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
        let size = ReplySize { count: 2, encoded_len: 7 };
        let source = ItemSource::Strings(vec![Some("a".into()), None].into_iter());
        let reply = LongReply { shape: ReplyShape::Array, size, source, owned_bytes: 0 };
        let chunks = ChunkedReply::new(b"head".into(), reply, b"tail".into());
        assert_eq!(chunks.into_bytes(), b"head*\x02\0\0\0$\x01\0\0\0a_tail");
    }
}
