//! Turns a [`SnapshotSource`] into the bytes of a snapshot's file. It does no I/O.

use std::mem;

use bytes::BytesMut;
use raft_model::Hash128;

use super::SnapshotSource;
use super::format::{CHUNK_PAYLOAD, Foot, SnapshotHead, put_chunk};

/// Each method appends the next bytes of the file to `out`.
#[derive(Debug)]
pub(super) struct Encoder {
    /// Payload that doesn't fill a chunk yet.
    payload: BytesMut,
    chunks: u64,
    payload_bytes: u64,
    hash: Hash128,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceState {
    Ready,
    /// It has more, but nothing right now.
    Pending,
    Ended,
}

impl Encoder {
    pub(super) fn begin(head: &SnapshotHead, out: &mut Vec<u8>) -> Encoder {
        let head = head.encode();
        out.extend_from_slice(&head);
        let hash = Hash128::new().bytes(&head);
        Encoder { payload: BytesMut::new(), chunks: 0, payload_bytes: 0, hash }
    }

    /// Reads about one chunk from the source.
    pub(super) fn put_chunks(
        &mut self,
        source: &mut dyn SnapshotSource,
        out: &mut Vec<u8>,
    ) -> SourceState {
        let waiting_bytes = self.payload.len();
        let has_more = source.next(&mut self.payload, CHUNK_PAYLOAD);
        let state = match has_more {
            true if self.payload.len() == waiting_bytes => SourceState::Pending,
            true => SourceState::Ready,
            false => SourceState::Ended,
        };
        let start = out.len();
        // Only the last chunk may be short.
        while self.payload.len() >= CHUNK_PAYLOAD || !has_more && !self.payload.is_empty() {
            let chunk = self.payload.split_to(self.payload.len().min(CHUNK_PAYLOAD));
            put_chunk(out, self.chunks, &chunk);
            self.chunks += 1;
            self.payload_bytes += chunk.len() as u64;
        }
        self.hash = mem::take(&mut self.hash).bytes(&out[start..]);
        state
    }

    /// The foot makes the file valid, so the source must have ended, and be sound.
    pub(super) fn put_foot(&mut self, out: &mut Vec<u8>) {
        let hash = mem::take(&mut self.hash).finish();
        let foot = Foot { chunks: self.chunks, payload_bytes: self.payload_bytes, hash };
        out.extend_from_slice(&foot.encode());
    }
}
