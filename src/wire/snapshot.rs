//! Encoding of InstallSnapshot messages, in which a leader sends a snapshot to a follower in
//! chunks, and of their replies.

use bytes::{BufMut, BytesMut};
use raft_model::{
    ByteReader, DecodeError, InstallSnapshot, InstallSnapshotReply, SnapshotId, SnapshotProgress,
    Term,
};

use super::{Frame, WireError};

/// The size of the fields that precede a chunk's data: term, snapshot id, file offset.
pub(super) const CHUNK_HEADER_BYTES: usize = 8 + SNAPSHOT_ID_BYTES + 8;

/// The encoded size of a snapshot id: log id, file length, hash.
pub(super) const SNAPSHOT_ID_BYTES: usize = 16 + 8 + 16;

// Wire tags of the `SnapshotProgress` variants.
const PROGRESS_PARTIAL: u8 = 1;
const PROGRESS_DONE: u8 = 2;

/// Writes the fields of an InstallSnapshot message that follow the term.
pub(super) fn put_chunk(chunk: &InstallSnapshot, out: &mut BytesMut) {
    chunk.snapshot.encode(out);
    out.put_u64_le(chunk.offset);
    out.put_slice(&chunk.bytes);
}

/// Writes the fields of an InstallSnapshot reply that follow the term.
pub(super) fn put_chunk_reply(reply: &InstallSnapshotReply, out: &mut BytesMut) {
    reply.snapshot.encode(out);
    match reply.receipt {
        SnapshotProgress::Has(offset) => {
            out.put_u8(PROGRESS_PARTIAL);
            out.put_u64_le(offset);
        }
        SnapshotProgress::Done => out.put_u8(PROGRESS_DONE),
    }
}

/// Reads the fields of an InstallSnapshot message that follow the term. The chunk's data shares the
/// frame's buffer.
pub(super) fn read_chunk(
    frame: &Frame,
    term: Term,
    reader: &mut ByteReader<'_>,
) -> Result<InstallSnapshot, WireError> {
    let snapshot = frame.map_body_error(read_snapshot_id(term, reader))?;
    let chunk_len = (frame.body().len() - CHUNK_HEADER_BYTES) as u64;
    let offset = frame.map_body_error(read_offset(snapshot.bytes, chunk_len, reader))?;
    Ok(InstallSnapshot { snapshot, offset, bytes: frame.take_remaining(reader) })
}

/// Reads the fields of an InstallSnapshot reply that follow the term.
pub(super) fn read_chunk_reply(
    term: Term,
    reader: &mut ByteReader<'_>,
) -> Result<InstallSnapshotReply, DecodeError> {
    let snapshot = read_snapshot_id(term, reader)?;
    let progress = match reader.u8("receipt")? {
        PROGRESS_PARTIAL => SnapshotProgress::Has(read_offset(snapshot.bytes, 0, reader)?),
        PROGRESS_DONE => SnapshotProgress::Done,
        other => return Err(reader.invalid("receipt", 1, u64::from(other))),
    };
    Ok(InstallSnapshotReply { snapshot, receipt: progress })
}

/// Reads a snapshot id, and checks that the term of its last entry doesn't exceed `sender_term`.
fn read_snapshot_id(
    sender_term: Term,
    reader: &mut ByteReader<'_>,
) -> Result<SnapshotId, DecodeError> {
    let offset = reader.offset();
    let snapshot = SnapshotId::decode(reader)?;
    if snapshot.last.term > sender_term {
        let (found, bound) = (snapshot.last.term.0, sender_term.0);
        return Err(DecodeError::TooLarge { field: "snapshot term", offset, found, bound });
    }
    Ok(snapshot)
}

/// Reads a file offset, and checks that `offset + chunk_len <= file_len`.
pub(super) fn read_offset(
    file_len: u64,
    chunk_len: u64,
    reader: &mut ByteReader<'_>,
) -> Result<u64, DecodeError> {
    let field_offset = reader.offset();
    let found = reader.u64("offset")?;
    match file_len.checked_sub(chunk_len) {
        Some(bound) if found <= bound => Ok(found),
        bound => {
            let bound = bound.unwrap_or(0);
            Err(DecodeError::TooLarge { field: "offset", offset: field_offset, found, bound })
        }
    }
}
