//! Connects [`RollbackProtection`](crate::identity::RollbackProtection) to the handshakes, the peer
//! connections and the disk.
//!
//! A node *abstains* while it counts towards no quorum. The *provenance* is the protocol's durable
//! state. See docs/internals/rollback-protocol.md.

use std::time::Duration;

use log::Level;
use raft_consensus::{Input, Raft, is_quorum};
use raft_model::events::LogEvent;
use raft_model::{DoubtReason, LogId, Member, NodeId};
use raft_ops::config::SyncPolicy;
use raft_storage::{LineageReport, LineageWork, MetadataUpdate, Quarantine, QuarantineReason};
use raft_wire::{HelloRejection, IdentityTags, MemberState, PeerState};

use super::Server;
use super::parts::phase::{NodePhase, ServingState};
use super::parts::timers::TimerKind;
use crate::connections::connection::{ConnectionId, ConnectionStage, DialTarget};
use crate::connections::handshake::{HandshakeError, MAX_HELLO_DELAY, PeerRelation, reject};
use crate::driver::DriverInput;
use crate::exit::ExitReason;
use crate::identity::advice::UNVERIFIED_LOG;
use crate::identity::data_loss::describe_data_loss;
use crate::identity::{PeerEvidence, PeerVerdict};
use crate::io_trait::Io;

/// The minimum time between two writes of the commit index, with which it survives a process crash.
const COMMIT_WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// The delay between writing the commit index and syncing it. Syncing on every commit would double
/// the number of syncs.
const COMMIT_SYNC_DELAY: Duration = Duration::from_secs(1);

impl<I: Io> Server<I> {
    /// Returns the handshake tags that describe this node and what it knows about `recipient`,
    /// which may still be unknown.
    pub(super) fn identity_tags(&mut self, recipient: Option<Member>) -> IdentityTags {
        let address_hashes =
            self.join_policy.configured_address_hashes(&self.phase, self.settings.config());
        let NodePhase::Serving(serving) = &mut self.phase else {
            return IdentityTags { address_hashes, ..IdentityTags::default() };
        };
        let has_quorum_without_recipient = recipient
            .is_some_and(|recipient| serving.driver.is_member_expendable(self.now, recipient.id));
        let state = serving.protection.local_state(serving.driver.raft());
        IdentityTags {
            history: Some(serving.history),
            lineage: Some(state.lineage.clone()),
            known_progress: recipient.map(|recipient| {
                (recipient.incarnation, self.handshaker.known_progress(recipient))
            }),
            member_state: has_quorum_without_recipient.then_some(MemberState::Replaceable),
            state: Some(PeerState { configuration: None, ..state }),
            admitted_start: recipient
                .and_then(|recipient| self.handshaker.admitted_start(recipient)),
            ..IdentityTags::default()
        }
    }

    /// Abstains until the other members have had the chance to object. Called for a previously used
    /// directory, which may be a copy.
    pub(super) fn await_objections(&mut self) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        let (_, configuration) = serving.driver.raft().configuration();
        let mut nodes = Vec::from_iter(configuration.members().iter().map(|member| member.id));
        // A node that needs no other vote would never learn that its cluster has grown since.
        if is_quorum(configuration, |voter| voter.id == self.local_id) {
            nodes.extend(self.settings.config().nodes.iter().map(|node| node.id));
        }
        for node in nodes.into_iter().filter(|node| *node != self.local_id) {
            serving.protection.await_member(node, self.now);
        }
        match serving.protection.provenance().doubt {
            Some(DoubtReason::Regressed) => {
                self.log_doubt(
                    DoubtReason::Regressed,
                    &describe_data_loss(self.local_id, "this was detected before the last restart"),
                );
            }
            Some(doubt) => self.log_doubt(doubt, "the log may lack acknowledged entries"),
            None => {}
        }
        self.update_protection();
        self.dial_members();
    }

    /// Stops waiting for the node at `target` if only raft.ini lists it. Returns whether it did.
    /// Any reply will do, since that node may have no cluster yet, or another one.
    pub(super) fn stop_awaiting_non_member(&mut self, target: DialTarget) -> bool {
        let NodePhase::Serving(serving) = &mut self.phase else { return false };
        let ServingState { protection, driver, .. } = &mut **serving;
        let node = target.node_id().filter(|node| {
            protection.awaited_non_members(driver.raft()).any(|awaited| awaited == *node)
        });
        node.inspect(|node| protection.stop_awaiting(*node)).is_some()
    }

    /// Handles a dial to `member` that ended with `rejection`, or with `None` if the member's port
    /// is closed.
    pub(super) fn on_member_response(&mut self, member: NodeId, rejection: Option<HelloRejection>) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        // `CONTESTED` isn't final: the member is still probing another process that claims this
        // node's identity.
        if rejection != Some(HelloRejection::CONTESTED) {
            serving.protection.stop_awaiting(member);
        } else if serving.protection.trusts_peer(serving.driver.raft(), member) {
            serving.protection.await_contesting_member(member, self.now);
        }
    }

    /// Acts on any evidence of a rollback or a fork in the hello or hello reply of `peer`, which is
    /// authenticated and not a clone. `rejection` is set if the peer has rejected this node.
    pub(super) fn handle_rollback_evidence(
        &mut self,
        id: ConnectionId,
        peer: Member,
        rejection: Option<HelloRejection>,
    ) -> Result<(), HandshakeError> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        let NodePhase::Serving(serving) = &mut self.phase else { return Ok(()) };
        let (tags, local_node) = (connection.reader.identity(), self.handshaker.local_node());
        let Some(state) = &tags.state else {
            let text =
                format!("node {} belongs to this cluster, but has sent no peer state", peer.id);
            return Err(reject(HelloRejection::PROTOCOL, text));
        };
        let reported_progress = tags
            .known_progress
            .filter(|(incarnation, _)| *incarnation == local_node.member.incarnation);
        let progress = reported_progress.map(|(_, known)| known).unwrap_or_default();
        let knows_other_process = match rejection {
            Some(HelloRejection::CLONE)
                if tags.member_state == Some(MemberState::InUse)
                    || progress.boot == local_node.boot =>
            {
                true
            }
            // Another incarnation has this node's id.
            Some(HelloRejection::REMOVED)
                if self.join_policy.is_auto_join_enabled() && tags.member_state.is_some() =>
            {
                true
            }
            // The peer has seen another process with the same boot count, or a higher boot count.
            _ if progress.boot == local_node.boot => {
                tags.admitted_start.is_some_and(|start| start != local_node.start)
            }
            _ => progress.boot > local_node.boot,
        };
        let is_boot_taken = knows_other_process && progress.boot >= local_node.boot;
        let has_quorum_without_local = tags.member_state == Some(MemberState::Replaceable);
        let evidence = PeerEvidence { progress, knows_other_process, has_quorum_without_local };
        let ServingState { protection, driver, .. } = &mut **serving;
        if has_superseded_log(state, driver.raft()) {
            let max_delay = MAX_HELLO_DELAY + self.now.since(connection.hello_arrived_after);
            self.handshaker.clear_contradicted_progress(peer, state, max_delay);
        }
        let verdict = protection.on_handshake(self.now, driver.raft_mut(), (peer, state), evidence);
        if is_boot_taken {
            // Raising the boot count destroys the evidence, so the doubt must be durable first.
            driver.persist_metadata(MetadataUpdate::Provenance(protection.provenance().clone()));
            driver.persist_metadata(MetadataUpdate::Boot(
                self.handshaker.raise_boot_above(progress.boot),
            ));
        }
        self.apply_verdict(peer.id, verdict)
    }

    /// Starts the state exchange: on a new connection between members, each side first sends its
    /// state.
    pub(super) fn exchange_states(&mut self, id: ConnectionId) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        let local_state = serving.protection.local_state(serving.driver.raft());
        self.send(id, |out| local_state.encode_frame(out));
    }

    pub(super) fn handle_peer_state(&mut self, id: ConnectionId, peer: Member, state: PeerState) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        // Only the reports on one connection arrive in order.
        let was_in_doubt = connection.peer_state.as_ref().is_some_and(|state| state.is_in_doubt);
        let has_recovered = was_in_doubt && !state.is_in_doubt;
        if has_recovered || has_superseded_log(&state, serving.driver.raft()) {
            let max_delay = self.now.since(connection.opened_at);
            self.handshaker.clear_contradicted_progress(peer, &state, max_delay);
        }
        let verdict = serving.protection.on_peer_state(serving.driver.raft_mut(), peer, &state);
        connection.peer_state = Some(Box::new(state));
        self.disconnect_unless_accepted(peer, verdict);
    }

    pub(super) fn disconnect_unless_accepted(&mut self, peer: Member, verdict: PeerVerdict) {
        if let Err(rejection) = self.apply_verdict(peer.id, verdict) {
            self.disconnect(peer, &rejection.message);
        }
    }

    pub(super) fn disconnect(&mut self, peer: Member, reason: &str) {
        for id in Vec::from_iter(self.links.connections_to(peer)) {
            self.close(id, reason);
        }
    }

    fn apply_verdict(&mut self, peer: NodeId, verdict: PeerVerdict) -> Result<(), HandshakeError> {
        let local_id = self.local_id;
        match verdict {
            PeerVerdict::Accept => {}
            PeerVerdict::Doubt(doubt, reason) => {
                self.log_doubt(doubt, &reason);
                self.disconnect_peers("this node needs a new report of each peer's state");
            }
            PeerVerdict::Dispute => {
                let text = format!(
                    "node {local_id} is serving, but lacks state that node {peer} has seen it \
                     acknowledge"
                );
                return Err(reject(HelloRejection::OUTDATED, text));
            }
            PeerVerdict::Fork(fork_index) | PeerVerdict::Yield(fork_index) => {
                let text = format!(
                    "the logs of nodes {local_id} and {peer} differ from entry {fork_index} on"
                );
                if verdict == PeerVerdict::Yield(fork_index) {
                    let reason = format!(
                        "{text}. Node {peer} is the leader, so this log must be quarantined"
                    );
                    self.exit_when_durable(
                        Some(QuarantineReason::Forked(fork_index)),
                        ExitReason::Restart(reason),
                    );
                }
                return Err(reject(HelloRejection::FORKED, text));
            }
            PeerVerdict::Restart => {
                let reason =
                    format!("node {peer} is the second leader of a term that this node knows");
                self.exit_when_durable(None, ExitReason::Restart(reason));
            }
            PeerVerdict::CopyLog(committed) => self.copy_log(committed),
        }
        Ok(())
    }

    /// Has the log copied to `set-aside/`. The leader repeats its message, so each repetition
    /// checks whether the copy is complete.
    fn copy_log(&mut self, committed: LogId) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        if self.handshaker.local_node().is_in_memory {
            serving.protection.on_log_copied(committed);
        } else if serving.pending_log_copy.replace(committed) != Some(committed) {
            serving.driver.persist_metadata(MetadataUpdate::CopyLog(committed));
        } else if !serving.driver.has_unwritten_metadata() {
            serving.pending_log_copy = None;
            serving.protection.on_log_copied(committed);
            let detail = format!("{UNVERIFIED_LOG}, so it has kept a copy in set-aside/");
            self.logger.log(LogEvent::LogUnverified, &detail);
        }
    }

    fn log_doubt(&mut self, doubt: DoubtReason, reason: &str) {
        let detail =
            format!("{reason}. This node has no vote until the other voters have responded");
        match doubt {
            DoubtReason::Regressed => self.logger.log(LogEvent::Regressed, &detail),
            DoubtReason::Suspended => self.logger.log(LogEvent::Suspended, &detail),
        }
    }

    /// Updates the rollback protection. Must run before the driver's outputs are processed, so that
    /// a term is stored before its entries and reported before its messages.
    pub(super) fn update_protection(&mut self) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        let ServingState {
            protection,
            driver,
            pending_exit: None,
            written_commit,
            next_commit_write_at,
            ..
        } = &mut **serving
        else {
            return;
        };
        let update = protection.update(self.now, driver.raft_mut());
        driver.set_rollback_reasons(protection.health_reasons(driver.raft()));
        if let Some(lost) = update.lost_writes {
            driver.persist_metadata(MetadataUpdate::LostWrites(lost));
            let detail = format!("no voter has the committed entry {lost} any more");
            self.logger.log(LogEvent::WritesLost, &detail);
        }
        if let Some(provenance) = update.provenance_to_persist {
            driver.persist_metadata(MetadataUpdate::Provenance(provenance));
        }
        if *written_commit != protection.provenance().committed
            && !self.deadlines.contains(TimerKind::CommitWrite)
        {
            self.deadlines.set(TimerKind::CommitWrite, self.now.max(*next_commit_write_at));
        }
        if update.has_recovered {
            self.logger
                .log(LogEvent::VoteRestored, "this node has caught up with the other voters");
        }
        let Some(state) = update.state_to_report else { return };
        for id in self.connections.ids_in_stage(|stage| {
            matches!(stage, ConnectionStage::Peer { relation: PeerRelation::SameCluster, .. })
        }) {
            self.send(id, |out| state.encode_frame(out));
        }
    }

    /// Writes the commit index as part of the lineage, without a sync.
    pub(super) fn write_commit_index(&mut self) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        let lineage = serving.protection.lineage(serving.driver.raft());
        serving.written_commit = lineage.committed();
        serving.next_commit_write_at = self.now + COMMIT_WRITE_INTERVAL;
        serving.driver.save_lineage(LineageWork { lineage, needs_sync: false });
        if self.settings.config().storage.sync == SyncPolicy::Always
            && !self.deadlines.contains(TimerKind::CommitSync)
        {
            self.deadlines.set(TimerKind::CommitSync, self.now + COMMIT_SYNC_DELAY);
        }
    }

    /// Makes the commit index durable as part of the lineage.
    pub(super) fn sync_commit_index(&mut self) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        let lineage = serving.protection.lineage(serving.driver.raft());
        serving.driver.save_lineage(LineageWork { lineage, needs_sync: true });
    }

    pub(super) fn handle_lineage_report(&mut self, report: LineageReport) {
        self.notify_driver(DriverInput::LineageDone);
        if report == LineageReport::NotDurable {
            self.persist_provenance();
        }
    }

    /// Makes the commit index durable as part of the provenance. Writes wait for that.
    pub(super) fn persist_provenance(&mut self) {
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.persist_metadata(MetadataUpdate::Provenance(
                serving.protection.provenance().clone(),
            ));
        }
    }

    /// Stops participating in the cluster immediately, and exits once everything needed by the next
    /// startup is durable.
    pub(super) fn exit_when_durable(
        &mut self,
        quarantine: Option<QuarantineReason>,
        exit: ExitReason,
    ) {
        self.disconnect_peers("this node is about to exit");
        self.update_protection();
        if let NodePhase::Serving(serving) = &mut self.phase
            && serving.pending_exit.is_none()
        {
            quarantine.into_iter().for_each(|reason| {
                serving.driver.persist_metadata(MetadataUpdate::Quarantine(reason))
            });
            serving.driver.raft_mut().handle(self.now, Input::Abstain(true));
            serving.pending_exit = Some(exit);
        }
    }

    pub(super) fn check_pending_exit(&mut self) -> Result<(), ExitReason> {
        let NodePhase::Serving(serving) = &mut self.phase else { return Ok(()) };
        match serving.pending_exit.take_if(|_| !serving.driver.has_unwritten_metadata()) {
            Some(ExitReason::Restart(_)) if self.is_stopping() => Err(ExitReason::Clean),
            Some(exit) => Err(exit),
            None => Ok(()),
        }
    }

    fn disconnect_peers(&mut self, reason: &str) {
        for id in
            self.connections.ids_in_stage(|stage| matches!(stage, ConnectionStage::Peer { .. }))
        {
            self.close_with_level(Level::Debug, id, reason);
        }
    }

    /// Records the quarantined directories found in `set-aside/`.
    pub(crate) fn record_quarantines(&mut self, quarantines: Vec<Quarantine>) {
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.set_quarantines(quarantines);
        }
    }
}

/// Returns whether a peer is serving, and has committed at least as much as this node holds. Any
/// acknowledgements that such a peer has lost are obsolete.
fn has_superseded_log(peer: &PeerState, raft: &Raft) -> bool {
    peer.is_serving && peer.lineage.committed() >= raft.last_log_id()
}
