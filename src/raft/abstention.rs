//! Keeps a node out of elections that it might decide with state that it has lost.
//!
//! Raft assumes that a disk never forgets. An old copy of a directory does, and only other nodes can tell:
//!
//! - While the caller doubts the directory, the node *abstains*: it neither votes, stands nor leads.
//! - Another node may know of a committed entry. A log that ends before this *floor* wins no election here. Among
//!   sound nodes it couldn't win anyway.

use std::collections::BTreeMap;

use super::core::Raft;
use super::io::RoleKind;
use crate::model::{LogId, Message, NodeId};

pub(super) const ABSTAINS: &str = "the node's directory may be an old copy";

/// The latest request for a vote or pre-vote from each node. They are answered when the abstention ends, since a
/// refusal would cost the candidate a whole timeout.
pub(super) type HeldRequests = BTreeMap<NodeId, Message>;

impl Raft {
    /// Whether the node stays out of elections.
    #[must_use]
    pub const fn abstains(&self) -> bool {
        self.abstention.is_some()
    }

    /// Another node knows that this entry is committed. That counts until a leader is heard.
    pub fn note_committed(&mut self, id: LogId) {
        if self.leads().is_none() {
            self.election_floor = self.election_floor.max(id);
        }
    }

    /// The committed entry for lack of which this node can't be elected, while there is no leader.
    #[must_use]
    pub fn missing_entry(&self) -> Option<LogId> {
        Some(self.election_floor)
            .filter(|floor| self.leader().is_none() && *floor > self.log.last())
    }

    /// Whether a candidate whose log ends with `last` may have all committed entries.
    pub(super) fn is_up_to_date(&self, last: LogId) -> bool {
        last >= self.log.last().max(self.election_floor)
    }

    pub(super) fn begin_abstention(&mut self) {
        self.abstention.get_or_insert_default();
        if self.role.kind() != RoleKind::Follower {
            self.become_follower(self.gates.term(), None, ABSTAINS);
        }
    }

    pub(super) fn end_abstention(&mut self) {
        let Some(held) = self.abstention.take() else { return };
        if self.leader().is_none() {
            // The first timeout may have passed meanwhile.
            self.set_first_election_timer();
        }
        for request in held.into_values() {
            self.step(request);
        }
    }
}
