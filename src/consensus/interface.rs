//! The interface of the Raft core: its settings, inputs, outputs and errors. docs/guide/concepts.md
//! defines the project's terms, such as incarnation, boot count and log time.

use std::time::Duration;

use bytes::Bytes;
use raft_model::events::RoleChangeReason;
use raft_model::{
    Batch, Boot, Configuration, ConfigurationEntry, EntryHeader, HardState, Index, IndexRange,
    LogId, LogTime, Member, MemberInfo, Message, NodeId, SnapshotId, Term, Time, WriteSeq,
};

use super::event::Event;
use super::membership_change::MembershipChangeError;

/// The settings of a node's core. Only the memory and disk limits change at runtime.
#[derive(Clone, Debug)]
pub struct Config {
    pub local_member: Member,
    /// How long a follower waits for its leader. After a failed election, and without PreVote, the
    /// timeout is chosen at random between this and twice as much.
    pub election_timeout: Duration,
    /// The interval between a leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// Whether a node checks that it would win an election before it increments its term (PreVote).
    pub pre_vote: bool,
    /// Whether a leader steps down when no quorum has responded for an election timeout
    /// (CheckQuorum).
    pub check_quorum: bool,
    /// Whether lease reads are enabled. A follower then promises not to vote for another node for a
    /// while, and a leader serves reads under that lease.
    pub lease_reads: bool,
    /// The maximum size of the entries or snapshot chunks in flight to one peer, and of the received
    /// chunks that wait for the disk.
    pub max_inflight_bytes: u64,
    /// The maximum number of AppendEntries messages in flight to one peer.
    pub max_inflight_messages: usize,
    /// The maximum size of the entries in one message. A single entry may exceed it.
    pub max_batch_bytes: u64,
    /// The maximum size of the entries that aren't yet durable on this node. Above it, a leader
    /// rejects proposals and a follower drops entries.
    pub max_unpersisted_bytes: u64,
    /// The memory limit for caching recent entries once they are durable and committed.
    pub max_cache_bytes: u64,
    /// The maximum number of reads that wait for a heartbeat round.
    pub max_pending_reads: usize,
    /// The number of entries to keep in the log even though two snapshots cover them.
    pub keep_entries: u64,
}

impl Config {
    /// Returns default settings, suitable for a LAN.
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

/// A caller-chosen id for a proposal, read or other request. The core returns it with the response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestToken(pub u64);

/// An event or request that the caller passes to the core.
#[derive(Clone, Debug)]
pub enum Input {
    /// Fires any expired timers. An early tick is harmless.
    Tick,
    /// A message from a peer that has passed the handshake.
    Message(Message),
    /// A new connection to this member was established. Messages sent over the previous connection
    /// may have been lost.
    Connected {
        peer: Member,
        /// The boot count from the peer's handshake.
        boot: Boot,
    },
    /// How many bytes of snapshot chunks a member buffers, if its handshake says so. This follows
    /// the [`Input::Connected`] of that handshake.
    SnapshotWindow { peer: Member, bytes: Option<u64> },
    /// More bytes have arrived from this member, but its message is still incomplete.
    PartialMessage(Member),
    /// The connection to this member was closed.
    Disconnected(Member),
    /// A connection attempt to the given node's last working address was refused.
    PortClosed(NodeId),
    /// Updates the time after all inputs of an event loop iteration were handled, without firing
    /// timers. Lease grants and leases are measured from this time, since a process may be paused
    /// between any two steps.
    ClockUpdate,
    /// A client requests a linearizable read (ReadIndex; dissertation, section 6.4). A follower
    /// requests the read index from its leader.
    Read {
        /// Returned in [`Output::ReadAt`] or [`Output::Rejected`].
        token: RequestToken,
        /// Whether the read may be served under the leader's lease. Only a leader serves such a
        /// read.
        allow_lease: bool,
    },
    /// Transfer leadership. The core responds with [`Output::LeadershipTransferred`] or
    /// [`Output::Rejected`] within two election timeouts, or nine if the target is named. With
    /// an [`Input::TransferDeadline`], it may wait until then for a target that is catching up. A
    /// node that isn't the leader rejects the request immediately, and a transfer to the leader
    /// itself succeeds immediately.
    TransferLeadership {
        /// Returned with the response.
        token: RequestToken,
        /// The transfer target. `None` chooses the voter with the longest log, preferring one
        /// without a backlog of entries to apply. Only members that will remain voters are
        /// eligible.
        to: Option<NodeId>,
        /// Only used in events.
        reason: RoleChangeReason,
    },
    /// The requester of the transfer `token` waits only until `deadline`. The transfer fails shortly
    /// before then, unless the target has already been told to campaign.
    TransferDeadline { token: RequestToken, deadline: Time },
    /// Change the membership. The core responds immediately: with [`Output::Proposed`] and the
    /// first configuration of the change, with [`Output::MembershipUnchanged`], or with
    /// [`Output::Rejected`]. Once that first configuration is committed, the change completes on
    /// its own, even under another leader, because the members' roles encode the remaining steps.
    ChangeMembership {
        /// Returned with the response.
        token: RequestToken,
        /// The log index of the configuration that the caller has seen. If the current
        /// configuration has a different index, the core rejects the change, unless it requests the
        /// same members.
        expected_index: Index,
        /// The target members, in any order, each a [`Voter`](raft_model::MemberRole::Voter) or a
        /// [`Learner`](raft_model::MemberRole::Learner). New voters start as learners and are
        /// promoted once all of them have caught up.
        members: Vec<MemberInfo>,
        /// The user that the change's first entry names.
        author: Option<String>,
    },
    /// Record the incarnation of an initial member that was absent at bootstrap and has now
    /// connected. The core responds with [`Output::Proposed`] or [`Output::Rejected`].
    FillVacancy {
        /// Returned with the response.
        token: RequestToken,
        member: Member,
        /// The member's address, as `host:port`, of at most
        /// [`MAX_ADDRESS_BYTES`](raft_model::MAX_ADDRESS_BYTES). Neither raft.ini nor a handshake
        /// can contain a longer address.
        address: String,
    },
    /// Campaign without waiting for the election timeout. For a node that knows that there is no
    /// leader, such as the one that bootstraps the cluster.
    Campaign,
    /// Whether to stay out of quorums from now on, because the disk may have lost durable state.
    Abstain(bool),
    /// This write and all earlier ones are durable.
    Persisted(WriteSeq),
    /// The term and vote of this write and of all earlier ones are durable. Their entries are still
    /// waiting for free disk space.
    HardStatePersisted(WriteSeq),
    /// The log thread has spent this long on a single operation, so the disk may be stalled. The
    /// caller repeats this input at least twice per election timeout until the operation finishes.
    /// A report is valid for one election timeout, or until a write completes.
    DiskWaiting(Duration),
    /// The state machine has applied all entries up to this index.
    Applied(Index),
    /// The entries requested by [`Output::ReadLog`] are in memory. The core ignores a stale result.
    LogRead {
        /// The peer for which they were read.
        peer: Member,
        /// The id of the read, from the request.
        ticket: u64,
        /// The index of the first entry that was read.
        first: Index,
        /// The encoded size of each entry from `first` on. Empty if the log no longer contains the
        /// entries.
        entry_sizes: Vec<u32>,
    },
    /// This node took a snapshot at an entry that is applied and locally durable. The file has been
    /// durably renamed to its final name, and verified by reading it back.
    SnapshotSaved(SnapshotId),
    /// The bytes requested by [`Output::ReadChunk`] are in memory. The core ignores a stale result.
    ChunkRead {
        /// The peer for which they were read.
        peer: Member,
        /// The id of the read, from the request.
        ticket: u64,
        /// The number of bytes read, at least one. Fewer than requested only at the end of the
        /// file.
        bytes: u64,
    },
    /// The file requested by [`Output::ReadChunk`] is missing or corrupt.
    ChunkReadFailed { peer: Member, ticket: u64 },
    /// The file of a snapshot is missing or corrupt. Ignored unless the snapshot is retained.
    SnapshotLost(SnapshotId),
    /// Completes one [`Output::StoreChunk`]. If the chunk was corrupt or there was no space for it,
    /// `stored_bytes` excludes it and the core requests it again.
    ChunkStored {
        snapshot: SnapshotId,
        /// The length of the stored prefix of the file.
        stored_bytes: u64,
    },
    /// Completes [`Output::LoadSnapshot`]: the file is intact and durably renamed to its final
    /// name, and its state is loaded. Before this input, the caller must report all applied entries
    /// with [`Input::Applied`]. After it, the caller must execute the outputs before applying more
    /// entries, because they may include [`Output::RestoreSnapshot`].
    SnapshotLoaded {
        snapshot: SnapshotId,
        /// The configuration as of the snapshot's last entry, and its log index.
        configuration: (Index, Configuration),
        /// The log time of the snapshot's last entry.
        log_time: LogTime,
    },
    /// The received snapshot is corrupt and can't be used.
    SnapshotLoadFailed {
        snapshot: SnapshotId,
        /// The length of the intact prefix of the file.
        stored_bytes: u64,
    },
    /// Completes [`Output::Compact`].
    Compacted {
        /// The id of the entry before the first one that the log still holds.
        base: LogId,
    },
}

/// An action that the caller must execute. Outputs must be executed in order.
#[derive(Clone, PartialEq, Debug)]
pub enum Output {
    /// The core has appended an entry of its own, an empty no-op or a configuration: encode it and
    /// keep it in memory. All other entries come from [`Raft::append`](crate::Raft::append).
    Proposed {
        /// The request for the membership change that this entry begins, if any.
        token: Option<RequestToken>,
        /// Kind, id and log time of the entry.
        header: EntryHeader,
        /// The new configuration, if this is a configuration entry. Its encoding is the payload.
        configuration: Option<Box<ConfigurationEntry>>,
    },
    /// The request `token` was rejected and will never take effect.
    Rejected { token: RequestToken, reason: RaftError },
    /// Drop the entries after `last_kept` from memory, and append `batch`.
    ExtendLog {
        /// The last index that remains.
        last_kept: Index,
        /// The entries from `last_kept + 1` on.
        batch: Batch,
    },
    /// Persist this write, then report [`Input::Persisted`].
    Write(WriteRequest),
    /// Send a message without entries.
    Send(Message),
    /// Send AppendEntries ([`raft_model::MessageBody::Append`]) with the entries in `range`. They
    /// are in memory, or were just read for this peer.
    SendAppendEntries {
        to: Member,
        term: Term,
        /// The paper's `prevLogIndex` and `prevLogTerm`: the entry before `range`.
        prev_log_id: LogId,
        /// The paper's `leaderCommit`.
        leader_commit: Index,
        range: IndexRange,
    },
    /// Read entries from disk for a peer, starting at `first`, then report [`Input::LogRead`]. Read
    /// at least one entry, and no more than `max_bytes` unless the first entry is larger. Each peer
    /// has at most one pending read.
    ReadLog {
        peer: Member,
        /// Identifies the read, and increases with each one. Returned in [`Input::LogRead`].
        ticket: u64,
        /// The index of the first entry to read.
        first: Index,
        /// The index of the last entry that may be useful.
        last: Index,
        /// The maximum size of the entries to read.
        max_bytes: u64,
    },
    /// Apply these committed entries in order. Some may only be on disk.
    Apply(IndexRange),
    /// Serve the read `token` from the state machine once it has applied `index`.
    ReadAt {
        token: RequestToken,
        /// The commit index when the read was confirmed.
        index: Index,
    },
    /// The transfer requested by [`Input::TransferLeadership`] is complete: another node is the
    /// leader.
    LeadershipTransferred(RequestToken),
    /// The membership requested by [`Input::ChangeMembership`] is already in effect, or a change to
    /// it is in progress.
    MembershipUnchanged {
        token: RequestToken,
        /// The log index of the current configuration, which is committed.
        index: Index,
    },
    /// Entries up to this index may be dropped from memory. They are committed and durable on this
    /// node.
    ReleaseEntries(Index),
    /// Read and verify a snapshot chunk for a peer, then report [`Input::ChunkRead`] or
    /// [`Input::ChunkReadFailed`]. Each peer has at most one pending read. Tickets come from the
    /// same sequence as for [`Output::ReadLog`].
    ReadChunk {
        peer: Member,
        /// Identifies the read, and increases with each one. Returned with the result.
        ticket: u64,
        snapshot: SnapshotId,
        /// The offset of the first byte in its file.
        offset: u64,
        /// How many bytes to read, at most [`MAX_CHUNK_BYTES`](raft_model::MAX_CHUNK_BYTES). Read
        /// fewer only where the file ends.
        max_bytes: u64,
    },
    /// Send InstallSnapshot ([`raft_model::MessageBody::Piece`]) with the bytes that were just read
    /// for this peer.
    SendChunk {
        to: Member,
        term: Term,
        snapshot: SnapshotId,
        /// The offset of the first byte in its file.
        offset: u64,
        /// The length of the chunk.
        bytes: u64,
    },
    /// Write these bytes to the incoming snapshot's file, then report [`Input::ChunkStored`]. Any
    /// other partially received snapshot may be deleted.
    StoreChunk {
        snapshot: SnapshotId,
        /// The offset of the bytes in the file: the end of the previous chunk, or lower if that
        /// chunk was corrupt.
        offset: u64,
        bytes: Bytes,
    },
    /// The incoming snapshot is fully stored. Verify the file, load the state and durably rename
    /// the file to its final name. Then report [`Input::SnapshotLoaded`] or
    /// [`Input::SnapshotLoadFailed`].
    LoadSnapshot(SnapshotId),
    /// Delete this partially received snapshot. The entries that it covers have arrived through log
    /// replication.
    DiscardSnapshot(SnapshotId),
    /// Restore the state machine from this snapshot, and drop any entries that are still waiting to
    /// be applied.
    RestoreSnapshot {
        /// The snapshot that [`Input::SnapshotLoaded`] reported.
        snapshot: SnapshotId,
        /// Whether the log is reset to start after the snapshot's last entry, because it doesn't
        /// contain that entry. If so, all entries in memory are dropped and a
        /// [`WriteRequest::reset`] follows.
        resets_log: bool,
    },
    /// Compact the log on disk, then report [`Input::Compacted`]. Remove entries after
    /// `preferred_index` only if the log is too large, and never remove entries after `max_index`.
    Compact {
        /// Two snapshots cover the entries up to this index.
        max_index: Index,
        /// Other members still need the entries after this index, which is at most `max_index`.
        preferred_index: Index,
    },
    /// Keep these snapshots. All others may be deleted.
    RetainSnapshots(Vec<SnapshotId>),
    /// An event to log or count.
    Event(Event),
}

/// A request to persist hard state and entries. `hard_state` must be durable before any entry in
/// `range` is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteRequest {
    /// Increases by one with each write.
    pub seq: WriteSeq,
    /// Term, vote and lease grant, if they have changed.
    pub hard_state: Option<HardState>,
    /// The last entry of earlier writes that remains in the log. Entries above it are replaced.
    pub last_kept: LogId,
    /// The entries to append after `last_kept`. They are in memory.
    pub range: Option<IndexRange>,
    /// Resets the log to start after this entry, which isn't in the log but is the last entry of
    /// the newest snapshot. `last_kept` is then the same entry, and the write contains nothing
    /// else.
    pub reset: Option<LogId>,
}

/// Why the core rejected a request. A rejected request never takes effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RaftError {
    /// This node isn't the leader. Contains the leader, if known.
    NotLeader(Option<Member>),
    /// Too many entries aren't durable yet, or too many reads are waiting.
    Busy,
    /// A leadership transfer is in progress or about to start.
    TransferInProgress,
    /// The leader was lost or can't be reached, and hasn't confirmed the read.
    LeadershipLost,
    /// No reachable member that will remain a voter can take over.
    NoTransferTarget,
    /// The target didn't catch up or take over in time.
    TransferFailed,
    /// The request must wait until another membership change, or the first entry of this leader's
    /// term, is committed.
    NotReady,
    /// The configuration has no vacancy for this node id, or this member was removed.
    NoVacancy,
    /// The membership change was rejected.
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
    /// Checks with PreVote whether it would win an election.
    PreCandidate,
    /// Campaigns for leadership.
    Candidate,
    /// Leads the cluster.
    Leader,
}
