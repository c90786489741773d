//! What the handshakes have shown about this node and the other members: see [`crate::identity`].

use std::collections::BTreeMap;

use raft_model::{Member, MemberInfo, MemberRole, NodeId, Time};
use raft_storage::SetAside;
use raft_wire::HealthReason;

use super::Members;
use crate::driver::core::Core;
use crate::identity::claimants::{Claim, Claimants};
use crate::identity::remedy::{describe_set_aside, remedy_for_lost_member};

/// What `health` reports of it.
#[derive(Debug, Default)]
pub(super) struct IdentityFindings {
    /// The members that were last seen without their data. Such a node may exit at the first refusal, so only the
    /// one that has refused it can tell.
    lost_members: BTreeMap<Member, Loss>,
    claimants: Claimants,
    /// This node's own doubts and forks.
    rollback_reasons: Vec<HealthReason>,
    set_aside: Vec<SetAside>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    Emptied,
    Regressed,
}

impl Members {
    /// A second node uses the number of a member. Returns the health problem, if it is new.
    pub(crate) fn note_claimant(
        &mut self,
        now: Time,
        node: NodeId,
        claim: Claim,
        place: &str,
    ) -> Option<HealthReason> {
        self.identity.claimants.note(now, node, claim, place)
    }

    pub(crate) fn set_rollback_reasons(&mut self, reasons: Vec<HealthReason>) {
        self.identity.rollback_reasons = reasons;
    }

    pub(crate) fn note_set_aside(&mut self, folders: Vec<SetAside>) {
        self.identity.set_aside = folders;
    }

    pub(crate) fn set_aside(&self) -> &[SetAside] {
        &self.identity.set_aside
    }

    /// A node without the data of the member `node` has used that number at this address.
    pub(crate) fn note_loss(&mut self, core: &Core, node: NodeId, address: &str, loss: Loss) {
        let (_, configuration) = core.raft().configuration();
        self.identity.lost_members.retain(|member, _| configuration.member(*member).is_some());
        for info in configuration.members().iter().filter(|info| info.id == node) {
            let Some(member) = info.identity() else { continue };
            // A connection may outlast its process for a moment, but two processes can't share an address.
            if info.address == address || !core.peers().is_connected(member) {
                self.identity.lost_members.insert(member, loss);
            }
        }
    }

    pub(super) fn forget_loss(&mut self, member: Member) {
        self.identity.lost_members.remove(&member);
    }

    /// What to do about the member `node`, which has lost its data.
    fn remedy_for(&self, core: &Core, node: NodeId) -> String {
        let lost: Vec<NodeId> = self.missed_members(core).map(|(id, _)| id).collect();
        remedy_for_lost_member(node, &lost, core.raft().configuration().1)
    }

    /// The lost members whose replacement hasn't begun.
    fn missed_members(&self, core: &Core) -> impl Iterator<Item = (NodeId, Loss)> {
        let (_, configuration) = core.raft().configuration();
        let is_missed = move |(member, _): &(&Member, &Loss)| {
            let goal = configuration.member(**member).and_then(MemberInfo::at_its_goal);
            goal.is_some() && !core.peers().is_connected(**member)
        };
        self.identity.lost_members.iter().filter(is_missed).map(|(member, loss)| (member.id, *loss))
    }

    pub(crate) fn identity_reasons(&self, core: &Core) -> Vec<HealthReason> {
        let mut reasons: Vec<HealthReason> = self.identity.claimants.reasons(core.now()).collect();
        reasons.extend_from_slice(&self.identity.rollback_reasons);
        let mut tell = |code: &str, node, message| {
            reasons.push(HealthReason { code: code.to_owned(), node: Some(node), message });
        };
        for (node, loss) in self.missed_members(core) {
            let what = match loss {
                Loss::Emptied => "it was started with an empty data directory",
                Loss::Regressed => "its directory is an older copy, so it has no vote",
            };
            tell("data_lost", node, format!("{what}. {}", self.remedy_for(core, node)));
        }
        let forked = self.identity.set_aside.iter().find(|one| matches!(one, SetAside::Entries(_)));
        if let Some(folder) = forked {
            tell("entries_set_aside", core.me().id, describe_set_aside(folder));
        }
        reasons
    }
}

/// Whether this node doesn't know its addition to be committed yet, or the member that it replaces
/// still counts towards the quorum.
pub(crate) fn is_still_joining(core: &Core) -> bool {
    let me = core.me();
    let (_, committed) = core.raft().committed_configuration();
    let is_replaced = |info: &MemberInfo| {
        let is_leaving = matches!(info.standing, MemberRole::Leaving | MemberRole::Outgoing);
        is_leaving && info.id == me.id && info.identity() != Some(me)
    };
    !committed.has_place_for(me) || committed.members().iter().any(is_replaced)
}
