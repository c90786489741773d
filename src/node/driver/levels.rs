//! Raises the cluster's *feature level*, which says what kinds of entries its log may have.
//!
//! Each version of the program supports the levels up to some number. The leader raises the
//! cluster's level, with an entry, once all members support the new one. So a cluster can be
//! upgraded node by node. With `MaxFeatureLevel`, a member holds the level back as if it weren't upgraded.

use bytes::BytesMut;

use super::Driver;
use crate::machine::checkpoint::{FeatureLevel, version_of_level};
use crate::model::{EntryKind, MemberInfo, NodeId};

impl Driver {
    /// Records that all initial members support this level, as this node has seen in their
    /// handshakes. If some are of a version before 0.5, the bootstrap entry doesn't say so.
    pub(crate) fn initial_members_support(&mut self, level: u32) {
        self.initial_level = self.initial_level.max(level);
    }

    pub(super) fn note_max_level(&mut self, node: NodeId, level: Option<u32>) {
        match level {
            Some(level) => self.max_levels.insert(node, level),
            None => self.max_levels.remove(&node),
        };
    }

    /// The level that another node must support: the cluster's, or the one that it is about to begin
    /// with.
    pub(crate) fn required_level(&self) -> u32 {
        self.state().feature_level().max(self.initial_level)
    }

    /// Raises the feature level to the highest that all members support.
    pub(super) fn raise_level(&mut self) {
        let present = self.state().feature_level();
        let level = self.common_level();
        if level > present {
            let mut payload = BytesMut::new();
            FeatureLevel { level, version: version_of_level(level) }.encode(&mut payload);
            self.propose_own(EntryKind::FEATURE_LEVEL, payload);
        }
        // The proposal may be lost, so the leader checks until its own level is applied.
        if present < self.about.feature_level {
            self.peers.check_arrivals_later(self.now);
        }
    }

    /// Whether a member that is connected doesn't support this feature level.
    pub(super) fn has_peer_below(&self, level: u32) -> bool {
        self.peers.lowest_level().is_some_and(|lowest| lowest < level)
    }

    /// The highest feature level that all members are known to support and allow. Learners count too,
    /// because a node that doesn't know the level stops at the entry that raises it.
    pub(super) fn common_level(&self) -> u32 {
        let (_, configuration) = self.raft.configuration();
        let members = configuration.members();
        let supported = members.iter().map(|member| self.level_of(member));
        let allowed = members.iter().filter_map(|member| self.max_levels.get(&member.id).copied());
        supported.chain(allowed).min().unwrap_or(0).min(self.about.feature_level)
    }

    /// The level that a member is known to support; 0 if nothing is known.
    fn level_of(&self, member: &MemberInfo) -> u32 {
        if member.identity() == Some(self.about.me) {
            return self.about.feature_level;
        }
        if let Some(level) = member.identity().and_then(|identity| self.peers.supports(identity)) {
            return level;
        }
        // It isn't connected. But an initial member supports the initial level, even one that was
        // absent at the bootstrap: the handshake lets no node fill a vacancy that doesn't.
        let initial_members = self.bootstrap.bootstrap().configuration.members();
        let is_initial = initial_members
            .iter()
            .any(|initial| initial.id == member.id && initial.incarnation == member.incarnation);
        if is_initial { self.initial_level } else { 0 }
    }
}
