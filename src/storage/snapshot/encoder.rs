//! Encodes a [`SnapshotSource`] in the snapshot file format, without doing any I/O.

use std::mem;

use bytes::BytesMut;
use raft_model::Hash128;

use super::SnapshotSource;
use super::format::{CHUNK_PAYLOAD_BYTES, SnapshotFooter, SnapshotHeader, encode_chunk};

/// An incremental encoder. Each method appends the next bytes of the file to `out`.
#[derive(Debug)]
pub(super) struct SnapshotEncoder {
    /// Payload that doesn't fill a chunk yet.
    payload: BytesMut,
    chunk_count: u64,
    payload_bytes: u64,
    hash: Hash128,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceState {
    Ready,
    /// The source has more data, but none is available right now.
    Pending,
    Finished,
}

impl SnapshotEncoder {
    pub(super) fn start(header: &SnapshotHeader, out: &mut Vec<u8>) -> SnapshotEncoder {
        let header = header.encode();
        out.extend_from_slice(&header);
        let hash = Hash128::new().bytes(&header);
        SnapshotEncoder { payload: BytesMut::new(), chunk_count: 0, payload_bytes: 0, hash }
    }

    /// Reads roughly one chunk of payload from the source, and appends all complete chunks.
    pub(super) fn encode_chunks(
        &mut self,
        source: &mut dyn SnapshotSource,
        out: &mut Vec<u8>,
    ) -> SourceState {
        let buffered_bytes = self.payload.len();
        let has_more = source.next_chunk(&mut self.payload, CHUNK_PAYLOAD_BYTES);
        let state = if !has_more {
            SourceState::Finished
        } else if self.payload.len() == buffered_bytes {
            SourceState::Pending
        } else {
            SourceState::Ready
        };
        let start = out.len();
        // Only the last chunk may be short.
        while self.payload.len() >= CHUNK_PAYLOAD_BYTES || !has_more && !self.payload.is_empty() {
            let chunk = self.payload.split_to(self.payload.len().min(CHUNK_PAYLOAD_BYTES));
            encode_chunk(out, self.chunk_count, &chunk);
            self.chunk_count += 1;
            self.payload_bytes += chunk.len() as u64;
        }
        self.hash = mem::take(&mut self.hash).bytes(&out[start..]);
        state
    }

    /// Appends the footer. This makes the file valid, so the source must have finished and be
    /// intact.
    pub(super) fn encode_footer(&mut self, out: &mut Vec<u8>) {
        let hash = mem::take(&mut self.hash).finish();
        let footer = SnapshotFooter {
            chunk_count: self.chunk_count,
            payload_bytes: self.payload_bytes,
            hash,
        };
        out.extend_from_slice(&footer.encode());
    }
}
