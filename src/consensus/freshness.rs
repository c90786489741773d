//! Finds out how current this node's committed entries are, so that a stale read can state its age.
//!
//! The arrival of a leader's message proves nothing: it may have spent any time in a queue, and its
//! sender may have been deposed. A read index does, for the time at which it was requested. So a
//! leader uses its latest confirmed heartbeat round, and a follower sends a *probe*, a ReadIndex
//! request that waits for the leader's next regular round.

use raft_model::{Index, MessageBody, ReadIndexId, Time};

use super::core::{Raft, Role};

/// States that no node knew of a committed entry after `index` at the time `at`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConfirmedCommit {
    pub index: Index,
    /// A time on this node's clock.
    pub at: Time,
}

impl Raft {
    /// The most recent confirmation since startup, if any. The local log may end before its index.
    #[must_use]
    pub const fn confirmed_commit(&self) -> Option<ConfirmedCommit> {
        self.confirmed_commit
    }

    /// Renews [`Raft::confirmed_commit`], at once on a leader, and with the response to a probe on
    /// a follower. Nothing is retried.
    pub fn confirm_commit(&mut self) {
        if let Role::Leader(leader_state) = &self.role {
            // Until then, an earlier leader may have known of a higher commit index.
            if self.commit_index >= leader_state.term_start_index
                && let Some(at) = self.round_start_time(self.confirmed_round(leader_state))
            {
                self.record_confirmation(ConfirmedCommit { index: self.commit_index, at });
            }
        } else if let Some(leader) = self.leader()
            && self.durability.is_term_durable()
        {
            self.send(leader, MessageBody::ReadIndex(ReadIndexId::for_probe(self.boot, self.now)));
        }
    }

    /// Ignores a delayed or duplicated response, and one with a time that no probe has had yet.
    pub(super) fn record_confirmation(&mut self, confirmed: ConfirmedCommit) {
        if confirmed.at <= self.now
            && self.confirmed_commit.is_none_or(|latest| latest.at < confirmed.at)
        {
            self.confirmed_commit = Some(confirmed);
        }
    }
}
