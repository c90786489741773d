//! Chunks of snapshots, which a leader sends to a follower.

use bytes::{BufMut, BytesMut};
use raft_model::{ByteReader, Chunk, ChunkReply, Malformed, Receipt, SnapshotId, Term};

use super::{Frame, WireError};

/// The length of a chunk's body before its bytes: term, log id, length, hash, offset.
pub(super) const CHUNK_HEAD_BYTES: usize = 8 + SNAPSHOT_BYTES + 8;

/// The length of a snapshot's id: log id, length, hash.
pub(super) const SNAPSHOT_BYTES: usize = 16 + 8 + 16;

const HAS: u8 = 1;
const DONE: u8 = 2;

/// Appends a chunk, after the term.
pub(super) fn put_chunk(chunk: &Chunk, out: &mut BytesMut) {
    chunk.snapshot.encode(out);
    out.put_u64_le(chunk.offset);
    out.put_slice(&chunk.bytes);
}

/// Appends the answer to a chunk, after the term.
pub(super) fn put_chunk_reply(reply: &ChunkReply, out: &mut BytesMut) {
    reply.snapshot.encode(out);
    match reply.receipt {
        Receipt::Has(offset) => {
            out.put_u8(HAS);
            out.put_u64_le(offset);
        }
        Receipt::Done => out.put_u8(DONE),
    }
}

/// Reads a chunk, after the term. It shares the frame's buffer.
pub(super) fn read_chunk(
    frame: &Frame,
    term: Term,
    reader: &mut ByteReader<'_>,
) -> Result<Chunk, WireError> {
    let snapshot = frame.body_error(read_snapshot_up_to(term, reader))?;
    let left = (frame.body().len() - CHUNK_HEAD_BYTES) as u64;
    let offset = frame.body_error(read_offset(snapshot.bytes, left, reader))?;
    Ok(Chunk { snapshot, offset, bytes: frame.rest(reader) })
}

/// Reads the answer to a chunk, after the term.
pub(super) fn read_chunk_reply(
    term: Term,
    reader: &mut ByteReader<'_>,
) -> Result<ChunkReply, Malformed> {
    let snapshot = read_snapshot_up_to(term, reader)?;
    let receipt = match reader.u8("receipt")? {
        HAS => Receipt::Has(read_offset(snapshot.bytes, 0, reader)?),
        DONE => Receipt::Done,
        other => return Err(reader.invalid("receipt", 1, u64::from(other))),
    };
    Ok(ChunkReply { snapshot, receipt })
}

/// Reads the id of a snapshot. The term of its last entry can't be above the sender's term.
fn read_snapshot_up_to(term: Term, reader: &mut ByteReader<'_>) -> Result<SnapshotId, Malformed> {
    let offset = reader.offset();
    let snapshot = SnapshotId::decode(reader)?;
    if snapshot.last.term > term {
        let (found, bound) = (snapshot.last.term.0, term.0);
        return Err(Malformed::TooLarge { field: "snapshot term", offset, found, bound });
    }
    Ok(snapshot)
}

/// Reads the offset of `length` bytes in a file of `bytes` bytes. All of them must be within the
/// file.
pub(super) fn read_offset(
    bytes: u64,
    length: u64,
    reader: &mut ByteReader<'_>,
) -> Result<u64, Malformed> {
    let at = reader.offset();
    let found = reader.u64("offset")?;
    match bytes.checked_sub(length) {
        Some(bound) if found <= bound => Ok(found),
        bound => {
            let bound = bound.unwrap_or(0);
            Err(Malformed::TooLarge { field: "offset", offset: at, found, bound })
        }
    }
}
