//! Protects a node against rolled-back data directories and clones: the protection state, and the
//! checks on a peer's handshake.
//!
//! - A node is *in doubt* from the first evidence that it has lost acknowledged state until it has
//!   caught up.
//! - It is *serving* if it isn't in doubt and belongs to a quorum that has a leader and has
//!   committed an entry in this term.
//! - Its *provenance* is the durable record of where its log comes from and what the log may lack.
//! - Its *lineage* is the log's recent terms. Two logs have *forked* if their lineages differ in a
//!   way that Raft can't produce.
//! - It votes for no log that ends before its *election floor*.
//!
//! See docs/internals/rollback-protocol.md.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use raft_consensus::{Input, Raft, is_quorum};
use raft_model::{DoubtReason, Index, LogId, Member, NodeId, Provenance, StartNumber, Term, Time};
use raft_wire::{KnownProgress, PeerState};

use super::data_loss::{describe_data_loss, detect_lost_state};
use super::doubt::AwaitedMember;
use super::forks::OldFork;

/// How long a rejected handshake or a lost connection is remembered. A running peer dials at least
/// every 2 s.
pub(super) const RECONNECT_WINDOW: Duration = Duration::from_secs(5);

/// Decides which peers the Raft core may exchange messages with, and whether this node counts
/// towards quorums.
///
/// The caller passes in all handshakes, peer states and messages, except those from a process that
/// it rejects as a clone. It must call [`RollbackProtection::update`] before processing the core's
/// outputs.
#[derive(Clone, Debug)]
pub struct RollbackProtection {
    pub(super) local_member: Member,
    /// A random nonce that distinguishes this process from others with the same identity.
    pub(super) start_number: StartNumber,
    /// The time of the latest handshake or update.
    pub(super) now: Time,
    pub(super) provenance: Provenance,
    /// Whether the provenance has a change that must be durable before the next write.
    pub(super) needs_persist: bool,
    /// The log's last term when its terms were last recorded in the provenance.
    pub(super) recorded_term: Option<Term>,
    /// The latest leader that this node has followed.
    pub(super) leader: Option<(Term, StartNumber)>,
    /// Whether the lineage of `leader` has been checked since the log's terms last changed.
    pub(super) is_leader_checked: bool,
    /// The connected peers.
    pub(super) peers: BTreeMap<Member, PeerState>,
    /// The end of the grace period during which a quorum that lost a connection may only be
    /// reconnecting.
    quorum_grace_deadline: Time,
    /// The peers whose logs have forked from the local log.
    pub(super) forks: BTreeMap<Member, ForkedPeer>,
    /// The latest fork that only a leader's entries have revealed.
    pub(super) old_fork: Option<OldFork>,
    /// The last committed entry of the log when it was last copied.
    pub(super) copied_commit: LogId,
    /// The members that haven't responded since startup.
    pub(super) awaited_members: BTreeMap<NodeId, AwaitedMember>,
    /// Whether this node has *fenced* itself since it entered doubt: enough peers have reported
    /// their state, so it has adopted their highest term, casts no new vote in that term, and has
    /// raised its election floor.
    pub(super) is_fenced: bool,
    last_reported: Option<ReportedState>,
}

/// The part of the local state that triggers a new report to the peers when it changes.
#[derive(Clone, Copy, PartialEq, Debug)]
struct ReportedState {
    last_term: Term,
    configuration_index: Index,
    is_leader: bool,
    is_serving: bool,
    is_in_doubt: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ForkedPeer {
    pub(super) fork_index: Index,
    pub(super) is_serving: bool,
    pub(super) expires_at: Time,
}

/// The evidence about this node in a peer's handshake.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct PeerEvidence {
    /// What the peer has seen this node acknowledge.
    pub progress: KnownProgress,
    /// Whether the peer knows of another process with this node's identity.
    pub knows_other_process: bool,
    /// Whether the peer leads a quorum that doesn't include this node.
    pub has_quorum_without_local: bool,
}

/// The action that this node must take on a peer's handshake, state or message.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PeerVerdict {
    /// Continue normally.
    Accept,
    /// Continue, but close all other peer connections: this node is now in doubt for the given
    /// reason.
    Doubt(DoubtReason, String),
    /// Reject the peer, which claims that this serving node has lost state.
    Dispute,
    /// Reject the peer, whose log differs from this index on.
    Fork(Index),
    /// Reject the peer as for `Fork`, and quarantine the local log, because the peer's side has the
    /// quorum.
    Yield(Index),
    /// Restart, to discard what is still in flight from another leader of the same term.
    Restart,
    /// Drop the message, whose sender may lack this committed entry, until the log has been copied.
    CopyLog(LogId),
}

/// The actions that the caller must take before processing the core's outputs.
#[derive(Debug)]
#[non_exhaustive]
pub struct ProtectionUpdate {
    /// The provenance to make durable before any further write.
    pub provenance_to_persist: Option<Provenance>,
    /// The state to send to all peers before any further message.
    pub state_to_report: Option<PeerState>,
    /// Whether this update has ended the doubt.
    pub has_recovered: bool,
    /// A committed entry that this log had lost, and without which the cluster has gone on. It must
    /// be recorded before the provenance.
    pub lost_writes: Option<LogId>,
}

impl RollbackProtection {
    /// Creates the protection state for a newly created core. `start_number` identifies this
    /// process of `local_member`.
    #[must_use]
    pub fn new(
        local_member: Member,
        start_number: StartNumber,
        provenance: Provenance,
        raft: &Raft,
    ) -> Self {
        let mut protection = RollbackProtection {
            local_member,
            start_number,
            now: Time::ZERO,
            provenance,
            needs_persist: false,
            recorded_term: None,
            leader: None,
            is_leader_checked: false,
            peers: BTreeMap::new(),
            quorum_grace_deadline: Time::ZERO,
            forks: BTreeMap::new(),
            old_fork: None,
            copied_commit: LogId::ORIGIN,
            awaited_members: BTreeMap::new(),
            is_fenced: false,
            last_reported: None,
        };
        protection.restore_lineage(raft);
        protection
    }

    /// Returns the provenance as of the last call. A change of only its commit index does not set
    /// [`ProtectionUpdate::provenance_to_persist`].
    #[must_use]
    pub const fn provenance(&self) -> &Provenance {
        &self.provenance
    }

    /// Returns the state that this node reports to its peers.
    pub fn local_state(&mut self, raft: &Raft) -> PeerState {
        PeerState {
            term: raft.hard_state().term,
            last: raft.last_log_id(),
            is_leader: raft.leadership_term().is_some(),
            is_serving: self.reports_serving(raft),
            is_in_doubt: self.provenance.doubt.is_some(),
            lineage: self.lineage(raft),
            configuration: Some(raft.configuration().1.clone()),
        }
    }

    /// Checks a hello or a hello reply, whether or not its sender accepts this node.
    pub fn on_handshake(
        &mut self,
        now: Time,
        raft: &mut Raft,
        (from, state): (Member, &PeerState),
        evidence: PeerEvidence,
    ) -> PeerVerdict {
        self.now = now;
        raft.handle(now, Input::ClockUpdate);
        if let Some(fork_index) = self.find_fork(raft, state) {
            self.record_fork(from, state, fork_index);
            let is_outvoted = self.awaited_members.is_empty()
                && !self.is_serving(raft)
                && !self.can_reach_quorum(raft);
            // A sole voter always has a quorum, so it can only yield before it starts to serve.
            let is_starting_alone = raft.is_abstaining()
                && is_quorum(raft.configuration().1, |voter| voter == self.local_member);
            if is_outvoted && evidence.has_quorum_without_local
                || is_starting_alone && state.is_leader && state.is_serving
            {
                return PeerVerdict::Yield(fork_index);
            }
            return PeerVerdict::Fork(fork_index);
        }
        self.forks.remove(&from);
        // Compare against the current log, so that a delayed hello never implicates a node that has
        // lost nothing.
        let loss =
            detect_lost_state(&evidence.progress, raft.hard_state().term, raft.last_log_id().index)
                .filter(|_| self.provenance.doubt.is_none());
        if !self.trusts_peer(raft, from.id) {
            if loss.is_none() {
                return PeerVerdict::Accept;
            }
            // The next commit either reveals a fork to the peer or makes the peer's claim obsolete.
            raft.append_noop_if_idle();
            return PeerVerdict::Dispute;
        }
        self.raise_election_floor(raft, state.lineage.committed());
        if let Some(loss) = loss {
            let loss = format!("node {} knows that {loss}", from.id);
            return self.enter_doubt(
                raft,
                DoubtReason::Regressed,
                describe_data_loss(self.local_member.id, &loss),
            );
        }
        if evidence.knows_other_process {
            let detail =
                format!("node {} knows of another process with this node's identity", from.id);
            return self.enter_doubt(raft, DoubtReason::Suspended, detail);
        }
        PeerVerdict::Accept
    }

    /// Handles a state report from a peer that has accepted this node.
    pub fn on_peer_state(
        &mut self,
        raft: &mut Raft,
        from: Member,
        state: &PeerState,
    ) -> PeerVerdict {
        if let Some(fork_index) = self.find_fork(raft, state) {
            return PeerVerdict::Fork(fork_index);
        }
        if state.is_in_doubt && !self.is_peer_in_doubt(from) {
            raft.reset_progress(from);
        }
        self.raise_election_floor(raft, state.lineage.committed());
        self.peers.insert(from, state.clone());
        PeerVerdict::Accept
    }

    /// Handles the loss of the last connection to `peer`.
    pub fn on_disconnect(&mut self, raft: &Raft, peer: Member) {
        self.extend_quorum_grace(raft);
        self.peers.remove(&peer);
    }

    /// Applies the effects of all inputs since the last call.
    pub fn update(&mut self, now: Time, raft: &mut Raft) -> ProtectionUpdate {
        self.now = now;
        self.update_provenance(raft);
        let lost_writes = self.settle_lost_commit(raft);
        self.forks.retain(|_, fork| now < fork.expires_at);
        let has_recovered = self.update_doubt(raft);
        let current = ReportedState {
            last_term: raft.last_log_id().term,
            configuration_index: raft.configuration().0,
            is_leader: raft.leadership_term().is_some(),
            is_serving: self.reports_serving(raft),
            is_in_doubt: self.provenance.doubt.is_some(),
        };
        ProtectionUpdate {
            state_to_report: (self.last_reported.replace(current) != Some(current))
                .then(|| self.local_state(raft)),
            provenance_to_persist: mem::take(&mut self.needs_persist)
                .then(|| self.provenance.clone()),
            has_recovered,
            lost_writes,
        }
    }

    fn settle_lost_commit(&mut self, raft: &Raft) -> Option<LogId> {
        let pending = self.provenance.lost_commit;
        let lost = self.provenance.settle_lost_commit(raft.last_log_id());
        self.needs_persist |= self.provenance.lost_commit != pending;
        lost
    }

    /// Returns whether evidence from `peer` counts. A node that is serving, or catching up after
    /// fencing itself, trusts only its leader, so that no other process can stop it.
    pub(crate) fn trusts_peer(&self, raft: &Raft, peer: NodeId) -> bool {
        let leader = raft.term_and_leader().1.filter(|_| self.is_serving(raft) || self.is_fenced);
        leader.is_none_or(|leader| leader.id == peer)
    }

    pub(super) fn is_serving(&self, raft: &Raft) -> bool {
        self.provenance.doubt.is_none() && raft.is_serving()
    }

    /// A starting node relies on a serving leader alone, so a leader must be sure that it hasn't
    /// been replaced.
    fn reports_serving(&self, raft: &Raft) -> bool {
        self.is_serving(raft)
            && (raft.leadership_term().is_none() || raft.is_leadership_confirmed())
    }

    /// Returns whether this node and its connected peers form a quorum, or did within the grace
    /// period.
    pub(crate) fn can_reach_quorum(&self, raft: &Raft) -> bool {
        self.now < self.quorum_grace_deadline || self.is_quorum_connected(raft)
    }

    /// Restarts the grace period if a quorum is connected. Must be called before a peer is removed.
    pub(super) fn extend_quorum_grace(&mut self, raft: &Raft) {
        if self.is_quorum_connected(raft) {
            self.quorum_grace_deadline = self.now + RECONNECT_WINDOW;
        }
    }

    fn is_quorum_connected(&self, raft: &Raft) -> bool {
        is_quorum(raft.configuration().1, |voter| {
            voter == self.local_member || self.peers.contains_key(&voter)
        })
    }

    /// Returns whether `newcomer` may replace the connected process of `member`: that process is in
    /// doubt, while `newcomer` is serving together with another peer.
    pub(crate) fn can_evict(&self, member: Member, newcomer: &PeerState) -> bool {
        let supports_newcomer = |peer: &PeerState| {
            peer.is_serving
                && peer.term == newcomer.term
                && peer.lineage.find_fork(&newcomer.lineage).is_none()
        };
        self.is_peer_in_doubt(member)
            && newcomer.is_serving
            && self.peers.values().any(supports_newcomer)
    }

    fn is_peer_in_doubt(&self, peer: Member) -> bool {
        self.peers.get(&peer).is_some_and(|state| state.is_in_doubt)
    }
}
