//! Encodes a long [listing](super::listing) part by part, while the gate reads it.
//!
//! It shares its collection or its strings with the store. They are copy-on-write, so later writes don't show. The
//! parts together are the same bytes as an answer that is built whole.

use std::{mem, vec};

use bytes::{BufMut, Bytes, BytesMut};
use raft_state::kv::{Map, Value};

use super::listing::{Extent, Item, Listing};
use super::reply::Shape;

/// A part ends with the item that takes it to this length, or to this count.
pub(super) const PART_BYTES: usize = 256 << 10;
const PART_ITEMS: usize = 4096;

/// The answer to a batch that changes nothing.
#[derive(Debug)]
pub enum ReadAnswer {
    Whole(Vec<u8>),
    InParts(ReplyParts),
}

/// A reply that is measured, and not encoded yet.
#[derive(Debug)]
pub(super) struct LongReply {
    pub(super) shape: Shape,
    pub(super) extent: Extent,
    pub(super) source: Source,
    /// What the batch has reserved for this reply and those before it.
    pub(super) own_bytes: usize,
}

/// The items that are left of a reply.
#[derive(Debug)]
pub(super) enum Source {
    Map(Value, Listing),
    Strings(vec::IntoIter<Option<Bytes>>),
    /// Chunks of items that are encoded already.
    Encoded(vec::IntoIter<Vec<u8>>),
}

/// What is left of an answer whose last outcome is a long reply.
#[derive(Debug)]
pub struct ReplyParts {
    /// What precedes the first item. It is empty after the first part.
    head: Vec<u8>,
    source: Source,
    tail: Vec<u8>,
    left_bytes: usize,
    own_bytes: usize,
}

impl ReplyParts {
    /// `head` is the answer up to the reply, and `tail` follows the reply.
    pub(super) fn new(mut head: Vec<u8>, reply: LongReply, tail: Vec<u8>) -> ReplyParts {
        let LongReply { shape, extent, source, own_bytes } = reply;
        shape.write_head(extent.count, &mut head);
        let left_bytes = head.len() + extent.written_bytes + tail.len();
        ReplyParts { head, source, tail, left_bytes, own_bytes }
    }

    /// Appends the next part, and returns the number of its items.
    pub fn put_next(&mut self, out: &mut BytesMut) -> usize {
        let start = out.len();
        let count = match &mut self.source {
            // Head and tail are parts of their own: together with a long item they might not fit into a frame.
            _ if !self.head.is_empty() => {
                out.put_slice(&mem::take(&mut self.head));
                0
            }
            _ if self.left_bytes == self.tail.len() => {
                out.put_slice(&mem::take(&mut self.tail));
                0
            }
            Source::Map(value, listing) => {
                let map = value.as_ref().map().expect("it was measured as a map");
                put_part(listing.take_items(map), Item::write, out)
            }
            Source::Strings(strings) => put_part(strings, write_string, out),
            Source::Encoded(chunks) => put_part(chunks, |chunk, out| out.put_slice(&chunk), out),
        };
        self.left_bytes -= out.len() - start;
        count
    }

    /// The length of the parts that are still to come.
    #[must_use]
    pub const fn left_bytes(&self) -> usize {
        self.left_bytes
    }

    /// About how much memory it takes, without what it shares with the store.
    #[must_use]
    pub const fn own_bytes(&self) -> usize {
        self.own_bytes
    }

    /// How much it shares with the store. That is the whole collection, however little of it the reply has.
    pub fn shared_bytes(&self) -> usize {
        match &self.source {
            Source::Map(value, _) => value.as_ref().map().map_or(0, Map::bytes) as usize,
            Source::Strings(_) => self.left_bytes,
            Source::Encoded(_) => 0,
        }
    }

    pub(super) fn join(mut self) -> Vec<u8> {
        let mut whole = BytesMut::with_capacity(self.left_bytes);
        while self.left_bytes > 0 {
            self.put_next(&mut whole);
        }
        whole.into()
    }
}

fn write_string(string: Option<Bytes>, out: &mut BytesMut) {
    Item::bulk_or_null(string.as_deref()).write(out);
}

/// Appends items until the part is full, and returns their number. It takes no item that it doesn't write.
fn put_part<T>(
    mut items: impl Iterator<Item = T>,
    write: impl Fn(T, &mut BytesMut),
    out: &mut BytesMut,
) -> usize {
    let end = out.len() + PART_BYTES;
    let mut count = 0;
    while out.len() < end
        && count < PART_ITEMS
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
    fn the_reply_lies_between_head_and_tail() {
        let extent = Extent { count: 2, written_bytes: 7 };
        let source = Source::Strings(vec![Some("a".into()), None].into_iter());
        let reply = LongReply { shape: Shape::Array, extent, source, own_bytes: 0 };
        let parts = ReplyParts::new(b"head".into(), reply, b"tail".into());
        assert_eq!(parts.join(), b"head*\x02\0\0\0$\x01\0\0\0a_tail");
    }
}
