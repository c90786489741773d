//! The invariants of the core: of its state, and of every step. A broken invariant is a bug. The
//! process then aborts, since a node that restarts is better than one that is wrong.

use raft_model::{HardState, Index, LogId, Member, MemberInfo, MemberRole, WriteSeq};

use super::core::{Raft, Role};
use super::follower::Following;
use super::replication::Leading;

/// The values that a step may only change in certain ways.
#[derive(Clone, Debug)]
pub struct Marks {
    hard_state: HardState,
    base: Index,
    last: LogId,
    durable: Index,
    commit: LogId,
    apply_issued: Index,
    applied: Index,
    last_seq: WriteSeq,
    leads: bool,
    /// The matched index of each member. Only in debug builds.
    matched: Vec<(Member, Index)>,
}

impl Raft {
    /// The values that [`Raft::check_delta`] compares after the next step.
    #[must_use]
    pub fn marks(&self) -> Marks {
        let matched = match &self.role {
            Role::Leader(leading) if cfg!(debug_assertions) => {
                leading.peers.iter().map(|peer| (peer.member, peer.matched)).collect()
            }
            _ => Vec::new(),
        };
        Marks {
            hard_state: self.gates.hard_state(),
            base: self.log.base().index,
            last: self.log.last(),
            durable: self.gates.durable_index(),
            commit: self.log.id(self.commit).unwrap_or(self.log.base()),
            apply_issued: self.apply_issued,
            applied: self.applied,
            last_seq: self.gates.last_seq(),
            leads: matches!(self.role, Role::Leader(_)),
            matched,
        }
    }

    /// Checks the invariants after a step: the cheap half always, the rest in debug builds.
    pub(super) fn verify(&self, before: &Marks) {
        self.check_delta(before);
        if cfg!(debug_assertions) {
            self.check();
        }
    }

    /// Checks the invariants of the state.
    ///
    /// # Panics
    ///
    /// If one of them is broken.
    pub fn check(&self) {
        let (last, commit) = (self.log.last_index(), self.commit);
        assert!(commit <= last, "commit {commit} of {last}");
        assert!(self.log.base().index <= self.applied, "the log lacks what isn't applied");
        assert!(self.applied <= self.apply_issued && self.apply_issued <= commit);
        assert!(self.configurations.index() <= last, "a configuration that isn't in the log");
        assert!(self.log.memory_first() <= last.next());
        let mut runs = self.log.runs().iter().zip(self.log.runs().iter().skip(1));
        assert!(runs.all(|(one, next)| one.term < next.term && one.first < next.first));
        self.gates.check(&self.log);
        self.check_snapshots();
        self.follower_reads.check();
        let follows = matches!(&self.role, Role::Follower(Following { leader: Some(_), .. }));
        assert!(follows || self.follower_reads.is_empty(), "reads wait for no leader");
        match &self.role {
            Role::Leader(leading) => self.check_leading(leading),
            Role::Follower(following) => self.check_following(following),
            Role::Candidate(_) => {
                assert!(self.gates.vote() == Some(self.config.me), "a candidate votes for itself");
            }
            Role::PreCandidate(_) => {}
        }
    }

    fn check_snapshots(&self) {
        let kept = self.snapshots.kept();
        assert!(kept.windows(2).all(|pair| pair[0].last.index > pair[1].last.index), "{kept:?}");
        for snapshot in kept {
            let last = snapshot.last;
            assert!(last.index <= self.commit, "snapshot {snapshot} of what isn't committed");
            let held = self.log.term(last.index);
            assert!(held.is_none_or(|term| term == last.term), "{snapshot} isn't of this log");
        }
        if let Some(receiving) = &self.receiving {
            receiving.check();
        }
    }

    fn check_leading(&self, leading: &Leading) {
        let last = self.log.last_index();
        assert!(self.gates.vote_is_durable(), "leads a term that isn't durable");
        assert!(self.gates.vote() == Some(self.config.me), "leads without its own vote");
        let first = self.log.term(leading.term_start);
        assert!(first.is_none_or(|term| term == self.gates.term()));
        let before = self.log.term(leading.term_start.previous());
        assert!(before.is_none_or(|term| term < self.gates.term()));
        let is_counted = self.commit >= leading.term_start && self.commit > leading.commit_at_reset;
        if is_counted && self.commit >= self.configurations.index() {
            let reached = self.quorum_index(leading);
            assert!(self.commit <= reached, "committed {} on a quorum of {reached}", self.commit);
        }
        self.check_changes(leading);
        for peer in &leading.peers {
            assert!(peer.matched < peer.next && peer.next <= last.next(), "{peer:?}");
            assert!(peer.round <= leading.round, "an answer to a round to come");
            let messages = peer.window.messages();
            assert!(messages <= self.config.max_inflight_messages.max(1), "{peer:?}");
            if let Some(sending) = peer.snapshot_sending() {
                assert!(sending.has <= sending.sent && sending.sent <= sending.snapshot.bytes);
                assert!(messages == 0, "entries and a snapshot at the same time: {peer:?}");
            }
        }
        let rounds = leading.reads.iter().zip(leading.reads.iter().skip(1));
        assert!(rounds.into_iter().all(|(one, next)| one.round <= next.round));
    }

    /// Once a leader has committed an entry of its term, it has at most one uncommitted
    /// configuration. What is committed under the configuration in force is on a majority of each
    /// set of voters. This is counted member by member, without the code that the core itself uses.
    fn check_changes(&self, leading: &Leading) {
        if self.commit < leading.term_start {
            return;
        }
        let pending = self.configurations.count_above(self.commit);
        assert!(pending <= 1, "{pending} configurations above {}", self.commit);
        if pending == 1 || self.commit == leading.commit_at_reset {
            return;
        }
        let match_index = |member| match leading.peer(member) {
            _ if member == self.config.me => self.gates.durable_index(),
            progress => progress.map_or(Index::ZERO, |progress| progress.matched),
        };
        for votes in [MemberRole::votes_in_outgoing, MemberRole::votes_in_incoming] {
            let members = self.configurations.current().members();
            let set = || members.iter().filter(|info| votes(info.standing));
            let holds = |info: &&MemberInfo| {
                info.identity().is_some_and(|it| match_index(it) >= self.commit)
            };
            let (count, voters) = (set().filter(holds).count(), set().count());
            assert!(count * 2 > voters, "{} is on {count} of {voters} disks", self.commit);
        }
    }

    fn check_following(&self, following: &Following) {
        assert!(following.matched <= self.log.last_index(), "matched more than there is");
        assert!(following.acknowledged <= following.matched, "acknowledged more than matched");
        let durable = self.gates.durable_index();
        assert!(following.acknowledged <= durable, "acknowledged what isn't durable");
        assert!(following.leader != Some(self.config.me), "follows itself");
    }

    /// Checks the invariants of a step, whose earlier values are `before`.
    ///
    /// # Panics
    ///
    /// If one of them is broken.
    pub fn check_delta(&self, before: &Marks) {
        let (term, vote) = (self.gates.term(), self.gates.vote());
        assert!(term >= before.hard_state.term, "the term fell");
        if term == before.hard_state.term && before.hard_state.vote.is_some() {
            assert!(vote == before.hard_state.vote, "a second vote in term {term}");
        }
        assert!(self.commit >= before.commit.index, "the commit index fell");
        let commit_before = before.commit;
        assert!(
            self.log.holds(commit_before) || commit_before.index < self.log.base().index,
            "a committed entry was replaced"
        );
        assert!(self.log.base().index >= before.base, "removed entries came back");
        assert!(self.apply_issued >= before.apply_issued && self.applied >= before.applied);
        assert!(self.gates.last_seq() >= before.last_seq, "a write was numbered twice");
        if self.log.holds(before.last) {
            assert!(self.gates.durable_index() >= before.durable, "the durable index fell");
        }
        let leads = matches!(self.role, Role::Leader(_));
        if leads && before.leads && term == before.hard_state.term {
            assert!(self.log.holds(before.last), "a leader cut its own log");
        }
        let installed = self.snapshots.newest().map(|newest| newest.last.index);
        if leads && self.commit > before.commit.index && installed != Some(self.commit) {
            let reached = self.log.term(self.commit);
            assert!(reached == Some(term), "committed an entry of {reached:?} by counting");
        }
        if let Role::Leader(leading) = &self.role
            && term == before.hard_state.term
        {
            let fell = |(member, matched): &(Member, Index)| {
                leading.peer(*member).is_some_and(|peer| peer.matched < *matched)
            };
            assert!(!before.matched.iter().any(fell), "a match index fell");
        }
    }
}
