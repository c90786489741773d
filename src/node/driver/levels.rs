//! The feature level: which one the members support, and when a leader raises it.

use bytes::BytesMut;

use super::Driver;
use crate::kv::{FeatureLevel, version_of_level};
use crate::model::{EntryKind, MemberInfo};

impl Driver {
    /// This node has met all initial members, and they support this level. If some are of a version
    /// before 0.5, the bootstrap entry doesn't record that.
    pub(crate) fn initial_members_support(&mut self, level: u32) {
        self.initial_level = self.initial_level.max(level);
    }

    /// The level that another node must support: the cluster's, or the one that it is about to begin
    /// with.
    pub(crate) fn required_level(&self) -> u32 {
        self.replica.machine.feature_level().max(self.initial_level)
    }

    /// Raises the feature level to the highest that all members support.
    pub(super) fn raise_level(&mut self) {
        let (present, level) = (self.replica.machine.feature_level(), self.common_level());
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

    /// The highest feature level that all members are known to support. Learners count too, because a
    /// node that doesn't know the level stops at the entry that raises it.
    pub(super) fn common_level(&self) -> u32 {
        let (_, configuration) = self.raft.configuration();
        let levels = configuration.members().iter().map(|member| self.level_of(member));
        levels.min().unwrap_or(0).min(self.about.feature_level)
    }

    fn level_of(&self, info: &MemberInfo) -> u32 {
        if info.identity() == Some(self.about.me) {
            return self.about.feature_level;
        }
        let connected = info.identity().and_then(|member| self.peers.supports(member));
        // That includes the members that were absent at the bootstrap: the handshake lets no node
        // fill a vacancy if it doesn't support the level of the initial members.
        let mut first = self.bootstrap.bootstrap().configuration.members().iter();
        let is_initial = first.any(|it| (it.id, it.incarnation) == (info.id, info.incarnation));
        connected.unwrap_or(if is_initial { self.initial_level } else { 0 })
    }
}
