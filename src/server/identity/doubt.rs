//! When a node counts towards quorums. This follows the recovery protocol of Viewstamped Replication.
//!
//! After a start, a node abstains until each member has had the chance to object. After an objection it is *in doubt*,
//! and abstains until the reports of its peers bound everything that it may have promised. It then *fences* itself: it
//! takes the highest reported term, without a vote in it, and the best reported log as its election floor. The doubt
//! ends when its own log reaches that floor.

use std::time::Duration;

use raft_consensus::{Input, Raft, is_quorum};
use raft_model::{Configuration, DoubtReason, Index, LogId, MemberInfo, NodeId, Time};

use super::protection::{PeerVerdict, RollbackProtection};

/// How long a silent member delays a node's start. A running member calls at least this often.
const OBJECTION_TIMEOUT: Duration = Duration::from_secs(2);

impl RollbackProtection {
    /// Abstains until `member` has answered, or has been silent for long.
    pub fn await_member(&mut self, member: NodeId, now: Time) {
        self.awaited_members.insert(member, now + OBJECTION_TIMEOUT);
    }

    /// `member` has answered, or is down.
    pub fn stop_awaiting(&mut self, member: NodeId) {
        self.awaited_members.remove(&member);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.awaited_members.values().copied().max()
    }

    pub(super) fn enter_doubt(
        &mut self,
        raft: &mut Raft,
        doubt: DoubtReason,
        detail: String,
    ) -> PeerVerdict {
        if self.is_awaiting_reports() {
            return PeerVerdict::Accept;
        }
        self.provenance.doubt = Some(doubt);
        (self.needs_persist, self.is_fenced) = (true, false);
        self.extend_quorum_grace(raft);
        // These reports may be older than the lost promises.
        self.peers.clear();
        raft.handle(self.now, Input::Abstain(true));
        PeerVerdict::Doubt(doubt, detail)
    }

    pub(super) const fn is_awaiting_reports(&self) -> bool {
        self.provenance.doubt.is_some() && !self.is_fenced
    }

    fn must_abstain(&self) -> bool {
        self.is_awaiting_reports() || !self.awaited_members.is_empty()
    }

    pub(super) fn raise_election_floor(&mut self, raft: &mut Raft, floor: LogId) {
        if floor > self.provenance.election_floor.max(raft.on_disk_position().1) {
            self.provenance.election_floor = floor;
            self.needs_persist = true;
            raft.set_election_floor(floor);
        }
    }

    /// Returns whether the doubt has ended.
    pub(super) fn update_doubt(&mut self, raft: &mut Raft) -> bool {
        self.awaited_members.retain(|_, deadline| self.now < *deadline);
        if self.must_abstain()
            && (self.has_reports_from_all_voters(raft) || self.has_reports_from_serving_quorum())
        {
            self.awaited_members.clear();
            if self.is_awaiting_reports() {
                raft.fence_term(
                    self.peers.values().map(|peer| peer.term).max().unwrap_or_default(),
                );
                self.raise_election_floor(raft, self.most_up_to_date_log(raft).0);
                self.is_fenced = true;
            }
        }
        self.lower_election_floor(raft);
        let must_abstain = self.must_abstain();
        if must_abstain != raft.is_abstaining() {
            raft.handle(self.now, Input::Abstain(must_abstain));
        }
        let has_caught_up = self.provenance.election_floor == LogId::ORIGIN;
        let has_recovered = self.is_fenced && has_caught_up && raft.is_vote_durable();
        if has_recovered {
            (self.provenance.doubt, self.is_fenced, self.needs_persist) = (None, false, true);
            self.provenance.fork_index = Index::ZERO;
        }
        has_recovered
    }

    /// Drops a floor that the log has reached. Lowers one that no voter can reach, since a clone may have reported it.
    fn lower_election_floor(&mut self, raft: &mut Raft) {
        let mut floor = self.provenance.election_floor;
        if floor > raft.last_log_id() && self.has_reports_from_all_voters(raft) {
            let (best_last, _) = self.most_up_to_date_log(raft);
            self.needs_persist |= best_last < floor;
            floor = floor.min(best_last);
        }
        if floor <= raft.on_disk_position().1 {
            floor = LogId::ORIGIN;
        }
        self.provenance.election_floor = floor;
        raft.set_election_floor(floor);
    }

    /// The end and the configuration of the most up-to-date log. An old image may know only former members.
    fn most_up_to_date_log<'a>(&'a self, raft: &'a Raft) -> (LogId, &'a Configuration) {
        let (_, local_configuration) = raft.configuration();
        match self
            .peers
            .values()
            .filter(|peer| peer.last > raft.last_log_id())
            .max_by_key(|peer| peer.last)
        {
            Some(best_peer) => {
                (best_peer.last, best_peer.configuration.as_ref().unwrap_or(local_configuration))
            }
            None => (raft.last_log_id(), local_configuration),
        }
    }

    /// The voters whose state is unknown. A voter on another branch has nothing that this node could fetch.
    pub(super) fn voters_without_report(&self, raft: &Raft) -> Vec<NodeId> {
        let members = self.most_up_to_date_log(raft).1.members().iter();
        let voters = members.filter(|info| info.standing.votes()).filter_map(MemberInfo::identity);
        let missing =
            voters.filter(|voter| *voter != self.local_member && !self.peers.contains_key(voter));
        missing.filter(|voter| !self.forks.contains_key(voter)).map(|voter| voter.id).collect()
    }

    fn has_reports_from_all_voters(&self, raft: &Raft) -> bool {
        // The image may be from a time when this node was the only voter.
        !self.peers.is_empty()
            && self.most_up_to_date_log(raft).0.index >= self.provenance.fork_index
            && self.voters_without_report(raft).is_empty()
    }

    /// Whether a quorum without this node serves in one term. It must include the leader, since only the leader is
    /// sure to have every entry for which this node's lost acknowledgement was counted.
    fn has_reports_from_serving_quorum(&self) -> bool {
        self.peers.values().filter(|peer| peer.is_leader && peer.is_serving).any(|leader| {
            let is_serving_in_term = |voter| {
                self.peers
                    .get(&voter)
                    .is_some_and(|peer| peer.is_serving && peer.term == leader.term)
            };
            leader
                .configuration
                .as_ref()
                .is_some_and(|members| is_quorum(members, is_serving_in_term))
        })
    }
}
