//! Snapshot ids, which are the same on every node, and the trait that supplies a snapshot's
//! payload.

use std::fmt;
use std::fmt::Debug;

use bytes::BytesMut;

use super::{ByteReader, DecodeError, Index, LogId, PutBytes, Term};

/// The maximum number of snapshot bytes that are sent, stored or read at a time. It is a multiple
/// of the page size, and a chunk with its header fits into a 64 KiB frame.
pub const MAX_CHUNK_BYTES: usize = 60 << 10;

/// Identifies a snapshot file. Replicas that take a snapshot after the same entry produce identical
/// bytes, so any node with that snapshot can resume a transfer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SnapshotId {
    /// The paper's `lastIncludedIndex` and `lastIncludedTerm`: the last entry that the snapshot
    /// covers.
    pub last: LogId,
    /// The length of the file in bytes.
    pub bytes: u64,
    /// The hash of the file's content, which is also stored in its footer.
    pub hash: u128,
}

/// The maximum term, index and length that decoding accepts.
const MAX_DECODED_VALUE: u64 = 1 << 62;

impl SnapshotId {
    /// Appends the encoding to `out`: log id (16), length (8), hash (16).
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.last.term.0);
        out.put_u64_le(self.last.index.0);
        out.put_u64_le(self.bytes);
        out.put_u128_le(self.hash);
    }

    /// Decodes the output of [`SnapshotId::encode`].
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<SnapshotId, DecodeError> {
        let term = Term(reader.bounded_u64("snapshot term", MAX_DECODED_VALUE)?);
        let index = Index(reader.bounded_u64("snapshot index", MAX_DECODED_VALUE)?);
        let bytes = reader.bounded_u64("snapshot length", MAX_DECODED_VALUE)?;
        let hash = reader.u128("snapshot hash")?;
        Ok(SnapshotId { last: LogId { term, index }, bytes, hash })
    }
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} bytes)", self.last, self.bytes)
    }
}

/// Produces the payload of a snapshot from an immutable image of the state.
pub trait SnapshotSource: Send + Debug {
    /// Appends about `max_bytes` more bytes of the payload to `out`, and returns whether more
    /// remain. The payload doesn't depend on how it is split into chunks. A source that has nothing
    /// ready appends nothing, which ends the caller's current step.
    fn next_chunk(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool;

    /// A lower bound on the length of the payload. If that much doesn't fit on the disk, the
    /// snapshot isn't started.
    fn min_bytes(&self) -> u64 {
        0
    }

    /// Whether the fully read payload matches the state from which the image was taken. If not,
    /// memory was corrupted and the snapshot is invalid.
    fn is_intact(&self) -> bool;

    /// The error that ended the payload early, if any. The snapshot is then invalid.
    fn failure(&self) -> Option<&str> {
        None
    }
}
