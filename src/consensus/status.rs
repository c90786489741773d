//! Read-only accessors for the state of the core, used for monitoring and by the rest of the node.

use std::time::Duration;

use raft_model::{
    Configuration, HardState, Index, LogId, LogTime, Member, SnapshotId, Term, TermRun, Time,
};

use super::core::{Raft, Role};
use super::interface::RoleKind;
use super::peer_health::SyncProblem;
use super::progress::Progress;

/// How many bytes of encoded entries are in memory. Entries that are durable and committed remain
/// in memory as long as [`Config::max_cache_bytes`](super::Config::max_cache_bytes) allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryUsage {
    /// All entries in memory.
    pub bytes: u64,
    /// Entries that aren't durable on this node.
    /// [`Config::max_unpersisted_bytes`](super::Config::max_unpersisted_bytes) is their limit.
    pub unpersisted_bytes: u64,
    /// Entries that this node doesn't know to be committed.
    pub uncommitted_bytes: u64,
}

/// How far a membership change has progressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MembershipChangeStage {
    /// The final configuration is in effect, but this node doesn't yet know that it is committed.
    Finalizing,
    /// The change waits until its joining members have caught up.
    Prepared,
    /// There are two sets of voters, and decisions need a majority of each.
    Joint,
}

/// The leader's view of a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    pub member: Member,
    /// The paper's `matchIndex`: the highest index up to which the peer's log matches the leader's
    /// and is durable.
    pub match_index: Index,
    /// The paper's `nextIndex`: the index of the next entry to send to the peer.
    pub next_index: Index,
    /// Bytes in flight, of entries or of a snapshot.
    pub inflight_bytes: u64,
    /// The snapshot being sent to the peer, and the number of bytes that the peer has stored.
    pub snapshot: Option<(SnapshotId, u64)>,
    /// The time since the peer's last response. `None` if it hasn't responded since this node
    /// became leader.
    pub since_last_contact: Option<Duration>,
    /// The last round trip time of a heartbeat.
    pub round_trip: Option<Duration>,
    /// The number of entries by which the peer lags behind the leader.
    pub lag_entries: u64,
    /// Whether the peer has caught up enough to become a voter.
    pub is_caught_up: bool,
    /// Why the peer wouldn't count towards a commit now, or `None` if it would.
    pub sync_problem: Option<SyncProblem>,
    /// The duration of the peer's current catch-up round so far (dissertation, section 4.2.1).
    pub catch_up_time: Duration,
}

/// The state of a core, for monitoring.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    pub role: RoleKind,
    pub term: Term,
    /// The candidate that this node voted for in the current term.
    pub voted_for: Option<Member>,
    pub leader: Option<Member>,
    /// Whether this node is a voter in the current configuration.
    pub is_voter: bool,
    /// The id of the entry before the first one of the log.
    pub log_base: LogId,
    pub last_log_id: LogId,
    /// The last index that is durable on this node.
    pub durable_index: Index,
    /// The last index that this node knows to be committed.
    pub commit_index: Index,
    /// The last index that the state machine has applied.
    pub last_applied: Index,
    /// The retained intact snapshots, newest first.
    pub snapshots: Vec<SnapshotId>,
    /// The snapshot that is being received, and how many bytes of it are stored.
    pub incoming_snapshot: Option<(SnapshotId, u64)>,
    pub log_time: LogTime,
    /// The current configuration and its log index.
    pub configuration: (Index, Configuration),
    /// The stage of the membership change in progress, if any.
    pub membership_change: Option<MembershipChangeStage>,
    /// Whether the leader has committed an entry of its own term, so that it can serve reads.
    /// Always `false` on other nodes.
    pub has_committed_in_term: bool,
    /// The member to which leadership is being transferred. Only on a leader.
    pub transfer_target: Option<Member>,
    /// The state of each other member. Only on a leader.
    pub peers: Vec<PeerStatus>,
}

impl Raft {
    /// Whether there is a leader and an entry of its term is committed locally, so that this node
    /// has everything committed in earlier terms. A follower's committed entries must also have
    /// matched the leader's: they may date from before a restart, and the logs may have forked.
    #[must_use]
    pub fn has_committed_in_term(&self) -> bool {
        let is_unmatched = matches!(&self.role,
            Role::Follower(follower_state) if follower_state.match_index < self.commit_index);
        self.leader().is_some()
            && !is_unmatched
            && self.log.term(self.commit_index) == Some(self.durability.current_term())
    }

    /// The current term if this node is the leader, otherwise `None`. When the result changes, the
    /// outcome of earlier uncommitted proposals is unknown.
    #[must_use]
    pub const fn leadership_term(&self) -> Option<Term> {
        match self.role {
            Role::Leader(_) => Some(self.durability.current_term()),
            _ => None,
        }
    }

    /// The current term, vote and lease grant. They may not be durable yet.
    #[must_use]
    pub const fn hard_state(&self) -> HardState {
        self.durability.hard_state()
    }

    /// The current term, and its leader if that is known.
    #[must_use]
    pub const fn term_and_leader(&self) -> (Term, Option<Member>) {
        (self.durability.current_term(), self.leader())
    }

    /// The current configuration and its log index.
    #[must_use]
    pub fn configuration(&self) -> (Index, &Configuration) {
        (self.configurations.current_index(), self.configurations.current())
    }

    /// The latest configuration known to be committed, and its log index. Right after startup it
    /// may be out of date. Use it to determine which members were removed, since an uncommitted
    /// configuration may still be truncated.
    #[must_use]
    pub fn committed_configuration(&self) -> (Index, &Configuration) {
        self.configurations.committed(self.commit_index)
    }

    /// The configuration as of the entry at `index`, with its own log index. A snapshot taken after
    /// that entry contains this configuration, whatever was appended since. Must be called before
    /// [`Input::Applied`](super::Input::Applied) reports a later entry. `None` if the configuration
    /// was dropped.
    #[must_use]
    pub fn configuration_as_of(&self, index: Index) -> Option<(Index, &Configuration)> {
        self.configurations.as_of(index)
    }

    /// The time since this node last had contact with a leader, or with a quorum while it was the
    /// leader. Entries committed since then may be missing locally. Zero on the leader, and `None`
    /// if there has been no such contact since startup.
    #[must_use]
    pub fn since_leader_contact(&self) -> Option<Duration> {
        match self.role {
            Role::Leader(_) => Some(Duration::ZERO),
            _ => self.leader_contact_time().map(|last_contact| self.now.since(last_contact)),
        }
    }

    /// On a non-leader, the time of the last contact with a leader, or with a quorum while this
    /// node was the leader.
    #[must_use]
    pub fn leader_contact_time(&self) -> Option<Time> {
        self.last_leader_contact.max(self.last_quorum_contact)
    }

    /// The id of the entry before the first one of the log.
    #[must_use]
    pub const fn log_base(&self) -> LogId {
        self.log.base()
    }

    /// The id of the last entry in the log.
    #[must_use]
    pub fn last_log_id(&self) -> LogId {
        self.log.last_log_id()
    }

    /// The terms of the log's entries, in order.
    pub fn term_runs(&self) -> impl DoubleEndedIterator<Item = TermRun> {
        self.log.runs().iter().copied()
    }

    /// The id of the entry at `index`, if the log holds it or `index` is its base.
    #[must_use]
    pub fn log_id_at(&self, index: Index) -> Option<LogId> {
        self.log.log_id_at(index)
    }

    /// The index up to which the current log is durable.
    #[must_use]
    pub const fn durable_index(&self) -> Index {
        self.durability.durable_index()
    }

    /// The paper's `commitIndex`: the highest index that this node knows to be committed.
    #[must_use]
    pub const fn commit_index(&self) -> Index {
        self.commit_index
    }

    /// The term and the last entry on disk as of the last completed write. That entry may since
    /// have been overwritten in memory.
    #[must_use]
    pub const fn on_disk_position(&self) -> (Term, LogId) {
        self.durability.on_disk_position()
    }

    /// Whether the current term, vote and log are all durable.
    #[must_use]
    pub fn is_all_durable(&self) -> bool {
        self.durability.is_vote_durable()
            && self.durability.durable_index() == self.log.last_index()
    }

    /// Whether this node could still join another cluster: its log holds nothing but the bootstrap
    /// entry and the no-ops of leaders, and none of these no-ops is known to be committed. Until
    /// one is, a leader accepts no other entry.
    #[must_use]
    pub fn is_bootstrap_tentative(&self) -> bool {
        // The bootstrap entry is only ever committed together with a no-op, even if this node
        // doesn't have that no-op.
        self.commit_index == Index::ZERO && self.log.has_only_bootstrap_and_noops()
    }

    /// The size of the entries in memory, broken down by state.
    #[must_use]
    pub fn memory_usage(&self) -> MemoryUsage {
        MemoryUsage {
            bytes: self.log.bytes_in_memory(),
            unpersisted_bytes: self.log.bytes_above(self.durability.durable_index()),
            uncommitted_bytes: self.log.bytes_above(self.commit_index),
        }
    }

    /// The first entry that can be sent without a read from disk.
    #[doc(hidden)]
    #[must_use]
    pub fn first_in_memory(&self) -> Index {
        self.log.first_in_memory()
    }

    /// The estimated memory use of the cached entries: their encoded size plus a per-entry
    /// overhead.
    #[must_use]
    pub fn estimated_cache_bytes(&self) -> u64 {
        self.log.estimated_cache_bytes()
    }

    /// The current log time. On the leader, this is the time that a new entry would carry. On other
    /// nodes it is the latest time announced by the latest leader, a lower bound on that leader's
    /// clock.
    #[must_use]
    pub fn log_time(&self) -> LogTime {
        match self.role {
            Role::Leader(_) => self.clock.read(),
            _ => self.clock.announced(),
        }
    }

    /// A term, and a log time that the leader of that term has reached. A node that restarts with a
    /// last entry of this term may continue from this time.
    #[must_use]
    pub fn resumable_log_time(&self) -> (Term, LogTime) {
        let anchor = self.clock.anchor();
        match self.role {
            Role::Leader(_) => (anchor.term, self.clock.read()),
            _ => (anchor.term, anchor.time),
        }
    }

    /// A copy of the whole state, for display.
    #[must_use]
    pub fn status(&self) -> Status {
        let leader_state = match &self.role {
            Role::Leader(leader_state) => Some(leader_state),
            _ => None,
        };
        Status {
            role: self.role.kind(),
            term: self.durability.current_term(),
            voted_for: self.durability.voted_for(),
            leader: self.leader(),
            is_voter: self.is_voter(),
            log_base: self.log.base(),
            last_log_id: self.log.last_log_id(),
            durable_index: self.durability.durable_index(),
            commit_index: self.commit_index,
            last_applied: self.last_applied,
            snapshots: self.snapshots.retained().to_vec(),
            incoming_snapshot: self.incoming_snapshot.map(|incoming| incoming.progress()),
            log_time: self.log_time(),
            configuration: (
                self.configurations.current_index(),
                self.configurations.current().clone(),
            ),
            membership_change: self.membership_change_stage(),
            has_committed_in_term: leader_state
                .is_some_and(|leader_state| self.commit_index >= leader_state.term_start_index),
            transfer_target: leader_state
                .and_then(|leader_state| leader_state.transfer.as_ref())
                .map(|transfer| transfer.target),
            peers: leader_state.map_or_else(Vec::new, |leader_state| {
                leader_state.peers.iter().map(|progress| self.peer_status(progress)).collect()
            }),
        }
    }

    fn membership_change_stage(&self) -> Option<MembershipChangeStage> {
        let current = self.configurations.current();
        if current.is_joint() {
            Some(MembershipChangeStage::Joint)
        } else if current.is_prepared() {
            Some(MembershipChangeStage::Prepared)
        } else {
            (self.commit_index < self.configurations.current_index())
                .then_some(MembershipChangeStage::Finalizing)
        }
    }

    fn peer_status(&self, progress: &Progress) -> PeerStatus {
        let transfer = progress.outgoing_snapshot();
        let inflight_chunk_bytes =
            transfer.map_or(0, |transfer| transfer.sent_bytes - transfer.acked_bytes);
        PeerStatus {
            member: progress.member,
            match_index: progress.match_index,
            next_index: progress.next_index,
            inflight_bytes: progress.inflights.bytes() + inflight_chunk_bytes,
            snapshot: transfer.map(|transfer| (transfer.snapshot, transfer.acked_bytes)),
            since_last_contact: progress
                .has_responded_in_term
                .then(|| self.now.since(progress.last_contact)),
            round_trip: progress.round_trip,
            lag_entries: self.log.last_index().0 - progress.match_index.0,
            is_caught_up: progress.has_caught_up(self.now, self.config.election_timeout),
            sync_problem: self.sync_problem(progress),
            catch_up_time: progress.catch_up_time(self.now),
        }
    }
}
