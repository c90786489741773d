//! The phases of a node: without a cluster, a member, or changing from one bootstrap entry to
//! another.

use raft_model::{
    BootstrapEntry, ClusterId, Epoch, HardState, History, Index, LogId, Member, NodeId, Term, Time,
};
use raft_state::machine::users::TokenHash;
use raft_wire::{Awaited, HealthReason, Party};

use crate::bootstrap::{Claim, Forming};
use crate::connections::handshake::LocalState;
use crate::data::directory::BlankStore;
use crate::driver::Driver;
use crate::exit::Exit;
use crate::identity::RollbackProtection;
use crate::identity::rejections::Rejections;

/// What the node is doing.
pub(crate) enum Phase {
    /// It is in no cluster yet.
    Forming(Box<FormingNode>),
    /// It is a member of a cluster.
    Serving(Box<Serving>),
    /// It replaces its bootstrap entry with another one.
    Rebootstrap(Box<Rebootstrap>),
    /// It is changing from one phase to another, within one call.
    Between,
}

/// A node that is in no cluster.
pub(crate) struct FormingNode {
    pub(crate) forming: Forming,
    pub(crate) blank: BlankStore,
}

/// A member of a cluster.
pub(crate) struct Serving {
    pub(crate) driver: Driver,
    pub(crate) cluster: ClusterId,
    pub(crate) epoch: Epoch,
    pub(crate) history: History,
    pub(crate) protection: RollbackProtection,
    pub(crate) rejections: Rejections,
    /// The committed entry that was last written to disk.
    pub(crate) written_commit: LogId,
    /// How the node exits as soon as its memos are durable.
    pub(crate) exit: Option<Exit>,
    /// The term of the last entry, as this node's latest hellos to nodes of other bootstrap entries
    /// said.
    pub(crate) announced_term: Term,
    /// The last term of the node from which this one took over the bootstrap entry, if it gave up
    /// its own.
    pub(crate) adopted_term: Term,
    /// The bootstrap entry for which this node gives up its own as soon as its disk threads are
    /// idle.
    pub(crate) gives_way_to: Option<Rival>,
    /// The index of the configuration by which removed members were last disconnected.
    pub(crate) removals_checked: Index,
    /// Whether this node has just bootstrapped the cluster, and stands for election as soon as a
    /// quorum is connected.
    pub(crate) is_founder: bool,
}

/// Another node's bootstrap entry, for which this node may give up its own.
pub(crate) struct Rival {
    pub(crate) offer: BootstrapEntry,
    /// The term of the other node's last entry.
    pub(crate) last_term: Term,
}

/// What must be kept while the bootstrap entry is replaced.
pub(crate) struct Rebootstrap {
    pub(crate) hard_state: HardState,
    pub(crate) rival: Rival,
}

impl Phase {
    pub(crate) fn driver(&self) -> Option<&Driver> {
        let Phase::Serving(serving) = self else { return None };
        Some(&serving.driver)
    }

    pub(crate) const fn is_forming(&self) -> bool {
        matches!(self, Phase::Forming(_))
    }

    pub(crate) const fn is_serving(&self) -> bool {
        matches!(self, Phase::Serving(_))
    }

    /// Whether the node is changing from one bootstrap entry to another.
    pub(crate) const fn is_changing(&self) -> bool {
        matches!(self, Phase::Rebootstrap(_) | Phase::Between)
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        matches!(self, Phase::Serving(serving) if serving.exit.is_some())
    }

    pub(crate) fn history(&self) -> Option<History> {
        let Phase::Serving(serving) = self else { return None };
        Some(serving.history)
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        match self {
            Phase::Forming(node) => node.forming.deadline(),
            Phase::Serving(serving) => {
                let objections = serving.protection.deadline().filter(|_| serving.exit.is_none());
                serving.driver.deadline().into_iter().chain(objections).min()
            }
            Phase::Rebootstrap(_) | Phase::Between => None,
        }
    }

    /// The node's state, as its hellos say it and other nodes' hellos are judged by it.
    pub(crate) fn local_state(&self, is_stopping: bool) -> LocalState<'_> {
        let Phase::Serving(serving) = self else {
            // While it changes its cluster, the node refuses connections as if it were stopping.
            let is_stopping = is_stopping || !self.is_forming();
            return LocalState { is_stopping, ..LocalState::default() };
        };
        let raft = serving.driver.raft();
        let (term, last) = raft.written();
        LocalState {
            cluster: Some((serving.cluster, serving.epoch)),
            term,
            last,
            members: Some(raft.configuration()),
            settled: Some(raft.committed_configuration()),
            feature_level: serving.driver.required_level(),
            is_stopping,
            is_peer_in_doubt: false,
        }
    }

    pub(crate) fn connected(&mut self, member: Member, party: &Party, now: Time) {
        if let Phase::Forming(node) = self {
            node.forming.connected(member, party.cluster.is_some(), now);
        }
    }

    pub(crate) fn is_missing(&mut self, id: NodeId, why: &str, now: Time) {
        if let Phase::Forming(node) = self {
            node.forming.is_missing(id, why.to_owned(), now);
        }
    }

    /// Why the node is in no cluster yet.
    pub(crate) fn missing_nodes(&self) -> String {
        let missing = self.waits_for().into_iter();
        let missing = missing.map(|node| format!("node {} ({})", node.id, node.why));
        let missing: Vec<String> = missing.collect();
        match missing.is_empty() {
            true => "the cluster is forming".to_owned(),
            false => format!("the cluster waits for {}", missing.join(", ")),
        }
    }

    pub(crate) fn waits_for(&self) -> Vec<Awaited> {
        match self {
            Phase::Forming(node) => node.forming.waits_for(),
            _ => Vec::new(),
        }
    }

    /// Tells Prometheus, which asks each node only about itself, that this one isn't the member with
    /// its number.
    pub(crate) fn lost_data(&self, id: NodeId) -> Option<HealthReason> {
        let Phase::Forming(node) = self else { return None };
        node.forming.has_lost_data().then(|| HealthReason {
            code: "data_lost".to_owned(),
            node: Some(id),
            message: "it has lost its data or is new, so it has no vote".to_owned(),
        })
    }

    /// Whether the node waits for `raft-ctl members` to add it. That command must ask it for its
    /// incarnation, and the node knows no users yet, so any token is enough for its status. It has no data.
    pub(crate) fn waits_to_be_added(&self) -> bool {
        matches!(self, Phase::Forming(node) if node.forming.waits_to_join())
    }

    /// Whether a user has this token, as far as this node knows.
    pub(crate) fn knows_token(&self, token: &TokenHash) -> bool {
        let driver = self.driver();
        driver.is_some_and(|driver| driver.state().permissions().owner(token).is_some())
    }
}

impl Serving {
    /// Whether this node gives up its bootstrap entry for another node's.
    pub(crate) fn gives_way_to(&self, rival: &Rival) -> bool {
        let raft = self.driver.raft();
        let other = Claim { bootstrap: rival.offer.bootstrap(), last_term: rival.last_term };
        let bootstrap = self.driver.bootstrap().bootstrap();
        let own = Claim { bootstrap, last_term: raft.last().term.max(self.adopted_term) };
        // An epoch that was begun by `raft-ctl recover` has no bootstrap entry that could be given
        // up.
        let is_of_now = bootstrap.epoch == self.epoch;
        // After a quarantine, the log only looks undecided.
        let is_whole = self.protection.provenance().doubt.is_none();
        is_of_now && is_whole && raft.is_undecided() && own.gives_way_to(&other)
    }
}
