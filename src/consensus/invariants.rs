//! Checks the invariants of the core's state and of every state transition. A violation is a bug
//! and aborts the process, since it is better for a node to restart than to continue incorrectly.

use raft_model::{HardState, Index, LogId, Member, MemberInfo, MemberRole, WriteSeq};

use super::core::{Raft, Role};
use super::follower::FollowerState;
use super::replication::LeaderState;

/// The values captured before a state transition, against which the transition is checked.
#[derive(Clone, Debug)]
pub struct InvariantBaseline {
    hard_state: HardState,
    /// The index before the first entry that the log still holds.
    base_index: Index,
    last_log_id: LogId,
    durable_index: Index,
    last_committed: LogId,
    /// The highest index that was handed to the caller to apply.
    last_apply_issued: Index,
    last_applied: Index,
    /// The sequence number of the latest disk write.
    last_seq: WriteSeq,
    is_leader: bool,
    /// The match index of each peer. Only captured in debug builds.
    match_indexes: Vec<(Member, Index)>,
}

impl Raft {
    /// Captures the values that [`Raft::check_transition`] compares against after the next step.
    #[must_use]
    pub fn invariant_baseline(&self) -> InvariantBaseline {
        let match_indexes = match &self.role {
            Role::Leader(leader_state) if cfg!(debug_assertions) => {
                leader_state.peers.iter().map(|peer| (peer.member, peer.match_index)).collect()
            }
            _ => Vec::new(),
        };
        InvariantBaseline {
            hard_state: self.durability.hard_state(),
            base_index: self.log.base().index,
            last_log_id: self.log.last_log_id(),
            durable_index: self.durability.durable_index(),
            last_committed: self.log.log_id_at(self.commit_index).unwrap_or(self.log.base()),
            last_apply_issued: self.last_apply_issued,
            last_applied: self.last_applied,
            last_seq: self.durability.last_seq(),
            is_leader: matches!(self.role, Role::Leader(_)),
            match_indexes,
        }
    }

    /// Checks the cheap transition invariants, and in debug builds also the state invariants.
    pub(super) fn check_after_step(&self, before: &InvariantBaseline) {
        self.check_transition(before);
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Checks the invariants of the state.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        let (last_index, commit_index) = (self.log.last_index(), self.commit_index);
        assert!(
            commit_index <= last_index,
            "commit index {commit_index} exceeds last index {last_index}"
        );
        assert!(self.log.base().index <= self.last_applied, "unapplied entries were compacted");
        assert!(
            self.last_applied <= self.last_apply_issued && self.last_apply_issued <= commit_index
        );
        assert!(
            self.configurations.current_index() <= last_index,
            "the current configuration isn't in the log"
        );
        assert!(self.log.first_in_memory() <= last_index.next());
        // A run is the range of entries with the same term.
        let mut run_pairs = self.log.runs().iter().zip(self.log.runs().iter().skip(1));
        assert!(run_pairs.all(|(prev, next)| prev.term < next.term && prev.first < next.first));
        self.durability.check_invariants(&self.log);
        self.check_snapshots();
        self.follower_reads.check_invariants();
        let has_leader =
            matches!(&self.role, Role::Follower(FollowerState { leader: Some(_), .. }));
        assert!(
            has_leader || self.follower_reads.is_empty(),
            "follower reads are pending without a leader"
        );
        match &self.role {
            Role::Leader(leader_state) => self.check_leader_state(leader_state),
            Role::Follower(follower_state) => self.check_follower_state(follower_state),
            Role::Candidate(_) => {
                assert!(
                    self.durability.voted_for() == Some(self.config.local_member),
                    "the candidate didn't vote for itself"
                );
            }
            Role::PreCandidate(_) => {}
        }
    }

    fn check_snapshots(&self) {
        let retained = self.snapshots.retained();
        assert!(
            retained.windows(2).all(|pair| pair[0].last.index > pair[1].last.index),
            "{retained:?}"
        );
        for snapshot in retained {
            let last = snapshot.last;
            assert!(
                last.index <= self.commit_index,
                "snapshot {snapshot} covers uncommitted entries"
            );
            let local_term = self.log.term(last.index);
            assert!(
                local_term.is_none_or(|term| term == last.term),
                "snapshot {snapshot} conflicts with the log"
            );
        }
        if let Some(incoming) = &self.incoming_snapshot {
            incoming.check_invariants();
        }
    }

    fn check_leader_state(&self, leader_state: &LeaderState) {
        let last_index = self.log.last_index();
        assert!(self.durability.is_vote_durable(), "the leader's term and vote aren't durable");
        assert!(
            self.durability.voted_for() == Some(self.config.local_member),
            "the leader didn't vote for itself"
        );
        let first_term = self.log.term(leader_state.term_start_index);
        assert!(first_term.is_none_or(|term| term == self.durability.current_term()));
        let prev_term = self.log.term(leader_state.term_start_index.previous());
        assert!(prev_term.is_none_or(|term| term < self.durability.current_term()));
        // The match indexes must show a quorum only for a commit that this leader made under the
        // current configuration, and after it last reset a peer's progress (`commit_at_reset`).
        let is_committed_by_quorum = self.commit_index >= leader_state.term_start_index
            && self.commit_index > leader_state.commit_at_reset;
        if is_committed_by_quorum && self.commit_index >= self.configurations.current_index() {
            let quorum_index = self.quorum_index(leader_state);
            assert!(
                self.commit_index <= quorum_index,
                "commit index {} exceeds quorum index {quorum_index}",
                self.commit_index
            );
        }
        self.check_membership(leader_state);
        for peer in &leader_state.peers {
            assert!(
                peer.match_index < peer.next_index && peer.next_index <= last_index.next(),
                "{peer:?}"
            );
            assert!(
                peer.round <= leader_state.round,
                "a peer acknowledged a future heartbeat round"
            );
            let inflight_count = peer.inflights.count();
            assert!(inflight_count <= self.config.max_inflight_messages.max(1), "{peer:?}");
            if let Some(transfer) = peer.outgoing_snapshot() {
                assert!(
                    transfer.acked_bytes <= transfer.sent_bytes
                        && transfer.sent_bytes <= transfer.snapshot.bytes
                );
                assert!(
                    inflight_count == 0,
                    "entries are in flight during a snapshot transfer: {peer:?}"
                );
            }
        }
        let mut read_pairs =
            leader_state.pending_reads.iter().zip(leader_state.pending_reads.iter().skip(1));
        assert!(read_pairs.all(|(prev, next)| prev.round <= next.round));
    }

    /// Once a leader has committed an entry of its term, it has at most one uncommitted
    /// configuration. Entries committed under the current configuration are on a majority of each
    /// voter set. This is counted member by member, independently of the core's quorum code.
    fn check_membership(&self, leader_state: &LeaderState) {
        if self.commit_index < leader_state.term_start_index {
            return;
        }
        let uncommitted_count = self.configurations.count_above(self.commit_index);
        assert!(
            uncommitted_count <= 1,
            "{uncommitted_count} configurations above {}",
            self.commit_index
        );
        if uncommitted_count == 1 || self.commit_index == leader_state.commit_at_reset {
            return;
        }
        let match_index = |member| match leader_state.peer(member) {
            _ if member == self.config.local_member => self.durability.durable_index(),
            progress => progress.map_or(Index::ZERO, |progress| progress.match_index),
        };
        for is_in_set in [MemberRole::votes_in_outgoing, MemberRole::votes_in_incoming] {
            let members = self.configurations.current().members();
            let voter_set = || members.iter().filter(|info| is_in_set(info.standing));
            let has_commit = |info: &&MemberInfo| {
                info.identity().is_some_and(|voter| match_index(voter) >= self.commit_index)
            };
            let (durable_count, voter_count) =
                (voter_set().filter(has_commit).count(), voter_set().count());
            assert!(
                durable_count * 2 > voter_count,
                "committed entry {} is durable on only {durable_count} of {voter_count} voters",
                self.commit_index
            );
        }
    }

    fn check_follower_state(&self, follower_state: &FollowerState) {
        assert!(
            follower_state.match_index <= self.log.last_index(),
            "the match index is beyond the end of the log"
        );
        assert!(
            follower_state.acked_index <= follower_state.match_index,
            "the acknowledged index exceeds the match index"
        );
        let durable_index = self.durability.durable_index();
        assert!(
            follower_state.acked_index <= durable_index,
            "the acknowledged index exceeds the durable index"
        );
        assert!(follower_state.leader != Some(self.config.local_member), "the node follows itself");
    }

    /// Checks the invariants of the transition from `before` to the current state.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub fn check_transition(&self, before: &InvariantBaseline) {
        let (term, voted_for) = (self.durability.current_term(), self.durability.voted_for());
        assert!(term >= before.hard_state.term, "the term decreased");
        if term == before.hard_state.term && before.hard_state.vote.is_some() {
            assert!(voted_for == before.hard_state.vote, "a second vote in term {term}");
        }
        assert!(self.commit_index >= before.last_committed.index, "the commit index decreased");
        let commit_before = before.last_committed;
        assert!(
            self.log.contains(commit_before) || commit_before.index < self.log.base().index,
            "a committed entry was replaced"
        );
        assert!(self.log.base().index >= before.base_index, "the log's base index decreased");
        assert!(
            self.last_apply_issued >= before.last_apply_issued
                && self.last_applied >= before.last_applied
        );
        assert!(
            self.durability.last_seq() >= before.last_seq,
            "the write sequence number decreased"
        );
        if self.log.contains(before.last_log_id) {
            assert!(
                self.durability.durable_index() >= before.durable_index,
                "the durable index decreased"
            );
        }
        let is_leader = matches!(self.role, Role::Leader(_));
        if is_leader && before.is_leader && term == before.hard_state.term {
            assert!(self.log.contains(before.last_log_id), "the leader truncated its own log");
        }
        // A leader commits only entries of its own term (paper, section 5.4.2), unless a snapshot
        // advanced the commit index.
        let snapshot_index = self.snapshots.newest().map(|newest| newest.last.index);
        if is_leader
            && self.commit_index > before.last_committed.index
            && snapshot_index != Some(self.commit_index)
        {
            let commit_term = self.log.term(self.commit_index);
            assert!(
                commit_term == Some(term),
                "committed an entry from earlier term {commit_term:?} by counting replicas"
            );
        }
        if let Role::Leader(leader_state) = &self.role
            && term == before.hard_state.term
        {
            let has_decreased = |(member, match_index): &(Member, Index)| {
                leader_state.peer(*member).is_some_and(|peer| peer.match_index < *match_index)
            };
            assert!(!before.match_indexes.iter().any(has_decreased), "a match index decreased");
        }
    }
}
