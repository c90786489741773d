//! Cluster bootstrap: creates the bootstrap entry, offers it to other nodes, and abandons it if a
//! competing entry takes precedence.
//!
//! A node's `phase` is `Bootstrapping` until it has stored an entry, then `Serving`, and
//! `Rebootstrapping` while it replaces that entry with a competing one. `Transitioning` is only a
//! placeholder while the old phase is moved out. Frames and event names call bootstrapping
//! "founding".

use std::mem;

use log::Level;
use raft_consensus::InitialState;
use raft_model::events::LogEvent;
use raft_model::{
    Boot, BootstrapEntry, Epoch, Index, LogId, Member, Provenance, StoredCommit, Term, TermRun,
};
use raft_storage::LogWork;
use raft_wire::{BootstrapReply, DecodedFrame, encode_bootstrap};

use super::Server;
use super::parts::phase::{CompetingBootstrap, NodePhase, RebootstrapState, ServingState};
use crate::bootstrap::{absent_voters_warning, check_cluster_switch, may_be_undecided};
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::handshake::PeerRelation;
use crate::exit::{ExitReason, storage_error_to_exit};
use crate::io_trait::Io;

impl<I: Io> Server<I> {
    /// Bootstraps the cluster if this node is due to do so. Otherwise logs which nodes it is
    /// waiting for.
    pub(super) fn maybe_bootstrap(&mut self) -> Result<(), ExitReason> {
        let NodePhase::Bootstrapping(state) = &self.phase else { return Ok(()) };
        let (wall_time, random) = (self.io.wall_time(), self.io.random());
        let Some(offer) = state.bootstrapper.try_bootstrap(self.now, wall_time, random) else {
            self.logger.log_missing_nodes(
                self.now,
                state.bootstrapper.missing_nodes(),
                state.bootstrapper.absent_peers().count(),
                state.bootstrapper.is_waiting_to_join(),
            );
            return Ok(());
        };
        let text = format!("cluster {}", offer.bootstrap().cluster);
        self.logger.log(LogEvent::Founding, &text);
        if let Some(warning) = absent_voters_warning(&offer.bootstrap().configuration) {
            self.logger.log(LogEvent::FoundersAbsent, &warning);
        }
        self.store_bootstrap(&offer, offer.bootstrap().epoch, true)?;
        for id in
            self.connections.ids_in_stage(|stage| matches!(stage, ConnectionStage::Peer { .. }))
        {
            self.offer_bootstrap(id);
        }
        Ok(())
    }

    /// Handles `raft-ctl bootstrap` from the client on connection `id`. The error says why the node
    /// refuses.
    ///
    /// An empty node has no users, so any certificate of the cluster suffices. Without TLS, so does
    /// being admitted: such a client could as well pose as a peer, and offer a bootstrap entry.
    pub(super) fn handle_bootstrap_request(
        &mut self,
        id: ConnectionId,
        is_dry_run: bool,
    ) -> Result<(), String> {
        let connection = self.connections.get(id);
        if self.tls.lacks_certificate(connection) {
            return Err("it uses TLS, so the request needs a certificate of the cluster: pass \
                        --ca and --cert"
                .to_owned());
        }
        self.join_policy.check_bootstrap_request()?;
        if !is_dry_run
            && self.join_policy.release_hold(&mut self.phase)
            && let Some(connection) = connection
        {
            let text = format!("the client at {}", connection.remote_addr);
            self.logger.log(LogEvent::BootstrapRequested, &text);
        }
        Ok(())
    }

    /// Logs why no leader can be elected: initial members were absent, or voters are unreachable.
    pub(super) fn log_missing_votes(&mut self) {
        let NodePhase::Serving(serving) = &self.phase else { return };
        let reason = serving.driver.missing_votes_reason();
        self.logger.log_missing_votes(self.now, reason.as_deref());
        self.logger.log_minority(self.now, serving.driver.reachable_minority());
    }

    /// Stores the bootstrap entry and starts serving. `epoch` is the cluster's current generation,
    /// and `is_bootstrapper` is whether this node created the entry.
    fn store_bootstrap(
        &mut self,
        offer: &BootstrapEntry,
        epoch: Epoch,
        is_bootstrapper: bool,
    ) -> Result<(), ExitReason> {
        // Log this before storing the entry, so that a crash can't hide it.
        if self.join_policy.is_requesting_join(&self.phase) {
            let time = self.system_time();
            self.join_policy.report_auto_join(&mut self.logger, offer.bootstrap(), time);
        }
        let NodePhase::Bootstrapping(state) =
            mem::replace(&mut self.phase, NodePhase::Transitioning)
        else {
            unreachable!("only a node without a log stores a bootstrap entry")
        };
        let directory = state.directory.bootstrap(offer, epoch).map_err(storage_error_to_exit)?;
        self.start_serving(directory, is_bootstrapper)?;
        // A previously used directory may be a copy from before the cluster was bootstrapped. So
        // the node stays out of quorums until its peers have had the chance to object.
        if !is_bootstrapper && self.handshaker.local_node().boot > Boot(1) {
            self.await_objections();
        }
        Ok(())
    }

    /// Offers the bootstrap entry to a node that has no cluster or a different one.
    pub(super) fn offer_bootstrap(&mut self, id: ConnectionId) {
        let Some(bootstrap) = self.driver().map(|driver| driver.bootstrap_entry().clone()) else {
            return;
        };
        self.send(id, |out| encode_bootstrap(&bootstrap, out));
    }

    /// Handles an offered bootstrap entry, or the reply to this node's offer.
    pub(super) fn handle_bootstrap_frame(
        &mut self,
        id: ConnectionId,
        from: Member,
        frame: DecodedFrame,
    ) -> Result<(), ExitReason> {
        match frame {
            DecodedFrame::Founding(offer) => {
                // Between members, an offer is only a liveness probe; see peer_identity.rs.
                let is_probe = self.connections.supports_probes(id);
                let reply = self.handle_bootstrap_offer(id, offer)?;
                self.send(id, |out| reply.encode(out));
                if matches!(reply, BootstrapReply::Stored { .. }) && !is_probe {
                    // Both sides reconnect, now as members.
                    self.close_after_sending(id);
                }
                Ok(())
            }
            DecodedFrame::FoundingReply(BootstrapReply::Prefers(offer)) => {
                self.handle_bootstrap_offer(id, offer).map(|_| ())
            }
            DecodedFrame::FoundingReply(BootstrapReply::Stored { .. }) => {
                if !self.handle_probe_reply(id) {
                    self.logger.log(LogEvent::FoundingStored, &format!("by node {}", from.id));
                }
                Ok(())
            }
            DecodedFrame::FoundingReply(BootstrapReply::Refused { text }) => {
                let reason = format!("the other node rejected the bootstrap entry: {text}");
                let remote = self.connections.get(id).map(|connection| connection.remote_addr);
                self.logger.log_connection_dropped(
                    Level::Warn,
                    self.now,
                    remote,
                    Some(from.id),
                    &reason,
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn handle_bootstrap_offer(
        &mut self,
        id: ConnectionId,
        offer: BootstrapEntry,
    ) -> Result<BootstrapReply, ExitReason> {
        let stage = self.connections.get(id).map(|connection| connection.stage);
        let Some(ConnectionStage::Peer { member, epoch, last_log_id, .. }) = stage else {
            unreachable!("bootstrap offers arrive only after a completed handshake")
        };
        let cluster = offer.bootstrap().cluster;
        match &mut self.phase {
            NodePhase::Bootstrapping(state) => {
                state.bootstrapper.on_offer(member.id);
                if let Err(text) = state.bootstrapper.check_offer(offer.bootstrap()) {
                    state.bootstrapper.on_unavailable(member.id, text.clone(), self.now);
                    return Ok(BootstrapReply::Refused { text });
                }
                self.logger.log(LogEvent::FoundingAccepted, &format!("cluster {cluster}"));
                // The peer may have had no cluster yet when it sent its hello.
                let epoch = epoch.max(offer.bootstrap().epoch);
                self.store_bootstrap(&offer, epoch, false)?;
                self.reconnect_as_member(id);
                Ok(BootstrapReply::Stored { cluster })
            }
            NodePhase::Serving(serving) if serving.cluster == cluster => {
                Ok(BootstrapReply::Stored { cluster })
            }
            NodePhase::Serving(serving) => {
                // The peer's entry counts as decided once its log is too long to hold only election
                // no-ops.
                let (local_member, is_decided) =
                    (self.handshaker.local_node().member, !may_be_undecided(last_log_id));
                let switch_check = check_cluster_switch(
                    local_member,
                    self.join_policy.plan(),
                    offer.bootstrap(),
                    is_decided,
                );
                let competing = CompetingBootstrap { offer, last_term: last_log_id.term };
                match (serving.should_yield_to(&competing), switch_check) {
                    (true, Ok(())) => {
                        serving.pending_rebootstrap = Some(competing);
                        let text = "this node is abandoning its bootstrap entry for another one; \
                                    try again";
                        Ok(BootstrapReply::Refused { text: text.to_owned() })
                    }
                    (true, Err(text)) => Ok(BootstrapReply::Refused { text }),
                    (false, _) => {
                        Ok(BootstrapReply::Prefers(serving.driver.bootstrap_entry().clone()))
                    }
                }
            }
            NodePhase::Rebootstrapping(_) | NodePhase::Transitioning => {
                Ok(BootstrapReply::Refused {
                    text: "the node is changing its cluster; try again".to_owned(),
                })
            }
        }
    }

    /// After an election, closes the connections to nodes with a different bootstrap entry. The
    /// next hello reports the higher term, which may make them abandon their entry.
    pub(super) fn reconnect_after_election(&mut self) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        let (_, last) = serving.driver.raft().on_disk_position();
        if mem::replace(&mut serving.announced_term, last.term) == last.term {
            return;
        }
        let has_competing_bootstrap = |stage| {
            matches!(stage, ConnectionStage::Peer { relation: PeerRelation::Bootstrapping, .. })
        };
        for id in self.connections.ids_in_stage(has_competing_bootstrap) {
            self.close(id, "reconnecting to announce this node's higher log term");
        }
    }

    /// Abandons this node's bootstrap entry for a competing one, once the disk threads are idle.
    pub(super) fn maybe_rebootstrap(&mut self) {
        // The log may already be closed. The node will see the competing entry again after a
        // restart.
        if self.is_stopping() {
            return;
        }
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        let Some(competing) = serving.pending_rebootstrap.take() else { return };
        if !serving.should_yield_to(&competing) {
            return;
        }
        if !serving.driver.is_idle() {
            serving.pending_rebootstrap = Some(competing);
            return;
        }
        let NodePhase::Serving(serving) = mem::replace(&mut self.phase, NodePhase::Transitioning)
        else {
            unreachable!("the phase was checked above")
        };
        let ServingState { driver, .. } = *serving;
        let hard_state = driver.raft().hard_state();
        let text = format!("cluster {}", competing.offer.bootstrap().cluster);
        self.logger.log(LogEvent::FoundingGivenUpFor, &text);
        self.io.submit_log_work(LogWork::Rebootstrap { bootstrap: competing.offer.clone() });
        self.phase =
            NodePhase::Rebootstrapping(Box::new(RebootstrapState { hard_state, competing }));
        for id in self.connections.ids_in_stage(|_| true) {
            self.close_with_level(Level::Debug, id, "this node is switching to another cluster");
        }
    }

    /// Starts serving in the other cluster, once the log on disk holds only its bootstrap entry.
    pub(super) fn finish_rebootstrap(&mut self) {
        let NodePhase::Rebootstrapping(rebootstrap) =
            mem::replace(&mut self.phase, NodePhase::Transitioning)
        else {
            unreachable!("only a node that is switching clusters gets this report")
        };
        let RebootstrapState { hard_state, competing: CompetingBootstrap { offer, last_term } } =
            *rebootstrap;
        let initial_state = InitialState {
            hard_state,
            base: LogId::ORIGIN,
            runs: vec![TermRun { term: Term::ZERO, first: Index(1) }],
            last: Index(1),
            last_time: offer.time(),
            configurations: vec![(Index(1), offer.bootstrap().configuration.clone())],
            applied: Index::ZERO,
            snapshots: Vec::new(),
            receiving: None,
            boot: self.handshaker.local_node().boot,
        };
        self.handshaker.clear_progress();
        let cluster = offer.bootstrap().cluster;
        let epoch = offer.bootstrap().epoch;
        let (log_bytes, segment_count) = (0, 1);
        let metadata = self.settings.node_metadata(
            self.handshaker.local_node(),
            cluster,
            epoch,
            initial_state.boot,
            log_bytes,
            segment_count,
        );
        self.start_driver(
            (initial_state, Provenance::default(), StoredCommit::default()),
            (self.machine_type.empty(), Vec::new()),
            metadata,
            offer,
            false,
        );
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.adopted_term = last_term;
        }
    }

    /// Closes all peer connections, so that the peers receive a new hello from this node as a
    /// member. Skips `except`, which must send a reply first. Includes peers that haven't replied
    /// yet, since their reply would be addressed to a node without a cluster.
    fn reconnect_as_member(&mut self, except: ConnectionId) {
        let has_sent_hello =
            |stage| matches!(stage, ConnectionStage::HelloSent(_) | ConnectionStage::Peer { .. });
        for id in
            self.connections.ids_in_stage(has_sent_hello).into_iter().filter(|id| *id != except)
        {
            let reason = "reconnecting to announce that this node is now a member";
            self.close_with_level(Level::Debug, id, reason);
        }
    }
}
