//! Tracks the identity problems that handshakes have revealed about this node and its peers, such
//! as lost data and duplicate node ids. See [`crate::identity`].

use std::collections::BTreeMap;

use raft_model::events::{HealthCode, LogEvent};
use raft_model::{Member, MemberInfo, MemberRole, NodeId, Time};
use raft_storage::Quarantine;
use raft_wire::HealthReason;

use super::MembershipManager;
use crate::driver::consensus::RaftHandle;
use crate::identity::advice::{describe_quarantine, lost_member_advice};
use crate::identity::conflicts::{IdConflictKind, IdConflicts};

/// The identity problems that `health` reports.
#[derive(Debug, Default)]
pub(super) struct IdentityProblems {
    /// The members that were last seen without their data. Such a node may exit at its first
    /// rejection, so only the node that rejected it can report the loss.
    lost_members: BTreeMap<Member, DataLoss>,
    id_conflicts: IdConflicts,
    /// This node's own problems under the rollback protocol: it may have lost state, or its log has
    /// forked. See docs/internals/rollback-protocol.md.
    rollback_reasons: Vec<HealthReason>,
    /// The data that this node has moved to `set-aside/`.
    quarantines: Vec<Quarantine>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DataLoss {
    EmptyDirectory,
    RolledBack,
}

impl MembershipManager {
    /// Records that a second node is using a member's id. Returns what to log if that is new.
    pub(crate) fn record_id_conflict(
        &mut self,
        now: Time,
        node: NodeId,
        kind: IdConflictKind,
        location: &str,
    ) -> Option<(LogEvent, String)> {
        self.identity.id_conflicts.record(now, node, kind, location)
    }

    pub(crate) fn set_rollback_reasons(&mut self, reasons: Vec<HealthReason>) {
        self.identity.rollback_reasons = reasons;
    }

    pub(crate) fn set_quarantines(&mut self, quarantines: Vec<Quarantine>) {
        self.identity.quarantines = quarantines;
    }

    pub(crate) fn quarantines(&self) -> &[Quarantine] {
        &self.identity.quarantines
    }

    /// Records that a node at `address` used the id `node` without having that member's data.
    pub(crate) fn record_data_loss(
        &mut self,
        consensus: &RaftHandle,
        node: NodeId,
        address: &str,
        loss: DataLoss,
    ) {
        let (_, configuration) = consensus.raft().configuration();
        self.identity.lost_members.retain(|member, _| configuration.member(*member).is_some());
        for info in configuration.members().iter().filter(|info| info.id == node) {
            let Some(member) = info.identity() else { continue };
            // A connection may outlast its process for a moment, but two processes can't share an address.
            if info.address == address || !consensus.peers().is_connected(member) {
                self.identity.lost_members.insert(member, loss);
            }
        }
    }

    pub(super) fn clear_data_loss(&mut self, member: Member) {
        self.identity.lost_members.remove(&member);
    }

    /// The advice for the operator about the member `node`, which has lost its data.
    fn advice_for(&self, consensus: &RaftHandle, node: NodeId) -> String {
        let lost_ids: Vec<NodeId> = self.unreplaced_members(consensus).map(|(id, _)| id).collect();
        lost_member_advice(node, &lost_ids, consensus.raft().configuration().1)
    }

    /// The members that have lost their data and whose replacement hasn't started.
    fn unreplaced_members(
        &self,
        consensus: &RaftHandle,
    ) -> impl Iterator<Item = (NodeId, DataLoss)> {
        let (_, configuration) = consensus.raft().configuration();
        let is_unreplaced = move |(member, _): &(&Member, &DataLoss)| {
            // `None` if the member is gone, or the membership change in progress removes it.
            let target = configuration.member(**member).and_then(MemberInfo::after_change);
            target.is_some() && !consensus.peers().is_connected(**member)
        };
        self.identity
            .lost_members
            .iter()
            .filter(is_unreplaced)
            .map(|(member, loss)| (member.id, *loss))
    }

    pub(crate) fn identity_health_reasons(&self, consensus: &RaftHandle) -> Vec<HealthReason> {
        let mut reasons: Vec<HealthReason> =
            self.identity.id_conflicts.health_reasons(consensus.now()).collect();
        reasons.extend_from_slice(&self.identity.rollback_reasons);
        let mut add_reason = |code, node, message| {
            reasons.push(HealthReason::new(code, Some(node), message));
        };
        for (node, loss) in self.unreplaced_members(consensus) {
            let cause = match loss {
                DataLoss::EmptyDirectory => "it was started with an empty data directory",
                DataLoss::RolledBack => {
                    "its directory is an older copy or has lost writes, so it has no vote"
                }
            };
            add_reason(
                HealthCode::DataLost,
                node,
                format!("{cause}. {}", self.advice_for(consensus, node)),
            );
        }
        let (node, quarantines) = (consensus.local_member().id, &self.identity.quarantines);
        if let Some(forked) = quarantines.iter().find(|q| matches!(q, Quarantine::Entries(_))) {
            add_reason(HealthCode::EntriesSetAside, node, describe_quarantine(forked));
        }
        if let Some(copy) = quarantines.iter().find(|q| matches!(q, Quarantine::Unverified(_))) {
            add_reason(HealthCode::LogUnverified, node, describe_quarantine(copy));
        }
        if let Some(record) = quarantines.iter().find(|q| matches!(q, Quarantine::LostWrites(_))) {
            add_reason(HealthCode::WritesLost, node, describe_quarantine(record));
        }
        reasons
    }
}

/// Whether this node doesn't yet know that its addition is committed, or the member that it
/// replaces still counts towards the quorum.
pub(crate) fn is_still_joining(consensus: &RaftHandle) -> bool {
    let local_member = consensus.local_member();
    let (_, committed) = consensus.raft().committed_configuration();
    let is_replaced = |info: &MemberInfo| {
        let is_leaving = matches!(info.standing, MemberRole::Leaving | MemberRole::Outgoing);
        is_leaving && info.id == local_member.id && info.identity() != Some(local_member)
    };
    !committed.has_slot_for(local_member) || committed.members().iter().any(is_replaced)
}
