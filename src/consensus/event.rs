//! Events that the core emits for logging and metrics.

use std::time::Duration;

use raft_model::events::{RoleChangeReason, TransferStatus, VoteRejectionReason};
use raft_model::{Configuration, Index, LogId, Member, SnapshotId, Term};

use super::interface::RoleKind;
use super::quorum::VoterCount;

/// An event to be logged or counted. The protocol doesn't depend on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The node's role or its term has changed. `votes` are those that have elected a new leader.
    RoleChanged { role: RoleKind, term: Term, reason: RoleChangeReason, votes: Option<VoterCount> },
    /// The known leader has changed. `None`: no leader is known.
    LeaderChanged { leader: Option<Member>, term: Term },
    /// This node voted for another node.
    VoteGranted { candidate: Member, term: Term },
    /// This node rejected a vote or pre-vote request.
    VoteRejected {
        /// The node that requested the vote.
        candidate: Member,
        term: Term,
        /// Whether the request was a PreVote.
        is_pre_vote: bool,
        reason: VoteRejectionReason,
    },
    /// An election timeout elapsed without a message from the leader, or the leader's process
    /// appears to have exited.
    LeaderSilent {
        leader: Member,
        /// The time since the leader's last message.
        since_last_contact: Duration,
        /// Whether the leader is still connected.
        is_connected: bool,
        /// Why this node stopped waiting for the leader.
        reason: RoleChangeReason,
    },
    /// The leader has received nothing from a peer for an election timeout.
    PeerSilent {
        peer: Member,
        /// The time since the peer's last message, or since this node became leader.
        since_last_contact: Duration,
        /// Whether the peer is still connected.
        is_connected: bool,
    },
    /// A peer responds to the leader, but has repeatedly fallen silent when it was sent the data
    /// that it lacks.
    LargeMessagesLost { peer: Member },
    /// The leader steps down because no quorum responds to it.
    QuorumLost {
        /// The time since a quorum last responded.
        since_last_contact: Duration,
        /// The voters that don't respond.
        silent_voters: Vec<Member>,
    },
    /// The leader has committed the first entry of its term, so it can serve clients.
    LeaderReady { term: Term },
    /// Another leader's entries have overwritten the tail of the log.
    LogTruncated {
        /// The last index that was kept.
        last_kept: Index,
        /// The last index that was replaced.
        last_dropped: Index,
    },
    /// A different configuration has taken effect.
    ConfigurationChanged {
        index: Index,
        /// The members, voters and learners.
        configuration: Configuration,
    },
    /// A leadership transfer has started, completed or failed.
    LeadershipTransfer { to: Member, status: TransferStatus, reason: RoleChangeReason },
    /// A peer needs compacted entries, and there is no intact snapshot to send instead.
    SnapshotUnavailable {
        /// The member that can't be brought up to date.
        peer: Member,
        /// The id of the entry before the first one of the log.
        base: LogId,
    },
    /// Progress in sending a snapshot to a member.
    SendingSnapshot {
        to: Member,
        snapshot: SnapshotId,
        /// The number of bytes that the peer has stored.
        stored_bytes: u64,
        /// A short description of the transfer's status.
        status: &'static str,
    },
    /// Progress in receiving a snapshot from the leader.
    ReceivingSnapshot {
        snapshot: SnapshotId,
        /// The number of bytes stored so far.
        stored_bytes: u64,
        /// A short description of the transfer's status.
        status: &'static str,
    },
    /// The state machine was restored from a received snapshot.
    SnapshotInstalled {
        snapshot: SnapshotId,
        /// The last applied index before the installation.
        applied_before: Index,
    },
    /// A snapshot file is missing or corrupt. The core no longer uses it.
    SnapshotLost(SnapshotId),
    /// A message was dropped.
    MessageDropped { from: Member, reason: &'static str },
}
