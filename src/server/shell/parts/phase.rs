//! The phases of a node: without a cluster, a member, or changing from one bootstrap entry to
//! another.

use raft_model::{
    BootstrapEntry, ClusterId, Epoch, HardState, HistoryId, Index, LogId, Member, NodeId, Term,
    Time,
};
use raft_state::machine::users::TokenHash;
use raft_wire::{HealthReason, MissingNode, PeerInfo};

use crate::bootstrap::{BootstrapClaim, Bootstrapper};
use crate::connections::handshake::LocalState;
use crate::data::directory::BlankDirectory;
use crate::driver::Driver;
use crate::exit::ExitReason;
use crate::identity::RollbackProtection;
use crate::identity::rejections::RejectionTracker;

/// What the node is doing.
pub(crate) enum NodePhase {
    /// It is in no cluster yet.
    Bootstrapping(Box<BootstrappingState>),
    /// It is a member of a cluster.
    Serving(Box<ServingState>),
    /// It replaces its bootstrap entry with another one.
    Rebootstrapping(Box<RebootstrapState>),
    /// It is changing from one phase to another, within one call.
    Transitioning,
}

/// A node that is in no cluster.
pub(crate) struct BootstrappingState {
    pub(crate) bootstrapper: Bootstrapper,
    pub(crate) store: BlankDirectory,
}

/// A member of a cluster.
pub(crate) struct ServingState {
    pub(crate) driver: Driver,
    pub(crate) cluster: ClusterId,
    pub(crate) epoch: Epoch,
    pub(crate) history: HistoryId,
    pub(crate) protection: RollbackProtection,
    pub(crate) rejections: RejectionTracker,
    /// The committed entry that was last written to disk.
    pub(crate) written_commit: LogId,
    /// How the node exits as soon as its memos are durable.
    pub(crate) pending_exit: Option<ExitReason>,
    /// The term of the last entry, as this node's latest hellos to nodes of other bootstrap entries
    /// said.
    pub(crate) announced_term: Term,
    /// The last term of the node from which this one took over the bootstrap entry, if it gave up
    /// its own.
    pub(crate) adopted_term: Term,
    /// The bootstrap entry for which this node gives up its own as soon as its disk threads are
    /// idle.
    pub(crate) pending_rebootstrap: Option<CompetingBootstrap>,
    /// The index of the configuration by which removed members were last disconnected.
    pub(crate) removals_checked_index: Index,
    /// Whether this node has just bootstrapped the cluster, and stands for election as soon as a
    /// quorum is connected.
    pub(crate) is_bootstrapper: bool,
}

/// Another node's bootstrap entry, for which this node may give up its own.
pub(crate) struct CompetingBootstrap {
    pub(crate) offer: BootstrapEntry,
    /// The term of the other node's last entry.
    pub(crate) last_term: Term,
}

/// What must be kept while the bootstrap entry is replaced.
pub(crate) struct RebootstrapState {
    pub(crate) hard_state: HardState,
    pub(crate) competing: CompetingBootstrap,
}

impl NodePhase {
    pub(crate) fn driver(&self) -> Option<&Driver> {
        let NodePhase::Serving(serving) = self else { return None };
        Some(&serving.driver)
    }

    pub(crate) const fn is_bootstrapping(&self) -> bool {
        matches!(self, NodePhase::Bootstrapping(_))
    }

    pub(crate) const fn is_serving(&self) -> bool {
        matches!(self, NodePhase::Serving(_))
    }

    /// Whether the node is changing from one bootstrap entry to another.
    pub(crate) const fn is_rebootstrapping(&self) -> bool {
        matches!(self, NodePhase::Rebootstrapping(_) | NodePhase::Transitioning)
    }

    pub(crate) fn is_exit_pending(&self) -> bool {
        matches!(self, NodePhase::Serving(serving) if serving.pending_exit.is_some())
    }

    pub(crate) fn history(&self) -> Option<HistoryId> {
        let NodePhase::Serving(serving) = self else { return None };
        Some(serving.history)
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        match self {
            NodePhase::Bootstrapping(state) => state.bootstrapper.deadline(),
            NodePhase::Serving(serving) => {
                let objection_deadline =
                    serving.protection.deadline().filter(|_| serving.pending_exit.is_none());
                serving.driver.deadline().into_iter().chain(objection_deadline).min()
            }
            NodePhase::Rebootstrapping(_) | NodePhase::Transitioning => None,
        }
    }

    /// The node's state, as its hellos say it and other nodes' hellos are judged by it.
    pub(crate) fn local_state(&self, is_stopping: bool) -> LocalState<'_> {
        let NodePhase::Serving(serving) = self else {
            // While it changes its cluster, the node refuses connections as if it were stopping.
            let is_stopping = is_stopping || !self.is_bootstrapping();
            return LocalState { is_stopping, ..LocalState::default() };
        };
        let raft = serving.driver.raft();
        let (term, last_log_id) = raft.on_disk_position();
        LocalState {
            cluster: Some((serving.cluster, serving.epoch)),
            term,
            last_log_id,
            latest_config: Some(raft.configuration()),
            committed_config: Some(raft.committed_configuration()),
            feature_level: serving.driver.required_feature_level(),
            is_stopping,
            is_peer_in_doubt: false,
        }
    }

    pub(crate) fn on_peer_connected(&mut self, member: Member, peer_info: &PeerInfo, now: Time) {
        if let NodePhase::Bootstrapping(state) = self {
            state.bootstrapper.on_connected(member, peer_info.cluster.is_some(), now);
        }
    }

    pub(crate) fn record_missing_node(&mut self, id: NodeId, reason: &str, now: Time) {
        if let NodePhase::Bootstrapping(state) = self {
            state.bootstrapper.mark_missing(id, reason.to_owned(), now);
        }
    }

    /// Why the node is in no cluster yet.
    pub(crate) fn describe_missing_nodes(&self) -> String {
        let missing = self.missing_nodes().into_iter();
        let missing = missing.map(|node| format!("node {} ({})", node.id, node.why));
        let missing: Vec<String> = missing.collect();
        if missing.is_empty() {
            "the cluster is forming".to_owned()
        } else {
            format!("the cluster waits for {}", missing.join(", "))
        }
    }

    pub(crate) fn missing_nodes(&self) -> Vec<MissingNode> {
        match self {
            NodePhase::Bootstrapping(state) => state.bootstrapper.missing_nodes(),
            _ => Vec::new(),
        }
    }

    /// Tells Prometheus, which asks each node only about itself, that this one isn't the member with
    /// its number.
    pub(crate) fn data_loss_reason(&self, id: NodeId) -> Option<HealthReason> {
        let NodePhase::Bootstrapping(state) = self else { return None };
        state.bootstrapper.has_lost_data().then(|| HealthReason {
            code: "data_lost".to_owned(),
            node: Some(id),
            message: "it has lost its data or is new, so it has no vote".to_owned(),
        })
    }

    /// Whether the node waits for `raft-ctl members` to add it. That command must ask it for its
    /// incarnation, and the node knows no users yet, so any token is enough for its status. It has no data.
    pub(crate) fn is_waiting_to_join(&self) -> bool {
        matches!(self, NodePhase::Bootstrapping(state) if state.bootstrapper.is_waiting_to_join())
    }

    /// Whether a user has this token, as far as this node knows.
    pub(crate) fn is_known_token(&self, token: &TokenHash) -> bool {
        let driver = self.driver();
        driver.is_some_and(|driver| driver.state().permissions().owner(token).is_some())
    }
}

impl ServingState {
    /// Whether this node gives up its bootstrap entry for another node's.
    pub(crate) fn should_yield_to(&self, competing: &CompetingBootstrap) -> bool {
        let raft = self.driver.raft();
        let peer_claim = BootstrapClaim {
            bootstrap: competing.offer.bootstrap(),
            last_term: competing.last_term,
        };
        let bootstrap = self.driver.bootstrap().bootstrap();
        let local_claim =
            BootstrapClaim { bootstrap, last_term: raft.last_log_id().term.max(self.adopted_term) };
        // An epoch that was begun by `raft-ctl recover` has no bootstrap entry that could be given
        // up.
        let is_original_epoch = bootstrap.epoch == self.epoch;
        // After a quarantine, the log only looks undecided.
        let is_log_intact = self.protection.provenance().doubt.is_none();
        is_original_epoch
            && is_log_intact
            && raft.is_bootstrap_tentative()
            && local_claim.yields_to(&peer_claim)
    }
}
