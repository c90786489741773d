//! Zero-copy encoding of AppendEntries frames. Each follower gets its own frame header, while the
//! encoded entries are shared among all followers.

use bytes::{BufMut, BytesMut};
use raft_model::{AppendEntries, Batch, Index, LogId, Term};

use super::{FRAME_HEADER_BYTES, FrameBuilder, FrameKind, MAX_BULK_FRAME_BYTES, fields};

/// The size of the fields that precede the entries: term, previous log id, commit index.
pub(super) const APPEND_HEADER_BYTES: usize = 8 + 16 + 8;

/// The maximum total size of the entries in a frame that holds more than one.
const MAX_BATCH_BYTES: usize = MAX_BULK_FRAME_BYTES - FRAME_HEADER_BYTES - APPEND_HEADER_BYTES;

/// The buffer capacity that is reserved for headers at a time.
const HEADER_BUFFER_BYTES: usize = 4 << 10;

/// Writes an AppendEntries frame to `out`, without its entries.
///
/// The caller must send the bytes of the batch immediately afterwards. Each entry already has a
/// checksum from the leader, so the entries are neither copied nor checksummed here.
///
/// ```
/// use bytes::BytesMut;
/// use raft_model::{
///     BatchBuilder, EntryHeader, EntryKind, Index, LogId, LogTime, Term,
/// };
/// use raft_wire::{encode_append_header, split_append};
///
/// let mut builder = BatchBuilder::default();
/// let id = LogId::new(Term(1), Index(1));
/// builder.push(EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) }, b"x");
/// let batch = builder.take().unwrap();
///
/// let mut heads = BytesMut::new();
/// let mut queue = Vec::new();
/// for append in split_append(LogId::ORIGIN, Index(0), batch) {
///     encode_append_header(Term(1), &append, &mut heads);
///     queue.push(heads.split().freeze());
///     queue.push(append.batch.unwrap().bytes());
/// }
/// assert_eq!(queue.len(), 2);
/// ```
///
/// # Panics
///
/// If the batch exceeds the maximum frame size. [`split_append`] never produces such a batch.
pub fn encode_append_header(term: Term, append: &AppendEntries, out: &mut BytesMut) {
    // The caller splits headers off one by one, so reserve space for many at once.
    if out.capacity() - out.len() < FRAME_HEADER_BYTES + APPEND_HEADER_BYTES {
        out.reserve(HEADER_BUFFER_BYTES);
    }
    let frame = FrameBuilder::start(FrameKind::Append, out);
    out.put_u64_le(term.0);
    fields::put_log_id(append.prev, out);
    out.put_u64_le(append.commit.0);
    frame.finish_with_trailing(append.batch.as_ref().map_or(0, Batch::bytes_len), out);
}

/// Splits `batch`, which follows the entry `prev`, into AppendEntries messages without copying.
/// Each frame holds at most [`MAX_BULK_FRAME_BYTES`], or a single entry.
#[must_use]
pub fn split_append(prev: LogId, commit: Index, batch: Batch) -> SplitAppend {
    SplitAppend { prev, commit, remaining: Some(batch) }
}

/// An iterator over AppendEntries messages in log order, returned by [`split_append`].
#[derive(Clone, Debug)]
pub struct SplitAppend {
    prev: LogId,
    commit: Index,
    remaining: Option<Batch>,
}

impl Iterator for SplitAppend {
    type Item = AppendEntries;

    fn next(&mut self) -> Option<AppendEntries> {
        let remaining = self.remaining.take()?;
        let entry_count = count_fitting_entries(&remaining);
        let (first, last) = (remaining.first().index, remaining.last().index);
        let chunk_last = first + (entry_count as u64 - 1);
        let chunk = remaining.slice(first, chunk_last).expect("at least the first entry fits");
        self.remaining = remaining.slice(chunk_last.next(), last);
        let append = AppendEntries { prev: self.prev, commit: self.commit, batch: Some(chunk) };
        self.prev = remaining.metadata()[entry_count - 1].id;
        Some(append)
    }
}

/// Returns how many leading entries of `batch` fit into one frame, but at least 1.
fn count_fitting_entries(batch: &Batch) -> usize {
    if batch.bytes_len() <= MAX_BATCH_BYTES {
        return batch.len();
    }
    let mut total_bytes = 0;
    let fits = |position: &usize| {
        total_bytes += batch.entry_bytes(*position);
        total_bytes <= MAX_BATCH_BYTES
    };
    (0..batch.len()).take_while(fits).count().max(1)
}
