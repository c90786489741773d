//! When a node counts towards quorums. This follows the recovery protocol of Viewstamped Replication.
//!
//! After a start, a node abstains until each member has had the chance to object. After an objection it is *in doubt*,
//! and abstains until the reports of its peers bound everything that it may have promised. It then *fences* itself: it
//! takes the highest reported term, without a vote in it, and the best reported log as its election floor. The doubt
//! ends when its own log reaches that floor.

use std::time::Duration;

use raft_consensus::{Input, Raft, is_quorum};
use raft_model::{Configuration, Doubt, Index, LogId, MemberInfo, NodeId, Time};

use super::protection::{PeerVerdict, RollbackProtection};

/// How long a silent member delays a node's start. A running member calls at least this often.
const OBJECTION_TIMEOUT: Duration = Duration::from_secs(2);

impl RollbackProtection {
    /// Abstains until `member` has answered, or has been silent for long.
    pub fn await_member(&mut self, member: NodeId, now: Time) {
        self.awaited.insert(member, now + OBJECTION_TIMEOUT);
    }

    /// `member` has answered, or is down.
    pub fn stop_awaiting(&mut self, member: NodeId) {
        self.awaited.remove(&member);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.awaited.values().copied().max()
    }

    pub(super) fn begin_doubt(
        &mut self,
        raft: &mut Raft,
        doubt: Doubt,
        why: String,
    ) -> PeerVerdict {
        if self.awaits_reports() {
            return PeerVerdict::Accept;
        }
        self.provenance.doubt = Some(doubt);
        (self.must_store, self.is_fenced) = (true, false);
        self.remember_quorum(raft);
        // These reports may be older than the lost promises.
        self.peers.clear();
        raft.handle(self.now, Input::Abstain(true));
        PeerVerdict::Doubt(doubt, why)
    }

    pub(super) const fn awaits_reports(&self) -> bool {
        self.provenance.doubt.is_some() && !self.is_fenced
    }

    fn must_abstain(&self) -> bool {
        self.awaits_reports() || !self.awaited.is_empty()
    }

    pub(super) fn raise_floor(&mut self, raft: &mut Raft, floor: LogId) {
        if floor > self.provenance.election_floor.max(raft.written().1) {
            self.provenance.election_floor = floor;
            self.must_store = true;
            raft.set_election_floor(floor);
        }
    }

    /// Returns whether the doubt has ended.
    pub(super) fn update_doubt(&mut self, raft: &mut Raft) -> bool {
        self.awaited.retain(|_, until| self.now < *until);
        if self.must_abstain()
            && (self.has_heard_all_voters(raft) || self.has_heard_serving_quorum())
        {
            self.awaited.clear();
            if self.awaits_reports() {
                raft.fence_term(
                    self.peers.values().map(|peer| peer.term).max().unwrap_or_default(),
                );
                self.raise_floor(raft, self.best_log(raft).0);
                self.is_fenced = true;
            }
        }
        self.lower_floor(raft);
        let abstains = self.must_abstain();
        if abstains != raft.abstains() {
            raft.handle(self.now, Input::Abstain(abstains));
        }
        let has_caught_up = self.provenance.election_floor == LogId::ORIGIN;
        let has_recovered = self.is_fenced && has_caught_up && raft.is_vote_durable();
        if has_recovered {
            (self.provenance.doubt, self.is_fenced, self.must_store) = (None, false, true);
            self.provenance.fork_index = Index::ZERO;
        }
        has_recovered
    }

    /// Drops a floor that the log has reached. Lowers one that no voter can reach, since a clone may have reported it.
    fn lower_floor(&mut self, raft: &mut Raft) {
        let mut floor = self.provenance.election_floor;
        if floor > raft.last() && self.has_heard_all_voters(raft) {
            let (best, _) = self.best_log(raft);
            self.must_store |= best < floor;
            floor = floor.min(best);
        }
        if floor <= raft.written().1 {
            floor = LogId::ORIGIN;
        }
        self.provenance.election_floor = floor;
        raft.set_election_floor(floor);
    }

    /// The end and the configuration of the most up-to-date log. An old image may know only former members.
    fn best_log<'a>(&'a self, raft: &'a Raft) -> (LogId, &'a Configuration) {
        let (_, own) = raft.configuration();
        match self
            .peers
            .values()
            .filter(|peer| peer.last > raft.last())
            .max_by_key(|peer| peer.last)
        {
            Some(best) => (best.last, best.configuration.as_ref().unwrap_or(own)),
            None => (raft.last(), own),
        }
    }

    /// The voters whose state is unknown. A voter on another branch has nothing that this node could fetch.
    pub(super) fn unheard_voters(&self, raft: &Raft) -> Vec<NodeId> {
        let members = self.best_log(raft).1.members().iter();
        let voters = members.filter(|info| info.standing.votes()).filter_map(MemberInfo::identity);
        let unheard = voters.filter(|voter| *voter != self.me && !self.peers.contains_key(voter));
        unheard.filter(|voter| !self.forks.contains_key(voter)).map(|voter| voter.id).collect()
    }

    fn has_heard_all_voters(&self, raft: &Raft) -> bool {
        // The image may be from a time when this node was the only voter.
        !self.peers.is_empty()
            && self.best_log(raft).0.index >= self.provenance.fork_index
            && self.unheard_voters(raft).is_empty()
    }

    /// Whether a quorum without this node serves in one term. It must include the leader, since only the leader is
    /// sure to have every entry for which this node's lost acknowledgement was counted.
    fn has_heard_serving_quorum(&self) -> bool {
        self.peers.values().filter(|peer| peer.leads && peer.serves).any(|leader| {
            let follows = |voter| {
                self.peers.get(&voter).is_some_and(|peer| peer.serves && peer.term == leader.term)
            };
            leader.configuration.as_ref().is_some_and(|members| is_quorum(members, follows))
        })
    }
}
