//! The leader's side of log replication (dissertation, sections 3.5 and 3.6): AppendEntries
//! responses, heartbeats and the commit index.
//!
//! Heartbeats are separate messages, broadcast in *rounds* that are numbered from 1. A follower
//! reports how far its log matches the leader's (`matched`), and how much of that is on disk
//! (`durable`). A follower that may have lost state *abstains*: its heartbeat responses don't count
//! towards a quorum.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::events::RoleChangeReason;
use raft_model::{
    AppendEntriesReply, Index, IndexRange, LogId, Member, Message, MessageBody, NodeId, PeerMatch,
    Round, Time,
};

use super::apply_backlog::LeadershipReadiness;
use super::core::{Raft, Role};
use super::event::Event;
use super::interface::Output;
use super::leadership_transfer::LeadershipTransfer;
use super::lease::usable_lease_duration;
use super::progress::Progress;
use super::read_index::PendingReadIndex;
use super::timers::Timer;

/// The number of heartbeat rounds whose start time is kept, to measure round-trip times and leases.
const MAX_TRACKED_ROUNDS: usize = 16;

/// The state that only a leader has.
#[derive(Clone, Debug)]
pub(super) struct LeaderState {
    /// The progress of every other member, sorted by member: the paper's `nextIndex[]` and
    /// `matchIndex[]`.
    pub(super) peers: Vec<Progress>,
    /// The index of the first entry of this leader's term, its no-op.
    pub(super) term_start_index: Index,
    /// The latest heartbeat round.
    pub(super) round: Round,
    round_start_times: VecDeque<(Round, Time)>,
    is_heartbeat_due: bool,
    /// Reads that wait for a round, ordered by round.
    pub(super) pending_reads: VecDeque<PendingReadIndex>,
    pub(super) transfer: Option<LeadershipTransfer>,
    /// Whether the leader has sent TimeoutNow to any peer in this term.
    pub(super) has_sent_timeout_now: bool,
    /// The voter that was last selected to take over because this leader has a backlog of entries
    /// to apply; see apply_backlog.rs.
    pub(super) last_handoff_target: Option<Member>,
    /// The commit index when a peer's progress was last reset. The match indexes may no longer show
    /// a quorum for it.
    pub(super) commit_at_reset: Index,
    /// See [`Raft::hold_entries_after`].
    pub(super) held: Option<IndexRange>,
}

impl LeaderState {
    pub(super) fn new(peers: &[Member], next_index: Index, now: Time) -> LeaderState {
        LeaderState {
            peers: peers.iter().map(|peer| Progress::new(*peer, next_index, now)).collect(),
            term_start_index: next_index,
            round: Round::ZERO,
            round_start_times: VecDeque::new(),
            is_heartbeat_due: true,
            pending_reads: VecDeque::new(),
            transfer: None,
            has_sent_timeout_now: false,
            last_handoff_target: None,
            commit_at_reset: Index::ZERO,
            held: None,
        }
    }

    pub(super) fn peer(&self, member: Member) -> Option<&Progress> {
        self.peers.iter().find(|progress| progress.member == member)
    }

    pub(super) fn peer_mut(&mut self, member: Member) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|progress| progress.member == member)
    }

    /// Updates the peers after a configuration change, so that each has one [`Progress`].
    pub(super) fn update_peers(&mut self, peers: &[Member], next_index: Index, now: Time) {
        self.peers.retain(|progress| peers.contains(&progress.member));
        for peer in peers {
            if self.peer(*peer).is_none() {
                self.peers.push(Progress::new(*peer, next_index, now));
            }
        }
        self.peers.sort_by_key(|progress| progress.member);
    }
}

impl Raft {
    pub(super) fn on_heartbeat_timeout(&mut self) {
        self.timers.set(Timer::Heartbeat, self.now + self.config.heartbeat_interval);
        // Log time only advances while clients can renew their TTLs. They can't while a new leader
        // is applying earlier entries.
        if let Role::Leader(leader_state) = &self.role
            && self.last_applied >= leader_state.term_start_index
            && !self.are_writes_blocked
        {
            self.clock.on_leader_active(
                self.durability.current_term(),
                self.quorum_contact_time(leader_state),
            );
        }
        if let Role::Leader(leader_state) = &mut self.role {
            leader_state.is_heartbeat_due = true;
        }
        self.report_silent_peers();
        // A new leader with an apply backlog hands off leadership no earlier than its first
        // heartbeat timeout, so that a short backlog doesn't cause a second election.
        self.maybe_hand_off_leadership();
    }

    /// Starts a heartbeat round if one is due, or if reads are pending and no round is in progress.
    /// Reads that arrive during a round share the next one.
    pub(super) fn maybe_broadcast_heartbeat(&mut self) {
        let Role::Leader(leader_state) = &self.role else { return };
        let latest_read = leader_state.pending_reads.iter().rfind(|read| !read.is_probe());
        let has_new_reads = latest_read.is_some_and(|read| read.round > leader_state.round);
        let needs_read_round =
            has_new_reads && self.confirmed_round(leader_state) == leader_state.round;
        let Role::Leader(leader_state) = &mut self.role else { return };
        if !leader_state.is_heartbeat_due && !needs_read_round {
            return;
        }
        leader_state.round = leader_state.round.next();
        if leader_state.round_start_times.len() == MAX_TRACKED_ROUNDS {
            leader_state.round_start_times.pop_front();
        }
        leader_state.round_start_times.push_back((leader_state.round, self.now));
        let is_periodic = std::mem::take(&mut leader_state.is_heartbeat_due);
        let (round, leader_commit) = (leader_state.round, self.commit_index);
        let log_time = self.clock.read();
        // A round between two periodic heartbeats only serves reads, so it carries no match
        // indexes.
        let peer_matches = if is_periodic { self.peer_matches() } else { Vec::new() };
        self.durability.assert_term_durable();
        let Role::Leader(leader_state) = &self.role else { return };
        for progress in &leader_state.peers {
            let body = MessageBody::Heartbeat {
                round,
                commit: leader_commit,
                log_time,
                levels: peer_matches.clone(),
            };
            let (from, to, term) =
                (self.config.local_member, progress.member, self.durability.current_term());
            self.outputs.push_back(Output::Send(Message { from, to, term, body }));
        }
    }

    /// When this leader started the heartbeat round. `None` if the round is no longer tracked.
    #[must_use]
    pub fn round_start_time(&self, round: Round) -> Option<Time> {
        let Role::Leader(leader_state) = &self.role else { return None };
        leader_state
            .round_start_times
            .iter()
            .find(|(tracked_round, _)| *tracked_round == round)
            .map(|(_, started_at)| *started_at)
    }

    /// Whether this node is the leader and, excluding `node`, has a quorum of responsive voters
    /// with all committed entries.
    #[must_use]
    pub fn has_quorum_without(&self, node: NodeId) -> bool {
        let Role::Leader(leader_state) = &self.role else { return false };
        let is_healthy = |progress: &&Progress| {
            progress.match_index >= self.commit_index
                && self.now < progress.last_voting_contact() + self.config.election_timeout
        };
        let counts_towards_quorum = |voter: Member| {
            let mut healthy_peers = leader_state.peers.iter().filter(is_healthy);
            voter == self.config.local_member
                || voter.id != node && healthy_peers.any(|peer| peer.member == voter)
        };
        self.has_committed_in_term()
            && self.configurations.voters().has_quorum(counts_towards_quorum)
    }

    /// The match index and boot count of each member. Heartbeats carry them, so that members can
    /// detect a node that has lost acknowledged data. Empty unless this node is the leader.
    #[must_use]
    pub fn peer_matches(&self) -> Vec<PeerMatch> {
        let Role::Leader(leader_state) = &self.role else { return Vec::new() };
        let local = (self.config.local_member, self.durability.durable_index(), self.boot);
        let peers = leader_state.peers.iter().map(|progress| {
            let connection = self.connections.get(&progress.member).copied().unwrap_or_default();
            (progress.member, progress.match_index, connection.boot)
        });
        std::iter::once(local)
            .chain(peers)
            .map(|(member, matched, boot)| PeerMatch { member, matched, boot })
            .collect()
    }

    /// Handles the result of AppendEntries by updating the sender's `nextIndex` and `matchIndex`.
    pub(super) fn on_append_entries_reply(&mut self, from: Member, reply: AppendEntriesReply) {
        match reply {
            AppendEntriesReply::Accepted { matched, durable } => {
                self.on_ack(from, matched, durable);
                // The next message may be large, and still arriving; see `on_partial_message`.
                if let Role::Leader(leader_state) = &mut self.role
                    && let Some(progress) = leader_state.peer_mut(from)
                {
                    progress.inflights.restart_timeout(self.now);
                }
            }
            AppendEntriesReply::Busy { matched, durable } => {
                self.on_ack(from, matched, durable);
                let now = self.now;
                if matched <= self.log.last_index()
                    && let Role::Leader(leader_state) = &mut self.role
                    && let Some(progress) = leader_state.peer_mut(from)
                {
                    progress.become_busy(matched, now);
                }
            }
            AppendEntriesReply::Conflict { rejected, hint } => {
                self.on_conflict(from, rejected, hint)
            }
        }
    }

    /// Decreases a follower's `nextIndex` after a conflict. The logs can only match at or below the
    /// leader's last entry whose term and index don't exceed the hint's.
    fn on_conflict(&mut self, from: Member, rejected: Index, hint: LogId) {
        let now = self.now;
        let possible_match =
            self.log.find_conflict_by_term(LogId { index: hint.index.min(rejected), ..hint });
        let base_index = self.log.base().index;
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(progress) = leader_state.peer_mut(from) else { return };
        progress.record_contact(now);
        progress.on_conflict(rejected, possible_match.map_or(base_index, |id| id.index.next()));
    }

    /// Handles a heartbeat response, which acknowledges `round` and grants a lease for
    /// `lease_grant`.
    pub(super) fn on_heartbeat_reply(
        &mut self,
        from: Member,
        round: Round,
        (matched, durable): (Index, Index),
        lease_grant: Duration,
    ) {
        let now = self.now;
        if let Role::Leader(leader_state) = &mut self.role
            && round <= leader_state.round
            && let Some(position) =
                leader_state.peers.iter().position(|progress| progress.member == from)
        {
            let progress = &mut leader_state.peers[position];
            // A peer that abstains or has an apply backlog declines leadership just before each
            // heartbeat response, which sets `JustDeclined`; see apply_backlog.rs. This
            // distinguishes the two meanings of `Round::ZERO`, which acknowledges no round:
            //
            // - After a decline, the peer is abstaining. With only a backlog, it would echo the
            //   round.
            // - Otherwise, the peer is responding to a heartbeat from an earlier term. That says
            //   nothing about its readiness, which stays unchanged.
            let is_abstaining = round == Round::ZERO
                && progress.leadership_readiness == LeadershipReadiness::JustDeclined;
            if round > Round::ZERO || is_abstaining {
                progress.abstaining_since = is_abstaining.then(|| progress.last_voting_contact());
                progress.leadership_readiness =
                    progress.leadership_readiness.after_heartbeat_reply();
            }
            progress.round = progress.round.max(round);
            if let Some((_, started_at)) = leader_state
                .round_start_times
                .iter()
                .find(|(tracked_round, _)| *tracked_round == round)
            {
                progress.round_trip = Some(now.since(*started_at));
                // Measure from the start of the round: the peer granted the lease later, but the
                // leader doesn't know when.
                let lease_expiry = *started_at + usable_lease_duration(lease_grant);
                progress.lease_granted_until = progress.lease_granted_until.max(lease_expiry);
            }
            progress.probe_if_regressed(matched);
        }
        self.on_ack(from, matched, durable);
    }

    /// Records that the sender's log matches up to `matched` and is durable up to `durable`.
    pub(super) fn on_ack(&mut self, from: Member, matched: Index, durable: Index) {
        let (now, last_index) = (self.now, self.log.last_index());
        let Role::Leader(leader_state) = &mut self.role else { return };
        let Some(progress) = leader_state.peer_mut(from) else { return };
        if durable > matched || matched > last_index {
            return self.report_dropped(from, "it claims entries that were never sent");
        }
        progress.record_contact(now);
        let transfer = progress.outgoing_snapshot();
        let has_advanced = progress.on_ack(matched, durable, now);
        progress.update_catch_up_round(last_index, now);
        if let Some(transfer) = transfer.filter(|_| progress.outgoing_snapshot().is_none()) {
            let snapshot = transfer.snapshot;
            let status = "is complete";
            self.emit_event(Event::SendingSnapshot {
                to: from,
                snapshot,
                stored_bytes: snapshot.bytes,
                status,
            });
        }
        if has_advanced {
            self.advance_commit_index();
        }
    }

    /// Advances `commitIndex` to the highest index that is durable on a quorum, provided that the
    /// entry is from the leader's own term (paper, section 5.4.2). The quorum is recomputed on
    /// every call.
    pub(super) fn advance_commit_index(&mut self) {
        let Role::Leader(leader_state) = &self.role else { return };
        let quorum_index = self.quorum_index(leader_state);
        let is_first_commit = self.commit_index < leader_state.term_start_index;
        if quorum_index > self.commit_index && quorum_index >= leader_state.term_start_index {
            self.commit_index = quorum_index;
            if is_first_commit {
                self.emit_event(Event::LeaderReady { term: self.durability.current_term() });
            }
        }
    }

    /// The highest index that is durable on a quorum.
    pub(super) fn quorum_index(&self, leader_state: &LeaderState) -> Index {
        let (local_member, durable_index) =
            (self.config.local_member, self.durability.durable_index());
        self.configurations.voters().quorum_value(Index::ZERO, |voter| {
            if voter == local_member {
                return durable_index;
            }
            leader_state.peer(voter).map_or(Index::ZERO, |progress| progress.match_index)
        })
    }

    /// The latest time such that every member of some quorum has responded at or after it.
    pub(super) fn quorum_contact_time(&self, leader_state: &LeaderState) -> Time {
        let (local_member, now) = (self.config.local_member, self.now);
        self.configurations.voters().quorum_value(Time::ZERO, |voter| {
            if voter == local_member {
                return now;
            }
            leader_state.peer(voter).map_or(Time::ZERO, Progress::last_voting_contact)
        })
    }

    /// CheckQuorum (dissertation, section 6.2): the leader steps down if no quorum has responded
    /// for an election timeout.
    pub(super) fn check_quorum(&mut self) {
        let Role::Leader(leader_state) = &self.role else { return };
        let deadline = self.quorum_contact_time(leader_state) + self.config.election_timeout;
        if deadline <= self.now {
            let term = self.durability.current_term();
            self.report_lost_quorum(self.now.since(self.quorum_contact_time(leader_state)));
            self.detect_silences();
            self.become_follower(term, None, RoleChangeReason::QuorumLost);
        } else {
            self.timers.set(Timer::CheckQuorum, deadline);
        }
    }

    fn report_lost_quorum(&mut self, since_last_contact: Duration) {
        let Role::Leader(leader_state) = &self.role else { return };
        let (now, election_timeout) = (self.now, self.config.election_timeout);
        let silent_peers =
            leader_state.peers.iter().filter(|progress| !progress.is_live(now, election_timeout));
        let configuration = self.configurations.current();
        let is_voter = |member: &Member| {
            configuration.member(*member).is_some_and(|info| info.standing.votes())
        };
        let silent_voters = silent_peers.map(|progress| progress.member).filter(is_voter).collect();
        self.emit_event(Event::QuorumLost { since_last_contact, silent_voters });
    }
}
