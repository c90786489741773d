//! Raises the cluster's feature level.
//!
//! Each version of the program supports the levels up to some number. The leader raises the
//! cluster's level, with an entry, once all members support the new one. So a cluster can be
//! upgraded node by node. With `MaxFeatureLevel`, a member holds the level back as if it weren't upgraded.
//!
//! A new cluster starts at level 0, and old data may have any level. The leader raises either to its
//! own lowest level without waiting for absent members, because the handshake admits no node that
//! lacks that level.

use std::collections::BTreeMap;

use bytes::BytesMut;
use raft_consensus::RaftError;
use raft_model::{BootstrapEntry, EntryKind, MemberInfo, NodeId};
use raft_state::machine::checkpoint::{FeatureLevel, min_version_for_level};
use raft_state::machine::settings::Settings;
use raft_wire::VersionRange;

use super::MembershipManager;
use crate::driver::clients::RequestError;
use crate::driver::consensus::RaftHandle;
use crate::driver::log::Log;
use crate::driver::replica::Replica;

#[derive(Debug)]
pub(super) struct FeatureLevels {
    /// The level that all initial members support; 0 if the bootstrap entry doesn't record it.
    initial: u32,
    /// The `MaxFeatureLevel` of the nodes that have one.
    max_levels: BTreeMap<NodeId, u32>,
}

impl FeatureLevels {
    pub(super) fn new(bootstrap: &BootstrapEntry) -> FeatureLevels {
        let settings = Settings::decode_bootstrap(&bootstrap.bootstrap().settings);
        let initial = settings.ok().and_then(|(_, level)| level).unwrap_or(0);
        FeatureLevels { initial, max_levels: BTreeMap::new() }
    }
}

/// Whether this node has applied the lowest level that it supports. Until then, it proposes nothing
/// but that level and changes of membership.
pub(crate) fn has_lowest_level(consensus: &RaftHandle, replica: &Replica) -> bool {
    replica.common_state().feature_level() >= consensus.metadata().feature_levels.lowest
}

impl MembershipManager {
    /// Rejects a command that needs a higher feature level than this node has applied.
    pub(crate) fn check_feature_level(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
        required: u32,
    ) -> Result<(), RequestError> {
        let current = replica.common_state().feature_level();
        if required <= current {
            return Ok(());
        }
        let Some(term) = consensus.leader_term() else {
            return Err(RequestError::not_leader(consensus));
        };
        // The entry that raises the level may still have to be applied, or proposed.
        if replica.common_state().applied().term < term || self.common_level(consensus) >= required
        {
            return Err(RequestError::from_raft_error(RaftError::NotReady, consensus));
        }
        Err(RequestError::FeatureLevelTooLow { required, current })
    }

    pub(crate) fn set_max_level(&mut self, node: NodeId, level: Option<u32>) {
        match level {
            Some(level) => self.levels.max_levels.insert(node, level),
            None => self.levels.max_levels.remove(&node),
        };
    }

    /// The level that a peer must support: the cluster's current level, or the level that it is
    /// about to start with.
    pub(crate) fn required_level(&self, replica: &Replica) -> u32 {
        replica.common_state().feature_level().max(self.levels.initial)
    }

    /// Raises the feature level to the highest that all members support.
    pub(crate) fn raise_feature_level(
        &mut self,
        consensus: &mut RaftHandle,
        log: &mut Log,
        replica: &Replica,
    ) {
        let current = replica.common_state().feature_level();
        let level = self.common_level(consensus);
        if level > current {
            let mut payload = BytesMut::new();
            FeatureLevel { level, version: min_version_for_level(level) }.encode(&mut payload);
            log.propose_internal(consensus, EntryKind::FEATURE_LEVEL, &payload);
        }
        // The proposal may be rejected or lost, so check again later, until the cluster has reached
        // the highest level that this node supports.
        if current < consensus.metadata().feature_levels.highest {
            self.schedule_reconcile_later(consensus.now());
        }
    }

    /// The highest feature level that all members are known to support and allow. Learners count too,
    /// because a node that doesn't know the level stops at the entry that raises it.
    fn common_level(&self, consensus: &RaftHandle) -> u32 {
        let (_, configuration) = consensus.raft().configuration();
        let members = configuration.members();
        let supported = members.iter().map(|member| self.supported_level(consensus, member));
        let allowed =
            members.iter().filter_map(|member| self.levels.max_levels.get(&member.id).copied());
        let VersionRange { lowest, highest } = consensus.metadata().feature_levels;
        supported.chain(allowed).min().unwrap_or(0).clamp(lowest, highest)
    }

    /// The level that a member is known to support; 0 if nothing is known.
    fn supported_level(&self, consensus: &RaftHandle, member: &MemberInfo) -> u32 {
        if member.identity() == Some(consensus.local_member()) {
            return consensus.metadata().feature_levels.highest;
        }
        if let Some(level) =
            member.identity().and_then(|identity| consensus.peers().feature_level(identity))
        {
            return level;
        }
        // The member isn't connected. But every initial member supports the initial level, even one
        // that was absent at bootstrap: the handshake prevents a node without that level from
        // taking its slot.
        let initial_members = consensus.bootstrap_entry().bootstrap().configuration.members();
        let is_initial = initial_members
            .iter()
            .any(|initial| initial.id == member.id && initial.incarnation == member.incarnation);
        if is_initial { self.levels.initial } else { 0 }
    }
}
