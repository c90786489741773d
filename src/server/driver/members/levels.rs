//! Raises the cluster's *feature level*, which says what kinds of entries its log may have.
//!
//! Each version of the program supports the levels up to some number. The leader raises the
//! cluster's level, with an entry, once all members support the new one. So a cluster can be
//! upgraded node by node. With `MaxFeatureLevel`, a member holds the level back as if it weren't upgraded.

use std::collections::BTreeMap;

use bytes::BytesMut;
use raft_consensus::Refusal;
use raft_model::{BootstrapEntry, EntryKind, MemberInfo, NodeId};
use raft_state::machine::checkpoint::{FeatureLevel, version_of_level};
use raft_state::machine::settings::Settings;

use super::Members;
use crate::driver::clients::RequestRefusal;
use crate::driver::core::Core;
use crate::driver::replica::Replica;

#[derive(Debug)]
pub(super) struct Levels {
    /// The level that all initial members support; 0 if it isn't known.
    initial: u32,
    /// The `MaxFeatureLevel` of the nodes that have one.
    allowed: BTreeMap<NodeId, u32>,
}

impl Levels {
    pub(super) fn new(bootstrap: &BootstrapEntry) -> Levels {
        let settings = Settings::decode_first(&bootstrap.bootstrap().settings);
        let initial = settings.ok().and_then(|(_, level)| level).unwrap_or(0);
        Levels { initial, allowed: BTreeMap::new() }
    }
}

impl Members {
    /// Refuses a command that needs a higher feature level than the one that this node has applied.
    pub(crate) fn check_level(
        &self,
        core: &Core,
        replica: &Replica,
        needed: u32,
    ) -> Result<(), RequestRefusal> {
        let present = replica.state().feature_level();
        if needed <= present {
            return Ok(());
        }
        let Some(term) = core.leading_term() else { return Err(RequestRefusal::not_leader(core)) };
        // The entry that raises the level may still have to be applied, or proposed.
        if replica.state().applied().term < term || self.common_level(core) >= needed {
            return Err(RequestRefusal::of_core(Refusal::NotYet, core));
        }
        // The members of a new cluster are about to connect.
        let has_older_peer = core.peers().lowest_level().is_some_and(|lowest| lowest < needed);
        let is_temporary = present == 0 && !has_older_peer;
        Err(RequestRefusal::FeatureLevelTooLow { needed, present, is_temporary })
    }

    /// Records that all initial members support this level, as this node has seen in their
    /// handshakes. If some are of a version before 0.5, the bootstrap entry doesn't say so.
    pub(crate) fn initial_members_support(&mut self, level: u32) {
        self.levels.initial = self.levels.initial.max(level);
    }

    pub(crate) fn note_max_level(&mut self, node: NodeId, level: Option<u32>) {
        match level {
            Some(level) => self.levels.allowed.insert(node, level),
            None => self.levels.allowed.remove(&node),
        };
    }

    /// The level that another node must support: the cluster's, or the one that it is about to begin
    /// with.
    pub(crate) fn required_level(&self, replica: &Replica) -> u32 {
        replica.state().feature_level().max(self.levels.initial)
    }

    /// Raises the feature level to the highest that all members support.
    pub(super) fn raise_level(&mut self, core: &mut Core, replica: &Replica) {
        let present = replica.state().feature_level();
        let level = self.common_level(core);
        if level > present {
            let mut payload = BytesMut::new();
            FeatureLevel { level, version: version_of_level(level) }.encode(&mut payload);
            core.propose_own(EntryKind::FEATURE_LEVEL, payload);
        }
        // The proposal may be lost, so the leader checks until its own level is applied.
        if present < core.about().feature_level {
            self.delay_arrivals_check(core.now());
        }
    }

    /// The highest feature level that all members are known to support and allow. Learners count too,
    /// because a node that doesn't know the level stops at the entry that raises it.
    fn common_level(&self, core: &Core) -> u32 {
        let (_, configuration) = core.raft().configuration();
        let members = configuration.members();
        let supported = members.iter().map(|member| self.level_of(core, member));
        let allowed =
            members.iter().filter_map(|member| self.levels.allowed.get(&member.id).copied());
        supported.chain(allowed).min().unwrap_or(0).min(core.about().feature_level)
    }

    /// The level that a member is known to support; 0 if nothing is known.
    fn level_of(&self, core: &Core, member: &MemberInfo) -> u32 {
        if member.identity() == Some(core.me()) {
            return core.about().feature_level;
        }
        if let Some(level) = member.identity().and_then(|identity| core.peers().supports(identity))
        {
            return level;
        }
        // It isn't connected. But an initial member supports the initial level, even one that was
        // absent at the bootstrap: the handshake lets no node fill a vacancy that doesn't.
        let initial_members = core.bootstrap().bootstrap().configuration.members();
        let is_initial = initial_members
            .iter()
            .any(|initial| initial.id == member.id && initial.incarnation == member.incarnation);
        if is_initial { self.levels.initial } else { 0 }
    }
}
