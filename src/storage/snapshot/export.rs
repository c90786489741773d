//! Writes a snapshot outside a data directory, all at once.

use std::io::{self, Write};

use bytes::BytesMut;

use super::SnapshotSource;
use super::format::{CHUNK_PAYLOAD, Foot, SnapshotHead, put_chunk};
use crate::model::Hash128;

/// Writes the bytes that a node would store for this state.
pub(crate) fn write_snapshot(
    head: &SnapshotHead,
    source: &mut dyn SnapshotSource,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut block = head.encode();
    let mut hash = Hash128::new();
    let mut foot = Foot { chunks: 0, payload_bytes: 0, hash: 0 };
    let mut payload = BytesMut::new();
    let mut has_more = true;
    while has_more {
        has_more = source.next(&mut payload, CHUNK_PAYLOAD);
        // Only the last chunk may be short.
        while payload.len() >= CHUNK_PAYLOAD || !has_more && !payload.is_empty() {
            let chunk = payload.split_to(payload.len().min(CHUNK_PAYLOAD));
            put_chunk(&mut block, foot.chunks, &chunk);
            foot.chunks += 1;
            foot.payload_bytes += chunk.len() as u64;
        }
        out.write_all(&block)?;
        hash = hash.bytes(&block);
        block.clear();
    }
    if let Some(failure) = source.failure() {
        return Err(io::Error::other(failure));
    }
    if !source.is_sound() {
        return Err(io::Error::other("the state was damaged in memory"));
    }
    foot.hash = hash.finish();
    out.write_all(&foot.encode())
}
