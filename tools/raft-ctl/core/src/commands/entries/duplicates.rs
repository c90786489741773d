//! Recognizes requests that a client has sent again or too late, without the state of its session.

use std::collections::HashMap;
use std::mem;

use raft_model::{Hash128, Index};
use raft_state::kv::SessionId;

/// At least so many of the latest requests are remembered. A retry follows its first attempt closely.
pub(super) const DUPLICATE_WINDOW: usize = 50_000;

/// Stands for the closing of a session. Its requests are numbered from 1.
const CLOSE_SEQ: u64 = 0;

/// The first entry of each request, by the hash of its session and number.
#[derive(Default)]
pub(super) struct DuplicateDetector {
    current: HashMap<u128, Index>,
    previous: HashMap<u128, Index>,
}

impl DuplicateDetector {
    /// Notes the request of the entry `index`. Returns an earlier entry with the same request.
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
