//! Batches of consecutive log entries, encoded in one shared buffer.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::codec::prefetch_for_append;
use super::entry::write_checksum;
use super::{ENTRY_HEADER_BYTES, EntryError, EntryHeader, EntryKind, EntryRef, Index, LogId};

/// The metadata of an entry in a [`Batch`], available without decoding the entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryMeta {
    /// The entry's term and index.
    pub id: LogId,
    /// The entry's kind.
    pub kind: EntryKind,
    /// The offset of the entry's end in the buffer it was encoded into.
    end_offset: u32,
}

/// One or more consecutive entries, encoded one after the other in a shared buffer.
///
/// A batch is built once and then shared: the log thread copies it into a segment file, the sockets
/// send it to peers, and the state machine reads from it. Cloning and slicing don't copy the
/// entries. Every entry's checksum is verified or computed when the batch is built.
#[derive(Clone)]
pub struct Batch {
    buffer: Bytes,
    metadata: Arc<[EntryMeta]>,
    /// The part of `metadata` that this batch covers.
    range: Range<usize>,
}

/// An error from parsing a [`Batch`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BatchError {
    /// The buffer is empty.
    #[error("no entry")]
    Empty,
    /// An entry can't be decoded.
    #[error("entry at offset {offset}: {error}")]
    Entry {
        /// Offset of the entry's first byte.
        offset: usize,
        /// The underlying error.
        error: EntryError,
    },
    /// An entry doesn't follow the one before it: its index isn't the next one, or its term is
    /// lower.
    #[error("entry at offset {offset}: {found} doesn't follow {previous}")]
    Sequence {
        /// Offset of the entry's first byte.
        offset: usize,
        /// The preceding entry.
        previous: LogId,
        /// The entry that is out of sequence.
        found: LogId,
    },
}

impl Batch {
    /// Parses the entries in `buffer`, which must contain nothing else. Verifies every checksum,
    /// and that indexes are consecutive and terms never decrease.
    pub fn parse(buffer: Bytes) -> Result<Batch, BatchError> {
        let mut metadata: Vec<EntryMeta> = Vec::new();
        let mut offset = 0;
        while offset < buffer.len() {
            let entry = EntryRef::read(&buffer[offset..])
                .map_err(|error| BatchError::Entry { offset, error })?;
            let found = entry.id();
            if let Some(previous) = metadata.last().map(|meta| meta.id)
                && !is_consecutive(previous, found)
            {
                return Err(BatchError::Sequence { offset, previous, found });
            }
            if offset == 0 {
                // Most entries of a batch have similar sizes.
                metadata.reserve_exact(buffer.len() / entry.bytes().len());
            }
            offset += entry.bytes().len();
            metadata.push(EntryMeta { id: found, kind: entry.kind(), end_offset: offset as u32 });
        }
        if metadata.is_empty() {
            return Err(BatchError::Empty);
        }
        let range = 0..metadata.len();
        Ok(Batch { buffer, metadata: metadata.into(), range })
    }

    /// The number of entries, at least one.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a batch is never empty")]
    pub fn len(&self) -> usize {
        self.range.len()
    }

    /// The id of the first entry.
    #[inline]
    #[must_use]
    pub fn first(&self) -> LogId {
        self.metadata[self.range.start].id
    }

    /// The id of the last entry.
    #[inline]
    #[must_use]
    pub fn last(&self) -> LogId {
        self.metadata[self.range.end - 1].id
    }

    /// Id and kind of each entry, in order.
    #[inline]
    #[must_use]
    pub fn metadata(&self) -> &[EntryMeta] {
        &self.metadata[self.range.clone()]
    }

    /// The encoded length of the entry at `position` of [`Batch::metadata`].
    ///
    /// # Panics
    ///
    /// If `position` is out of bounds.
    #[inline(always)]
    #[must_use]
    pub fn entry_bytes(&self, position: usize) -> usize {
        assert!(position < self.len(), "position {position} of {}", self.len());
        let slot = self.range.start + position;
        self.metadata[slot].end_offset as usize - self.start_offset(slot)
    }

    /// The encoded entries, without copying them.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        self.buffer.slice(self.start_offset(self.range.start)..self.start_offset(self.range.end))
    }

    /// The encoded entries, borrowed.
    #[doc(hidden)]
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.buffer[self.start_offset(self.range.start)..self.start_offset(self.range.end)]
    }

    /// The encoded length of all entries.
    #[must_use]
    pub fn bytes_len(&self) -> usize {
        self.start_offset(self.range.end) - self.start_offset(self.range.start)
    }

    /// Returns the entries in `first..=last` without copying them, or `None` if the batch contains
    /// none of them.
    #[must_use]
    pub fn slice(&self, first: Index, last: Index) -> Option<Batch> {
        let batch_first = self.first().index;
        let slice_first = first.0.max(batch_first.0);
        let slice_last = last.0.min(self.last().index.0);
        if slice_first > slice_last {
            return None;
        }
        let start = self.range.start + (slice_first - batch_first.0) as usize;
        let range = start..start + (slice_last - slice_first + 1) as usize;
        Some(Batch { buffer: self.buffer.clone(), metadata: self.metadata.clone(), range })
    }

    /// Whether this is only a part of the batch that was built or parsed.
    #[doc(hidden)]
    #[must_use]
    pub fn is_slice(&self) -> bool {
        self.len() < self.metadata.len()
    }

    /// Copies the entries into a new buffer of exactly their size.
    pub fn deep_copy(&self) -> Batch {
        Batch::concat(std::slice::from_ref(self))
    }

    /// Like [`Batch::deep_copy`], for several batches.
    ///
    /// # Panics
    ///
    /// If there are none, or one doesn't follow the one before it.
    #[doc(hidden)]
    #[must_use]
    pub fn concat(batches: &[Batch]) -> Batch {
        let follows = |pair: &[Batch]| is_consecutive(pair[0].last(), pair[1].first());
        assert!(!batches.is_empty() && batches.windows(2).all(follows), "{batches:?}");
        let mut buffer = Vec::with_capacity(batches.iter().map(Batch::bytes_len).sum());
        let mut metadata = Vec::with_capacity(batches.iter().map(Batch::len).sum());
        for batch in batches {
            let (old, new) = (batch.start_offset(batch.range.start) as u32, buffer.len() as u32);
            let moved = |it: &EntryMeta| EntryMeta { end_offset: it.end_offset - old + new, ..*it };
            metadata.extend(batch.metadata().iter().map(moved));
            buffer.extend_from_slice(batch.as_bytes());
        }
        Batch { buffer: buffer.into(), range: 0..metadata.len(), metadata: metadata.into() }
    }

    /// The entries, in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = EntryRef<'_>> {
        let mut start = self.start_offset(self.range.start);
        self.metadata().iter().map(
            #[inline(always)]
            move |meta| {
                let end = meta.end_offset as usize;
                EntryRef::from_encoding(&self.buffer[std::mem::replace(&mut start, end)..end])
            },
        )
    }

    /// The entry at `index`, if the batch holds it.
    #[inline]
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<EntryRef<'_>> {
        let position = index.0.checked_sub(self.first().index.0)? as usize;
        if position >= self.len() {
            return None;
        }
        let slot = self.range.start + position;
        let bytes = &self.buffer[self.start_offset(slot)..self.metadata[slot].end_offset as usize];
        Some(EntryRef::from_encoding(bytes))
    }

    /// The buffer offset at which the entry `self.metadata[slot]` starts.
    #[inline(always)]
    fn start_offset(&self, slot: usize) -> usize {
        if slot == 0 { 0 } else { self.metadata[slot - 1].end_offset as usize }
    }
}

/// Two batches are equal if they hold the same entries, whatever buffers they share.
impl PartialEq for Batch {
    fn eq(&self, other: &Batch) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Batch {}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "[{}..{}]", self.first(), self.last())
    }
}

fn is_consecutive(previous: LogId, next: LogId) -> bool {
    previous.index.0.checked_add(1) == Some(next.index.0) && previous.term <= next.term
}

/// Builds a [`Batch`] by encoding entries one at a time.
///
/// ```
/// use raft_model::{BatchBuilder, EntryHeader, EntryKind, Index, LogId, LogTime, Term};
/// let mut builder = BatchBuilder::default();
/// for index in 1..=3 {
///     let id = LogId::new(Term(1), Index(index));
///     builder.push(EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) }, b"x");
/// }
/// let batch = builder.take().unwrap();
/// assert_eq!(batch.slice(Index(2), Index(9)).unwrap().first().index, Index(2));
/// assert!(builder.take().is_none());
/// ```
#[derive(Default, Debug)]
pub struct BatchBuilder {
    buffer: BytesMut,
    metadata: Vec<EntryMeta>,
    /// The unused remainder of the shared buffer, saved while a large entry uses a dedicated
    /// buffer.
    spare_buffer: BytesMut,
}

/// How much memory is allocated at a time: enough for one batch, or for many small ones.
const SHARED_BUFFER_BYTES: usize = 256 << 10;

/// An entry above this size that doesn't fit gets a dedicated buffer of exactly its size. This
/// bounds the space wasted at the end of a shared buffer, which stays allocated as long as any of
/// its entries is alive.
const LARGE_ENTRY_BYTES: usize = SHARED_BUFFER_BYTES / 8;

impl BatchBuilder {
    /// Whether another entry with this payload fits without moving the entries pushed so far. If
    /// not, it is cheaper to call [`take`](BatchBuilder::take) first.
    #[inline]
    #[must_use]
    pub fn has_capacity_for(&self, payload: &[u8]) -> bool {
        let free_bytes = self.buffer.capacity() - self.buffer.len();
        self.metadata.is_empty() || BatchBuilder::entry_bytes(payload) <= free_bytes
    }

    /// Encodes one more entry.
    ///
    /// # Panics
    ///
    /// If the entry doesn't follow the one before it.
    #[inline(always)]
    pub fn push(&mut self, header: EntryHeader, payload: &[u8]) {
        if let Some(previous) = self.metadata.last() {
            assert!(is_consecutive(previous.id, header.id), "{} after {}", header.id, previous.id);
        }
        let needed_bytes = BatchBuilder::entry_bytes(payload);
        if self.buffer.is_empty() && self.buffer.capacity() < needed_bytes {
            self.switch_buffer(needed_bytes);
        }
        prefetch_for_append(&self.buffer, needed_bytes);
        header.encode_without_checksum(payload, &mut self.buffer);
        let end_offset = u32::try_from(self.buffer.len()).expect("batches are cut far below 4 GiB");
        self.metadata.push(EntryMeta { id: header.id, kind: header.kind, end_offset });
    }

    /// Replaces the empty buffer with one that has a capacity of at least `needed_bytes`.
    fn switch_buffer(&mut self, needed_bytes: usize) {
        if needed_bytes > LARGE_ENTRY_BYTES {
            let old_buffer =
                std::mem::replace(&mut self.buffer, BytesMut::with_capacity(needed_bytes));
            if old_buffer.capacity() > self.spare_buffer.capacity() {
                self.spare_buffer = old_buffer;
            }
        } else if needed_bytes <= self.spare_buffer.capacity() {
            self.buffer = std::mem::take(&mut self.spare_buffer);
        } else {
            self.buffer = BytesMut::with_capacity(SHARED_BUFFER_BYTES);
        }
    }

    /// The encoded length of the entries that were pushed so far.
    #[must_use]
    pub fn bytes_len(&self) -> usize {
        self.buffer.len()
    }

    /// The encoded length of an entry with this payload.
    #[must_use]
    pub const fn entry_bytes(payload: &[u8]) -> usize {
        ENTRY_HEADER_BYTES + payload.len()
    }

    /// Takes the entries that were pushed, or returns `None` if there are none. The builder is
    /// empty afterwards and keeps the rest of its buffer for the next batch.
    pub fn take(&mut self) -> Option<Batch> {
        if self.metadata.is_empty() {
            return None;
        }
        // Checksums are computed here rather than in `push`, where each would stall on the CPU's
        // pending stores of the entry.
        let mut start = 0;
        for meta in &self.metadata {
            write_checksum(&mut self.buffer[start..meta.end_offset as usize]);
            start = meta.end_offset as usize;
        }
        let buffer = self.buffer.split().freeze();
        let metadata: Arc<[EntryMeta]> = self.metadata.as_slice().into();
        self.metadata.clear();
        Some(Batch { buffer, range: 0..metadata.len(), metadata })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogTime, Term};

    #[test]
    fn builder_never_moves_entries_if_drained_when_full() {
        let mut builder = BatchBuilder::default();
        let payload = [7; 300];
        let mut batches = Vec::new();
        for index in 1..=2000 {
            if !builder.has_capacity_for(&payload) {
                batches.extend(builder.take());
            }
            let ptr_before = builder.buffer.as_ptr();
            let is_first = builder.metadata.is_empty();
            builder.push(header(1, index), &payload);
            assert!(
                is_first || ptr_before == builder.buffer.as_ptr(),
                "entry {index} caused a reallocation"
            );
        }
        batches.extend(builder.take());
        assert_eq!(batches.iter().map(Batch::len).sum::<usize>(), 2000);
        assert!(
            batches.len() <= 2000 * BatchBuilder::entry_bytes(&payload) / SHARED_BUFFER_BYTES + 1
        );
        assert!(
            builder.has_capacity_for(&[0; 2 * SHARED_BUFFER_BYTES]),
            "an empty builder accepts an entry of any size"
        );
    }

    #[test]
    fn large_entries_do_not_waste_the_shared_buffer() {
        let mut builder = BatchBuilder::default();
        // Returns the encoded entry and the capacity that remains in the builder's buffer.
        let mut push = |index, payload: &[u8]| {
            builder.push(header(1, index), payload);
            (builder.take().unwrap().bytes(), builder.buffer.capacity())
        };
        let (first, _) = push(1, b"short");
        let (_, spare_capacity) = push(2, &[0; SHARED_BUFFER_BYTES]);
        assert_eq!(spare_capacity, 0);
        let (second, _) = push(3, b"short");
        assert_eq!(second.as_ptr(), first.as_ptr_range().end);
        // The first of these entries still fits into the shared buffer; the second doesn't.
        push(4, &[0; 150 << 10]);
        assert_eq!(push(5, &[0; 150 << 10]).1, 0);
    }

    #[test]
    fn deep_copy_of_slice_contains_only_sliced_entries() {
        let middle =
            build_batch(&[(1, 5), (1, 6), (3, 7), (3, 8)]).slice(Index(6), Index(7)).unwrap();
        let copy = middle.deep_copy();
        assert_eq!(copy.buffer, middle.bytes());
        assert_eq!(copy.entry(Index(7)).unwrap().payload(), b"entry 7");
    }

    fn header(term: u64, index: u64) -> EntryHeader {
        let id = LogId::new(Term(term), Index(index));
        EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(index) }
    }

    /// Builds a batch from `(term, index)` pairs.
    fn build_batch(ids: &[(u64, u64)]) -> Batch {
        let mut builder = BatchBuilder::default();
        for &(term, index) in ids {
            builder.push(header(term, index), format!("entry {index}").as_bytes());
        }
        builder.take().unwrap()
    }

    #[test]
    fn batch_round_trips() {
        let original = build_batch(&[(1, 5), (1, 6), (3, 7)]);
        let parsed = Batch::parse(original.bytes()).unwrap();
        assert_eq!(parsed, original);
        let payloads: Vec<_> = parsed.iter().map(|entry| entry.payload().to_vec()).collect();
        assert_eq!(payloads, [b"entry 5".to_vec(), b"entry 6".to_vec(), b"entry 7".to_vec()]);
    }

    #[test]
    fn slice_contains_only_the_requested_entries() {
        let full_batch = build_batch(&[(1, 5), (1, 6), (3, 7), (3, 8)]);
        let middle = full_batch.slice(Index(6), Index(7)).unwrap();
        assert_eq!(
            (middle.first(), middle.last()),
            (full_batch.metadata()[1].id, full_batch.metadata()[2].id)
        );
        assert_eq!(Batch::parse(middle.bytes()).unwrap().metadata().len(), 2);
        assert_eq!(middle.bytes_len(), middle.bytes().len());
        assert_eq!(middle, Batch::parse(middle.bytes()).unwrap());
        assert_eq!(middle.entry(Index(7)).unwrap().payload(), b"entry 7");
        assert!(middle.entry(Index(5)).is_none() && middle.entry(Index(8)).is_none());
        let last = middle.slice(Index(7), Index(100)).unwrap();
        assert_eq!((last.len(), last.entry_bytes(0)), (1, ENTRY_HEADER_BYTES + 7));
        assert!(full_batch.slice(Index(9), Index(12)).is_none());
        assert!(full_batch.slice(Index(1), Index(4)).is_none());
    }

    #[test]
    fn parse_rejects_non_consecutive_entries() {
        // `(term, index)` pairs with a gap, a repeated index and a decreasing term.
        for ids in [[(1, 5), (1, 7)], [(1, 5), (1, 5)], [(2, 5), (1, 6)]] {
            let mut buffer = BytesMut::new();
            for (term, index) in ids {
                header(term, index).encode(b"", &mut buffer);
            }
            let error = Batch::parse(buffer.freeze()).unwrap_err();
            assert!(matches!(error, BatchError::Sequence { offset: 36, .. }), "{ids:?}");
        }
    }

    #[test]
    fn parse_rejects_empty_buffer() {
        assert_eq!(Batch::parse(Bytes::new()), Err(BatchError::Empty));
    }
}
