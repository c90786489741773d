//! The format in which a node retains the changes of recent entries for watches and polls.
//!
//! After an entry is applied, [`ChangeBuffer::append`] moves its changes out of the store. After a
//! *batch* of consecutive entries, [`ChangeBuffer::take_batch`] splits them off as one
//! [`BatchChanges`].
//!
//! Changes are serialized, so that many batches can share one buffer and a batch needs no
//! allocation of its own. Sizes are in bytes, and integers are little-endian:
//!
//! ```text
//! entry:   number of changes (4) | number of copied bytes (4) | each change (41) | the copied bytes
//! change:  tag (1) | key (8) | value (8) | version (8) | creation index (8) | expiry (8)
//! ```
//!
//! The key and the value are [`ByteSpan`]s, which point into the entry's payload or into its
//! *copied bytes*: the keys, values and session names that can't be referenced in the payload.
//! Depending on the tag, the expiry is a log time or the span of a session name.

use bytes::{Buf, Bytes, BytesMut};
use raft_model::prefetch_for_append;
use raft_model::{EntryRef, Index, LogTime};

use super::packed::{ByteSpan, EntryChanges, PackedChange, PackedExpiry, SpanResolver, to_u32};
use super::{Change, ChangeId, ChangeKind};

const MIN_BUFFER_BYTES: usize = 64 << 10;

/// The size of the two counts at the start of each entry.
const ENTRY_HEADER_BYTES: usize = 2 * size_of::<u32>();

/// A change is a tag and five 64-bit words. A write uses all five, and other changes use only the
/// first, for the key.
const WORDS_PER_CHANGE: usize = 5;
const CHANGE_BYTES: usize = 1 + WORDS_PER_CHANGE * size_of::<u64>();

/// The tags of writes, one for each effect on the expiry.
const WRITE_KEEP_EXPIRY: u8 = 0;
const WRITE_PERMANENT: u8 = 1;
const WRITE_WITH_TTL: u8 = 2;
const WRITE_WITH_SESSION: u8 = 3;

/// Set in the tag of a write that is an increment.
const INCREMENT_FLAG: u8 = 0x80;

/// The tag of the marker that follows the keys of a deleted range. The marker isn't a change, and
/// readers skip it.
const END_OF_RANGE: u8 = 4;

/// The tag of any other change is this value plus its index in [`NON_WRITE_KINDS`].
const FIRST_NON_WRITE_TAG: u8 = 5;
const NON_WRITE_KINDS: [ChangeKind; 5] = [
    ChangeKind::Deleted,
    ChangeKind::DeletedWithRange,
    ChangeKind::ExpiredBefore,
    ChangeKind::ExpiredAfter,
    ChangeKind::ExpiryChanged,
];

/// Collects the changes of entries as they are applied.
#[derive(Debug, Default)]
pub struct ChangeBuffer {
    buffer: BytesMut,
    /// Set if the current batch has outgrown the buffer that it shared with earlier batches: the
    /// size of the unused rest of that buffer, which those batches keep allocated.
    wasted_bytes: Option<usize>,
}

/// The changes made by a batch of consecutive entries. Decoding them requires the entries
/// themselves.
#[derive(Debug)]
pub struct BatchChanges {
    encoded: Bytes,
    /// See [`ChangeBuffer::wasted_bytes`].
    wasted_bytes: usize,
}

impl ChangeBuffer {
    /// Moves the changes of the next entry out of the store. Afterwards
    /// [`Machine::expired`](crate::kv::Machine::expired) and similar methods return no keys for that entry.
    #[inline]
    pub fn append(&mut self, changes: &mut EntryChanges) {
        let additional =
            ENTRY_HEADER_BYTES + changes.packed.len() * CHANGE_BYTES + changes.copied.len();
        if self.buffer.capacity() - self.buffer.len() < additional {
            self.grow(additional);
        }
        let buffer = &mut self.buffer;
        prefetch_for_append(buffer, additional);
        let counts = [changes.packed.len(), changes.copied.len()];
        buffer.extend_from_slice(counts.map(|count| to_u32(count).to_le_bytes()).as_flattened());
        for packed in &changes.packed {
            buffer.extend_from_slice(&encode_change(packed));
        }
        if !changes.copied.is_empty() {
            buffer.extend_from_slice(&changes.copied);
        }
        // If the changes stayed in the store, each clone of the store would copy them.
        changes.packed.clear();
        changes.copied.clear();
    }

    /// Moves the changes of the current batch to a new buffer with capacity for `additional` more
    /// bytes.
    #[cold]
    fn grow(&mut self, additional: usize) {
        // Only the first buffer is wasted. If a batch grows again, its later buffers aren't shared,
        // so they are freed.
        self.wasted_bytes.get_or_insert(self.buffer.capacity());
        let capacity = (2 * self.buffer.len() + additional).max(MIN_BUFFER_BYTES);
        let mut new_buffer = BytesMut::with_capacity(capacity);
        new_buffer.extend_from_slice(&self.buffer);
        self.buffer = new_buffer;
    }

    /// Returns the changes of the current batch, and starts a new batch.
    pub fn take_batch(&mut self) -> BatchChanges {
        let wasted_bytes = self.wasted_bytes.take().unwrap_or(0);
        BatchChanges { encoded: self.buffer.split().freeze(), wasted_bytes }
    }
}

impl BatchChanges {
    /// The memory attributed to this batch, in bytes.
    pub const fn memory_usage(&self) -> usize {
        self.encoded.len() + self.wasted_bytes
    }

    /// Pairs each entry with its changes. `entries` must be those whose changes were appended, in order.
    pub fn iter_by_entry<'a>(
        &'a self,
        entries: impl Iterator<Item = EntryRef<'a>>,
    ) -> impl Iterator<Item = (EntryRef<'a>, impl Iterator<Item = Change<'a>> + Clone)> {
        let mut unread = &self.encoded[..];
        entries.map(move |entry| {
            let change_count = unread.get_u32_le() as usize;
            let copied_len = unread.get_u32_le() as usize;
            let encoded = unread
                .split_off(..change_count * CHANGE_BYTES)
                .expect("the header's change count is valid");
            let copied = unread.split_off(..copied_len).expect("the header's byte count is valid");
            let resolver = SpanResolver { payload: entry.payload(), copied };
            let with_positions = encoded.chunks_exact(CHANGE_BYTES).zip(0..);
            let changes = with_positions.filter_map(move |(encoded, position)| {
                resolver
                    .unpack(decode_change(encoded), ChangeId { index: entry.id().index, position })
            });
            (entry, changes)
        })
    }
}

#[inline]
fn encode_change(packed: &PackedChange) -> [u8; CHANGE_BYTES] {
    let (tag, words): (u8, [u64; WORDS_PER_CHANGE]) = match *packed {
        PackedChange::Write { key, value, version, create_index, expiry, is_increment } => {
            let (tag, expiry) = match expiry {
                PackedExpiry::Unchanged => (WRITE_KEEP_EXPIRY, 0),
                PackedExpiry::Never => (WRITE_PERMANENT, 0),
                PackedExpiry::At(time) => (WRITE_WITH_TTL, time.0),
                PackedExpiry::WithSession(name) => (WRITE_WITH_SESSION, pack_span(name)),
            };
            let tag = if is_increment { tag | INCREMENT_FLAG } else { tag };
            (tag, [pack_span(key), pack_span(value), version, create_index.0, expiry])
        }
        PackedChange::NonWrite { key, kind } => {
            let position = NON_WRITE_KINDS.iter().position(|other| *other == kind);
            (
                FIRST_NON_WRITE_TAG + position.expect("every non-write kind is listed") as u8,
                [pack_span(key), 0, 0, 0, 0],
            )
        }
        PackedChange::EndOfRange => (END_OF_RANGE, [0; WORDS_PER_CHANGE]),
    };
    // The words overwrite all but the first byte.
    let mut encoded = [tag; CHANGE_BYTES];
    encoded[1..].copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
    encoded
}

fn decode_change(mut encoded: &[u8]) -> PackedChange {
    let tag = encoded.get_u8();
    let [key, value, version, create_index, expiry] = std::array::from_fn(|_| encoded.get_u64_le());
    let key = unpack_span(key);
    let is_increment = tag & INCREMENT_FLAG != 0;
    let expiry = match tag & !INCREMENT_FLAG {
        WRITE_KEEP_EXPIRY => PackedExpiry::Unchanged,
        WRITE_PERMANENT => PackedExpiry::Never,
        WRITE_WITH_TTL => PackedExpiry::At(LogTime(expiry)),
        WRITE_WITH_SESSION => PackedExpiry::WithSession(unpack_span(expiry)),
        END_OF_RANGE => return PackedChange::EndOfRange,
        _ => {
            return PackedChange::NonWrite {
                key,
                kind: NON_WRITE_KINDS[usize::from(tag - FIRST_NON_WRITE_TAG)],
            };
        }
    };
    PackedChange::Write {
        key,
        value: unpack_span(value),
        version,
        create_index: Index(create_index),
        expiry,
        is_increment,
    }
}

/// Packs a span into one word: the start in the lower half, and the length in the upper half.
fn pack_span(span: ByteSpan) -> u64 {
    u64::from(span.start) | u64::from(span.len) << u32::BITS
}

const fn unpack_span(word: u64) -> ByteSpan {
    ByteSpan { start: word as u32, len: (word >> u32::BITS) as u32 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_account_for_all_buffer_memory() {
        let mut buffer = ChangeBuffer::default();
        let mut accounted_bytes = 0;
        for _ in 0..10 {
            let mut changes = EntryChanges::default();
            changes.copied.resize(MIN_BUFFER_BYTES / 2, 0);
            buffer.append(&mut changes);
            accounted_bytes += buffer.take_batch().memory_usage();
        }
        // No buffer is large enough for two of these batches.
        assert_eq!(accounted_bytes + buffer.buffer.capacity(), 10 * MIN_BUFFER_BYTES);
    }
}
