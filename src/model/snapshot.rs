//! The identity of a snapshot, which is the same on every node.

use std::fmt;
use std::fmt::Debug;

use bytes::BytesMut;

use super::{ByteReader, DecodeError, Index, LogId, PutBytes, Term};

/// The most bytes of a snapshot file that are sent, stored or read at a time. With its header, such
/// a chunk fits into a frame of 64 KiB. It is a whole number of pages.
pub const MAX_CHUNK_BYTES: usize = 60 << 10;

/// Identifies a snapshot file. Replicas that take a snapshot after the same entry make the same
/// bytes, so any node with that snapshot can continue a snapshot transfer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SnapshotId {
    /// The last entry that the snapshot covers.
    pub last: LogId,
    /// The length of the file in bytes.
    pub bytes: u64,
    /// The hash of the file's content, which is also stored in its footer.
    pub hash: u128,
}

/// Higher terms, indexes and lengths are refused.
const MAX_COUNTER: u64 = 1 << 62;

impl SnapshotId {
    /// Appends the encoding to `out`: log id (16), length (8), hash (16).
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.last.term.0);
        out.put_u64_le(self.last.index.0);
        out.put_u64_le(self.bytes);
        out.put_u128_le(self.hash);
    }

    /// Reads what [`SnapshotId::encode`] wrote.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<SnapshotId, DecodeError> {
        let term = Term(reader.bounded_u64("snapshot term", MAX_COUNTER)?);
        let index = Index(reader.bounded_u64("snapshot index", MAX_COUNTER)?);
        let bytes = reader.bounded_u64("snapshot length", MAX_COUNTER)?;
        let hash = reader.u128("snapshot hash")?;
        Ok(SnapshotId { last: LogId { term, index }, bytes, hash })
    }
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} bytes)", self.last, self.bytes)
    }
}

/// The content of a snapshot: an image of the state, which doesn't change any more.
pub trait SnapshotSource: Send + Debug {
    /// Appends about `max_bytes` more bytes of the payload to `out`. Returns whether there are
    /// more. The payload doesn't depend on how it is divided. A source that has nothing ready appends
    /// nothing, which ends the step.
    fn next_chunk(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool;

    /// A lower bound for the length of the payload. If it doesn't fit on the disk, the snapshot
    /// isn't begun.
    fn min_bytes(&self) -> u64 {
        0
    }

    /// Whether the payload, which has been read completely, is the state that the image was taken
    /// of. If not, memory was damaged, and the snapshot doesn't count.
    fn is_intact(&self) -> bool;

    /// Why the payload has ended early, if it has. The snapshot then doesn't count.
    fn failure(&self) -> Option<&str> {
        None
    }
}
