//! Tracks the current leader, and handles leadership transfers.
//!
//! A transfer's `id` is its key in `pending_transfers` if a client requested it. The node's own
//! transfers have `PREFERRED_TRANSFER_ID` if they go to the preferred leader, and otherwise
//! `INTERNAL_REQUEST_ID`.

use std::mem;

use raft_consensus::{Input, RaftError, RoleKind};
use raft_model::events::RoleChangeReason;
use raft_model::{Member, NodeId, Term, Time};
use raft_wire::ReplyBody;

use super::{MembershipManager, WaiterMap};
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::{
    INTERNAL_REQUEST_ID, PREFERRED_TRANSFER_ID, RaftHandle, TokenKind, Waiter,
};

/// The leader as the driver last saw it, and the transfers that clients are waiting for.
#[derive(Debug)]
pub(super) struct LeadershipState {
    role: RoleKind,
    role_since: Time,
    /// The leader that this node follows and has announced to its peers.
    followed_leader: Option<Member>,
    /// The last known leader and its term.
    last_leader: Option<(Term, Member)>,
    leader_changes: u64,
    pending_transfers: WaiterMap,
    /// The clients whose transfers have completed. They get a response as soon as the new leader is
    /// known, or at their deadline.
    completed_transfers: Vec<Waiter>,
}

impl LeadershipState {
    pub(super) fn new(now: Time) -> LeadershipState {
        LeadershipState {
            role: RoleKind::Follower,
            role_since: now,
            followed_leader: None,
            last_leader: None,
            leader_changes: 0,
            pending_transfers: WaiterMap::default(),
            completed_transfers: Vec::new(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.completed_transfers.iter().map(|waiter| waiter.deadline).min()
    }
}

impl MembershipManager {
    /// The leader, if that is another node.
    pub(crate) const fn followed_leader(&self) -> Option<Member> {
        self.leadership.followed_leader
    }

    pub(crate) const fn leader_changes(&self) -> u64 {
        self.leadership.leader_changes
    }

    pub(crate) const fn role_since(&self) -> Time {
        self.leadership.role_since
    }

    pub(crate) fn update_role(&mut self, now: Time, role: RoleKind) {
        if mem::replace(&mut self.leadership.role, role) != role {
            self.leadership.role_since = now;
        }
    }

    /// Refreshes the followed leader, and returns whether it changed. A new leader is announced to
    /// all peers, since a node that was offline may not know it yet.
    pub(crate) fn update_leader(&mut self, consensus: &mut RaftHandle) -> bool {
        let (term, leader) = consensus.raft().term_and_leader();
        let current = leader.map(|leader| (term, leader));
        if current.is_some() && current != self.leadership.last_leader {
            self.leadership.last_leader = current;
            self.leadership.leader_changes += 1;
        }
        let followed = leader.filter(|leader| *leader != consensus.local_member());
        let has_changed = mem::replace(&mut self.leadership.followed_leader, followed) != followed;
        if has_changed {
            self.announce_leader(consensus, None);
        }
        has_changed
    }

    /// Notifies `peer`, or all peers, of the leader that this node follows.
    ///
    /// A member that was offline while the leader joined the cluster doesn't know that node. If the
    /// member has also moved, or accepts no connections, the leader can't dial it either. The
    /// announcement lets the member find the leader.
    pub(super) fn announce_leader(&self, consensus: &mut RaftHandle, peer: Option<Member>) {
        if let Some(leader) = self.leadership.followed_leader {
            consensus.announce_leader(leader, peer);
        }
    }

    /// Starts a leadership transfer that a client requested.
    pub(crate) fn start_transfer(
        &mut self,
        consensus: &mut RaftHandle,
        waiter: Waiter,
        to: Option<NodeId>,
    ) {
        let deadline = waiter.deadline;
        let token =
            TokenKind::Transfer(self.leadership.pending_transfers.insert(waiter)).to_token();
        consensus.handle(Input::TransferLeadership {
            token,
            to,
            reason: RoleChangeReason::ClientRequest,
        });
        consensus.handle(Input::TransferDeadline { token, deadline });
    }

    pub(crate) fn on_transfer_completed(&mut self, consensus: &mut RaftHandle, id: u64) {
        if id == INTERNAL_REQUEST_ID {
            return consensus.on_internal_transfer_finished(None);
        }
        if let Some(waiter) = self.leadership.pending_transfers.remove(id) {
            let deadline = consensus.now() + consensus.election_timeout();
            self.leadership.completed_transfers.push(Waiter { deadline, ..waiter });
        }
    }

    pub(crate) fn on_transfer_rejected(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        id: u64,
        reason: RaftError,
    ) {
        if id == INTERNAL_REQUEST_ID {
            return consensus.on_internal_transfer_finished(Some(reason));
        }
        if id == PREFERRED_TRANSFER_ID {
            return self.on_preferred_transfer_failed(consensus);
        }
        if let Some(waiter) = self.leadership.pending_transfers.remove(id) {
            clients.reject(
                waiter.client,
                waiter.request_id,
                &RequestError::from_raft_error(reason, consensus),
            );
        }
    }

    /// Responds to the clients of completed transfers once the new leader is known.
    pub(crate) fn respond_to_transfers(&mut self, consensus: &RaftHandle, clients: &mut Clients) {
        if self.leadership.completed_transfers.is_empty() {
            return;
        }
        let (term, leader) = consensus.raft().term_and_leader();
        let now = consensus.now();
        let is_ready = |waiter: &mut Waiter| leader.is_some() || waiter.deadline <= now;
        let ready: Vec<_> = self.leadership.completed_transfers.extract_if(.., is_ready).collect();
        for Waiter { client, request_id, .. } in ready {
            let body = match leader {
                Some(leader) => ReplyBody::Transferred { leader: leader.id, term },
                None => {
                    let message = "the node gave up leadership, and the new leader isn't known yet";
                    ReplyBody::Unknown { text: message.to_owned() }
                }
            };
            clients.reply_body(client, request_id, body);
        }
    }
}
