//! The phases of a node: without a cluster, a member, or changing from one bootstrap entry to
//! another.

use raft_model::{
    BootstrapEntry, ClusterId, Epoch, HardState, History, Index, LogId, Member, NodeId, Term, Time,
};
use raft_wire::Party;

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
    pub(super) driver: Driver,
    pub(super) cluster: ClusterId,
    pub(super) epoch: Epoch,
    pub(super) history: History,
    pub(super) protection: RollbackProtection,
    pub(super) rejections: Rejections,
    /// The committed entry that was last written to disk.
    pub(super) written_commit: LogId,
    /// How the node exits as soon as its memos are durable.
    pub(super) exit: Option<Exit>,
    /// The term of the last entry, as this node's latest hellos to nodes of other bootstrap entries
    /// said.
    pub(super) announced_term: Term,
    /// The last term of the node from which this one took over the bootstrap entry, if it gave up
    /// its own.
    pub(super) adopted_term: Term,
    /// The bootstrap entry for which this node gives up its own as soon as its disk threads are
    /// idle.
    pub(super) gives_way_to: Option<Rival>,
    /// The index of the configuration by which removed members were last disconnected.
    pub(super) removals_checked: Index,
    /// Whether this node has just bootstrapped the cluster, and stands for election as soon as a
    /// quorum is connected.
    pub(super) is_founder: bool,
}

/// Another node's bootstrap entry, for which this node may give up its own.
pub(crate) struct Rival {
    pub(super) offer: BootstrapEntry,
    /// The term of the other node's last entry.
    pub(super) last_term: Term,
}

/// What must be kept while the bootstrap entry is replaced.
pub(crate) struct Rebootstrap {
    pub(super) hard_state: HardState,
    pub(super) rival: Rival,
}

impl Phase {
    pub(super) const fn is_forming(&self) -> bool {
        matches!(self, Phase::Forming(_))
    }

    pub(super) const fn is_serving(&self) -> bool {
        matches!(self, Phase::Serving(_))
    }

    /// Whether the node is changing from one bootstrap entry to another.
    pub(super) const fn is_changing(&self) -> bool {
        matches!(self, Phase::Rebootstrap(_) | Phase::Between)
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        matches!(self, Phase::Serving(serving) if serving.exit.is_some())
    }

    pub(super) fn history(&self) -> Option<History> {
        let Phase::Serving(serving) = self else { return None };
        Some(serving.history)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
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
    pub(super) fn local_state(&self, is_stopping: bool) -> LocalState<'_> {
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

    pub(super) fn connected(&mut self, member: Member, party: &Party, now: Time) {
        if let Phase::Forming(node) = self {
            node.forming.connected(member, party.cluster.is_some(), now);
        }
    }

    pub(super) fn is_missing(&mut self, id: NodeId, why: &str, now: Time) {
        if let Phase::Forming(node) = self {
            node.forming.is_missing(id, why.to_owned(), now);
        }
    }
}

impl Serving {
    /// Whether this node gives up its bootstrap entry for another node's.
    pub(super) fn gives_way_to(&self, rival: &Rival) -> bool {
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
