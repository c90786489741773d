//! Decides when a node counts towards quorums, following the recovery protocol of Viewstamped
//! Replication. See docs/internals/rollback-protocol.md, and protection.rs for the state.
//!
//! After startup, a node *abstains* (counts towards no quorum) until each member has had the chance
//! to object with evidence of a rollback or a clone, or a serving leader has accepted it. After an
//! objection the node is *in doubt*, and abstains until its peers' state reports bound everything
//! that it may have promised. It then *fences* itself: it adopts the highest reported term without
//! voting in it, and makes the most up-to-date reported log its *election floor*, below which it
//! votes for no candidate. The doubt ends when its own log reaches that floor.

use std::time::Duration;

use raft_consensus::{Input, Raft, is_quorum};
use raft_model::{Configuration, DoubtReason, Index, LogId, MemberInfo, NodeId, Time};

use super::protection::{PeerVerdict, RollbackProtection};

/// How long an unresponsive member can delay this node's startup. A running member dials at least
/// this often.
const OBJECTION_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct AwaitedMember {
    deadline: Time,
    /// Whether the member is checking if another process still runs as this node.
    is_contesting: bool,
}

impl RollbackProtection {
    /// Abstains until `member` responds, a serving leader accepts this node, or the objection
    /// timeout expires.
    pub fn await_member(&mut self, member: NodeId, now: Time) {
        let awaited = AwaitedMember { deadline: now + OBJECTION_TIMEOUT, is_contesting: false };
        self.awaited_members.insert(member, awaited);
    }

    /// Like `await_member`, for a member that is connected to another process with this node's
    /// identity. The leader may not know of that process, so its acceptance doesn't end the wait.
    pub(crate) fn await_contesting_member(&mut self, member: NodeId, now: Time) {
        let awaited = AwaitedMember { deadline: now + OBJECTION_TIMEOUT, is_contesting: true };
        self.awaited_members.insert(member, awaited);
    }

    /// The awaited nodes that the local configuration doesn't list.
    pub(crate) fn awaited_non_members(&self, raft: &Raft) -> impl Iterator<Item = NodeId> {
        let members = raft.configuration().1.members();
        self.awaited_members.keys().copied().filter(|id| members.iter().all(|info| info.id != *id))
    }

    /// Stops waiting for `member`, which has responded or is down.
    pub fn stop_awaiting(&mut self, member: NodeId) {
        self.awaited_members.remove(&member);
    }

    /// When the wait for objections ends, which is when the last awaited member times out.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.awaited_members.values().map(|awaited| awaited.deadline).max()
    }

    /// Puts the node in doubt, unless it is already collecting reports for an earlier objection.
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
        // `peers` holds each connected peer's state report. These reports may predate the promises
        // that were lost.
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

    /// Fences the node once enough peers have reported, and updates whether it abstains. Returns
    /// whether the doubt has ended.
    pub(super) fn update_doubt(&mut self, raft: &mut Raft) -> bool {
        self.awaited_members.retain(|_, awaited| self.now < awaited.deadline);
        if !self.awaited_members.is_empty() && self.is_accepted_by_serving_leader(raft) {
            self.awaited_members.retain(|_, awaited| awaited.is_contesting);
        }
        if self.must_abstain()
            && let is_settled = self.has_reports_from_serving_quorum()
            && (is_settled || self.has_reports_from_all_voters(raft))
        {
            // The voters of an old log can't speak for the nodes that have joined since.
            let non_members = Vec::from_iter(self.awaited_non_members(raft));
            self.awaited_members.retain(|id, _| !is_settled && non_members.contains(id));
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
        // `LogId::ORIGIN` means that there is no election floor.
        let has_caught_up = self.provenance.election_floor == LogId::ORIGIN;
        let has_recovered = self.is_fenced && has_caught_up && raft.is_vote_durable();
        if has_recovered {
            (self.provenance.doubt, self.is_fenced, self.needs_persist) = (None, false, true);
            self.provenance.fork_index = Index::ZERO;
        }
        has_recovered
    }

    /// Clears the election floor once the local log has reached it. Lowers a floor that no voter
    /// can reach, since a clone may have reported it.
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

    /// Returns the last entry and the configuration of the most up-to-date known log. The local
    /// configuration isn't enough: after a rollback to an old disk image, it may list only former
    /// members.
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

    /// Returns the voters whose state is unknown. Forked voters are excluded, because they have
    /// nothing that this node could fetch.
    pub(super) fn voters_without_report(&self, raft: &Raft) -> Vec<NodeId> {
        let members = self.most_up_to_date_log(raft).1.members().iter();
        let voters = members.filter(|info| info.standing.votes()).filter_map(MemberInfo::identity);
        let missing =
            voters.filter(|voter| *voter != self.local_member && !self.peers.contains_key(voter));
        missing.filter(|voter| !self.forks.contains_key(voter)).map(|voter| voter.id).collect()
    }

    fn has_reports_from_all_voters(&self, raft: &Raft) -> bool {
        // At least one report is required, since a restored disk image may date from when this node
        // was the only voter. A log that ends before a known fork may not list the current voters
        // either.
        !self.peers.is_empty()
            && self.most_up_to_date_log(raft).0.index >= self.provenance.fork_index
            && self.voters_without_report(raft).is_empty()
    }

    /// Returns whether the leader of the latest known term is serving, and has found nothing wrong
    /// with this node. No later leader can have counted on this node, unless its election and this
    /// node's rollback and restart have all happened within the last election timeout.
    fn is_accepted_by_serving_leader(&self, raft: &Raft) -> bool {
        let terms = self.peers.values().map(|peer| peer.term);
        let latest_term = terms.fold(raft.hard_state().term, Ord::max);
        self.provenance.doubt.is_none()
            && self
                .peers
                .values()
                .any(|peer| peer.is_leader && peer.is_serving && peer.term == latest_term)
    }

    /// Returns whether a quorum that excludes this node is serving in a single term. The quorum
    /// must include the leader, since only the leader is guaranteed to have every entry for which
    /// this node's lost acknowledgement was counted.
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
                .is_some_and(|configuration| is_quorum(configuration, is_serving_in_term))
        })
    }
}
