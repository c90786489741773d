//! Checks during the handshake that a peer is the member that it claims to be.
//!
//! Raft assumes that each member is one process, which never loses its durable state. The entry
//! point, `check_peer_identity`, rejects peers that an operator's mistake has produced:
//!
//! - a node of another cluster with the same `ClusterId`, or a new node meant for another cluster;
//! - a *clone*: a second process that runs on a copy of a member's data directory;
//! - a member whose log has forked from this node's (docs/internals/rollback-protocol.md).
//!
//! # Telling a clone from a restart
//!
//! Both appear as a connected member that connects again with another `StartNumber`, the random id
//! of a process. The difference is whether the existing process is still alive:
//!
//! 1. This node sends a liveness probe to the existing process, and rejects the new process with
//!    `CONTESTED`, which means "retry".
//! 2. If the existing process responds, the retry is rejected with `CLONE`.
//! 3. If it is silent for an election timeout, its connection is closed, and the retry passes.

use raft_model::{Member, NodeId, StartNumber};
use raft_wire::{HelloRejection, MemberState, PeerInfo};

use super::Server;
use super::parts::phase::NodePhase;
use super::parts::timers::TimerKind;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::handshake::{HandshakeError, reject};
use crate::driver::DataLoss;
use crate::identity::conflicts::IdConflictKind;
use crate::identity::data_loss::detect_lost_state;
use crate::identity::foreign_nodes::{LocalClusterInfo, address_hash};
use crate::io_trait::Io;

/// Whether another process is already connected with the node id of a newly connecting peer.
/// With several connections, the greatest status counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum ExistingProcess {
    Absent,
    /// A process is connected, but may have exited.
    ProbePending,
    /// The connected process has responded to a probe since the new process started.
    Alive,
}

impl<I: Io> Server<I> {
    /// Checks the identity that the peer on connection `id` claims.
    ///
    /// This must run before the `Handshaker`'s checks, which would record a clone as the member's
    /// current process.
    pub(super) fn check_peer_identity(
        &mut self,
        id: ConnectionId,
        peer_info: &PeerInfo,
    ) -> Result<(), HandshakeError> {
        self.check_history(id, peer_info)?;
        if let Some(member) = self.same_cluster_member(id, peer_info) {
            // The peer may report that this node has lost acknowledged entries. A clone's report
            // must not count, so clones are rejected first.
            self.check_duplicate_process(id, member, peer_info.start)?;
            self.handle_rollback_evidence(id, member, None)?;
        }
        if peer_info.cluster.is_none() {
            self.join_policy.check_can_bootstrap(&self.phase)?;
            self.check_intended_cluster(id, peer_info)?;
        }
        if self.phase.is_exit_pending() {
            let text =
                format!("node {} can't participate with its current directory", self.local_id);
            return Err(reject(HelloRejection::WITHDRAWN, text));
        }
        Ok(())
    }

    /// Returns whether the remote side has this cluster's id and history. A client may send only the
    /// id.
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

    /// Rejects `new_process` while another process is connected as `member`.
    pub(super) fn check_duplicate_process(
        &mut self,
        id: ConnectionId,
        member: Member,
        new_process: StartNumber,
    ) -> Result<(), HandshakeError> {
        // The clone may have connected first, and must not cut this node off from the real member.
        // So the new process wins if it is serving together with another peer, while the existing
        // process is in doubt.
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
        let (code, text) = match self.probe_existing_processes(new_process, |other| other == member)
        {
            ExistingProcess::Absent => return Ok(()),
            ExistingProcess::ProbePending => {
                let text = format!("an earlier process of node {node} is still connected");
                (HelloRejection::CONTESTED, text)
            }
            ExistingProcess::Alive => {
                let text = format!(
                    "another process is node {node}, and still answers: the second one runs on a \
                     copy of its directory. Stop the second one, and never start it again"
                );
                (HelloRejection::CLONE, text)
            }
        };
        Err(reject(code, text))
    }

    /// Sends a liveness probe to each connected process of the selected members, except to
    /// `new_process`. Doesn't wait: the result reflects the replies to earlier probes.
    fn probe_existing_processes(
        &mut self,
        new_process: StartNumber,
        is_selected: impl Fn(Member) -> bool,
    ) -> ExistingProcess {
        let is_existing_process = |stage| match stage {
            ConnectionStage::Peer { member, start, .. } => {
                is_selected(member) && start != new_process
            }
            _ => false,
        };
        let mut connections = self.connections.ids_in_stage(is_existing_process);
        connections.retain(|id| self.connections.supports_probes(*id));
        let mut status = ExistingProcess::Absent;
        for id in connections {
            let Some(connection) = self.connections.get_mut(id) else { continue };
            let has_responded = connection.probe_answered_for == Some(new_process);
            status = status.max(if has_responded {
                ExistingProcess::Alive
            } else {
                ExistingProcess::ProbePending
            });
            if connection.probe_pending_for.is_none() {
                connection.probe_pending_for = Some(new_process);
                let deadline = self.now + self.settings.config().cluster.election_timeout;
                self.deadlines.set(TimerKind::Probe(id), deadline);
                // The probe is an offer of the cluster's first entry. A member already has that
                // entry, so it only replies.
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
    /// A stale address can lead such a node here if both clusters have the default name.
    fn check_intended_cluster(
        &self,
        id: ConnectionId,
        peer_info: &PeerInfo,
    ) -> Result<(), HandshakeError> {
        let (Some(driver), Some(member)) = (self.driver(), peer_info.member) else { return Ok(()) };
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        let (_, current) = driver.raft().configuration();
        let is_known =
            current.member(member).is_some() || connection.transport.has_peer_certificate();
        // The `Handshaker` rejects a different cluster name.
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

    /// Records for `raft-ctl health` that a peer was rejected with `code`.
    ///
    /// If the rejection demands that the peer stop, returns the state of the member with the peer's
    /// node id. That tells the peer whether the cluster may still need its data directory.
    pub(super) fn handle_rejected_peer(
        &mut self,
        id: ConnectionId,
        peer_info: &PeerInfo,
        code: HelloRejection,
    ) -> Option<MemberState> {
        let member = peer_info.member?;
        let node = member.id;
        let (_, configuration) = self.driver()?.raft().configuration();
        if !configuration.target_members().iter().any(|info| info.id == node) {
            return None;
        }
        let is_empty = peer_info.cluster.is_none();
        if code == HelloRejection::WRONG_CLUSTER && !is_empty {
            self.report_id_conflict(id, node, peer_info, IdConflictKind::OtherCluster);
        }
        let peer_must_stop = code.is_guard();
        if !peer_must_stop {
            return None;
        }
        let existing = self.probe_existing_processes(peer_info.start, |other| other.id == node);
        if existing == ExistingProcess::Alive {
            let kind = if is_empty {
                IdConflictKind::EmptyDirectory
            } else {
                IdConflictKind::CopiedDirectory
            };
            self.report_id_conflict(id, node, peer_info, kind);
            return Some(MemberState::InUse);
        }
        let acknowledged = self.handshaker.known_progress(member);
        let has_lost_state =
            detect_lost_state(&acknowledged, peer_info.term, peer_info.last.index).is_some();
        let NodePhase::Serving(serving) = &mut self.phase else { return None };
        // Only a node without a cluster is rejected in this way. A member reports its own loss.
        if code == HelloRejection::REGRESSED && has_lost_state {
            serving.driver.record_data_loss(node, &peer_info.address, DataLoss::RolledBack);
        }
        Some(if serving.driver.is_member_expendable(self.now, node) {
            MemberState::Replaceable
        } else {
            MemberState::Reserved
        })
    }

    /// Reports in the log and in `raft-ctl health` that the peer wrongly uses the id `node`.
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
        let conflict = serving.driver.record_id_conflict(self.now, node, kind, &location);
        if let Some((event, detail)) = conflict {
            self.logger.log(event, &detail);
        }
    }
}
