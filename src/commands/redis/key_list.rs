//! Collects the key names for a `KEYS` or `SCAN` reply.
//!
//! Operators list the keys of a full node in order to free space, just when it has the least memory
//! for replies. So each name is [encoded](super::reply_codec) immediately, and takes only a few
//! bytes more than its length.

use super::chunked::{CHUNK_BYTES, ItemSource};
use super::error::Result;
use super::keyspace::Keyspace;
use super::listing::{ReplyItem, ReplySize};
use super::reply::{COPIES_PER_VALUE, ReplyShape};
use super::{EncodedReply, Reply};

/// A buffer is complete once it reaches this length. A single growing vector would take three times
/// the memory.
const BUFFER_BYTES: usize = 8 << 10;

#[derive(Default)]
pub(super) struct KeyList {
    full_buffers: Vec<Vec<u8>>,
    current_buffer: Vec<u8>,
    size: ReplySize,
}

impl KeyList {
    pub(super) fn push(&mut self, keyspace: &Keyspace<'_>, name: &[u8]) -> Result<()> {
        let item = ReplyItem::Bulk(name);
        keyspace.charge_value(name)?;
        keyspace.reserve_memory(item.encoded_len())?;
        item.write(&mut self.current_buffer);
        self.size.count += 1;
        self.size.encoded_len += item.encoded_len();
        if self.current_buffer.len() >= BUFFER_BYTES {
            keyspace.reserve_items(1)?;
            // A clone has no spare capacity.
            self.full_buffers.push(self.current_buffer.clone());
            self.current_buffer.clear();
        }
        Ok(())
    }

    /// Whether a much longer list would leave too little memory for [`KeyList::into_array`] and for
    /// sending the result.
    pub(super) fn is_near_memory_limit(&self, keyspace: &Keyspace<'_>) -> bool {
        COPIES_PER_VALUE * self.size.encoded_len > keyspace.free_memory()
    }

    /// Builds a command's reply from these names, like [`Keyspace::listing_reply`].
    pub(super) fn into_reply(self, keyspace: &Keyspace<'_>) -> Result {
        if keyspace.can_chunk_reply() && self.size.encoded_len > CHUNK_BYTES {
            let size = self.size;
            let source = ItemSource::Encoded(self.into_buffers().into_iter());
            return Err(keyspace.chunked_reply(ReplyShape::Array, size, source));
        }
        self.into_array(keyspace)
    }

    /// Builds an array reply that is never chunked, so it can be nested in another reply.
    pub(super) fn into_array(self, keyspace: &Keyspace<'_>) -> Result {
        let ReplySize { count, encoded_len } = self.size;
        keyspace.reserve_memory(encoded_len)?;
        let mut bytes = Vec::new();
        ReplyShape::Array.write_header(count, &mut bytes);
        bytes.reserve_exact(encoded_len);
        for buffer in self.into_buffers() {
            bytes.extend(buffer);
        }
        Ok(Reply::Encoded(Box::new(EncodedReply { bytes: bytes.into(), value_count: 1 + count })))
    }

    fn into_buffers(mut self) -> Vec<Vec<u8>> {
        self.full_buffers.push(self.current_buffer);
        self.full_buffers
    }
}
