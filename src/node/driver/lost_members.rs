//! Remembers which members have lost their data directories. Without `AutoJoin`, a node that returns
//! empty exits at the first refusal, so only the node that has refused it can tell `health`.

use super::Driver;
use crate::model::{Member, MemberInfo, MemberRole, NodeId};
use crate::wire::HealthReason;

impl Driver {
    /// A node with an empty directory has used the number `node` at this address.
    pub(crate) fn note_empty_node(&mut self, node: NodeId, address: &str) {
        let (_, configuration) = self.raft.configuration();
        self.lost_members.retain(|member| configuration.member(*member).is_some());
        for info in configuration.members().iter().filter(|info| info.id == node) {
            let Some(member) = info.identity() else { continue };
            // A connection may outlast its process for a moment, but two processes can't share an address.
            if info.address == address || !self.peers.is_connected(member) {
                self.lost_members.insert(member);
            }
        }
    }

    /// A reason for each lost member whose replacement hasn't begun.
    pub(super) fn lost_member_reasons(&self) -> impl Iterator<Item = HealthReason> {
        let (_, configuration) = self.raft.configuration();
        let is_missed = move |member: &&Member| {
            let goal = configuration.member(**member).and_then(MemberInfo::at_its_goal);
            goal.is_some() && !self.peers.is_connected(**member)
        };
        self.lost_members.iter().filter(is_missed).map(|Member { id, .. }| HealthReason {
            code: "data_lost".to_owned(),
            node: Some(*id),
            message: format!(
                "it was started with an empty data directory. Put its directory back, or start it \
                 with --join and run `raft-ctl members replace {id}`"
            ),
        })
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
