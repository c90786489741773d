//! Raft's RPCs, as one-way messages between members: RequestVote, AppendEntries, InstallSnapshot,
//! and the extensions from Ongaro's dissertation.

use std::time::Duration;

use bytes::Bytes;

use super::{Batch, Boot, Index, LogId, LogTime, Member, Round, SnapshotId, Term, Time};

/// A message between two members. Messages may be lost, duplicated, delayed and reordered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The sender. This is the paper's `candidateId` in RequestVote, and `leaderId` in
    /// AppendEntries and InstallSnapshot.
    #[doc(alias("candidateId", "candidate_id", "leaderId", "leader_id"))]
    pub from: Member,
    /// The recipient. A node drops messages addressed to another incarnation of itself before it
    /// checks their term.
    pub to: Member,
    /// The sender's `currentTerm`. It is durable before the message is sent.
    pub term: Term,
    /// The content of the message.
    pub body: MessageBody,
}

/// The content of a [`Message`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MessageBody {
    /// A PreVote request: whether the recipient would vote for the sender in `candidate_term`. The
    /// response is not binding (dissertation, section 9.6).
    PreVote {
        /// The term in which the sender would campaign.
        candidate_term: Term,
        /// The last entry of the sender's log.
        last: LogId,
    },
    /// The response to a [`MessageBody::PreVote`].
    PreVoteReply {
        /// The term from the request.
        candidate_term: Term,
        /// Whether the responder would grant its vote.
        granted: bool,
    },
    /// The RequestVote RPC (paper, figure 2): the sender campaigns in the message's term.
    #[doc(alias("RequestVote", "request_vote"))]
    Vote {
        /// The paper's `lastLogIndex` and `lastLogTerm`: the last entry of the candidate's log.
        #[doc(alias("lastLogIndex", "last_log_index", "lastLogTerm", "last_log_term"))]
        last: LogId,
        /// Whether the election is part of a leadership transfer. Voters then grant their vote even
        /// if they have had recent contact with a leader (dissertation, section 4.2.3).
        transfer: bool,
    },
    /// The response to RequestVote ([`MessageBody::Vote`]), in the voter's term.
    #[doc(alias = "RequestVoteReply")]
    VoteReply {
        /// The paper's `voteGranted`. A granted vote is durable before it is sent.
        #[doc(alias("voteGranted", "vote_granted"))]
        granted: bool,
    },
    /// The AppendEntries RPC (paper, figure 2): entries of the leader's log, or a probe without
    /// entries.
    Append(AppendEntries),
    /// The response to AppendEntries ([`MessageBody::Append`]). A follower also sends it when more
    /// of its log has become durable.
    AppendReply(AppendEntriesReply),
    /// Notifies followers that the leader is alive, in place of the paper's empty AppendEntries. A
    /// quorum of responses also confirms reads.
    Heartbeat {
        /// The sequence number of this leader's heartbeat round.
        round: Round,
        /// The paper's `leaderCommit`: the leader's commit index.
        commit: Index,
        /// The leader's current log time.
        log_time: LogTime,
        /// The match index and boot count of each member. Empty in rounds that only confirm reads.
        #[doc(alias = "peer_matches")]
        levels: Vec<PeerMatch>,
    },
    /// The response to a [`MessageBody::Heartbeat`]: the sender follows the leader of this term, or
    /// has a later term than the heartbeat.
    HeartbeatReply {
        /// The acknowledged round. Zero if the heartbeat had a stale term, or if the sender
        /// abstains from quorums because it may have lost state.
        round: Round,
        /// As in [`AppendEntriesReply::Accepted`]. Zero if nothing has matched in this term yet.
        matched: Index,
        /// As in [`AppendEntriesReply::Accepted`]. Zero if nothing has matched in this term yet.
        durable: Index,
        /// The lease grant: for this long from now, the sender won't vote for another candidate,
        /// even if it restarts. The target of a leadership transfer is exempt. Zero grants no
        /// lease.
        #[doc(alias = "lease_grant")]
        pledge: Duration,
    },
    /// Instructs the recipient to campaign immediately (dissertation, section 3.10).
    TimeoutNow,
    /// The InstallSnapshot RPC (paper, section 7): a snapshot chunk, for a member that needs
    /// entries that the leader's log no longer contains.
    #[doc(alias = "InstallSnapshot")]
    Piece(InstallSnapshot),
    /// The response to InstallSnapshot ([`MessageBody::Piece`]). A follower also sends it when it
    /// has stored or loaded more of the snapshot.
    #[doc(alias = "InstallSnapshotReply")]
    PieceReply(InstallSnapshotReply),
    /// A follower with pending reads requests the leader's current commit index (dissertation,
    /// section 6.4).
    ReadIndex(ReadIndexId),
    /// The response to a [`MessageBody::ReadIndex`].
    ReadIndexReply {
        /// The id of the request.
        #[doc(alias = "request_id")]
        question: ReadIndexId,
        /// The leader's commit index, confirmed by a quorum after the request arrived, and the
        /// leader's current log time. `None` if the leader couldn't confirm the index.
        confirmed: Option<(Index, LogTime)>,
    },
}

/// Identifies a [`MessageBody::ReadIndex`] request. A member never reuses an id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadIndexId {
    /// The boot count of the requesting node: how many times it has started on its data directory.
    pub boot: Boot,
    /// The sequence number, which increases with each request since that node started. A probe has
    /// its send time here instead.
    pub number: u64,
}

impl ReadIndexId {
    /// No sequence number gets this high.
    const FIRST_PROBE: u64 = 1 << 61;

    /// The id of a *probe*: a request that serves no read, and only shows how current a follower is.
    #[doc(hidden)]
    #[must_use]
    pub const fn for_probe(boot: Boot, sent_at: Time) -> ReadIndexId {
        ReadIndexId { boot, number: ReadIndexId::FIRST_PROBE + sent_at.as_nanos() }
    }

    /// When the request was sent, by its sender's clock, if it is a probe.
    #[doc(hidden)]
    #[must_use]
    pub fn probe_time(self) -> Option<Time> {
        self.number.checked_sub(ReadIndexId::FIRST_PROBE).map(Time::from_nanos)
    }
}

/// The arguments of the AppendEntries RPC (paper, figure 2).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppendEntries {
    /// The paper's `prevLogIndex` and `prevLogTerm`: the entry immediately before the new ones.
    #[doc(alias("prevLogIndex", "prev_log_index", "prevLogTerm", "prev_log_term"))]
    pub prev: LogId,
    /// The paper's `leaderCommit`: the leader's commit index.
    #[doc(alias("leaderCommit", "leader_commit"))]
    pub commit: Index,
    /// The paper's `entries[]`, which follow `prev`. `None` is a probe, which only checks whether
    /// the follower's log contains `prev`.
    #[doc(alias = "entries")]
    pub batch: Option<Batch>,
}

/// A follower's response to an [`AppendEntries`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendEntriesReply {
    /// The paper's `success = true`: the follower's log matches the leader's up to `matched`.
    Accepted {
        /// The highest index at which the log is known to match the leader's in this term.
        matched: Index,
        /// The highest matching index that is also durable, so at most `matched`. Only this index
        /// counts towards a commit.
        durable: Index,
    },
    /// The paper's `success = false`: the follower's log doesn't contain [`AppendEntries::prev`].
    Conflict {
        /// The index of [`AppendEntries::prev`] in the rejected request.
        rejected: Index,
        /// The follower's last entry at or below `rejected` whose term isn't above the term of the
        /// rejected entry. The logs can't match between this entry and `rejected`.
        hint: LogId,
    },
    /// Backpressure: the follower dropped the entries because too much of its log isn't durable
    /// yet. The leader resends the entries after `matched` when the follower's durable index
    /// advances or a heartbeat interval has elapsed.
    Busy {
        /// As in [`AppendEntriesReply::Accepted`].
        matched: Index,
        /// As in [`AppendEntriesReply::Accepted`].
        durable: Index,
    },
}

/// The arguments of the InstallSnapshot RPC (paper, figure 13): one chunk of a snapshot file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstallSnapshot {
    /// The snapshot that the bytes belong to.
    pub snapshot: SnapshotId,
    /// The offset of the first byte in the file.
    pub offset: u64,
    /// The paper's `data[]`, at most [`MAX_CHUNK_BYTES`](super::MAX_CHUNK_BYTES). An empty chunk is
    /// a probe, which queries how much of the snapshot the recipient has.
    pub bytes: Bytes,
}

/// A follower's response to an [`InstallSnapshot`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InstallSnapshotReply {
    /// The snapshot that the follower is receiving or has received.
    pub snapshot: SnapshotId,
    /// How much of the snapshot the follower has.
    pub receipt: SnapshotProgress,
}

/// How much of a snapshot a follower has received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotProgress {
    /// The follower has stored the bytes before this offset and expects the next ones. The offset
    /// can decrease if received bytes turn out to be corrupt.
    Has(u64),
    /// The follower's log is durable and matches the leader's up to the snapshot's last entry,
    /// whether or not it needed the snapshot for that. The leader resumes sending entries.
    Done,
}

/// A member's replication progress as the leader sees it. Heartbeats carry it to all members, so
/// that they can detect a node that has lost acknowledged data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerMatch {
    /// The member.
    pub member: Member,
    /// The match index: the highest index up to which the member's log matches the leader's and is
    /// durable.
    pub matched: Index,
    /// The highest boot count seen from the member.
    pub boot: Boot,
}
