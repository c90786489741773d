//! One node's protection against rollbacks and clones: its state, and how it judges a peer's handshake.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use raft_consensus::{Input, Raft, is_quorum};
use raft_model::{Doubt, Index, Member, NodeId, Provenance, StartNumber, Term, Time};
use raft_wire::{KnownMatch, PeerState};

use super::loss::{describe_loss, lost_state};

/// How long a rejected handshake or a lost connection is remembered. A running peer calls at least every 2 s.
pub(super) const RECONNECT_WINDOW: Duration = Duration::from_secs(5);

/// Decides which peers a core may exchange messages with, and whether it counts towards quorums.
///
/// The caller reports handshakes, states and messages, except those of a process that it rejects as a clone. It calls
/// [`RollbackProtection::update`] before it carries out the core's outputs.
#[derive(Clone, Debug)]
pub struct RollbackProtection {
    pub(super) me: Member,
    pub(super) start: StartNumber,
    /// The time of the latest handshake or update.
    pub(super) now: Time,
    pub(super) provenance: Provenance,
    /// Whether the provenance has a change that must be durable before the next write.
    pub(super) must_store: bool,
    /// The last term of the log when its terms were recorded.
    pub(super) recorded_term: Option<Term>,
    /// The latest leader that this node has followed.
    pub(super) leader: Option<(Term, StartNumber)>,
    /// Whether that leader's lineage was compared since the log's terms have changed.
    pub(super) is_leader_checked: bool,
    /// The connected peers.
    pub(super) peers: BTreeMap<Member, PeerState>,
    /// Until when a quorum that has lost a connection may just be reconnecting.
    quorum_until: Time,
    /// The peers on other branches.
    pub(super) forks: BTreeMap<Member, ForkedPeer>,
    /// The members that haven't answered since the start, and until when the node waits for them.
    pub(super) awaited: BTreeMap<NodeId, Time>,
    /// Whether enough peers have reported their state since the doubt began.
    pub(super) is_fenced: bool,
    reported: Option<ReportedState>,
}

/// The values whose change makes a node report its state again.
#[derive(Clone, Copy, PartialEq, Debug)]
struct ReportedState {
    last_term: Term,
    configuration_index: Index,
    leads: bool,
    serves: bool,
    is_in_doubt: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ForkedPeer {
    pub(super) first: Index,
    /// `None` if it runs an earlier release, which doesn't tell.
    pub(super) serves: Option<bool>,
    pub(super) until: Time,
}

/// What a peer's handshake says about this node.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Evidence {
    /// What the peer has seen this node acknowledge.
    pub progress: KnownMatch,
    /// Whether the peer knows of another process with this node's identity.
    pub knows_other_process: bool,
    /// Whether the peer leads a quorum that doesn't include this node.
    pub has_quorum_without_me: bool,
}

/// What a node must do about a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PeerVerdict {
    /// Go on.
    Accept,
    /// Go on, but close all other connections to peers: the node is now in doubt, for this reason.
    Doubt(Doubt, String),
    /// Reject the peer, which claims that this serving node has lost state.
    Dispute,
    /// Reject the peer, whose log differs from this index on.
    Fork(Index),
    /// The same, and quarantine the log.
    Yield(Index),
    /// Restart, to discard what is still in flight from another leader of the same term.
    Restart,
}

/// What the caller must do before it carries out the core's outputs.
#[derive(Debug)]
#[non_exhaustive]
pub struct ProtectionUpdate {
    /// Make this durable before any further write.
    pub store: Option<Provenance>,
    /// Send this to all peers before any further message.
    pub report: Option<PeerState>,
    /// The doubt has ended.
    pub has_recovered: bool,
}

impl RollbackProtection {
    /// For the process `start` of `me`, whose core was just created.
    #[must_use]
    pub fn new(me: Member, start: StartNumber, provenance: Provenance, raft: &Raft) -> Self {
        let mut protection = RollbackProtection {
            me,
            start,
            now: Time::ZERO,
            provenance,
            must_store: false,
            recorded_term: None,
            leader: None,
            is_leader_checked: false,
            peers: BTreeMap::new(),
            quorum_until: Time::ZERO,
            forks: BTreeMap::new(),
            awaited: BTreeMap::new(),
            is_fenced: false,
            reported: None,
        };
        protection.restore_lineage(raft);
        protection
    }

    /// The provenance as of the last call. Its commit index changes without [`ProtectionUpdate::store`].
    #[must_use]
    pub const fn provenance(&self) -> &Provenance {
        &self.provenance
    }

    /// This node's state, for its peers.
    pub fn state(&mut self, raft: &Raft) -> PeerState {
        PeerState {
            term: raft.hard_state().term,
            last: raft.last(),
            leads: raft.leads().is_some(),
            serves: self.serves(raft),
            is_in_doubt: self.provenance.doubt.is_some(),
            is_of_earlier_release: false,
            lineage: self.lineage(raft),
            configuration: Some(raft.configuration().1.clone()),
        }
    }

    /// Judges a hello or an answer, whether or not its sender accepts this node.
    pub fn on_handshake(
        &mut self,
        now: Time,
        raft: &mut Raft,
        (from, state): (Member, &PeerState),
        evidence: Evidence,
    ) -> PeerVerdict {
        self.now = now;
        raft.handle(now, Input::Clock);
        if let Some(first) = self.lineage(raft).fork_from(&state.lineage) {
            self.record_fork(from, state, first);
            let is_outvoted =
                self.awaited.is_empty() && !self.serves(raft) && !self.reaches_quorum(raft);
            if is_outvoted && evidence.has_quorum_without_me {
                return PeerVerdict::Yield(first);
            }
            return PeerVerdict::Fork(first);
        }
        // The hello of an earlier release may not show its fork.
        if !state.is_of_earlier_release {
            self.forks.remove(&from);
        }
        // The present log counts, so a delayed hello never accuses a node that has lost nothing.
        let lost = lost_state(&evidence.progress, raft.hard_state().term, raft.last().index)
            .filter(|_| self.provenance.doubt.is_none());
        if !self.trusts_peer(raft, from.id) {
            if lost.is_none() {
                return PeerVerdict::Accept;
            }
            // The next commit shows the peer a fork, or makes its claim obsolete.
            raft.append_noop_if_idle();
            return PeerVerdict::Dispute;
        }
        self.raise_floor(raft, state.lineage.committed());
        if let Some(lost) = lost {
            let lost = format!("node {} knows that {lost}", from.id);
            return self.begin_doubt(raft, Doubt::Regressed, describe_loss(self.me.id, &lost));
        }
        if evidence.knows_other_process {
            let why =
                format!("node {} knows of another process with this node's identity", from.id);
            return self.begin_doubt(raft, Doubt::Suspended, why);
        }
        PeerVerdict::Accept
    }

    /// Takes the state of a peer that has accepted this node.
    pub fn on_state(&mut self, raft: &mut Raft, from: Member, state: &PeerState) -> PeerVerdict {
        if let Some(first) = self.lineage(raft).fork_from(&state.lineage) {
            return PeerVerdict::Fork(first);
        }
        if state.is_in_doubt && !self.is_peer_in_doubt(from) {
            raft.reset_progress(from);
        }
        self.raise_floor(raft, state.lineage.committed());
        self.peers.insert(from, state.clone());
        PeerVerdict::Accept
    }

    /// The last connection to `peer` has ended.
    pub fn on_disconnect(&mut self, raft: &Raft, peer: Member) {
        self.remember_quorum(raft);
        self.peers.remove(&peer);
    }

    /// Applies what the inputs since the last call have changed.
    pub fn update(&mut self, now: Time, raft: &mut Raft) -> ProtectionUpdate {
        self.now = now;
        self.follow_log(raft);
        self.forks.retain(|_, fork| now < fork.until);
        let has_recovered = self.update_doubt(raft);
        let current = ReportedState {
            last_term: raft.last().term,
            configuration_index: raft.configuration().0,
            leads: raft.leads().is_some(),
            serves: self.serves(raft),
            is_in_doubt: self.provenance.doubt.is_some(),
        };
        ProtectionUpdate {
            report: (self.reported.replace(current) != Some(current)).then(|| self.state(raft)),
            store: mem::take(&mut self.must_store).then(|| self.provenance.clone()),
            has_recovered,
        }
    }

    /// Whether what this node has seen `peer` acknowledge no longer matters, now that the peer has this state: it has
    /// recovered, or has committed at least as much as this node holds.
    #[must_use]
    pub fn outdates_progress(&self, raft: &Raft, peer: Member, state: &PeerState) -> bool {
        let has_recovered = self.is_peer_in_doubt(peer) && !state.is_in_doubt;
        has_recovered || state.serves && state.lineage.committed() >= raft.last()
    }

    /// A node that serves, or catches up after its fence, trusts only its leader. So no other process can stop it.
    pub(crate) fn trusts_peer(&self, raft: &Raft, peer: NodeId) -> bool {
        let leader = raft.term_and_leader().1.filter(|_| self.serves(raft) || self.is_fenced);
        leader.is_none_or(|leader| leader.id == peer)
    }

    pub(super) fn serves(&self, raft: &Raft) -> bool {
        self.provenance.doubt.is_none() && raft.is_serving()
    }

    /// Whether this node and its connected peers are a quorum, or were moments ago.
    pub(crate) fn reaches_quorum(&self, raft: &Raft) -> bool {
        self.now < self.quorum_until || self.is_quorum_connected(raft)
    }

    /// Call it before a connection ends.
    pub(super) fn remember_quorum(&mut self, raft: &Raft) {
        if self.is_quorum_connected(raft) {
            self.quorum_until = self.now + RECONNECT_WINDOW;
        }
    }

    fn is_quorum_connected(&self, raft: &Raft) -> bool {
        is_quorum(raft.configuration().1, |voter| {
            voter == self.me || self.peers.contains_key(&voter)
        })
    }

    /// Whether the connected process of `member` is in doubt, while `newcomer` serves together with another peer.
    pub(crate) fn can_evict(&self, member: Member, newcomer: &PeerState) -> bool {
        let is_on_its_side = |peer: &PeerState| {
            peer.serves
                && peer.term == newcomer.term
                && peer.lineage.fork_from(&newcomer.lineage).is_none()
        };
        self.is_peer_in_doubt(member) && newcomer.serves && self.peers.values().any(is_on_its_side)
    }

    fn is_peer_in_doubt(&self, peer: Member) -> bool {
        self.peers.get(&peer).is_some_and(|state| state.is_in_doubt)
    }
}
