//! Recognizes requests that a client has sent again or too late, without the state of its session.

use std::collections::HashMap;
use std::mem;

use raft_model::{Hash128, Index};
use raft_state::kv::SessionId;

/// At least so many of the latest requests are remembered. A retry follows its first attempt closely.
pub(super) const REMEMBERED_REQUESTS: usize = 50_000;

/// Stands for the closing of a session. Its requests are numbered from 1.
const CLOSING: u64 = 0;

/// The first entry of each request, by the hash of its session and number.
#[derive(Default)]
pub(super) struct Repeats {
    newer: HashMap<u128, Index>,
    older: HashMap<u128, Index>,
}

impl Repeats {
    /// Notes the request of the entry `index`. Returns an earlier entry with the same request.
    pub(super) fn note(
        &mut self,
        session: SessionId<'_>,
        number: u64,
        index: Index,
    ) -> Option<Index> {
        let request = hash(session, number);
        if let Some(first) = self.find(request) {
            return Some(first);
        }
        if self.newer.len() == REMEMBERED_REQUESTS {
            mem::swap(&mut self.newer, &mut self.older);
            self.newer.clear();
        }
        self.newer.insert(request, index);
        None
    }

    pub(super) fn note_closing(&mut self, session: SessionId<'_>, index: Index) {
        self.note(session, CLOSING, index);
    }

    pub(super) fn is_closed(&self, session: SessionId<'_>) -> bool {
        self.find(hash(session, CLOSING)).is_some()
    }

    fn find(&self, request: u128) -> Option<Index> {
        self.newer.get(&request).or_else(|| self.older.get(&request)).copied()
    }
}

fn hash(session: SessionId<'_>, number: u64) -> u128 {
    let numbers =
        Hash128::new().bytes(&number.to_le_bytes()).bytes(&session.opened_at.0.to_le_bytes());
    numbers.bytes(session.name).finish()
}
