//! Membership changes, both those that operators request and those that a leader makes to
//! *reconcile* the configuration with the nodes that have connected.

use std::time::Duration;

use raft_consensus::{Input, PeerStatus, RaftError, RequestToken};
use raft_model::{Member, MemberInfo, MemberRole, Time};
use raft_wire::StorageKind;

use super::MembershipManager;
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::{INTERNAL_REQUEST_ID, RaftHandle, TokenKind, Waiter};

/// How long a leader waits before it reconciles the configuration again.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);

impl MembershipManager {
    /// Registers an operator's membership change and returns its token. The response is sent when
    /// the change's first configuration is committed. From then on the cluster completes the change
    /// under any leader, and the status shows its progress.
    pub(crate) fn register_change(&mut self, waiter: Waiter) -> RequestToken {
        TokenKind::MembershipChange(self.pending_changes.insert(waiter)).to_token()
    }

    /// Called when the core has started a change or found it unnecessary. Returns the waiting
    /// client, or `None` if the node itself requested the change.
    pub(crate) fn on_change_accepted(&mut self, id: u64) -> Option<Waiter> {
        self.pending_changes.remove(id)
    }

    pub(crate) fn on_change_rejected(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        id: u64,
        reason: RaftError,
    ) {
        match self.pending_changes.remove(id) {
            Some(waiter) => clients.reject(
                waiter.client,
                waiter.request_id,
                &RequestError::from_raft_error(reason, consensus),
            ),
            None => self.schedule_reconcile_later(consensus.now()),
        }
    }

    /// Schedules a reconciliation for the current iteration, because a member may have connected.
    pub(crate) fn schedule_reconcile(&mut self) {
        self.next_reconcile_at = Some(Time::ZERO);
    }

    /// Schedules a reconciliation after `RECONCILE_INTERVAL`.
    pub(crate) fn schedule_reconcile_later(&mut self, now: Time) {
        self.next_reconcile_at = Some(now + RECONCILE_INTERVAL);
    }

    /// Whether this leader should now update the configuration and raise the feature level.
    pub(crate) fn take_due_reconciliation(&mut self, consensus: &RaftHandle) -> bool {
        self.next_reconcile_at.take_if(|at| *at <= consensus.now()).is_some()
            && consensus.is_leader()
    }

    /// Updates the configuration for a newly connected member: the member fills the vacancy
    /// reserved for its node id, or its new address is recorded. A node with in-memory storage
    /// returns with a new incarnation, which replaces the old one.
    pub(crate) fn reconcile_configuration(&mut self, consensus: &mut RaftHandle) {
        let change = plan_vacancy_fill(consensus).or_else(|| plan_member_update(consensus));
        if let Some(input) = change {
            consensus.handle(input);
            // Other members may need an update too.
            self.schedule_reconcile_later(consensus.now());
        } else if running_nodes(consensus)
            .any(|(member, address)| has_replacement_at(consensus, member, address))
        {
            // The member that is being replaced may turn out to have returned.
            self.schedule_reconcile_later(consensus.now());
        }
    }
}

fn plan_vacancy_fill(consensus: &RaftHandle) -> Option<Input> {
    let (_, configuration) = consensus.raft().configuration();
    let has_vacancy = |member: Member| {
        let mut members = configuration.members().iter().filter(|info| info.id == member.id);
        members.any(|info| info.incarnation.is_none())
    };
    let (member, address) =
        consensus.peers().connected().find(|(member, _)| has_vacancy(*member))?;
    let token = TokenKind::MembershipChange(INTERNAL_REQUEST_ID).to_token();
    Some(Input::FillVacancy { token, member, address: address.to_owned() })
}

fn plan_member_update(consensus: &RaftHandle) -> Option<Input> {
    let (expected_index, configuration) = consensus.raft().configuration();
    let mut members = target_with_current_addresses(consensus);
    for (member, address) in running_nodes(consensus) {
        if members.iter().any(|info| info.identity() == Some(member)) {
            continue;
        }
        if consensus.metadata().storage == StorageKind::Memory
            || has_returned(consensus, member, address)
        {
            replace_incarnation(consensus, &mut members, member, address);
        }
    }
    let token = TokenKind::MembershipChange(INTERNAL_REQUEST_ID).to_token();
    let has_changed = members != configuration.target_members();
    has_changed.then_some(Input::ChangeMembership { token, expected_index, members, author: None })
}

/// The membership after any change in progress, with the addresses that the members advertised in
/// their handshakes.
pub(super) fn target_with_current_addresses(consensus: &RaftHandle) -> Vec<MemberInfo> {
    let (_, configuration) = consensus.raft().configuration();
    let mut members = configuration.target_members();
    for (member, address) in running_nodes(consensus) {
        if let Some(info) = members.iter_mut().find(|info| info.identity() == Some(member)) {
            address.clone_into(&mut info.address);
        }
    }
    members
}

/// This node and its connected peers, with their addresses.
fn running_nodes(consensus: &RaftHandle) -> impl Iterator<Item = (Member, &str)> {
    let local = (consensus.local_member(), consensus.metadata().address.as_str());
    consensus.peers().connected().chain([local])
}

/// Whether a member that is being replaced has its data directory back, so that its replacement
/// will never catch up.
fn has_returned(consensus: &RaftHandle, member: Member, address: &str) -> bool {
    if !has_replacement_at(consensus, member, address) {
        return false;
    }
    // The member's connection may predate the loss of its directory. So the member counts as
    // returned only once it has stored the configuration entry that replaces it.
    let status = consensus.raft().status();
    let (index, _) = status.configuration;
    let has_stored = |peer: &PeerStatus| peer.member == member && peer.match_index >= index;
    member == consensus.local_member() || status.peers.iter().any(has_stored)
}

/// Whether `member` is being replaced by a node with the same id at `address`.
fn has_replacement_at(consensus: &RaftHandle, member: Member, address: &str) -> bool {
    let (_, configuration) = consensus.raft().configuration();
    let is_leaving = |info: &MemberInfo| info.standing == MemberRole::Leaving;
    let is_replacement = |info: &MemberInfo| {
        info.standing == MemberRole::Joining && info.id == member.id && info.address == address
    };
    configuration.member(member).is_some_and(is_leaving)
        && configuration.members().iter().any(is_replacement)
}

/// Substitutes a running node for the old incarnation with the same node id, if that incarnation is
/// gone.
fn replace_incarnation(
    consensus: &RaftHandle,
    members: &mut [MemberInfo],
    member: Member,
    address: &str,
) {
    let is_gone = |info: &MemberInfo| {
        info.identity().is_some_and(|old| {
            old != consensus.local_member() && !consensus.peers().is_connected(old)
        })
    };
    // Two incarnations with this id mean that a replacement is already in progress.
    let mut with_same_id = members.iter_mut().filter(|info| info.id == member.id);
    let Some(info) = with_same_id.next() else { return };
    let is_unique = with_same_id.next().is_none();
    if is_unique && is_gone(info) {
        info.incarnation = Some(member.incarnation);
        address.clone_into(&mut info.address);
    }
}
