//! Keeps nodes apart whose feature levels don't fit together.
//!
//! A leader raises an old cluster to its lowest level without asking any member. So it must never
//! be elected by nodes that still run that cluster at a lower level, and expect to stay there. It
//! rejects the releases before 0.13 itself, and announces its levels such that 0.13 rejects it.

use raft_model::feature_level::UPGRADE_ADVICE;
use raft_wire::{ConnectionKind, HelloRejection, HelloReply, HelloResult, PeerInfo, VersionRange};

use super::{HandshakeError, Handshaker, LocalState, reject};

impl Handshaker {
    /// The levels in this node's hello. A peer rejects the node unless they include the level that
    /// the peer knows. Once the cluster has reached the lowest level, a peer that knows a lower one
    /// only lags behind, and must be able to catch up.
    pub(super) fn announced_feature_levels(
        &self,
        kind: ConnectionKind,
        local: &LocalState<'_>,
    ) -> VersionRange {
        let levels = self.local_node.feature_levels;
        if kind == ConnectionKind::Peer && local.feature_level < levels.lowest {
            return levels;
        }
        VersionRange { lowest: 0, ..levels }
    }

    /// Rejects a peer whose release lacks the lowest level. Its hello isn't evidence of a rollback.
    pub(crate) fn check_release(&self, peer: &PeerInfo) -> Result<(), HandshakeError> {
        let level = peer.features.highest;
        if level >= self.local_node.feature_levels.lowest {
            return Ok(());
        }
        Err(outdated(peer, &format!("supports feature levels only up to {level}")))
    }

    /// Like `check_release`, but also recognizes a peer that has rejected this node because it runs
    /// the cluster below the lowest level. Its own text doesn't say what to do.
    pub(crate) fn check_upgrade_path(&self, reply: &HelloReply) -> Result<(), HandshakeError> {
        self.check_release(&reply.party)?;
        // A peer that supports no higher level than this node can't be too far ahead.
        let may_be_ahead = reply.party.features.highest > self.local_node.feature_levels.highest;
        match reply.verdict {
            HelloResult::Refused { code: HelloRejection::FEATURE_LEVEL, .. } if !may_be_ahead => {
                Err(outdated(&reply.party, "runs the cluster at an older feature level"))
            }
            _ => Ok(()),
        }
    }

    /// Rejects a peer that lacks the cluster's level, or the one to which a leader would raise it.
    pub(super) fn check_cluster_level(
        &self,
        peer: &PeerInfo,
        local: &LocalState<'_>,
    ) -> Result<(), HandshakeError> {
        let level = local.feature_level.max(self.local_node.feature_levels.lowest);
        if peer.features.contains(level) {
            return Ok(());
        }
        let VersionRange { lowest, highest } = peer.features;
        let message = format!(
            "the cluster's feature level is {level}, and the sender supports {lowest} to {highest}"
        );
        Err(reject(HelloRejection::FEATURE_LEVEL, message))
    }
}

fn outdated(peer: &PeerInfo, problem: &str) -> HandshakeError {
    let node = peer.member.map_or("the peer".to_owned(), |member| format!("node {}", member.id));
    reject(HelloRejection::FEATURE_LEVEL, format!("{node} {problem}. {UPGRADE_ADVICE}"))
}
