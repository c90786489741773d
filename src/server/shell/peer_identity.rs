//! Verifies the identity that a peer claims: whether it shares this cluster's history (the same
//! bootstrap entry), and whether another process is already connected as that member.
//!
//! A restarted member and a *clone* (a second process on a copy of its directory) send the same
//! hello, the handshake message. So the already connected process (the *incumbent*) is sent a
//! *probe* on behalf of the new one (its *rival*). The incumbent stays if it responds, and is
//! disconnected if it is silent for an election timeout. The probe is an offer of the bootstrap
//! entry, which a member already has.

use raft_model::{Member, NodeId, StartNumber};
use raft_wire::{HelloRejection, MemberState, PeerInfo};

use super::Server;
use super::parts::phase::NodePhase;
use super::parts::timers::TimerKind;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::handshake::{HandshakeError, reject};
use crate::driver::DataLoss;
use crate::identity::conflicts::IdConflictKind;
use crate::identity::data_loss::{describe_data_loss, detect_lost_state};
use crate::identity::foreign_nodes::{LocalClusterInfo, address_hash};
use crate::io_trait::Io;

/// Whether another process is already connected with the node id of a newly connecting peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum IncumbentStatus {
    Absent,
    ProbePending,
    /// The incumbent has responded to a probe since the new peer started.
    Alive,
}

impl<I: Io> Server<I> {
    /// Returns whether the remote side has this cluster's id and bootstrap entry. Earlier versions
    /// send only the id.
    pub(super) fn shares_history(&self, id: ConnectionId, peer_info: &PeerInfo) -> bool {
        let NodePhase::Serving(serving) = &self.phase else { return false };
        let peer_history = self.connections.identity_tags(id).and_then(|tags| tags.history);
        peer_info.cluster == Some(serving.cluster)
            && peer_history.is_none_or(|peer_history| peer_history.hash == serving.history.hash)
    }

    /// Returns the remote member if it is another node with the same history and epoch (the cluster
    /// generation, which `raft-ctl recover` increments).
    pub(super) fn same_cluster_member(
        &self,
        id: ConnectionId,
        peer_info: &PeerInfo,
    ) -> Option<Member> {
        let NodePhase::Serving(serving) = &self.phase else { return None };
        let is_same_cluster =
            self.shares_history(id, peer_info) && peer_info.epoch == serving.epoch;
        peer_info.member.filter(|member| is_same_cluster && member.id != self.local_id)
    }

    /// Rejects a node or client of a different cluster that has the same `ClusterId`.
    pub(super) fn check_history(
        &self,
        id: ConnectionId,
        peer_info: &PeerInfo,
    ) -> Result<(), HandshakeError> {
        let NodePhase::Serving(serving) = &self.phase else { return Ok(()) };
        if peer_info.cluster != Some(serving.cluster) || self.shares_history(id, peer_info) {
            return Ok(());
        }
        let text = format!(
            "this is cluster {}, but it was formed separately from the other one with that \
             ClusterId: check that all volumes are mounted",
            serving.cluster
        );
        Err(reject(HelloRejection::WRONG_CLUSTER, text))
    }

    /// Runs the peer checks that must precede the handshake's own checks, which would record the
    /// peer's start number (the random id of its process).
    pub(super) fn check_peer_identity(
        &mut self,
        id: ConnectionId,
        peer_info: &PeerInfo,
    ) -> Result<(), HandshakeError> {
        self.check_history(id, peer_info)?;
        if let Some(member) = self.same_cluster_member(id, peer_info) {
            // A hello may carry evidence that this node has lost durable state. A clone's evidence
            // must not count, so the incumbent is checked first.
            self.resolve_incumbent(id, member, peer_info.start)?;
            self.check_evidence(id, (member, peer_info), None)?;
            if self.connections.identity_tags(id).is_some_and(|tags| tags.is_regressed) {
                let text = describe_data_loss(member.id, "it lacks what it has acknowledged");
                return Err(reject(HelloRejection::REGRESSED, text));
            }
        }
        if peer_info.cluster.is_none() {
            self.join_policy.check_can_bootstrap(&self.phase)?;
            self.check_not_foreign(id, peer_info)?;
        }
        if self.phase.is_exit_pending() {
            let text =
                format!("node {} can't participate with its current directory", self.local_id);
            return Err(reject(HelloRejection::WITHDRAWN, text));
        }
        Ok(())
    }

    /// Rejects the process `start` while another process is connected as `member`.
    pub(super) fn resolve_incumbent(
        &mut self,
        id: ConnectionId,
        member: Member,
        start: StartNumber,
    ) -> Result<(), HandshakeError> {
        // A clone that connected first must not cut this node off from a leader that the other
        // nodes follow.
        if let NodePhase::Serving(serving) = &self.phase
            && self
                .connections
                .handshake_peer_state(id)
                .is_some_and(|state| serving.protection.can_evict(member, state))
        {
            self.disconnect(
                member,
                "the node is in doubt, and another process serves in its place",
            );
        }
        let node = member.id;
        let (code, text) = match self.probe_incumbents(start, |other| other == member) {
            IncumbentStatus::Absent => return Ok(()),
            IncumbentStatus::ProbePending => {
                let text = format!("an earlier process of node {node} is still connected");
                (HelloRejection::CONTESTED, text)
            }
            IncumbentStatus::Alive => {
                let text = format!(
                    "another process is node {node}, and still answers: the second one runs on a \
                     copy of its directory. Stop the second one, and never start it again"
                );
                (HelloRejection::CLONE, text)
            }
        };
        Err(reject(code, text))
    }

    /// Probes the members that match `predicate`, on all connections except those to the process
    /// `newcomer`.
    fn probe_incumbents(
        &mut self,
        newcomer: StartNumber,
        predicate: impl Fn(Member) -> bool,
    ) -> IncumbentStatus {
        let is_incumbent = |stage| matches!(stage, ConnectionStage::Peer { member, start, .. } if predicate(member) && start != newcomer);
        let mut connections = self.connections.ids_in_stage(is_incumbent);
        connections.retain(|id| self.connections.supports_probes(*id));
        let mut status = IncumbentStatus::Absent;
        for id in connections {
            let Some(connection) = self.connections.get_mut(id) else { continue };
            let has_responded = connection.probe_answered_for == Some(newcomer);
            status = status.max(if has_responded {
                IncumbentStatus::Alive
            } else {
                IncumbentStatus::ProbePending
            });
            if connection.probe_pending_for.is_none() {
                connection.probe_pending_for = Some(newcomer);
                let deadline = self.now + self.settings.config().cluster.election_timeout;
                self.deadlines.set(TimerKind::Probe(id), deadline);
                self.offer_bootstrap(id);
            }
        }
        status
    }

    /// Handles the reply to a bootstrap offer. Returns whether the offer was a probe.
    pub(super) fn handle_probe_reply(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(id) else { return false };
        self.deadlines.remove(TimerKind::Probe(id));
        connection.probe_answered_for = connection.probe_pending_for.take();
        connection.probe_answered_for.is_some()
    }

    /// Rejects an empty node (one that has no cluster yet) that was meant for another cluster.
    fn check_not_foreign(
        &self,
        id: ConnectionId,
        peer_info: &PeerInfo,
    ) -> Result<(), HandshakeError> {
        let (Some(driver), Some(member)) = (self.driver(), peer_info.member) else { return Ok(()) };
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        let (_, current) = driver.raft().configuration();
        let is_known =
            current.member(member).is_some() || connection.transport.has_peer_certificate();
        if is_known || peer_info.cluster_name != self.settings.config().cluster.name {
            return Ok(());
        }
        let initial = &driver.bootstrap_entry().bootstrap().configuration;
        let listed =
            [current, initial].into_iter().flat_map(|configuration| configuration.members());
        let configured = self.settings.config().nodes.iter().map(|node| node.address().to_string());
        let addresses = listed.map(|info| info.address.clone()).chain(configured);
        let local_cluster = LocalClusterInfo {
            name: &self.settings.config().cluster.name,
            configured_id: self.join_policy.plan().cluster_id,
            address_hashes: addresses.map(|address| address_hash(&address)).collect(),
        };
        let reader = &connection.reader;
        let Some(reason) = local_cluster
            .rejection_reason(reader.join_request(), &reader.identity().address_hashes)
        else {
            return Ok(());
        };
        let text = format!(
            "node {} is meant for another cluster with the default name: {reason}",
            member.id
        );
        Err(reject(HelloRejection::WRONG_CLUSTER, text))
    }

    /// Records for `raft-ctl health` that a peer was rejected with `code`. Returns the state of the
    /// member that the peer claimed to be.
    pub(super) fn handle_rejected_peer(
        &mut self,
        id: ConnectionId,
        peer_info: &PeerInfo,
        code: HelloRejection,
    ) -> Option<MemberState> {
        let node = peer_info.member?.id;
        let (_, configuration) = self.driver()?.raft().configuration();
        // Ignore a node id that no member has.
        configuration.target_members().iter().find(|info| info.id == node)?;
        let is_empty = peer_info.cluster.is_none();
        if code == HelloRejection::WRONG_CLUSTER && !is_empty {
            self.report_id_conflict(id, node, peer_info, IdConflictKind::OtherCluster);
        }
        // The rest concerns only safety rejections, which demand that the peer stop.
        if !code.is_guard() {
            return None;
        }
        if self.probe_incumbents(peer_info.start, |other| other.id == node)
            == IncumbentStatus::Alive
        {
            self.report_id_conflict(
                id,
                node,
                peer_info,
                if is_empty {
                    IdConflictKind::EmptyDirectory
                } else {
                    IdConflictKind::CopiedDirectory
                },
            );
            return Some(MemberState::InUse);
        }
        let loss = detect_lost_state(
            &self.handshaker.known_progress(peer_info.member?),
            peer_info.term,
            peer_info.last.index,
        );
        // Releases after 0.10 report their own data loss, and recover from it.
        let tags = self.connections.identity_tags(id)?;
        let is_regressed = tags.is_regressed || tags.state.is_none() && loss.is_some();
        let NodePhase::Serving(serving) = &mut self.phase else { return None };
        if code == HelloRejection::REGRESSED && is_regressed {
            serving.driver.record_data_loss(node, &peer_info.address, DataLoss::RolledBack);
        }
        Some(if serving.driver.is_member_expendable(self.now, node) {
            MemberState::Replaceable
        } else {
            MemberState::Reserved
        })
    }

    fn report_id_conflict(
        &mut self,
        id: ConnectionId,
        node: NodeId,
        peer_info: &PeerInfo,
        kind: IdConflictKind,
    ) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        let Some(connection) = self.connections.get(id) else { return };
        // A clone has the original's raft.ini, so only the connection's source address can reveal
        // its location.
        let location =
            format!("at {} (connected from {})", peer_info.address, connection.remote_addr.ip());
        if let Some(reason) = serving.driver.record_id_conflict(self.now, node, kind, &location) {
            self.logger.warn(&reason.code, &reason.message);
        }
    }
}
