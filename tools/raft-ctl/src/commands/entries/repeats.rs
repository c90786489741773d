//! Recognizes requests that a client has sent again, without the state of its session.

use std::collections::HashMap;
use std::mem;

use raft_node::kv::SessionPart;
use raft_node::model::{Hash128, Index};

/// At least so many of the latest requests are remembered. A retry follows its first attempt closely.
pub(super) const REMEMBERED_REQUESTS: usize = 50_000;

/// The first entry of each request, by the hash of its session and number.
#[derive(Default)]
pub(super) struct Repeats {
    newer: HashMap<u128, Index>,
    older: HashMap<u128, Index>,
}

impl Repeats {
    /// Notes the request of the entry `index`. Returns an earlier entry with the same request.
    pub(super) fn note(&mut self, part: SessionPart<'_>, index: Index) -> Option<Index> {
        let request = Hash128::new()
            .bytes(&part.number.to_le_bytes())
            .bytes(&part.id.opened_at.0.to_le_bytes())
            .bytes(part.id.name)
            .finish();
        if let Some(first) = self.newer.get(&request).or_else(|| self.older.get(&request)) {
            return Some(*first);
        }
        if self.newer.len() == REMEMBERED_REQUESTS {
            mem::swap(&mut self.newer, &mut self.older);
            self.newer.clear();
        }
        self.newer.insert(request, index);
        None
    }
}
