//! Detects requests that a client retried, or sent after closing its session. It works from the log
//! entries alone, without the cluster's session table.

use std::collections::HashMap;
use std::mem;

use raft_model::{Hash128, Index};
use raft_state::kv::SessionId;

/// The minimum number of recent requests that are tracked. A retry follows its first attempt
/// closely.
pub(super) const DUPLICATE_WINDOW: usize = 50_000;

/// The sequence number that represents closing a session. Real sequence numbers start at 1.
const CLOSE_SEQ: u64 = 0;

/// Maps the hash of a request's session and sequence number to the index of its first entry. Two
/// generations of the map bound the memory use.
#[derive(Default)]
pub(super) struct DuplicateDetector {
    current: HashMap<u128, Index>,
    previous: HashMap<u128, Index>,
}

impl DuplicateDetector {
    /// Records the request at `index`. Returns the index of an earlier entry with the same request,
    /// if any.
    pub(super) fn record_request(
        &mut self,
        session: SessionId<'_>,
        seq: u64,
        index: Index,
    ) -> Option<Index> {
        let hash = request_hash(session, seq);
        if let Some(first_index) = self.find(hash) {
            return Some(first_index);
        }
        if self.current.len() == DUPLICATE_WINDOW {
            mem::swap(&mut self.current, &mut self.previous);
            self.current.clear();
        }
        self.current.insert(hash, index);
        None
    }

    pub(super) fn record_close(&mut self, session: SessionId<'_>, index: Index) {
        self.record_request(session, CLOSE_SEQ, index);
    }

    pub(super) fn is_closed(&self, session: SessionId<'_>) -> bool {
        self.find(request_hash(session, CLOSE_SEQ)).is_some()
    }

    fn find(&self, hash: u128) -> Option<Index> {
        self.current.get(&hash).or_else(|| self.previous.get(&hash)).copied()
    }
}

fn request_hash(session: SessionId<'_>, seq: u64) -> u128 {
    let hasher = Hash128::new().bytes(&seq.to_le_bytes()).bytes(&session.opened_at.0.to_le_bytes());
    hasher.bytes(session.name).finish()
}
