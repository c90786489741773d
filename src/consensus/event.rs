//! Events for the log and the metrics.

use std::time::Duration;

use raft_model::{Configuration, Index, LogId, Member, SnapshotId, Term};

use super::io::RoleKind;

/// An event to be logged or counted. The protocol doesn't depend on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The node's role or its term has changed.
    Role { role: RoleKind, term: Term, reason: &'static str },
    /// The known leader has changed. `None`: no leader is known.
    Leader { leader: Option<Member>, term: Term },
    /// This node has voted for another one.
    Voted { candidate: Member, term: Term },
    /// This node has refused its vote, or said that it would.
    VoteRefused {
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
        heard_ago: Duration,
        /// Whether there is still a connection to it.
        is_connected: bool,
        /// Why this node waits no longer.
        reason: &'static str,
    },
    /// The leader has heard nothing from a member for an election timeout.
    PeerSilent {
        peer: Member,
        /// How long ago it was heard, or leadership began.
        heard_ago: Duration,
        /// Whether there is still a connection to it.
        is_connected: bool,
    },
    /// The leader steps down because no quorum answers it.
    QuorumLost {
        /// How long ago a quorum was heard.
        heard_ago: Duration,
        /// The voters that don't answer.
        silent: Vec<Member>,
    },
    /// The leader has committed the first entry of its term, so it can serve clients.
    LeaderReady { term: Term },
    /// Another leader's entries have replaced the end of the log.
    Replaced {
        /// The last index that was kept.
        keep: Index,
        /// The last index that was replaced.
        dropped: Index,
    },
    /// Another configuration is in force.
    Configuration {
        index: Index,
        /// The members, voters and learners.
        configuration: Configuration,
    },
    /// A leadership transfer has begun, ended or failed.
    Transfer {
        to: Member,
        /// What has happened, in a few words.
        what: &'static str,
        /// Why leadership is transferred, in a few words.
        reason: &'static str,
    },
    /// A member needs entries that the log no longer holds, and there is no undamaged snapshot.
    Behind {
        /// The member that can't be brought up to date.
        peer: Member,
        /// The id of the entry before the first one of the log.
        base: LogId,
    },
    /// Progress in sending a snapshot to a member.
    Sending {
        to: Member,
        snapshot: SnapshotId,
        /// How many bytes of it the member has.
        has: u64,
        /// What has happened, in a few words.
        what: &'static str,
    },
    /// Progress in receiving a snapshot from the leader.
    Receiving {
        snapshot: SnapshotId,
        /// How many bytes of it are stored.
        has: u64,
        /// What has happened, in a few words.
        what: &'static str,
    },
    /// The state of a received snapshot has replaced the state machine's.
    Installed {
        snapshot: SnapshotId,
        /// The last index that was applied before.
        applied_before: Index,
    },
    /// The file of a snapshot is gone or damaged. The core no longer uses it.
    SnapshotLost(SnapshotId),
    /// A message was dropped.
    Dropped { from: Member, reason: &'static str },
}
