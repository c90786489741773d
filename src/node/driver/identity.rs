//! What the handshakes have shown about this node and the other members: see [`crate::identity`].

use std::collections::BTreeMap;

use super::Driver;
use crate::identity::claimants::Claimants;
use crate::identity::remedy::{describe_set_aside, remedy_for_lost_member};
use crate::model::{LogId, Member, MemberInfo, MemberRole, NodeId};
use crate::storage::{Memo, SetAside};
use crate::wire::HealthReason;

/// What `health` reports of it.
#[derive(Debug, Default)]
pub(crate) struct IdentityFindings {
    /// The members that were last seen without their data. Such a node may exit at the first refusal, so only the
    /// one that has refused it can tell.
    pub(crate) lost_members: BTreeMap<Member, Loss>,
    pub(crate) claimants: Claimants,
    /// Why this node is suspended, if it is.
    pub(crate) suspension: Option<String>,
    pub(crate) set_aside: Vec<SetAside>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    Emptied,
    Regressed,
}

impl Driver {
    pub(crate) const fn identity_findings(&mut self) -> &mut IdentityFindings {
        &mut self.identity
    }

    pub(crate) fn set_aside(&self) -> &[SetAside] {
        &self.identity.set_aside
    }

    /// Has the log thread store this for the next start.
    pub(crate) fn remember(&mut self, memo: Memo) {
        self.log.remember(memo);
    }

    pub(crate) fn has_unwritten_memos(&self) -> bool {
        self.log.has_unwritten_memos()
    }

    /// Another node knows that this entry is committed.
    pub(crate) fn note_committed(&mut self, id: LogId) {
        self.raft.note_committed(id);
    }

    /// A node without the data of the member `node` has used that number at this address.
    pub(crate) fn note_loss(&mut self, node: NodeId, address: &str, loss: Loss) {
        let (_, configuration) = self.raft.configuration();
        self.identity.lost_members.retain(|member, _| configuration.member(*member).is_some());
        for info in configuration.members().iter().filter(|info| info.id == node) {
            let Some(member) = info.identity() else { continue };
            // A connection may outlast its process for a moment, but two processes can't share an address.
            if info.address == address || !self.peers.is_connected(member) {
                self.identity.lost_members.insert(member, loss);
            }
        }
    }

    /// What to do about the member `node`, which has lost its data.
    pub(crate) fn remedy_for(&self, node: NodeId) -> String {
        let lost: Vec<NodeId> = self.missed_members().map(|(id, _)| id).collect();
        remedy_for_lost_member(node, &lost, self.raft.configuration().1)
    }

    /// The lost members whose replacement hasn't begun.
    fn missed_members(&self) -> impl Iterator<Item = (NodeId, Loss)> {
        let (_, configuration) = self.raft.configuration();
        let is_missed = move |(member, _): &(&Member, &Loss)| {
            let goal = configuration.member(**member).and_then(MemberInfo::at_its_goal);
            goal.is_some() && !self.peers.is_connected(**member)
        };
        self.identity.lost_members.iter().filter(is_missed).map(|(member, loss)| (member.id, *loss))
    }

    pub(super) fn identity_reasons(&self) -> Vec<HealthReason> {
        let mut reasons: Vec<HealthReason> = self.identity.claimants.reasons(self.now).collect();
        let mut tell = |code: &str, node, message| {
            reasons.push(HealthReason { code: code.to_owned(), node: Some(node), message });
        };
        for (node, loss) in self.missed_members() {
            let what = match loss {
                Loss::Emptied => "it was started with an empty data directory",
                Loss::Regressed => "its directory is an older copy, so it has no vote",
            };
            tell("data_lost", node, format!("{what}. {}", self.remedy_for(node)));
        }
        if let Some(text) = &self.identity.suspension {
            tell("suspended", self.about.me.id, text.clone());
        }
        if let Some(entry) = self.raft.missing_entry() {
            let text = format!(
                "another member has reported entry {entry} as committed, so only a node with that \
                 entry can be elected. Start that one. If it is gone for good, see `raft-ctl recover`"
            );
            tell("entries_missing", self.about.me.id, text);
        }
        let forked = self.identity.set_aside.iter().find(|one| matches!(one, SetAside::Entries(_)));
        if let Some(folder) = forked {
            tell("entries_set_aside", self.about.me.id, describe_set_aside(folder));
        }
        reasons
    }

    /// Whether this node doesn't know its addition to be committed yet, or the member that it replaces
    /// still counts towards the quorum.
    pub(super) fn is_still_joining(&self) -> bool {
        let me = self.about.me;
        let (_, committed) = self.raft.committed_configuration();
        let is_replaced = |info: &MemberInfo| {
            let is_leaving = matches!(info.standing, MemberRole::Leaving | MemberRole::Outgoing);
            is_leaving && info.id == me.id && info.identity() != Some(me)
        };
        !committed.has_place_for(me) || committed.members().iter().any(is_replaced)
    }
}
