//! The lifecycle phases of a node: waiting for a cluster, serving as a member, or replacing its
//! bootstrap entry with a competing one.

use raft_model::events::HealthCode;
use raft_model::{
    BootstrapEntry, ClusterId, Epoch, HardState, HistoryId, Index, LogId, Member, NodeId, Term,
    Time,
};
use raft_state::machine::users::TokenHash;
use raft_wire::cause_text::strip_os_error_codes;
use raft_wire::{HealthReason, MissingNode, PeerInfo};

use crate::bootstrap::{BootstrapCandidate, Bootstrapper};
use crate::connections::handshake::LocalState;
use crate::data::directory::BlankDirectory;
use crate::driver::Driver;
use crate::exit::ExitReason;
use crate::identity::RollbackProtection;
use crate::identity::rejections::RejectionTracker;

/// The node's current lifecycle phase.
pub(crate) enum NodePhase {
    /// The node has no cluster yet.
    Bootstrapping(Box<BootstrappingState>),
    /// The node is a cluster member.
    Serving(Box<ServingState>),
    /// The node is replacing its bootstrap entry with a competing one.
    Rebootstrapping(Box<RebootstrapState>),
    /// A placeholder while a function moves the node from one phase to another.
    Transitioning,
}

/// The state of a node that has no cluster yet.
pub(crate) struct BootstrappingState {
    pub(crate) bootstrapper: Bootstrapper,
    pub(crate) directory: BlankDirectory,
}

/// The state of a cluster member.
pub(crate) struct ServingState {
    /// Runs the Raft core and the state machine, and handles client requests.
    pub(crate) driver: Driver,
    pub(crate) cluster: ClusterId,
    /// The cluster's generation, which increases when an operator abandons a lost quorum.
    pub(crate) epoch: Epoch,
    /// Identifies the cluster by the hash of its bootstrap entry.
    pub(crate) history: HistoryId,
    /// Detects whether the data directory is an old copy. While it may be, the node is in doubt.
    pub(crate) protection: RollbackProtection,
    /// Tracks the peers that want this node to exit.
    pub(crate) rejections: RejectionTracker,
    /// The committed entry that was last written to disk.
    pub(crate) written_commit: LogId,
    /// The earliest time at which the commit index is written again.
    pub(crate) next_commit_write_at: Time,
    /// The last committed entry of the log, while the log thread copies the log.
    pub(crate) pending_log_copy: Option<LogId>,
    /// The exit to perform once the pending metadata writes are durable.
    pub(crate) pending_exit: Option<ExitReason>,
    /// The last log term that this node has announced in hellos to nodes with a different bootstrap
    /// entry.
    pub(crate) announced_term: Term,
    /// The last log term of the node whose bootstrap entry this node adopted, if it abandoned its
    /// own.
    pub(crate) adopted_term: Term,
    /// The bootstrap entry that this node adopts as soon as its disk threads are idle.
    pub(crate) pending_rebootstrap: Option<CompetingBootstrap>,
    /// The index of the last configuration whose removed members were disconnected.
    pub(crate) removals_checked_index: Index,
    /// Whether this node has just bootstrapped the cluster, and campaigns as soon as a quorum is
    /// connected.
    pub(crate) is_bootstrapper: bool,
}

/// Another node's bootstrap entry, for which this node may abandon its own.
pub(crate) struct CompetingBootstrap {
    pub(crate) offer: BootstrapEntry,
    /// The term of the other node's last entry.
    pub(crate) last_term: Term,
}

/// The state that is retained while the bootstrap entry is replaced.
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

    /// Returns the state that this node sends in its hellos and checks its peers' hellos against.
    pub(crate) fn local_state(&self, is_stopping: bool) -> LocalState<'_> {
        let NodePhase::Serving(serving) = self else {
            // While switching clusters, the node rejects connections as if it were stopping.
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
            state.bootstrapper.on_unavailable(id, reason.to_owned(), now);
        }
    }

    /// Describes why the node has no cluster yet.
    pub(crate) fn describe_missing_nodes(&self) -> String {
        let mut missing = self.missing_nodes();
        // While peers are absent, the running node that is to bootstrap the cluster isn't the cause.
        if let NodePhase::Bootstrapping(state) = self
            && let absent_count @ 1.. = state.bootstrapper.absent_peers().count()
        {
            missing.truncate(absent_count);
        }
        let missing = missing
            .iter()
            .map(|node| format!("node {} ({})", node.id, strip_os_error_codes(&node.why)));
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

    /// Returns a health reason if this node is empty, while the cluster knows its id with another
    /// data directory. The node must report this itself, because Prometheus queries each node only
    /// about its own state.
    pub(crate) fn data_loss_reason(&self, id: NodeId) -> Option<HealthReason> {
        let NodePhase::Bootstrapping(state) = self else { return None };
        let message = "it has lost its data or is new, so it has no vote";
        let reason = || HealthReason::new(HealthCode::DataLost, Some(id), message.to_owned());
        state.bootstrapper.has_lost_data().then(reason)
    }

    /// Returns whether the node is waiting for `raft-ctl members` to add it. That command must
    /// query the node's incarnation. The node has no users or data yet, so any token suffices to
    /// read its status.
    pub(crate) fn is_waiting_to_join(&self) -> bool {
        matches!(self, NodePhase::Bootstrapping(state) if state.bootstrapper.is_waiting_to_join())
    }

    /// Returns whether `token` belongs to a user known to this node.
    pub(crate) fn is_known_token(&self, token: &TokenHash) -> bool {
        let driver = self.driver();
        driver.is_some_and(|driver| driver.state().permissions().owner(token).is_some())
    }
}

impl ServingState {
    /// Returns whether this node should abandon its bootstrap entry for `competing`.
    pub(crate) fn should_yield_to(&self, competing: &CompetingBootstrap) -> bool {
        let raft = self.driver.raft();
        let peer_candidate = BootstrapCandidate {
            bootstrap: competing.offer.bootstrap(),
            last_term: competing.last_term,
        };
        let bootstrap = self.driver.bootstrap_entry().bootstrap();
        let local_candidate = BootstrapCandidate {
            bootstrap,
            last_term: raft.last_log_id().term.max(self.adopted_term),
        };
        // An epoch started by `raft-ctl recover` has no bootstrap entry that could be abandoned.
        let is_original_epoch = bootstrap.epoch == self.epoch;
        // A bootstrap entry is *tentative* until it is known to be committed. A node in doubt may
        // have quarantined the rest of its log, and its entry then merely looks tentative.
        let is_log_intact = self.protection.provenance().doubt.is_none();
        is_original_epoch
            && is_log_intact
            && raft.is_bootstrap_tentative()
            && local_candidate.yields_to(&peer_candidate)
    }
}
