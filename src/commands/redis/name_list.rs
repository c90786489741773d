//! The names in a reply to `KEYS` or `SCAN`.
//!
//! People list the keys of a full node to make room, when it has the least memory for replies. So each name is
//! [encoded](super::reply_codec) at once, and takes a few bytes more than its length.

use super::keyspace::Keyspace;
use super::listing::{Extent, Item};
use super::parts::{PART_BYTES, Source};
use super::reply::{COPIES_OF_VALUE, Shape};
use super::stop::Result;
use super::{EncodedReply, Reply};

/// A chunk ends with the name that takes it to this length. One growing vector would take thrice the memory.
const CHUNK_BYTES: usize = 8 << 10;

#[derive(Default)]
pub(super) struct NameList {
    full_chunks: Vec<Vec<u8>>,
    last_chunk: Vec<u8>,
    extent: Extent,
}

impl NameList {
    pub(super) fn push(&mut self, keyspace: &Keyspace<'_>, name: &[u8]) -> Result<()> {
        let item = Item::Bulk(name);
        keyspace.count_value(name)?;
        keyspace.reserve(item.written_bytes())?;
        item.write(&mut self.last_chunk);
        self.extent.count += 1;
        self.extent.written_bytes += item.written_bytes();
        if self.last_chunk.len() >= CHUNK_BYTES {
            keyspace.reserve_items(1)?;
            // A clone has no spare capacity.
            self.full_chunks.push(self.last_chunk.clone());
            self.last_chunk.clear();
        }
        Ok(())
    }

    /// Whether a much longer list would leave no memory for [`NameList::into_array`] and its way to the client.
    pub(super) fn fills_memory(&self, keyspace: &Keyspace<'_>) -> bool {
        COPIES_OF_VALUE * self.extent.written_bytes > keyspace.free_memory()
    }

    /// Ends a command with these names, as [`Keyspace::list`] does.
    pub(super) fn into_reply(self, keyspace: &Keyspace<'_>) -> Result {
        if keyspace.may_reply_in_parts() && self.extent.written_bytes > PART_BYTES {
            let extent = self.extent;
            let source = Source::Encoded(self.into_chunks().into_iter());
            return Err(keyspace.stop_with(Shape::Array, extent, source));
        }
        self.into_array(keyspace)
    }

    pub(super) fn into_array(self, keyspace: &Keyspace<'_>) -> Result {
        let Extent { count, written_bytes } = self.extent;
        keyspace.reserve(written_bytes)?;
        let mut bytes = Vec::new();
        Shape::Array.write_head(count, &mut bytes);
        bytes.reserve_exact(written_bytes);
        for chunk in self.into_chunks() {
            bytes.extend(chunk);
        }
        Ok(Reply::Encoded(Box::new(EncodedReply { bytes: bytes.into(), values: 1 + count })))
    }

    fn into_chunks(mut self) -> Vec<Vec<u8>> {
        self.full_chunks.push(self.last_chunk);
        self.full_chunks
    }
}
