//! The changes of recent entries, as a node's history keeps them for watches and polls.
//!
//! After the store has applied an entry, [`ChangeBuffer::append`] moves that entry's changes out of it. After a
//! *batch* of consecutive entries, [`ChangeBuffer::take`] cuts them off as one [`BatchChanges`].
//!
//! They are bytes, so that many batches can share one buffer, and a batch allocates nothing. The sizes are in
//! bytes, and the numbers little-endian:
//!
//! ```text
//! entry:   number of changes (4) | number of copied bytes (4) | each change (41) | the copied bytes
//! change:  tag (1) | key (8) | value (8) | version (8) | creation index (8) | expiry (8)
//! ```
//!
//! The key and the value are [`Span`]s, which point into the entry's payload or into its copied bytes. The expiry
//! is a log time, or the span of a session's name, as the tag says.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft_model::{EntryRef, Index, LogTime};

use super::packed::{EntryChanges, Packed, PackedEnd, Source, Span, narrow};
use super::{Change, ChangeId, ChangeKind};

/// The least size of a buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// The two numbers with which an entry begins.
const HEAD_BYTES: usize = 2 * size_of::<u32>();

/// A change is a tag and five words. A write uses all words, and other changes only the first, for the key.
const WORDS: usize = 5;
const CHANGE_BYTES: usize = 1 + WORDS * size_of::<u64>();

/// The tags of writes, by what they do to the expiry.
const WRITE_UNCHANGED: u8 = 0;
const WRITE_NEVER: u8 = 1;
const WRITE_AT: u8 = 2;
const WRITE_WITH_SESSION: u8 = 3;

/// The bit that the tag of an increment has in addition.
const INCREMENT: u8 = 0x80;

/// The tag of the marker that follows the keys of a deleted range. It is no change, and readers skip it.
const END_OF_RANGE: u8 = 4;

/// The tag of any other change is this plus its place in [`OTHER_KINDS`].
const FIRST_OTHER: u8 = 5;
const OTHER_KINDS: [ChangeKind; 5] = [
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
    /// If the present batch has outgrown the buffer that it shared with earlier ones: the rest of that buffer,
    /// which stays in memory with them.
    abandoned_bytes: Option<usize>,
}

/// The changes of consecutive entries. Reading them needs those entries.
#[derive(Debug)]
pub struct BatchChanges {
    encoded: Bytes,
    /// See [`ChangeBuffer::abandoned_bytes`].
    abandoned_bytes: usize,
}

impl ChangeBuffer {
    /// Moves the changes of the next entry out of the store. Afterwards
    /// [`Machine::expired`](crate::kv::Machine::expired) and similar methods return no keys for that entry.
    #[inline]
    pub fn append(&mut self, entry: &mut EntryChanges) {
        let needed = HEAD_BYTES + entry.packed.len() * CHANGE_BYTES + entry.copied.len();
        if self.buffer.capacity() - self.buffer.len() < needed {
            self.grow(needed);
        }
        let buffer = &mut self.buffer;
        buffer.put_u32_le(narrow(entry.packed.len()));
        buffer.put_u32_le(narrow(entry.copied.len()));
        for packed in &entry.packed {
            buffer.extend_from_slice(&encode(packed));
        }
        buffer.extend_from_slice(&entry.copied);
        // If the changes stayed in the store, each clone of the store would copy them.
        entry.packed.clear();
        entry.copied.clear();
    }

    /// Moves the changes of the present batch to a buffer with room for so many more bytes.
    #[cold]
    fn grow(&mut self, needed: usize) {
        // A batch that grows several times has the later buffers to itself, so those are freed.
        self.abandoned_bytes.get_or_insert(self.buffer.capacity());
        let capacity = (2 * self.buffer.len() + needed).max(BUFFER_BYTES);
        let mut larger = BytesMut::with_capacity(capacity);
        larger.extend_from_slice(&self.buffer);
        self.buffer = larger;
    }

    /// Takes out all changes, so that the next batch can begin.
    pub fn take(&mut self) -> BatchChanges {
        let abandoned_bytes = self.abandoned_bytes.take().unwrap_or(0);
        BatchChanges { encoded: self.buffer.split().freeze(), abandoned_bytes }
    }
}

impl BatchChanges {
    /// What they take in memory.
    pub const fn bytes(&self) -> usize {
        self.encoded.len() + self.abandoned_bytes
    }

    /// Pairs each entry with its changes. `entries` must be those whose changes were appended, in order.
    pub fn by_entry<'a>(
        &'a self,
        entries: impl Iterator<Item = EntryRef<'a>>,
    ) -> impl Iterator<Item = (EntryRef<'a>, impl Iterator<Item = Change<'a>> + Clone)> {
        let mut unread = &self.encoded[..];
        entries.map(move |entry| {
            let count = unread.get_u32_le() as usize;
            let copied_bytes = unread.get_u32_le() as usize;
            let encoded = unread.split_off(..count * CHANGE_BYTES).expect("they were counted");
            let copied = unread.split_off(..copied_bytes).expect("so were these");
            let source = Source { payload: entry.payload(), copied };
            let numbered = encoded.chunks_exact(CHANGE_BYTES).zip(0..);
            let changes = numbered.filter_map(move |(encoded, position)| {
                source.unpack(decode(encoded), ChangeId { index: entry.id().index, position })
            });
            (entry, changes)
        })
    }
}

#[inline]
fn encode(packed: &Packed) -> [u8; CHANGE_BYTES] {
    let (tag, words): (u8, [u64; WORDS]) = match *packed {
        Packed::Write { key, value, version, created, end, is_increment } => {
            let (tag, end) = match end {
                PackedEnd::Unchanged => (WRITE_UNCHANGED, 0),
                PackedEnd::Never => (WRITE_NEVER, 0),
                PackedEnd::At(time) => (WRITE_AT, time.0),
                PackedEnd::WithSession(name) => (WRITE_WITH_SESSION, word_of(name)),
            };
            let tag = if is_increment { tag | INCREMENT } else { tag };
            (tag, [word_of(key), word_of(value), version, created.0, end])
        }
        Packed::Other { key, kind } => {
            let place = OTHER_KINDS.iter().position(|other| *other == kind);
            (FIRST_OTHER + place.expect("it is no write") as u8, [word_of(key), 0, 0, 0, 0])
        }
        Packed::EndOfRange => (END_OF_RANGE, [0; WORDS]),
    };
    // The words overwrite all but the first byte.
    let mut encoded = [tag; CHANGE_BYTES];
    encoded[1..].copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
    encoded
}

fn decode(mut encoded: &[u8]) -> Packed {
    let tag = encoded.get_u8();
    let [key, value, version, created, end] = std::array::from_fn(|_| encoded.get_u64_le());
    let key = span_of(key);
    let is_increment = tag & INCREMENT != 0;
    let end = match tag & !INCREMENT {
        WRITE_UNCHANGED => PackedEnd::Unchanged,
        WRITE_NEVER => PackedEnd::Never,
        WRITE_AT => PackedEnd::At(LogTime(end)),
        WRITE_WITH_SESSION => PackedEnd::WithSession(span_of(end)),
        END_OF_RANGE => return Packed::EndOfRange,
        _ => return Packed::Other { key, kind: OTHER_KINDS[usize::from(tag - FIRST_OTHER)] },
    };
    Packed::Write {
        key,
        value: span_of(value),
        version,
        created: Index(created),
        end,
        is_increment,
    }
}

/// A span as one word: its start is the lower half, and its length the upper half.
fn word_of(span: Span) -> u64 {
    u64::from(span.start) | u64::from(span.length) << u32::BITS
}

const fn span_of(word: u64) -> Span {
    Span { start: word as u32, length: (word >> u32::BITS) as u32 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_batches_count_every_byte_of_their_buffers() {
        let mut buffer = ChangeBuffer::default();
        let mut counted = 0;
        for _ in 0..10 {
            let mut entry = EntryChanges::default();
            entry.copied.resize(BUFFER_BYTES / 2, 0);
            buffer.append(&mut entry);
            counted += buffer.take().bytes();
        }
        // No buffer has room for two of them.
        assert_eq!(counted + buffer.buffer.capacity(), 10 * BUFFER_BYTES);
    }
}
