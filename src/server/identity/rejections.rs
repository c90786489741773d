//! Decides what a node does when peers reject it as removed, as replaced, or as a clone of a
//! running process.
//!
//! A rejection may include a `MemberState`, which describes the member with this node's id:
//!
//! - `InUse`: another process is responding under the id.
//! - `Reserved`: no such process is known, but the cluster may still need this node's directory.
//! - `Replaceable`: the leader hasn't had contact with such a process for a long time, and has a
//!   majority without it.

use std::collections::BTreeMap;

use raft_model::{NodeId, Time};
use raft_wire::MemberState;

use super::protection::RECONNECT_WINDOW;

/// The action to take after a rejection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RejectionAction {
    /// Wait for a leader or more voters to decide.
    Wait,
    /// Quarantine the data directory, and request to join with an empty one.
    Quarantine,
    Exit,
}

/// A peer's rejection, with the local state needed to evaluate it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RejectionContext<'a> {
    pub(crate) rejected_by: NodeId,
    /// What the peer reports about the member that has this node's id.
    pub(crate) member_state: Option<MemberState>,
    /// Whether this rejection alone counts as much as rejections from a majority.
    pub(crate) is_decisive: bool,
    /// Whether `AutoJoin` is on, so that the node may rejoin with an empty directory.
    pub(crate) auto_join: bool,
    pub(crate) voters: &'a [NodeId],
}

/// Tracks the peers that want this node to exit.
#[derive(Debug, Default)]
pub(crate) struct RejectionTracker {
    /// The rejecting peers. If a peer has reported that another process responds under this node's
    /// id, the value is the expiry time of that report.
    by_peer: BTreeMap<NodeId, Option<Time>>,
}

impl RejectionTracker {
    pub(crate) fn on_accepted(&mut self, peer: NodeId) {
        self.by_peer.remove(&peer);
    }

    pub(crate) fn on_rejected(
        &mut self,
        now: Time,
        context: RejectionContext<'_>,
    ) -> RejectionAction {
        let RejectionContext { rejected_by, member_state, is_decisive, auto_join, voters } =
            context;
        self.by_peer.insert(
            rejected_by,
            (member_state == Some(MemberState::InUse)).then_some(now + RECONNECT_WINDOW),
        );
        let is_id_taken = self.by_peer.values().any(|expires_at| Some(now) < *expires_at);
        let rejection_count =
            voters.iter().filter(|voter| self.by_peer.contains_key(voter)).count();
        // While any peer's `InUse` report is unexpired, only the last two arms apply.
        match member_state.filter(|_| !is_id_taken) {
            Some(MemberState::Replaceable) if auto_join => RejectionAction::Quarantine,
            Some(MemberState::Replaceable) => RejectionAction::Exit,
            // The state is `Reserved`, which doesn't count toward the majority for an exit.
            Some(_) if auto_join => {
                self.by_peer.remove(&rejected_by);
                RejectionAction::Wait
            }
            _ if is_decisive || rejection_count > voters.len() / 2 => RejectionAction::Exit,
            _ => RejectionAction::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_id(id: u16) -> NodeId {
        NodeId::new(id).unwrap()
    }

    impl RejectionTracker {
        fn reject(
            &mut self,
            peer: u16,
            member_state: Option<MemberState>,
            auto_join: bool,
        ) -> RejectionAction {
            let voters = &[1, 2, 3, 4].map(node_id);
            let context = RejectionContext {
                rejected_by: node_id(peer),
                member_state,
                is_decisive: false,
                auto_join,
                voters,
            };
            self.on_rejected(Time::ZERO, context)
        }
    }

    #[test]
    fn quarantine_requires_leader_consent_and_no_duplicate_process() {
        let mut rejections = RejectionTracker::default();
        assert_eq!(rejections.reject(1, Some(MemberState::Reserved), true), RejectionAction::Wait);
        assert_eq!(
            rejections.reject(1, Some(MemberState::Replaceable), true),
            RejectionAction::Quarantine
        );
        assert_eq!(
            rejections.reject(1, Some(MemberState::Replaceable), false),
            RejectionAction::Exit
        );
        assert_eq!(rejections.reject(2, Some(MemberState::InUse), true), RejectionAction::Wait);
        assert_eq!(
            rejections.reject(1, Some(MemberState::Replaceable), true),
            RejectionAction::Wait
        );
    }

    #[test]
    fn node_exits_when_majority_of_voters_rejects_it() {
        let mut rejections = RejectionTracker::default();
        // Node 9 isn't a voter, so its rejection doesn't count.
        for peer in [1, 2, 9] {
            assert_eq!(rejections.reject(peer, None, false), RejectionAction::Wait);
        }
        rejections.on_accepted(node_id(2));
        assert_eq!(rejections.reject(3, None, false), RejectionAction::Wait);
        assert_eq!(rejections.reject(2, None, false), RejectionAction::Exit);
    }
}
