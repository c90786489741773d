//! The state of the core, for operators and for the rest of the node.

use std::time::Duration;

use raft_model::{
    Configuration, HardState, Index, LogId, LogTime, Member, SnapshotId, Term, TermRun, Time,
};

use super::core::{Raft, Role};
use super::io::RoleKind;
use super::progress::Progress;

/// How many bytes of encoded entries are in memory. Entries that are durable and committed remain
/// in memory as long as [`Config::recent_bytes`](super::Config::recent_bytes) allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Memory {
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
pub enum ChangeStage {
    /// The last configuration of the change is in force, but this node doesn't know it to be
    /// committed.
    Ending,
    /// The change waits until its joining members have caught up.
    Prepared,
    /// There are two sets of voters, and decisions need a majority of each.
    Joint,
}

/// What a leader knows of another member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    pub member: Member,
    /// The last index up to which its log equals the leader's and is durable.
    pub matched: Index,
    pub next: Index,
    /// Bytes in flight, of entries or of a snapshot.
    pub inflight_bytes: u64,
    /// The snapshot that is being sent to it, and how many bytes of it the member has.
    pub snapshot: Option<(SnapshotId, u64)>,
    /// How long ago it was last heard. `None` if it wasn't heard since leadership began.
    pub heard_ago: Option<Duration>,
    /// The last round trip time of a heartbeat.
    pub round_trip: Option<Duration>,
    /// How many entries its log is behind the leader's.
    pub behind: u64,
    /// Whether it has caught up well enough to become a voter.
    pub caught_up: bool,
}

/// The state of a core, for monitoring.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    pub role: RoleKind,
    pub term: Term,
    /// The candidate that got this node's vote in the term.
    pub vote: Option<Member>,
    pub leader: Option<Member>,
    /// Whether this node votes in the configuration in force.
    pub voter: bool,
    /// The id of the entry before the first one of the log.
    pub base: LogId,
    pub last: LogId,
    /// The last index that is durable on this node.
    pub durable: Index,
    /// The last index that this node knows to be committed.
    pub commit: Index,
    /// The last index that the state machine has applied.
    pub applied: Index,
    /// The undamaged snapshots that are kept, the newest first.
    pub snapshots: Vec<SnapshotId>,
    /// The snapshot that is being received, and how many bytes of it are stored.
    pub receiving: Option<(SnapshotId, u64)>,
    pub log_time: LogTime,
    pub configuration: (Index, Configuration),
    /// The stage of the current change of members, if there is one.
    pub change: Option<ChangeStage>,
    /// Whether the leader has committed an entry of its own term, so that it can answer reads.
    /// Always `false` on other nodes.
    pub committed_in_term: bool,
    /// The member to which leadership is being transferred. Only on a leader.
    pub transferring: Option<Member>,
    /// The state of each other member. Only on a leader.
    pub peers: Vec<PeerStatus>,
}

impl Raft {
    /// Whether there is a leader, and this node has all that was committed before its term.
    #[must_use]
    pub fn has_committed_in_term(&self) -> bool {
        self.leader().is_some() && self.log.term(self.commit) == Some(self.gates.term())
    }

    /// The term that this node leads, if it is the leader. When the result changes, the outcome of
    /// earlier proposals that aren't committed yet is unknown.
    #[must_use]
    pub const fn leads(&self) -> Option<Term> {
        match self.role {
            Role::Leader(_) => Some(self.gates.term()),
            _ => None,
        }
    }

    /// Term, vote and lease grant as they are now. They may not be durable yet.
    #[must_use]
    pub const fn hard_state(&self) -> HardState {
        self.gates.hard_state()
    }

    /// The current term, and its leader if that is known.
    #[must_use]
    pub const fn term_and_leader(&self) -> (Term, Option<Member>) {
        (self.gates.term(), self.leader())
    }

    /// The configuration in force, and the index of its entry.
    #[must_use]
    pub fn configuration(&self) -> (Index, &Configuration) {
        (self.configurations.index(), self.configurations.current())
    }

    /// The latest configuration that is known to be committed, and its log index. Right after a
    /// start it can be an earlier one. Use this one to learn which members were removed, since an
    /// uncommitted configuration may still be cut off.
    #[must_use]
    pub fn committed_configuration(&self) -> (Index, &Configuration) {
        self.configurations.settled(self.commit)
    }

    /// The configuration as of the entry at `index`, with its own log index. A snapshot taken after
    /// that entry contains this configuration, whatever was appended since. Must be called before
    /// [`Input::Applied`](super::Input::Applied) reports a later entry. `None` if the configuration
    /// was dropped.
    #[must_use]
    pub fn configuration_as_of(&self, index: Index) -> Option<(Index, &Configuration)> {
        self.configurations.as_of(index)
    }

    /// How long ago this node heard a leader, or led with a quorum that answered it: what was committed
    /// since may be missing here. Zero on the leader itself, `None` if neither has happened since the
    /// start.
    #[must_use]
    pub fn leader_heard_ago(&self) -> Option<Duration> {
        match self.role {
            Role::Leader(_) => Some(Duration::ZERO),
            _ => self.leader_heard_at().map(|heard| self.now.since(heard)),
        }
    }

    /// When a node that doesn't lead last heard a leader, or led with a quorum that answered it.
    #[must_use]
    pub fn leader_heard_at(&self) -> Option<Time> {
        self.leader_heard.max(self.led_until)
    }

    /// The id of the entry before the first one of the log.
    #[must_use]
    pub const fn base(&self) -> LogId {
        self.log.base()
    }

    /// The id of the last entry in the log.
    #[must_use]
    pub fn last(&self) -> LogId {
        self.log.last()
    }

    /// The terms of the log's entries, in order.
    pub fn runs(&self) -> impl DoubleEndedIterator<Item = TermRun> {
        self.log.runs().iter().copied()
    }

    /// The id of the entry at `index`, if the log holds it or `index` is its base.
    #[must_use]
    pub fn id(&self, index: Index) -> Option<LogId> {
        self.log.id(index)
    }

    /// The last index up to which the log, as it is now, is durable.
    #[must_use]
    pub const fn durable(&self) -> Index {
        self.gates.durable_index()
    }

    /// The last index that this node knows to be committed.
    #[must_use]
    pub const fn commit(&self) -> Index {
        self.commit
    }

    /// The term and the last entry that are durable, as the last completed write left them on disk.
    /// That entry may have been replaced in memory since.
    #[must_use]
    pub const fn written(&self) -> (Term, LogId) {
        self.gates.written()
    }

    /// Whether the present term, vote and log are durable.
    #[must_use]
    pub fn is_all_durable(&self) -> bool {
        self.gates.vote_is_durable() && self.gates.durable_index() == self.log.last_index()
    }

    /// Whether this node could still join another cluster: its log holds nothing but the bootstrap
    /// entry and the no-ops of leaders, and none of these no-ops is known to be committed. Until
    /// one is, a leader accepts no other entry.
    #[must_use]
    pub fn is_undecided(&self) -> bool {
        // The bootstrap entry is only ever committed with a no-op, even if this node lacks that one.
        self.commit == Index::ZERO && self.log.holds_only_elections()
    }

    /// How many bytes of entries are in memory, and why.
    #[must_use]
    pub fn memory(&self) -> Memory {
        Memory {
            bytes: self.log.bytes_in_memory(),
            unpersisted_bytes: self.log.bytes_above(self.gates.durable_index()),
            uncommitted_bytes: self.log.bytes_above(self.commit),
        }
    }

    /// The first entry that can be sent without a read from disk.
    #[doc(hidden)]
    #[must_use]
    pub fn first_in_memory(&self) -> Index {
        self.log.memory_first()
    }

    /// What the entries in memory take, roughly: their bytes and some overhead for each.
    #[must_use]
    pub fn taken_memory(&self) -> u64 {
        self.log.taken_memory()
    }

    /// The present log time. On a leader, this is the time that a new entry would carry. Elsewhere
    /// it is the latest time that the latest leader has announced, whose own log time isn't earlier.
    #[must_use]
    pub fn log_time(&self) -> LogTime {
        match self.role {
            Role::Leader(_) => self.clock.read(),
            _ => self.clock.announced(),
        }
    }

    /// A copy of the whole state, for display.
    #[must_use]
    pub fn status(&self) -> Status {
        let leading = match &self.role {
            Role::Leader(leading) => Some(leading),
            _ => None,
        };
        Status {
            role: self.role.kind(),
            term: self.gates.term(),
            vote: self.gates.vote(),
            leader: self.leader(),
            voter: self.is_voter(),
            base: self.log.base(),
            last: self.log.last(),
            durable: self.gates.durable_index(),
            commit: self.commit,
            applied: self.applied,
            snapshots: self.snapshots.kept().to_vec(),
            receiving: self.receiving.map(|receiving| receiving.progress()),
            log_time: self.log_time(),
            configuration: (self.configurations.index(), self.configurations.current().clone()),
            change: self.change_stage(),
            committed_in_term: leading.is_some_and(|leading| self.commit >= leading.term_start),
            transferring: leading
                .and_then(|leading| leading.transfer.as_ref())
                .map(|transfer| transfer.target),
            peers: leading.map_or_else(Vec::new, |leading| {
                leading.peers.iter().map(|progress| self.peer_status(progress)).collect()
            }),
        }
    }

    fn change_stage(&self) -> Option<ChangeStage> {
        let current = self.configurations.current();
        if current.is_joint() {
            Some(ChangeStage::Joint)
        } else if current.is_prepared() {
            Some(ChangeStage::Prepared)
        } else {
            (self.commit < self.configurations.index()).then_some(ChangeStage::Ending)
        }
    }

    fn peer_status(&self, progress: &Progress) -> PeerStatus {
        let sending = progress.snapshot_sending();
        let chunks = sending.map_or(0, |sending| sending.sent - sending.has);
        PeerStatus {
            member: progress.member,
            matched: progress.matched,
            next: progress.next,
            inflight_bytes: progress.window.bytes() + chunks,
            snapshot: sending.map(|sending| (sending.snapshot, sending.has)),
            heard_ago: progress.was_heard.then(|| self.now.since(progress.heard)),
            round_trip: progress.round_trip,
            behind: self.log.last_index().0 - progress.matched.0,
            caught_up: progress.has_caught_up(self.now, self.config.election_timeout),
        }
    }
}
