//! Events for the log and the metrics.

use std::time::Duration;

use raft_model::{Configuration, Index, LogId, Member, SnapshotId, Term};

use super::interface::RoleKind;

/// An event to be logged or counted. The protocol doesn't depend on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The node's role or its term has changed.
    RoleChanged { role: RoleKind, term: Term, reason: &'static str },
    /// The known leader has changed. `None`: no leader is known.
    LeaderChanged { leader: Option<Member>, term: Term },
    /// This node has voted for another one.
    VoteGranted { candidate: Member, term: Term },
    /// This node has refused its vote, or said that it would.
    VoteRejected {
        /// The node that asked for the vote.
        candidate: Member,
        term: Term,
        /// Whether it was only asked how it would vote (PreVote).
        is_pre_vote: bool,
        reason: &'static str,
    },
    /// An election timeout has passed without a message from the leader, or its process seems to
    /// have ended.
    LeaderSilent {
        leader: Member,
        /// How long ago its last message arrived.
        since_last_contact: Duration,
        /// Whether there is still a connection to it.
        is_connected: bool,
        /// Why this node waits no longer.
        reason: &'static str,
    },
    /// The leader has heard nothing from a member for an election timeout.
    PeerSilent {
        peer: Member,
        /// How long ago it was heard, or leadership began.
        since_last_contact: Duration,
        /// Whether there is still a connection to it.
        is_connected: bool,
    },
    /// The leader steps down because no quorum answers it.
    QuorumLost {
        /// How long ago a quorum was heard.
        since_last_contact: Duration,
        /// The voters that don't answer.
        silent_voters: Vec<Member>,
    },
    /// The leader has committed the first entry of its term, so it can serve clients.
    LeaderReady { term: Term },
    /// Another leader's entries have replaced the end of the log.
    LogTruncated {
        /// The last index that was kept.
        last_kept: Index,
        /// The last index that was replaced.
        last_dropped: Index,
    },
    /// Another configuration is in force.
    ConfigurationChanged {
        index: Index,
        /// The members, voters and learners.
        configuration: Configuration,
    },
    /// A leadership transfer has begun, ended or failed.
    LeadershipTransfer {
        to: Member,
        /// What has happened, in a few words.
        status: &'static str,
        /// Why leadership is transferred, in a few words.
        reason: &'static str,
    },
    /// A member needs entries that the log no longer holds, and there is no undamaged snapshot.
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
        /// How many bytes of it the member has.
        stored_bytes: u64,
        /// What has happened, in a few words.
        status: &'static str,
    },
    /// Progress in receiving a snapshot from the leader.
    ReceivingSnapshot {
        snapshot: SnapshotId,
        /// How many bytes of it are stored.
        stored_bytes: u64,
        /// What has happened, in a few words.
        status: &'static str,
    },
    /// The state of a received snapshot has replaced the state machine's.
    SnapshotInstalled {
        snapshot: SnapshotId,
        /// The last index that was applied before.
        applied_before: Index,
    },
    /// The file of a snapshot is gone or damaged. The core no longer uses it.
    SnapshotLost(SnapshotId),
    /// A message was dropped.
    MessageDropped { from: Member, reason: &'static str },
}
