//! Handles peers rejecting this node as removed, replaced or cloned, peers of a later epoch, and old
//! peers. The rules are in [`crate::identity::rejections`].

use raft_consensus::is_quorum;
use raft_model::{Epoch, Index};
use raft_storage::QuarantineReason;
use raft_wire::{HelloRejection, HelloReply, HelloResult, IdentityTags, MemberState, PeerInfo};

use super::Server;
use super::parts::join_policy::rejection_exit;
use super::parts::phase::NodePhase;
use crate::connections::connection::{ConnectionId, DialTarget};
use crate::connections::handshake::HandshakeError;
use crate::exit::ExitReason;
use crate::identity::rejections::{RejectionAction, RejectionContext};
use crate::io_trait::Io;

impl<I: Io> Server<I> {
    /// Handles a *safety* rejection in the reply to this node's hello. With it, a member demands
    /// that this node stop because it could break an earlier promise, such as a vote. The node then
    /// waits, exits, or restarts to quarantine its data directory.
    pub(super) fn on_safety_rejection(
        &mut self,
        reply: &HelloReply,
        tags: &IdentityTags,
    ) -> Result<(), ExitReason> {
        let HelloResult::Refused { code, index, text } = &reply.verdict else { return Ok(()) };
        let Some(rejected_by) = reply.party.member.map(|member| member.id) else { return Ok(()) };
        if self.phase.is_bootstrapping() {
            return self.join_policy.on_rejected_while_empty(
                &mut self.phase,
                rejected_by,
                *code,
                text,
                tags,
            );
        }
        let is_listed = !self.is_not_listed_yet();
        let is_peer_lagging = !is_listed || self.is_in_newer_configuration(*index);
        let NodePhase::Serving(serving) = &mut self.phase else { return Ok(()) };
        let raft = serving.driver.raft();
        // The peer's view of the member with this node's id counts only if both logs start with the
        // same bootstrap entry.
        let member_state = tags.member_state.filter(|_| tags.history == Some(serving.history));
        let (is_removed, is_id_taken) =
            (*code == HelloRejection::REMOVED, member_state == Some(MemberState::InUse));
        let is_temporary = match *code {
            HelloRejection::REMOVED => false,
            // The peer lists this node id with another incarnation.
            HelloRejection::WIPED => is_peer_lagging,
            // The peer has sent the progress that it recorded for this node. It admits this node
            // once this node is in doubt; see docs/internals/rollback-protocol.md.
            _ => !is_id_taken,
        };
        if is_temporary
            || rejected_by == self.local_id
            || !serving.protection.trusts_peer(raft, rejected_by)
        {
            return Ok(());
        }
        let is_peer_serving = tags.state.as_ref().is_some_and(|state| state.is_serving);
        // A decisive rejection alone counts as much as rejections from a majority.
        let is_decisive = is_removed
            || is_id_taken && is_peer_serving && !serving.protection.can_reach_quorum(raft);
        let members = raft.configuration().1.members().iter();
        let voters = members.filter(|member| is_listed && member.standing.votes());
        let voters = &Vec::from_iter(voters.map(|member| member.id));
        let context = RejectionContext {
            rejected_by,
            member_state,
            is_decisive,
            auto_join: self.join_policy.is_auto_join_enabled(),
            voters,
        };
        match serving.rejections.on_rejected(self.now, context) {
            RejectionAction::Wait => {}
            RejectionAction::Exit => {
                self.exit_when_durable(None, rejection_exit(rejected_by, text))
            }
            RejectionAction::Quarantine => {
                let reason = format!(
                    "the leader, node {rejected_by}, has a majority without this directory"
                );
                self.exit_when_durable(
                    Some(QuarantineReason::Superseded),
                    ExitReason::Restart(reason),
                );
            }
        }
        Ok(())
    }

    /// Stops this node if a later epoch was started without it, since such nodes could together
    /// form a majority of the old epoch. A node that has a leader keeps serving: in that case the
    /// majority wasn't lost, and only an operator can decide which side to keep.
    pub(super) fn stop_if_superseded(&mut self, peer_info: &PeerInfo) -> Result<(), ExitReason> {
        let local_state = self.phase.local_state(self.is_stopping());
        let NodePhase::Serving(serving) = &self.phase else { return Ok(()) };
        let has_leader = serving.driver.raft().status().leader.is_some();
        // The member is still connected in this epoch, so the sender runs on a copy of its directory.
        let is_clone =
            peer_info.member.is_some_and(|member| self.links.send_connection(member).is_some());
        if has_leader || is_clone || !self.handshaker.is_superseded_by(peer_info, &local_state) {
            return Ok(());
        }
        Err(superseded_exit(peer_info, serving.epoch))
    }

    /// Rejects a peer below the lowest feature level. Its cluster still counts: this node must not
    /// start another one beside it, continue an epoch that it has ended, or lead it alone.
    pub(super) fn on_old_peer_reply(
        &mut self,
        id: ConnectionId,
        target: DialTarget,
        peer_info: &PeerInfo,
        rejection: &HandshakeError,
    ) -> Result<(), ExitReason> {
        let is_authenticated =
            self.authenticator(id).authenticate_outbound(peer_info.member).is_ok();
        let shares_history = is_authenticated && self.shares_history(id, peer_info);
        let is_same_cluster = is_authenticated && self.same_cluster_member(id, peer_info).is_some();
        if let NodePhase::Bootstrapping(state) = &mut self.phase
            && peer_info.cluster.is_some()
        {
            state.bootstrapper.require_all_nodes();
        }
        self.close_rejected_outbound(id, target, rejection);
        // The peer can't tell this node whether its directory is an old copy.
        if is_same_cluster && self.is_about_to_upgrade_alone() {
            return Err(ExitReason::Configuration(format!(
                "this node is the only voter in its log, and doesn't start beside an older node: {}",
                rejection.message
            )));
        }
        if shares_history { self.stop_if_superseded(peer_info) } else { Ok(()) }
    }

    /// Returns whether this node is starting, and would then raise an old cluster to the lowest
    /// feature level without any other vote.
    fn is_about_to_upgrade_alone(&self) -> bool {
        let NodePhase::Serving(serving) = &self.phase else { return false };
        let raft = serving.driver.raft();
        serving.driver.required_feature_level() < self.handshaker.local_node().feature_levels.lowest
            && raft.is_abstaining()
            && is_quorum(raft.configuration().1, |voter| voter.id == self.local_id)
    }

    /// Returns whether this node follows a leader but is missing from its own latest configuration.
    /// In that case a newer configuration lists it, which the rejecting peers may not have seen:
    /// they may associate its id with an earlier incarnation, or may have left long ago. A peer
    /// whose rejection still applies will repeat it later.
    fn is_not_listed_yet(&self) -> bool {
        let NodePhase::Serving(serving) = &self.phase else { return false };
        let (_, configuration) = serving.driver.raft().configuration();
        let local_member = self.handshaker.local_node().member;
        configuration.member(local_member).is_none() && !configuration.was_removed(local_member)
    }

    /// Returns whether this node is a member of a configuration newer than the one at `index`. A
    /// peer that still uses the older configuration may know an earlier incarnation of this node,
    /// and will soon receive the newer one.
    fn is_in_newer_configuration(&self, index: Index) -> bool {
        let NodePhase::Serving(serving) = &self.phase else { return false };
        let (local_index, configuration) = serving.driver.raft().configuration();
        local_index > index && configuration.member(self.handshaker.local_node().member).is_some()
    }
}

/// The exit of a node in `local_epoch` that has met a node of a later epoch.
pub(super) fn superseded_exit(peer_info: &PeerInfo, local_epoch: Epoch) -> ExitReason {
    let epoch = peer_info.epoch;
    let node_suffix =
        peer_info.member.map(|member| format!(" (node {})", member.id)).unwrap_or_default();
    ExitReason::Rejected(format!(
        "epoch {epoch} of this cluster was started without this node{node_suffix}, whose \
         directory is in epoch {local_epoch}: the majority of that epoch was declared lost. \
         Nothing was changed here. If the plan for epoch {epoch} includes this node, run \
         `raft-ctl recover apply` with that plan on its directory. Otherwise move the \
         directory aside, and add the node again with an empty one"
    ))
}
