//! Manages cluster membership, leadership transfers and the cluster's feature level.
//!
//! The Raft core makes each change safe, and this module decides when to request one. It avoids
//! membership changes that can't complete, replacing a member that is still running, and entries
//! that some member couldn't decode.

mod auto_join;
mod changes;
mod feature_level;
mod health;
mod identity;
mod leadership;
mod preferred_leader;

use std::collections::BTreeMap;

use raft_model::{Member, NodeId, Time};

pub(crate) use self::auto_join::{JoinError, JoiningNode};
use self::feature_level::FeatureLevels;
pub(crate) use self::feature_level::has_lowest_level;
pub(crate) use self::health::LinkFailureKind;
use self::health::LinkFailures;
use self::identity::IdentityProblems;
pub(crate) use self::identity::{DataLoss, is_still_joining};
use self::leadership::LeadershipState;
use self::preferred_leader::LeaderPreference;
use super::consensus::{RaftHandle, Waiter, earliest};

#[derive(Debug)]
pub(crate) struct MembershipManager {
    leadership: LeadershipState,
    preference: LeaderPreference,
    levels: FeatureLevels,
    identity: IdentityProblems,
    link_failures: LinkFailures,
    /// The percentage of lost packets to each peer whose link is lossy.
    packet_loss: Vec<(NodeId, i64)>,
    /// The clients whose membership changes the core hasn't accepted or rejected yet.
    pending_changes: WaiterMap,
    /// When to next check whether the configuration must be updated for newly connected members.
    next_reconcile_at: Option<Time>,
    /// When this node last added a node through `AutoJoin`.
    last_auto_join_at: Time,
}

impl MembershipManager {
    pub(crate) fn new(consensus: &RaftHandle) -> MembershipManager {
        MembershipManager {
            leadership: LeadershipState::new(consensus.now()),
            preference: LeaderPreference::default(),
            levels: FeatureLevels::new(consensus.bootstrap_entry()),
            identity: IdentityProblems::default(),
            link_failures: LinkFailures::new(),
            packet_loss: Vec::new(),
            pending_changes: WaiterMap::default(),
            next_reconcile_at: None,
            last_auto_join_at: Time::ZERO,
        }
    }

    pub(crate) fn on_peer_connected(&mut self, consensus: &mut RaftHandle, peer: Member) {
        self.clear_data_loss(peer);
        self.link_failures.remove(&peer.id);
        self.announce_leader(consensus, Some(peer));
        self.schedule_reconcile();
    }

    pub(crate) fn on_peer_disconnected(&mut self, peer: Member) {
        self.mark_unstable(peer);
        self.schedule_reconcile();
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        earliest([self.leadership.deadline(), self.next_reconcile_at])
    }
}

/// Clients that are waiting for the core's response to a leadership transfer or a membership
/// change.
#[derive(Debug, Default)]
struct WaiterMap {
    by_id: BTreeMap<u64, Waiter>,
    last_id: u64,
}

impl WaiterMap {
    /// Registers a client's request and returns its id, which is never `INTERNAL_REQUEST_ID`.
    fn insert(&mut self, waiter: Waiter) -> u64 {
        self.last_id += 1;
        self.by_id.insert(self.last_id, waiter);
        self.last_id
    }

    fn remove(&mut self, id: u64) -> Option<Waiter> {
        self.by_id.remove(&id)
    }
}
