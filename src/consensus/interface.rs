//! The inputs and outputs of the core.

use std::time::Duration;

use bytes::Bytes;
use raft_model::{
    Batch, Boot, Configuration, EntryHeader, EntryKind, HardState, Index, IndexRange, LogId,
    LogTime, Member, MemberInfo, Message, NodeId, SnapshotId, Term, WriteSeq,
};

use super::event::Event;
use super::membership_change::MembershipChangeError;

/// The settings of a node's core. Only limits of memory and disk change while it runs.
#[derive(Clone, Debug)]
pub struct Config {
    pub local_member: Member,
    /// How long a follower waits for its leader. After a failed election, and without PreVote, the
    /// timeout is chosen at random between this and twice as much.
    pub election_timeout: Duration,
    /// The time between two heartbeats of a leader.
    pub heartbeat_interval: Duration,
    /// Whether a node asks if it would win an election before it raises its term (PreVote).
    pub pre_vote: bool,
    /// Whether a leader steps down when no quorum has answered for an election timeout
    /// (CheckQuorum).
    pub check_quorum: bool,
    /// Whether leases are on: this node then promises its vote to its leader for a while, and as a
    /// leader it answers reads by lease.
    pub lease_reads: bool,
    /// The most bytes of entries in flight to one peer.
    pub max_inflight_bytes: u64,
    /// The most messages with entries in flight to one peer.
    pub max_inflight_messages: usize,
    /// The most bytes of entries in one message. A single longer entry is allowed.
    pub max_batch_bytes: u64,
    /// The most bytes of entries that may wait to become durable on this node. Above it, a leader
    /// refuses proposals and a follower drops entries.
    pub max_unpersisted_bytes: u64,
    /// How much memory the latest entries may take once they are durable and committed.
    pub max_cache_bytes: u64,
    /// The most reads that may wait for a heartbeat round.
    pub max_pending_reads: usize,
    /// How many entries stay in the log although two snapshots cover them.
    pub keep_entries: u64,
}

impl Config {
    /// Settings for `local_member` that suit a local network.
    #[must_use]
    pub const fn new(local_member: Member) -> Config {
        Config {
            local_member,
            election_timeout: Duration::from_millis(500),
            heartbeat_interval: Duration::from_millis(50),
            pre_vote: true,
            check_quorum: true,
            lease_reads: false,
            max_inflight_bytes: 16 << 20,
            max_inflight_messages: 4096,
            max_batch_bytes: 64 << 10,
            max_unpersisted_bytes: 64 << 20,
            max_cache_bytes: 64 << 20,
            max_pending_reads: 4096,
            keep_entries: 0,
        }
    }
}

/// The caller's number for a proposal, a read or another request. The core returns it with the
/// answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestToken(pub u64);

/// Something that has happened, which the core must know.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed. A tick that comes early does no harm.
    Tick,
    /// A message from a peer that has passed the handshake.
    Message(Message),
    /// There is a new connection to this member. Messages sent over the last one may be lost.
    Connected {
        peer: Member,
        /// The boot number in that node's hello.
        boot: Boot,
    },
    /// The connection to this member has ended.
    Disconnected(Member),
    /// The address at which this node was last reached has refused a connection.
    PortClosed(NodeId),
    /// A client proposes an entry.
    Propose {
        /// Returned in [`Output::Proposed`] or [`Output::Rejected`].
        token: RequestToken,
        /// The kind of the entry: a command, settings, a checkpoint or a feature level.
        kind: EntryKind,
        /// The length of the entry once it is encoded.
        bytes: u64,
    },
    /// The clock was read again after everything that arrived in this turn was handled. Promises
    /// and leases count from this time, since a process may be paused between any two steps. No
    /// deadline is checked.
    ClockUpdate,
    /// A client wants to read everything that is committed by now (dissertation, section 6.4). A
    /// follower asks its leader for the index.
    Read {
        /// Returned in [`Output::ReadAt`] or [`Output::Rejected`].
        token: RequestToken,
        /// Whether the client accepts an answer by the leader's lease. Only a leader answers such a
        /// read.
        allow_lease: bool,
    },
    /// Transfer leadership. The core answers with [`Output::LeadershipTransferred`] or [`Output::Rejected`],
    /// at the latest after an election timeout. A node that doesn't lead refuses at once. A
    /// transfer to the leader itself succeeds at once.
    TransferLeadership {
        /// Returned with the answer.
        token: RequestToken,
        /// The node that is to lead. `None` chooses the voter with the longest log, if possible one
        /// without a backlog. Only voters that keep their vote are eligible.
        to: Option<NodeId>,
        /// The reason, in a few words. Only reported.
        reason: &'static str,
    },
    /// Change the members. The core answers at once: with [`Output::Proposed`] and the first
    /// configuration of the change, with [`Output::MembershipUnchanged`], or with [`Output::Rejected`]. Once
    /// that first configuration is committed, the change completes on its own, even under another
    /// leader, because the members' roles say what is left to do.
    ChangeMembership {
        /// Returned with the answer.
        token: RequestToken,
        /// The log index of the configuration that the caller has seen. If another one is in force,
        /// the core refuses the change, unless it asks for the same members.
        expected_index: Index,
        /// The wanted members, in any order, each a [`Voter`](raft_model::MemberRole::Voter) or a
        /// [`Learner`](raft_model::MemberRole::Learner). New voters start as learners and get
        /// their votes once all of them have caught up.
        members: Vec<MemberInfo>,
    },
    /// Fill the vacancy of `member.id` with this incarnation, because an initial member that was
    /// absent has arrived. Answered by [`Output::Proposed`] or [`Output::Rejected`].
    FillVacancy {
        /// Returned with the answer.
        token: RequestToken,
        member: Member,
        /// Where it is reached, as `host:port`, in at most
        /// [`MAX_ADDRESS_BYTES`](raft_model::MAX_ADDRESS_BYTES). Neither raft.ini nor a hello can
        /// hold a longer address.
        address: String,
    },
    /// Stand for election without waiting for the timeout. For a node that knows that there is no
    /// leader, as a founder does.
    Campaign,
    /// Whether to stay out of quorums from now on, because the disk may have lost durable state.
    Abstain(bool),
    /// This write and all earlier ones are durable.
    Persisted(WriteSeq),
    /// Term and vote of this write and of all earlier ones are durable. Their entries still wait
    /// for free space on the disk.
    HardStatePersisted(WriteSeq),
    /// The log thread has been busy with one piece of work for this long, so its disk may be
    /// stalled. The caller repeats this at least twice in an election timeout while the work isn't
    /// finished. The core believes a report for one election timeout, or until a write completes.
    DiskWaiting(Duration),
    /// The state machine has applied all entries up to this index.
    Applied(Index),
    /// The entries that [`Output::ReadLog`] asked for are in memory. If they come too late to be
    /// useful, the core ignores them.
    LogRead {
        /// The peer for which they were read.
        peer: Member,
        ticket: u64,
        /// The index of the first entry that was read.
        first: Index,
        /// The encoded length of each entry from `first` on. There is none if the log no longer holds
        /// them.
        entry_sizes: Vec<u32>,
    },
    /// This node took a snapshot after an entry that is applied and durable here. The file has its
    /// final name, durably, and was verified by reading it again.
    SnapshotSaved(SnapshotId),
    /// The bytes that [`Output::ReadChunk`] asked for are in memory. If they come too late to be
    /// useful, the core ignores them.
    ChunkRead {
        /// The peer for which they were read.
        peer: Member,
        ticket: u64,
        /// How many bytes there are, at least one. Fewer than requested only at the end of the
        /// file.
        bytes: u64,
    },
    /// The file that [`Output::ReadChunk`] named is gone or damaged.
    ChunkReadFailed { peer: Member, ticket: u64 },
    /// The answer to one [`Output::StoreChunk`]. If the chunk was damaged or there was no space for
    /// it, `has` shows that it is missing, and the core asks for it again.
    ChunkStored {
        snapshot: SnapshotId,
        /// How many bytes from the beginning of the file are stored.
        stored_bytes: u64,
    },
    /// The answer to [`Output::LoadSnapshot`]: the snapshot has its final name, durably, its file
    /// is undamaged, and its state is loaded. Before this input, the caller must report by
    /// [`Input::Applied`] everything that the state machine has applied. After it, the caller must
    /// carry out the outputs before it applies more, because [`Output::RestoreSnapshot`] may be among them.
    SnapshotLoaded {
        snapshot: SnapshotId,
        /// The configuration as of the snapshot's last entry, and its log index.
        configuration: (Index, Configuration),
        /// The log time of the snapshot's last entry.
        log_time: LogTime,
    },
    /// The received snapshot is damaged and can't be used.
    SnapshotLoadFailed {
        snapshot: SnapshotId,
        /// How many bytes from the beginning of the file are undamaged.
        stored_bytes: u64,
    },
    /// The answer to [`Output::Compact`].
    Compacted {
        /// The id of the entry before the first one that the log still holds.
        base: LogId,
    },
}

/// Something that the caller must do. Outputs are carried out in order.
#[derive(Clone, PartialEq, Debug)]
pub enum Output {
    /// The entry with this header is the next one of the log: encode it and keep it in memory. It
    /// belongs to the proposal `token`. Without a token, the core itself has made it: a no-op
    /// without a payload, or a configuration.
    Proposed {
        token: Option<RequestToken>,
        /// Kind, id and log time of the entry.
        header: EntryHeader,
        /// The new configuration, if this is a configuration entry. Its encoding is the payload.
        configuration: Option<Box<Configuration>>,
    },
    /// The request `token` was refused and will never have an effect.
    Rejected { token: RequestToken, reason: RaftError },
    /// Drop the entries above `keep` from memory and put `batch` in their place.
    ExtendLog {
        /// The last index that remains.
        last_kept: Index,
        /// The entries from `keep + 1` on.
        batch: Batch,
    },
    /// Make this durable. Answered by [`Input::Persisted`].
    Write(WriteRequest),
    /// Send a message without entries.
    Send(Message),
    /// Send a [`raft_model::MessageBody::Append`] with the entries of `span`. They are in memory, or
    /// were just read for this peer.
    SendAppendEntries {
        to: Member,
        term: Term,
        /// The id of the entry before the span.
        prev_log_id: LogId,
        leader_commit: Index,
        range: IndexRange,
    },
    /// Read entries for a peer that are no longer in memory, from `first` on. Read at least one,
    /// and no more than `max_bytes` unless the first is longer. There is one such read at a time
    /// for each peer. Answered by [`Input::LogRead`].
    ReadLog {
        peer: Member,
        /// A number that grows with each read. Returned in [`Input::LogRead`].
        ticket: u64,
        /// The index of the first entry to read.
        first: Index,
        /// The index of the last entry that may be useful.
        last: Index,
        /// The most bytes of entries to read.
        max_bytes: u64,
    },
    /// Apply these committed entries in order. Some may only be on disk.
    Apply(IndexRange),
    /// Answer the read `token` from the state machine once it has applied `index`.
    ReadAt {
        token: RequestToken,
        /// The commit index when the read was confirmed.
        index: Index,
    },
    /// The leadership transfer that [`Input::TransferLeadership`] asked for is complete: another node leads.
    LeadershipTransferred(RequestToken),
    /// The members are already what [`Input::ChangeMembership`] asks for, or a change to them is under
    /// way.
    MembershipUnchanged {
        token: RequestToken,
        /// The log index of the configuration in force. It is committed.
        index: Index,
    },
    /// Entries up to this index may be dropped from memory. They are committed and durable on this
    /// node.
    ReleaseEntries(Index),
    /// Read and verify bytes of a snapshot for a peer. There is one such read at a time for each
    /// peer. Tickets are shared with [`Output::ReadLog`]. Answered by [`Input::ChunkRead`] or
    /// [`Input::ChunkReadFailed`].
    ReadChunk {
        peer: Member,
        /// A number that grows with each read. Returned with the answer.
        ticket: u64,
        snapshot: SnapshotId,
        /// The offset of the first byte in its file.
        offset: u64,
        /// How many bytes to read, at most [`MAX_CHUNK_BYTES`](raft_model::MAX_CHUNK_BYTES). Read
        /// fewer only where the file ends.
        max_bytes: u64,
    },
    /// Send a [`raft_model::MessageBody::Piece`] with the bytes that were just read for this peer.
    SendChunk {
        to: Member,
        term: Term,
        snapshot: SnapshotId,
        /// The offset of the first byte in its file.
        offset: u64,
        bytes: u64,
    },
    /// Write these bytes to the file of the snapshot that is being received. Anything received of
    /// another snapshot may be deleted. Answered by [`Input::ChunkStored`].
    StoreChunk {
        snapshot: SnapshotId,
        /// The offset of the bytes in the file. It is the end of the last chunk, or lower if that
        /// one was damaged.
        offset: u64,
        bytes: Bytes,
    },
    /// All bytes of this snapshot are stored. Verify the file, load the state and give the file its
    /// final name, durably. Answered by [`Input::SnapshotLoaded`] or [`Input::SnapshotLoadFailed`].
    LoadSnapshot(SnapshotId),
    /// Delete what was received of this snapshot. The entries that it covers have arrived without
    /// it.
    DiscardSnapshot(SnapshotId),
    /// Replace the state machine's state by that of this snapshot. Entries that still wait to be
    /// applied are dropped.
    RestoreSnapshot {
        /// The snapshot that [`Input::SnapshotLoaded`] reported.
        snapshot: SnapshotId,
        /// Whether the log restarts after the snapshot's last entry because it doesn't hold that
        /// entry. Then all entries in memory are dropped, and a [`WriteRequest::reset`] follows.
        resets_log: bool,
    },
    /// Remove entries from the log on disk. Entries above `wanted` are removed only if the log is
    /// too large, and entries above `through` never. Answered by [`Input::Compacted`].
    Compact {
        /// Two snapshots cover the entries up to this index.
        max_index: Index,
        /// Other members still need the entries above this index, which is at most `through`.
        preferred_index: Index,
    },
    /// Keep these snapshots. All others may be deleted.
    RetainSnapshots(Vec<SnapshotId>),
    /// Something worth logging.
    Event(Event),
}

/// A numbered write. `hard_state` must be durable before any entry of `span` is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteRequest {
    /// Grows by one with each write.
    pub seq: WriteSeq,
    /// Term, vote and lease grant, if they have changed.
    pub hard_state: Option<HardState>,
    /// The last entry of earlier writes that remains in the log. Entries above it are replaced.
    pub last_kept: LogId,
    /// The entries to append after `keep`. They are in memory.
    pub range: Option<IndexRange>,
    /// The log restarts after this entry. The log doesn't hold the entry, but the newest snapshot
    /// ends with it. `keep` is then the same entry, and the write contains nothing else.
    pub reset: Option<LogId>,
}

/// Why a request was refused. A refused request never has an effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RaftError {
    /// This node isn't the leader. It may know who is.
    NotLeader(Option<Member>),
    /// Too many entries aren't durable yet, or too many reads are waiting.
    Busy,
    /// A leadership transfer is under way, or about to begin.
    TransferInProgress,
    /// The leader was lost or can't be reached, and hasn't confirmed the read.
    LeadershipLost,
    /// No other voter can take over, because none that keeps its vote can be reached.
    NoTransferTarget,
    /// The other node didn't take over in time. This node still leads.
    TransferFailed,
    /// A vacancy can't be filled yet, because another change of members or the first entry of this
    /// leader's term isn't committed.
    NotReady,
    /// The configuration has no vacancy for this node id, or this member was removed.
    NoVacancy,
    /// The change of members isn't possible.
    MembershipChange(MembershipChangeError),
}

impl From<MembershipChangeError> for RaftError {
    fn from(reason: MembershipChangeError) -> RaftError {
        RaftError::MembershipChange(reason)
    }
}

/// The role of a node in its current term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleKind {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks the others whether it would win an election.
    PreCandidate,
    /// Stands for election.
    Candidate,
    /// Leads the cluster.
    Leader,
}
