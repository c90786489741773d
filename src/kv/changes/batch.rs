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

use super::packed::{EntryChanges, Packed, PackedEnd, Source, Span, narrow};
use super::{Change, ChangeId, ChangeKind};
use crate::model::{EntryRef, Index, LogTime};

/// When fewer than [`MIN_FREE_BYTES`] are free, the buffer grows by [`BUFFER_BYTES`].
const MIN_FREE_BYTES: usize = 1 << 10;
const BUFFER_BYTES: usize = 64 << 10;

/// A change is a tag and five words. A write uses all words, and other changes only the first, for the key.
const WORDS: usize = 5;
const CHANGE_BYTES: usize = 1 + WORDS * size_of::<u64>();

/// The tags of writes, by what they do to the expiry.
const WRITE_UNCHANGED: u8 = 0;
const WRITE_NEVER: u8 = 1;
const WRITE_AT: u8 = 2;
const WRITE_WITH_SESSION: u8 = 3;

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
pub(crate) struct ChangeBuffer(BytesMut);

/// The changes of consecutive entries. Reading them needs those entries.
#[derive(Debug)]
pub(crate) struct BatchChanges(Bytes);

impl ChangeBuffer {
    /// Moves the changes of the next entry out of the store. Afterwards
    /// [`Machine::expired`](crate::kv::Machine::expired) and similar methods return no keys for that entry.
    #[inline]
    pub(crate) fn append(&mut self, entry: &mut EntryChanges) {
        let ChangeBuffer(buffer) = self;
        if buffer.capacity() - buffer.len() < MIN_FREE_BYTES {
            buffer.reserve(BUFFER_BYTES);
        }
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

    /// Takes out all changes, so that the next batch can begin.
    pub(crate) fn take(&mut self) -> BatchChanges {
        BatchChanges(self.0.split().freeze())
    }
}

impl BatchChanges {
    /// What they take in memory.
    pub(crate) const fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Pairs each entry with its changes. `entries` must be those whose changes were appended, in order.
    pub(crate) fn by_entry<'a>(
        &'a self,
        entries: impl Iterator<Item = EntryRef<'a>>,
    ) -> impl Iterator<Item = (EntryRef<'a>, impl Iterator<Item = Change<'a>>)> {
        let mut unread = &self.0[..];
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
        Packed::Write { key, value, version, created, end } => {
            let (tag, end) = match end {
                PackedEnd::Unchanged => (WRITE_UNCHANGED, 0),
                PackedEnd::Never => (WRITE_NEVER, 0),
                PackedEnd::At(time) => (WRITE_AT, time.0),
                PackedEnd::WithSession(name) => (WRITE_WITH_SESSION, word_of(name)),
            };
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
    let end = match tag {
        WRITE_UNCHANGED => PackedEnd::Unchanged,
        WRITE_NEVER => PackedEnd::Never,
        WRITE_AT => PackedEnd::At(LogTime(end)),
        WRITE_WITH_SESSION => PackedEnd::WithSession(span_of(end)),
        END_OF_RANGE => return Packed::EndOfRange,
        _ => return Packed::Other { key, kind: OTHER_KINDS[usize::from(tag - FIRST_OTHER)] },
    };
    Packed::Write { key, value: span_of(value), version, created: Index(created), end }
}

/// A span as one word: its start is the lower half, and its length the upper half.
fn word_of(span: Span) -> u64 {
    u64::from(span.start) | u64::from(span.length) << u32::BITS
}

const fn span_of(word: u64) -> Span {
    Span { start: word as u32, length: (word >> u32::BITS) as u32 }
}
