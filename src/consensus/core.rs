//! The `Raft` state machine: its state, the dispatch of inputs, and the order in which it produces
//! outputs.

use std::collections::{BTreeMap, VecDeque};

use raft_model::events::RoleChangeReason;
use raft_model::{
    Boot, ConfigurationEntry, EntryHeader, EntryKind, Index, IndexRange, InitialState, LogId,
    LogTime, Member, Term, Time,
};

use super::abstention::DeferredVoteRequests;
use super::appender::fits;
use super::compaction::SnapshotRetention;
use super::disk::DiskWaitReport;
use super::durability::DurabilityTracker;
use super::election::CandidateState;
use super::event::Event;
use super::follower::FollowerState;
use super::freshness::ConfirmedCommit;
use super::interface::{Config, Input, Output, RaftError, RequestToken, RoleKind};
use super::log_clock::{LeaderTimestamp, LogClock};
use super::log_view::LogView;
use super::membership::ConfigurationStack;
use super::peer_health::RepeatedSilences;
use super::quorum::VoterCount;
use super::random::TimeoutRng;
use super::read_index::FollowerReads;
use super::replication::LeaderState;
use super::snapshot_receiver::IncomingSnapshot;
use super::timers::{Timer, Timers};

/// The consensus core of one node.
///
/// - Input: call [`Raft::handle`] once for each event. It never fails and never blocks.
/// - Output: after each batch of inputs, call [`Raft::poll`] until it returns `None`, and execute
///   the outputs in order. The core defers most work until the output queue is empty, so all
///   proposals of a batch share one [`Output::Write`].
/// - Time: [`Raft::deadline`] is the latest time for the next [`Input::Tick`].
/// - Inspection: [`Raft::status`]. Simulators also use [`Raft::check_invariants`] and
///   [`Raft::check_transition`].
#[derive(Clone, Debug)]
pub struct Raft {
    pub(super) config: Config,
    /// The boot count: how many times a node has started on this data directory.
    pub(super) boot: Boot,
    /// The latest time that any input carried.
    pub(super) now: Time,
    pub(super) rng: TimeoutRng,
    pub(super) timers: Timers,
    /// The source of log time.
    pub(super) clock: LogClock,
    /// Whether the caller has been blocking all client writes for a long time.
    pub(super) are_writes_blocked: bool,
    /// Whether, according to the caller, this node has too many unapplied entries to serve clients
    /// soon.
    pub(super) has_apply_backlog: bool,
    /// `Some` while the node abstains, that is, stays out of quorums because it may have lost
    /// state.
    pub(super) abstention: Option<DeferredVoteRequests>,
    /// This node doesn't vote for a candidate whose log ends before this entry.
    pub(super) election_floor: LogId,
    /// The paper's `log[]`, without the payloads.
    pub(super) log: LogView,
    pub(super) configurations: ConfigurationStack,
    /// Holds the paper's `currentTerm` and `votedFor`, and tracks which state is durable.
    pub(super) durability: DurabilityTracker,
    /// The paper's `commitIndex`: the highest index known to be committed.
    pub(super) commit_index: Index,
    pub(super) confirmed_commit: Option<ConfirmedCommit>,
    /// The highest index that was handed to the caller to apply.
    pub(super) last_apply_issued: Index,
    /// The paper's `lastApplied`: the highest index applied to the state machine.
    pub(super) last_applied: Index,
    pub(super) snapshots: SnapshotRetention,
    pub(super) incoming_snapshot: Option<IncomingSnapshot>,
    pub(super) role: Role,
    /// On a follower, the reads of local clients that are waiting for a read index from the leader.
    pub(super) follower_reads: FollowerReads,
    pub(super) node_started_at: Time,
    /// This node grants no vote until this time, because a leader's lease may depend on it. The
    /// target of a leadership transfer is exempt.
    pub(super) lease_granted_until: Time,
    /// When a leader's message last arrived.
    pub(super) last_leader_contact: Option<Time>,
    /// When a quorum last responded to this node while it was the leader. This bounds the staleness
    /// of its state, and doesn't affect elections.
    pub(super) last_quorum_contact: Option<Time>,
    /// Whether a candidate with a less up-to-date log has requested this node's vote since the last
    /// leader contact.
    pub(super) has_seen_stale_candidate: bool,
    /// The leader that this node has followed since it last timed out or campaigned. Only tracked
    /// with PreVote.
    pub(super) last_followed_leader: Option<Member>,
    /// Why the leader's process appears to have exited, if there was such evidence since its last
    /// message.
    pub(super) leader_down_reason: Option<RoleChangeReason>,
    /// The last report that the log thread was waiting for the disk.
    pub(super) disk_wait: Option<DiskWaitReport>,
    /// The boot count and connection state of each member, and of other connected nodes.
    pub(super) connections: BTreeMap<Member, PeerConnectionState>,
    /// The id of the most recent disk read for a peer.
    pub(super) last_ticket: u64,
    pub(super) outputs: VecDeque<Output>,
    /// Whether an input has arrived since the last `flush`.
    pub(super) needs_flush: bool,
}

/// The state of the connection to a peer.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct PeerConnectionState {
    /// The highest boot count seen from the peer.
    pub(super) boot: Boot,
    pub(super) is_connected: bool,
    /// See [`Input::SnapshotWindow`].
    pub(super) snapshot_window: Option<u64>,
    pub(super) silences: RepeatedSilences,
}

/// The role of the node, with the state that only matters in that role.
#[derive(Clone, Debug)]
pub(super) enum Role {
    Follower(FollowerState),
    PreCandidate(CandidateState),
    Candidate(CandidateState),
    Leader(Box<LeaderState>),
}

impl Role {
    pub(super) const fn kind(&self) -> RoleKind {
        match self {
            Role::Follower(_) => RoleKind::Follower,
            Role::PreCandidate(_) => RoleKind::PreCandidate,
            Role::Candidate(_) => RoleKind::Candidate,
            Role::Leader(_) => RoleKind::Leader,
        }
    }
}

impl Raft {
    /// Creates a follower from the state that was recovered from disk.
    ///
    /// # Panics
    ///
    /// If `initial` is inconsistent. Recovery must have validated it.
    #[must_use]
    pub fn new(config: Config, initial: InitialState, now: Time, seed: u64) -> Raft {
        let log = LogView::new(initial.base, initial.runs, initial.last);
        let commit_index = initial.base.index.max(initial.applied);
        assert!(commit_index <= initial.last, "the applied index is beyond the end of the log");
        let incoming_snapshot = initial
            .receiving
            .map(|(snapshot, stored_bytes)| IncomingSnapshot::new(snapshot, stored_bytes));
        let last_timestamp =
            LeaderTimestamp { term: log.last_log_id().term, time: initial.last_time };
        let mut raft = Raft {
            boot: initial.boot,
            now,
            rng: TimeoutRng::new(seed),
            timers: Timers::default(),
            clock: LogClock::new(last_timestamp, now, config.election_timeout),
            are_writes_blocked: false,
            has_apply_backlog: false,
            abstention: None,
            election_floor: LogId::ORIGIN,
            configurations: ConfigurationStack::new(initial.configurations),
            durability: DurabilityTracker::new(initial.hard_state, log.last_log_id()),
            commit_index,
            confirmed_commit: None,
            last_apply_issued: commit_index,
            last_applied: commit_index,
            snapshots: SnapshotRetention::new(initial.snapshots),
            incoming_snapshot,
            role: Role::Follower(FollowerState::new(None)),
            follower_reads: FollowerReads::default(),
            node_started_at: now,
            // `pledge` is the duration of the lease that this node may have granted before it
            // restarted.
            lease_granted_until: now + initial.hard_state.pledge,
            last_leader_contact: None,
            last_quorum_contact: None,
            disk_wait: None,
            connections: BTreeMap::new(),
            has_seen_stale_candidate: false,
            last_followed_leader: None,
            leader_down_reason: None,
            last_ticket: 0,
            outputs: VecDeque::new(),
            needs_flush: false,
            log,
            config,
        };
        raft.set_initial_election_timer();
        raft.check_invariants();
        raft
    }

    /// Commits the log up to `entry`, which an earlier process of this node knew to be committed.
    /// Must precede the first input.
    ///
    /// Does nothing unless the log holds that very entry. Otherwise a crash may have undone a
    /// truncation, so that even the entries below its index may never have been committed.
    pub fn restore_commit(&mut self, entry: LogId) {
        if self.log.contains(entry) {
            self.commit_index = self.commit_index.max(entry.index);
            self.needs_flush = true;
        }
    }

    /// Processes one input. Call [`Raft::poll`] for its effects; several inputs may come first.
    pub fn handle(&mut self, now: Time, input: Input) {
        let baseline = self.invariant_baseline();
        self.now = self.now.max(now);
        self.clock.advance_to(now);
        self.needs_flush = true;
        match input {
            Input::Tick => self.tick(),
            Input::ClockUpdate => {}
            Input::Message(message) => self.step(message),
            Input::PartialMessage(peer) => self.on_partial_message(peer),
            Input::Connected { peer, boot } => self.on_connected(peer, boot),
            Input::SnapshotWindow { peer, bytes } => self.set_snapshot_window(peer, bytes),
            Input::Disconnected(peer) => self.on_disconnected(peer),
            Input::PortClosed(node) => self.on_port_closed(node),
            Input::Read { token, allow_lease } => self.on_read(token, allow_lease),
            Input::TransferDeadline { token, deadline } => {
                self.set_transfer_deadline(token, deadline)
            }
            Input::TransferLeadership { token, to, reason } => {
                self.transfer_leadership(token, to, reason)
            }
            Input::FillVacancy { token, member, address } => {
                self.fill_vacancy(token, member, address)
            }
            Input::ChangeMembership { token, expected_index, members, author } => {
                self.change_membership(token, expected_index, members, author);
            }
            Input::Campaign => self.maybe_campaign(RoleChangeReason::CampaignRequested),
            Input::Abstain(true) => self.start_abstaining(),
            Input::Abstain(false) => self.stop_abstaining(),
            Input::Persisted(seq) => self.on_persisted(seq),
            Input::HardStatePersisted(seq) => self.on_hard_state_persisted(seq),
            Input::DiskWaiting(wait_time) => self.on_disk_waiting(wait_time),
            Input::Applied(index) => self.on_applied(index),
            Input::LogRead { peer, ticket, first, entry_sizes } => {
                self.on_log_read(peer, ticket, first, &entry_sizes);
            }
            Input::SnapshotSaved(snapshot) => self.on_snapshot_saved(snapshot),
            Input::ChunkRead { peer, ticket, bytes } => self.on_chunk_read(peer, ticket, bytes),
            Input::ChunkReadFailed { peer, ticket } => self.on_chunk_read_failed(peer, ticket),
            Input::SnapshotLost(snapshot) => self.on_snapshot_lost(snapshot),
            Input::ChunkStored { snapshot, stored_bytes } => {
                self.on_chunk_stored(snapshot, stored_bytes)
            }
            Input::SnapshotLoaded { snapshot, configuration, log_time } => {
                self.on_snapshot_loaded(snapshot, configuration, log_time);
            }
            Input::SnapshotLoadFailed { snapshot, stored_bytes } => {
                self.on_snapshot_load_failed(snapshot, stored_bytes)
            }
            Input::Compacted { base } => self.on_compacted(base),
        }
        self.check_after_step(&baseline);
    }

    /// Records that the following inputs may have been sent as late as `now`, although they carry
    /// the time of their event loop iteration. Otherwise a process pause within the iteration would
    /// count against TTLs that start after the pause.
    pub fn record_arrival_time(&mut self, now: Time) {
        self.clock.advance_to(now);
    }

    /// Sets whether the caller is blocking all client writes. While it is, log time pauses as if
    /// there were no leader.
    pub const fn set_writes_blocked(&mut self, are_blocked: bool) {
        self.are_writes_blocked = are_blocked;
    }

    /// Records a log time from an entry or message of the leader of `term`.
    pub(super) fn observe_log_time(&mut self, term: Term, time: LogTime) {
        self.clock.observe(LeaderTimestamp { term, time }, self.log.last_log_id().term);
    }

    /// Returns the next output to execute, if any.
    #[inline]
    #[must_use]
    pub fn poll(&mut self) -> Option<Output> {
        if self.outputs.is_empty() && self.needs_flush {
            self.needs_flush = false;
            let baseline = self.invariant_baseline();
            self.flush();
            self.check_after_step(&baseline);
        }
        self.outputs.pop_front()
    }

    /// Like [`Raft::poll`], but only for the outputs that inputs have produced directly. Unlike a
    /// poll, this ends no batch, and decides nothing by the clock.
    #[must_use]
    pub fn pop_queued_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The latest time for the next [`Input::Tick`].
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.timers.next_deadline().into_iter().chain(self.grace_deadline()).min()
    }

    /// Produces the outputs for all inputs since the last flush. Writes come before messages,
    /// because a write seals the batch of entries that the messages carry.
    fn flush(&mut self) {
        self.advance_membership_change();
        self.update_stored_lease_grant();
        while let Some(write) = self.durability.next_write(&self.log, self.released_index()) {
            self.outputs.push_back(Output::Write(write));
        }
        self.send_deferred_messages();
        self.maybe_broadcast_heartbeat();
        self.broadcast_append_entries();
        self.advance_transfer();
        self.maybe_send_timeout_now();
        self.load_or_discard_snapshot();
        self.send_snapshot_reply();
        self.send_pending_replies();
        self.maybe_request_read_index();
        self.issue_apply();
        self.complete_confirmed_reads();
        self.evict_cached_entries();
        self.prune_snapshots_and_compact();
    }

    fn tick(&mut self) {
        if self.timers.take_expired(Timer::Election, self.now) {
            self.on_election_timeout();
        }
        // During the grace period of a fast failover (see `failover.rs`), a majority of pre-votes
        // is not enough.
        if self.grace_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.end_grace_period();
        }
        if self.timers.take_expired(Timer::Heartbeat, self.now) {
            self.on_heartbeat_timeout();
        }
        if self.timers.take_expired(Timer::CheckQuorum, self.now) {
            self.check_quorum();
        }
        if self.timers.take_expired(Timer::Transfer, self.now) {
            self.on_transfer_timeout();
        }
        if self.timers.take_expired(Timer::TransferDeadline, self.now) {
            self.abort_overdue_transfer();
        }
    }

    /// The error with which a proposal of this size would currently be rejected, if any.
    #[inline]
    #[must_use]
    pub fn proposal_error(&self, bytes: u64) -> Option<RaftError> {
        let Role::Leader(leader_state) = &self.role else {
            return Some(RaftError::NotLeader(self.leader()));
        };
        // `needs_handoff` means that this leader has too much to apply, while another voter could
        // serve.
        if leader_state.is_handing_over() || self.needs_handoff() {
            return Some(RaftError::TransferInProgress);
        }
        // A new cluster accepts proposals only once a leader's no-op is committed.
        if self.is_bootstrap_tentative() {
            return Some(RaftError::NotReady);
        }
        (!fits(self.pending_bytes(), bytes, self.config.max_unpersisted_bytes))
            .then_some(RaftError::Busy)
    }

    /// The size of the entries that aren't both locally durable and committed.
    pub(super) fn pending_bytes(&self) -> u64 {
        self.log.bytes_above(self.durability.durable_index().min(self.commit_index))
    }

    /// Appends an entry that the core creates itself, a no-op or a configuration, and notifies the
    /// caller.
    pub(super) fn append_as_leader(
        &mut self,
        token: Option<RequestToken>,
        kind: EntryKind,
        bytes: u64,
        configuration: Option<Box<ConfigurationEntry>>,
    ) -> Index {
        let term = self.durability.current_term();
        let index = self.log.push(term, bytes);
        let time = self.clock.read();
        let header = EntryHeader { kind, id: LogId::new(term, index), time };
        self.outputs.push_back(Output::Proposed { token, header, configuration });
        index
    }

    /// Hands the newly committed entries to the caller to apply.
    fn issue_apply(&mut self) {
        if self.last_apply_issued < self.commit_index {
            let range =
                IndexRange { first: self.last_apply_issued.next(), last: self.commit_index };
            self.last_apply_issued = self.commit_index;
            self.outputs.push_back(Output::Apply(range));
        }
    }

    pub(super) fn on_applied(&mut self, index: Index) {
        assert!(
            index <= self.last_apply_issued,
            "entry {index} was applied before the core issued it"
        );
        self.last_applied = self.last_applied.max(index);
        self.configurations.prune(self.last_applied);
    }

    /// Sets how many bytes of entries are kept in memory: see [`Config::max_cache_bytes`].
    pub fn set_max_cache_bytes(&mut self, max_cache_bytes: u64) {
        self.config.max_cache_bytes = max_cache_bytes;
    }

    /// Evicts entries from memory when they exceed the limit. It evicts down to 7/8 of the limit,
    /// so that eviction doesn't run for every entry. Unapplied entries may be evicted too: a state
    /// machine that is slow or is loading a snapshot reads them from disk later.
    fn evict_cached_entries(&mut self) {
        let limit = self.config.max_cache_bytes;
        if self.log.estimated_cache_bytes() > limit {
            let durable_commit_index = self.commit_index.min(self.durability.durable_index());
            let released_index = self.log.release(limit - limit / 8, durable_commit_index);
            self.outputs.extend(released_index.map(Output::ReleaseEntries));
        }
    }

    /// Becomes a follower in `term`, which must be at least the current term.
    pub(super) fn become_follower(
        &mut self,
        term: Term,
        leader: Option<Member>,
        reason: RoleChangeReason,
    ) {
        let old_leader = self.leader();
        let (old_role, old_term) = (self.role.kind(), self.durability.current_term());
        if term > old_term {
            self.durability.advance_term(term);
        }
        let role = Role::Follower(FollowerState::new(leader));
        let Role::Leader(leader_state) = std::mem::replace(&mut self.role, role) else {
            self.report_role_change(old_role, old_term, old_leader, reason, None);
            return;
        };
        self.last_quorum_contact = Some(self.quorum_contact_time(&leader_state));
        for timer in [Timer::Heartbeat, Timer::CheckQuorum, Timer::Transfer] {
            self.timers.stop(timer);
        }
        self.reset_election_timer();
        self.report_role_change(old_role, old_term, old_leader, reason, None);
        self.resolve_leader_requests(*leader_state, term > old_term);
    }

    /// After stepping down, fails the pending reads and finishes any leadership transfer.
    fn resolve_leader_requests(&mut self, leader_state: LeaderState, has_higher_term: bool) {
        for read in leader_state.pending_reads {
            self.complete_read(read.origin, Err(RaftError::LeadershipLost));
        }
        if let Some(transfer) = leader_state.transfer {
            self.report_transfer_outcome(&transfer, transfer.step_down_outcome(has_higher_term));
        }
    }

    /// Reports changes of role, term and leader.
    pub(super) fn report_role_change(
        &mut self,
        old_role: RoleKind,
        old_term: Term,
        old_leader: Option<Member>,
        reason: RoleChangeReason,
        votes: Option<VoterCount>,
    ) {
        let (role, term) = (self.role.kind(), self.durability.current_term());
        if role != old_role || term != old_term {
            self.emit_event(Event::RoleChanged { role, term, reason, votes });
        }
        let leader = self.leader();
        if leader != old_leader {
            self.emit_event(Event::LeaderChanged { leader, term });
        }
        if leader != old_leader || term != old_term {
            self.reject_follower_reads();
        }
    }

    /// The leader of the current term, if it is known.
    pub(super) const fn leader(&self) -> Option<Member> {
        match &self.role {
            Role::Follower(follower_state) => follower_state.leader,
            Role::Leader(_) => Some(self.config.local_member),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    pub(super) fn emit_event(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    pub(super) fn report_dropped(&mut self, from: Member, reason: &'static str) {
        self.emit_event(Event::MessageDropped { from, reason });
    }
}
