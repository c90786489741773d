//! One node's protection against rollbacks and clones: its state, and how it judges a peer's handshake.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use super::loss::{describe_loss, lost_state};
use crate::model::{Doubt, Index, Member, NodeId, Provenance, StartNumber, Term, Time};
use crate::raft::{Input, Raft, is_quorum};
use crate::wire::{KnownMatch, PeerState};

/// How long a rejected handshake is remembered. A running peer repeats it at least every 2 s.
pub(super) const REJECTION_LASTS: Duration = Duration::from_secs(5);

/// Decides which peers a core may exchange messages with, and whether it counts towards quorums.
///
/// The caller reports handshakes, states and messages, except those of a process that it rejects as a clone. It calls
/// [`RollbackProtection::update`] before it carries out the core's outputs.
#[derive(Clone, Debug)]
pub struct RollbackProtection {
    pub(super) me: Member,
    pub(super) start: StartNumber,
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
    /// The peers on other branches.
    pub(super) forks: BTreeMap<NodeId, ForkedPeer>,
    /// The members that haven't answered since the start, and until when the node waits for them.
    pub(super) awaited: BTreeMap<NodeId, Time>,
    /// Whether enough peers have reported their state since the doubt began.
    pub(super) is_fenced: bool,
    /// The values whose change makes the node report its state again.
    reported: Option<(Term, Index, [bool; 3])>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ForkedPeer {
    pub(super) first: Index,
    pub(super) serves: bool,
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
            provenance,
            must_store: false,
            recorded_term: None,
            leader: None,
            is_leader_checked: false,
            peers: BTreeMap::new(),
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
        raft.handle(now, Input::Clock);
        if let Some(first) = self.lineage(raft).fork_from(&state.lineage) {
            self.note_fork(
                from.id,
                ForkedPeer { first, serves: state.serves, until: now + REJECTION_LASTS },
            );
            let is_outvoted =
                self.awaited.is_empty() && !self.serves(raft) && !self.reaches_quorum(raft);
            if is_outvoted && evidence.has_quorum_without_me {
                return PeerVerdict::Yield(first);
            }
            return PeerVerdict::Fork(first);
        }
        self.forks.remove(&from.id);
        // The present log counts, so a delayed hello never accuses a node that has lost nothing.
        let lost = lost_state(&evidence.progress, raft.hard_state().term, raft.last().index);
        if !self.believes(raft, from.id) {
            if lost.is_none() {
                return PeerVerdict::Accept;
            }
            // The next commit shows the peer a fork, or makes its claim obsolete.
            raft.append_noop_if_idle();
            return PeerVerdict::Dispute;
        }
        self.raise_floor(raft, state.lineage.committed());
        if let Some(lost) = lost.filter(|_| self.provenance.doubt.is_none()) {
            let lost = format!("node {} knows that {lost}", from.id);
            return self.begin_doubt(now, raft, Doubt::Regressed, describe_loss(self.me.id, &lost));
        }
        if evidence.knows_other_process {
            let why =
                format!("node {} knows of another process with this node's identity", from.id);
            return self.begin_doubt(now, raft, Doubt::Suspended, why);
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
    pub fn on_disconnect(&mut self, peer: Member) {
        self.peers.remove(&peer);
    }

    /// Applies what the inputs since the last call have changed.
    pub fn update(&mut self, now: Time, raft: &mut Raft) -> ProtectionUpdate {
        self.follow_log(raft);
        self.forks.retain(|_, fork| now < fork.until);
        let has_recovered = self.update_doubt(now, raft);
        let flags = [raft.leads().is_some(), self.serves(raft), self.provenance.doubt.is_some()];
        let current = (raft.last().term, raft.configuration().0, flags);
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

    /// A serving node believes only its leader, so no other process can stop a cluster that has one.
    pub(crate) fn believes(&self, raft: &Raft, peer: NodeId) -> bool {
        !self.serves(raft) || raft.term_and_leader().1.is_some_and(|leader| leader.id == peer)
    }

    pub(super) fn serves(&self, raft: &Raft) -> bool {
        self.provenance.doubt.is_none() && raft.is_serving()
    }

    /// Whether this node and its connected peers are a quorum.
    pub(crate) fn reaches_quorum(&self, raft: &Raft) -> bool {
        is_quorum(raft.configuration().1, |voter| {
            voter == self.me || self.peers.contains_key(&voter)
        })
    }

    /// Whether the connected process of `member` is in doubt, while another peer serves without it.
    pub(crate) fn is_expendable(&self, member: Member) -> bool {
        self.is_peer_in_doubt(member) && self.peers.values().any(|peer| peer.serves)
    }

    fn is_peer_in_doubt(&self, peer: Member) -> bool {
        self.peers.get(&peer).is_some_and(|state| state.is_in_doubt)
    }
}
