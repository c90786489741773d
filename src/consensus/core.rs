//! The state of the consensus core, its inputs and outputs, and the order in which it works.

use std::collections::BTreeMap;

use raft_model::{
    Boot, Configuration, EntryHeader, EntryKind, Index, LogId, LogTime, Member, Restored, Span,
    Term, Time,
};

use super::abstention::HeldRequests;
use super::disk::DiskReport;
use super::election::Votes;
use super::event::Event;
use super::follower::Following;
use super::gates::Gates;
use super::io::{Config, Input, Output, Refusal, RoleKind, Token};
use super::membership::Configurations;
use super::outputs::Outputs;
use super::random::Random;
use super::reads::FollowerReads;
use super::replication::Leading;
use super::snapshot_receiver::SnapshotReceiving;
use super::snapshots::SnapshotRetention;
use super::stamp::{LogClock, Stamp};
use super::timers::{Timer, Timers};
use super::view::LogView;

/// The consensus core of one node.
///
/// - Input: [`Raft::handle`], once for each event. It never fails and never blocks.
/// - Output: call [`Raft::poll`] until it returns `None`, after each batch of inputs, and carry out
///   the outputs in order. The core works out what a batch requires only when the queue of outputs
///   is empty, so all proposals of a batch share one [`Output::Write`].
/// - Time: [`Raft::deadline`] is the latest time for the next [`Input::Tick`].
/// - Inspection: [`Raft::status`]. Simulators also use [`Raft::check`] and [`Raft::check_delta`].
#[derive(Clone, Debug)]
pub struct Raft {
    pub(super) config: Config,
    /// How many times this data directory was started.
    pub(super) boot: Boot,
    /// The latest time that any input carried.
    pub(super) now: Time,
    pub(super) random: Random,
    pub(super) timers: Timers,
    pub(super) clock: LogClock,
    /// Whether the caller keeps all writes waiting, and has done so for long.
    pub(super) are_writes_blocked: bool,
    /// Whether this node has too much left to apply to serve clients soon, as the caller says.
    pub(super) has_backlog: bool,
    /// Present while the node stays out of quorums.
    pub(super) abstention: Option<HeldRequests>,
    /// A log that ends before this entry gets no vote.
    pub(super) election_floor: LogId,
    pub(super) log: LogView,
    pub(super) configurations: Configurations,
    pub(super) gates: Gates,
    pub(super) commit: Index,
    /// The last index that was given out to be applied.
    pub(super) apply_issued: Index,
    pub(super) applied: Index,
    pub(super) snapshots: SnapshotRetention,
    /// The snapshot that this node is receiving.
    pub(super) receiving: Option<SnapshotReceiving>,
    pub(super) role: Role,
    /// Reads of clients of this node, while it is a follower. They wait for the leader's answer.
    pub(super) follower_reads: FollowerReads,
    pub(super) started: Time,
    /// Until then this node gives no vote, because a leader's lease may rely on that. Candidates
    /// that the leader itself asked to take over are exempt.
    pub(super) granted_until: Time,
    /// When a leader's message last arrived.
    pub(super) leader_heard: Option<Time>,
    /// When a quorum last answered this node while it led. Says how old its state may be, and has no
    /// part in elections.
    pub(super) led_until: Option<Time>,
    /// Whether a candidate with an older log has asked for this node's vote since a leader was heard.
    pub(super) has_newer_log: bool,
    /// The leader that this node has heard since it last timed out or stood. Only kept with PreVote.
    pub(super) followed: Option<Member>,
    /// The sign that the process of the last leader has ended, if there was one since it was heard.
    pub(super) leader_gone: Option<&'static str>,
    /// The last report that the log thread was waiting for the disk.
    pub(super) disk: Option<DiskReport>,
    /// The boot number and connection of each member, and of other connected nodes.
    pub(super) contacts: BTreeMap<Member, PeerContact>,
    /// The ticket of the last read for a peer.
    pub(super) last_ticket: u64,
    pub(super) outputs: Outputs,
    /// Whether an input has arrived since the queue of outputs was last empty.
    pub(super) unsettled: bool,
}

/// What this node knows of the connection to another one.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct PeerContact {
    /// The highest boot number under which that node was heard.
    pub(super) boot: Boot,
    /// Whether there is a connection to it now.
    pub(super) is_connected: bool,
}

/// The role of the node, with the state that only matters in that role.
#[derive(Clone, Debug)]
pub(super) enum Role {
    Follower(Following),
    PreCandidate(Votes),
    Candidate(Votes),
    Leader(Box<Leading>),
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
    /// A node as it starts, with what its disk held.
    ///
    /// # Panics
    ///
    /// If `restored` contradicts itself. Recovery must have checked it.
    #[must_use]
    pub fn new(config: Config, restored: Restored, now: Time, seed: u64) -> Raft {
        let log = LogView::new(restored.base, restored.runs, restored.last);
        let commit = restored.base.index.max(restored.applied);
        assert!(commit <= restored.last, "more was applied than the log holds");
        let receiving =
            restored.receiving.map(|(snapshot, has)| SnapshotReceiving::left(snapshot, has));
        let last_stamp = Stamp { term: log.last().term, time: restored.last_time };
        let mut raft = Raft {
            boot: restored.boot,
            now,
            random: Random::new(seed),
            timers: Timers::default(),
            clock: LogClock::new(last_stamp, now, config.election_timeout),
            are_writes_blocked: false,
            has_backlog: false,
            abstention: None,
            election_floor: LogId::ORIGIN,
            configurations: Configurations::new(restored.configurations),
            gates: Gates::new(restored.hard_state, log.last()),
            commit,
            apply_issued: commit,
            applied: commit,
            snapshots: SnapshotRetention::new(restored.snapshots),
            receiving,
            role: Role::Follower(Following::new(None)),
            follower_reads: FollowerReads::default(),
            started: now,
            granted_until: now + restored.hard_state.pledge,
            leader_heard: None,
            led_until: None,
            disk: None,
            contacts: BTreeMap::new(),
            has_newer_log: false,
            followed: None,
            leader_gone: None,
            last_ticket: 0,
            outputs: Outputs::default(),
            unsettled: false,
            log,
            config,
        };
        raft.set_first_election_timer();
        raft.check();
        raft
    }

    /// Processes one input. Call [`Raft::poll`] for its effects; several inputs may come first.
    pub fn handle(&mut self, now: Time, input: Input) {
        let before = self.marks();
        self.now = self.now.max(now);
        self.clock.advance_to(now);
        self.unsettled = true;
        match input {
            Input::Tick => self.tick(),
            Input::Clock => {}
            Input::Message(message) => self.step(message),
            Input::Connected { peer, boot } => self.connected(peer, boot),
            Input::Disconnected(peer) => self.disconnected(peer),
            Input::PortClosed(node) => self.port_closed(node),
            Input::Propose { token, kind, bytes } => self.propose(token, kind, bytes),
            Input::Read { token, by_lease } => self.read(token, by_lease),
            Input::Transfer { token, to, reason } => self.transfer_leadership(token, to, reason),
            Input::FillVacancy { token, member, address } => {
                self.fill_vacancy(token, member, address)
            }
            Input::ChangeMembers { token, expected, members } => {
                self.change_members(token, expected, members);
            }
            Input::Campaign => self.stand_if_allowed("asked to campaign"),
            Input::Abstain(true) => self.begin_abstention(),
            Input::Abstain(false) => self.end_abstention(),
            Input::Persisted(seq) => self.persisted(seq),
            Input::VotePersisted(seq) => self.vote_persisted(seq),
            Input::DiskWaiting(age) => self.disk_waiting(age),
            Input::Applied(index) => self.applied_to(index),
            Input::LogRead { peer, ticket, first, bytes } => {
                self.log_read(peer, ticket, first, &bytes);
            }
            Input::SnapshotSaved(snapshot) => self.snapshot_saved(snapshot),
            Input::ChunkRead { peer, ticket, bytes } => self.chunk_read(peer, ticket, bytes),
            Input::ChunkLost { peer, ticket } => self.chunk_lost(peer, ticket),
            Input::ChunkStored { snapshot, has } => self.chunk_stored(snapshot, has),
            Input::SnapshotReceived { snapshot, configuration, log_time } => {
                self.snapshot_received(snapshot, configuration, log_time);
            }
            Input::SnapshotRefused { snapshot, has } => self.snapshot_refused(snapshot, has),
            Input::Compacted { base } => self.compacted(base),
        }
        self.verify(&before);
    }

    /// The following inputs may have been sent as late as `now`, although they come with the time of
    /// their turn. A pause within a turn would otherwise count toward lifetimes that begin after it.
    pub fn note_arrival(&mut self, now: Time) {
        self.clock.advance_to(now);
    }

    /// While the caller keeps all writes waiting, log time stands still as if there were no leader.
    pub const fn note_writes_blocked(&mut self, are_blocked: bool) {
        self.are_writes_blocked = are_blocked;
    }

    /// The leader of `term` has reached this log time, as an entry or a message of it shows.
    pub(super) fn observe_log_time(&mut self, term: Term, time: LogTime) {
        self.clock.observe(Stamp { term, time }, self.log.last().term);
    }

    /// The next output to carry out, or `None` if there is none.
    #[inline]
    #[must_use]
    pub fn poll(&mut self) -> Option<Output> {
        if self.outputs.is_empty() && self.unsettled {
            self.unsettled = false;
            let before = self.marks();
            self.settle();
            self.verify(&before);
        }
        self.outputs.pop_front()
    }

    /// The latest time for the next [`Input::Tick`].
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.timers.next().into_iter().chain(self.grace_deadline()).min()
    }

    /// Works out what the inputs since the last call require. Writes come before messages, because
    /// a write seals the entries that the messages carry.
    fn settle(&mut self) {
        self.continue_change();
        self.settle_lease_grant();
        while let Some(write) = self.gates.next_write(&self.log) {
            self.outputs.push_back(Output::Write(write));
        }
        self.open_gates();
        self.start_round();
        self.replicate();
        self.replace_declining_successor();
        self.send_timeout_now();
        self.load_received();
        self.answer_about_snapshot();
        self.answer_leader();
        self.ask_leader();
        self.issue_apply();
        self.answer_reads();
        self.release_memory();
        self.settle_snapshots();
    }

    fn tick(&mut self) {
        if self.timers.take(Timer::Election, self.now) {
            self.election_timeout();
        }
        if self.grace_deadline().is_some_and(|at| at <= self.now) {
            self.end_grace();
        }
        if self.timers.take(Timer::Heartbeat, self.now) {
            self.heartbeat_due();
        }
        if self.timers.take(Timer::Quorum, self.now) {
            self.check_quorum();
        }
        if self.timers.take(Timer::Transfer, self.now) {
            self.transfer_timeout();
        }
    }

    /// Appends a client's entry, or refuses it.
    fn propose(&mut self, token: Token, kind: EntryKind, bytes: u64) {
        let owned =
            matches!(kind, EntryKind::NOOP | EntryKind::BOOTSTRAP | EntryKind::CONFIGURATION);
        assert!(!owned, "entries of kind {kind:?} aren't proposed");
        match self.proposal_refusal(bytes) {
            Some(reason) => self.outputs.push_back(Output::Refused { token, reason }),
            None => {
                self.append_own(Some(token), kind, bytes, None);
            }
        }
    }

    /// Why an entry of this size would be refused now.
    #[inline]
    #[must_use]
    pub fn proposal_refusal(&self, bytes: u64) -> Option<Refusal> {
        let Role::Leader(leading) = &self.role else {
            return Some(Refusal::NotLeader(self.leader()));
        };
        if leading.transfer.is_some() || self.awaits_relief() {
            return Some(Refusal::Transferring);
        }
        if self.is_undecided() {
            return Some(Refusal::NotYet);
        }
        // Entries count until they are both durable here and committed.
        let settled = self.gates.durable_index().min(self.commit);
        let waiting = self.log.bytes_above(settled);
        (waiting > 0 && waiting + bytes > self.config.max_unpersisted_bytes)
            .then_some(Refusal::Busy)
    }

    /// Appends an entry as the leader and tells the caller about it.
    pub(super) fn append_own(
        &mut self,
        token: Option<Token>,
        kind: EntryKind,
        bytes: u64,
        configuration: Option<Box<Configuration>>,
    ) -> Index {
        let term = self.gates.term();
        let index = self.log.push(term, bytes);
        let time = self.clock.read();
        let header = EntryHeader { kind, id: LogId::new(term, index), time };
        match (token, configuration) {
            (Some(token), None) => self.outputs.push_proposed(token, header),
            (token, configuration) => {
                self.outputs.push_back(Output::Proposed { token, header, configuration });
            }
        }
        index
    }

    fn issue_apply(&mut self) {
        if self.apply_issued < self.commit {
            let span = Span { first: self.apply_issued.next(), last: self.commit };
            self.apply_issued = self.commit;
            self.outputs.push_back(Output::Apply(span));
        }
    }

    pub(super) fn applied_to(&mut self, index: Index) {
        assert!(index <= self.apply_issued, "{index} was applied without being asked for");
        self.applied = self.applied.max(index);
        self.configurations.prune(self.applied);
    }

    /// Sets how many bytes of entries are kept in memory: see [`Config::recent_bytes`].
    pub fn set_recent_bytes(&mut self, recent_bytes: u64) {
        self.config.recent_bytes = recent_bytes;
    }

    /// When the entries in memory exceed the bound, releases an eighth of the bound more than
    /// necessary, so this doesn't happen with every entry. Entries that aren't applied yet may be
    /// released too: a state machine that is slow or is loading a snapshot reads them from disk
    /// later.
    fn release_memory(&mut self) {
        let bound = self.config.recent_bytes;
        if self.log.taken_memory() > bound {
            let settled = self.commit.min(self.gates.durable_index());
            let released = self.log.release(bound - bound / 8, settled);
            self.outputs.extend(released.map(Output::Release));
        }
    }

    /// Becomes a follower in `term`, which is either the present term or a later one.
    pub(super) fn become_follower(
        &mut self,
        term: Term,
        leader: Option<Member>,
        reason: &'static str,
    ) {
        let leader_before = self.leader();
        let (kind_before, term_before) = (self.role.kind(), self.gates.term());
        if term > term_before {
            self.gates.enter(term);
        }
        let role = Role::Follower(Following::new(leader));
        let Role::Leader(leading) = std::mem::replace(&mut self.role, role) else {
            self.report_role(kind_before, term_before, leader_before, reason);
            return;
        };
        self.led_until = Some(self.quorum_heard(&leading));
        for timer in [Timer::Heartbeat, Timer::Quorum, Timer::Transfer] {
            self.timers.stop(timer);
        }
        self.set_election_timer();
        self.report_role(kind_before, term_before, leader_before, reason);
        self.close_leadership(*leading, term > term_before);
    }

    /// Answers the requests that only a leader can complete.
    fn close_leadership(&mut self, leading: Leading, succeeded: bool) {
        for read in leading.reads {
            self.answer_reader(read.reader, Err(Refusal::LeadershipLost));
        }
        if let Some(transfer) = leading.transfer {
            self.end_transfer(&transfer, succeeded);
        }
    }

    /// Reports changes of role, term and leader.
    pub(super) fn report_role(
        &mut self,
        kind_before: RoleKind,
        term_before: Term,
        leader_before: Option<Member>,
        reason: &'static str,
    ) {
        let (role, term) = (self.role.kind(), self.gates.term());
        if role != kind_before || term != term_before {
            self.event(Event::Role { role, term, reason });
        }
        let leader = self.leader();
        if leader != leader_before {
            self.event(Event::Leader { leader, term });
        }
        if leader != leader_before || term != term_before {
            self.refuse_follower_reads();
        }
    }

    /// The leader of the current term, if it is known.
    pub(super) const fn leader(&self) -> Option<Member> {
        match &self.role {
            Role::Follower(following) => following.leader,
            Role::Leader(_) => Some(self.config.me),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    pub(super) fn event(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    pub(super) fn dropped(&mut self, from: Member, reason: &'static str) {
        self.event(Event::Dropped { from, reason });
    }
}
