//! Messages between members.

use std::time::Duration;

use bytes::Bytes;

use super::{Batch, Boot, Index, LogId, LogTime, Member, Round, SnapshotId, Term};

/// A message between two members. Messages may be lost, duplicated, delayed and reordered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The sender.
    pub from: Member,
    /// The receiver. A node drops messages for another incarnation of itself before it looks at
    /// their term.
    pub to: Member,
    /// The sender's term. It is durable before the message is sent.
    pub term: Term,
    /// The content of the message.
    pub body: MessageBody,
}

/// The content of a [`Message`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MessageBody {
    /// Asks whether the receiver would vote for the sender in `candidate_term`. The answer promises
    /// nothing (dissertation, section 9.6).
    PreVote {
        /// The term in which the sender would stand for election.
        candidate_term: Term,
        /// The last entry of the sender's log.
        last: LogId,
    },
    /// The answer to a [`MessageBody::PreVote`].
    PreVoteReply {
        /// The term that was asked about.
        candidate_term: Term,
        /// Whether the sender of this answer would grant the vote.
        granted: bool,
    },
    /// The sender stands for election in the message's term.
    Vote {
        /// The last entry of the candidate's log.
        last: LogId,
        /// Whether the leader asked for this election, as part of a leadership transfer. Voters
        /// then grant the vote even if they heard from a leader recently (dissertation, section
        /// 4.2.3).
        transfer: bool,
    },
    /// The answer to a [`MessageBody::Vote`], in the voter's term.
    VoteReply {
        /// Whether the vote is granted. A granted vote is durable.
        granted: bool,
    },
    /// Entries of the leader's log, or a probe without entries.
    Append(AppendEntries),
    /// The answer to a [`MessageBody::Append`]. A follower also sends it when more of its log has become
    /// durable.
    AppendReply(AppendEntriesReply),
    /// Tells followers that the leader is alive. A quorum of answers also confirms reads.
    Heartbeat {
        /// The number of the round. It grows with each round of a leader.
        round: Round,
        /// The leader's commit index.
        commit: Index,
        /// The log time that an entry of the leader would carry now.
        log_time: LogTime,
        /// What the leader knows of each member. Empty in rounds that only confirm reads.
        levels: Vec<PeerMatch>,
    },
    /// The answer to a [`MessageBody::Heartbeat`]: the sender follows the leader of this term, or has a
    /// later term than the heartbeat.
    HeartbeatReply {
        /// The round that is answered. Zero if the heartbeat was of an earlier term.
        round: Round,
        /// As in [`AppendEntriesReply::Accepted`]. Zero if nothing has matched in this term yet.
        matched: Index,
        /// As in [`AppendEntriesReply::Accepted`]. Zero if nothing has matched in this term yet.
        durable: Index,
        /// How long from now on the sender votes for no other candidate, even if it restarts.
        /// Candidates that the leader itself asked to take over are exempt. Zero promises nothing.
        pledge: Duration,
    },
    /// Tells the receiver to stand for election at once (dissertation, section 3.10).
    TimeoutNow,
    /// Bytes of a snapshot, for a member that needs entries which the leader's log no longer holds
    /// (paper, section 7).
    Piece(InstallSnapshot),
    /// The answer to a [`MessageBody::Piece`]. A follower also sends it when it has stored or loaded more
    /// of the snapshot.
    PieceReply(InstallSnapshotReply),
    /// A follower with waiting reads asks for the index that is committed by now (dissertation,
    /// section 6.4).
    ReadIndex(ReadIndexId),
    /// The answer to a [`MessageBody::ReadIndex`].
    ReadIndexReply {
        /// The question that is answered.
        question: ReadIndexId,
        /// The leader's commit index, confirmed by a quorum after the question arrived, and the log
        /// time that an entry would carry now. `None` if the leader couldn't confirm it.
        confirmed: Option<(Index, LogTime)>,
    },
}

/// Identifies a [`MessageBody::ReadIndex`]. A member never uses the same one twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadIndexId {
    /// The boot number of the node that asks.
    pub boot: Boot,
    /// Grows with each question since that node was started.
    pub number: u64,
}

/// A part of the leader's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppendEntries {
    /// The id of the entry before the first one sent.
    pub prev: LogId,
    /// The leader's commit index.
    pub commit: Index,
    /// The entries after `prev`. `None` only asks whether the follower's log holds `prev`.
    pub batch: Option<Batch>,
}

/// A follower's answer to an [`AppendEntries`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendEntriesReply {
    /// The follower's log equals the leader's up to `matched`.
    Accepted {
        /// The last index up to which the log is known to equal the leader's in this term.
        matched: Index,
        /// The last index up to which that part is durable, so at most `matched`. Only this counts
        /// towards a commit.
        durable: Index,
    },
    /// The follower's log doesn't hold [`AppendEntries::prev`].
    Conflict {
        /// The index of the [`AppendEntries::prev`] that is answered.
        rejected: Index,
        /// The follower's last entry at or below `rejected` whose term isn't above the term of the
        /// rejected entry. The logs can't match between this entry and `rejected`.
        hint: LogId,
    },
    /// Too much of the follower's log isn't durable yet, so it dropped the entries. The leader
    /// sends them again, from after `matched`, when the follower's durable index rises or a
    /// heartbeat interval has passed.
    Busy {
        /// As in [`AppendEntriesReply::Accepted`].
        matched: Index,
        /// As in [`AppendEntriesReply::Accepted`].
        durable: Index,
    },
}

/// Some bytes of a snapshot file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstallSnapshot {
    /// The snapshot that the bytes belong to.
    pub snapshot: SnapshotId,
    /// The offset of the first byte in the file.
    pub offset: u64,
    /// At most [`MAX_CHUNK_BYTES`](super::MAX_CHUNK_BYTES). Without bytes, the message asks how
    /// much of the snapshot the receiver has.
    pub bytes: Bytes,
}

/// A follower's answer to a [`InstallSnapshot`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InstallSnapshotReply {
    /// The snapshot that the follower is receiving or has received.
    pub snapshot: SnapshotId,
    /// How much of it the follower has.
    pub receipt: SnapshotProgress,
}

/// How much of a snapshot a follower has received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotProgress {
    /// The follower has the bytes before this offset and wants the next ones. The offset can fall
    /// when some of the received bytes turn out to be damaged.
    Has(u64),
    /// The follower's log is durable up to the snapshot's last entry, by this snapshot or without
    /// it, and equals the leader's up to there. The leader continues with entries.
    Done,
}

/// What the leader knows of a member. Each heartbeat tells it to all members, so they can recognise
/// a node that has lost acknowledged data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerMatch {
    /// The member.
    pub member: Member,
    /// The last index up to which the member's log equals the leader's and is durable.
    pub matched: Index,
    /// The highest boot number under which the member was heard.
    pub boot: Boot,
}
