//! Every reason for which a node rejects a client request, with its error code and message.
//!
//! The node passes a [`RequestError`] around, and converts it to a code and a message only when it
//! encodes the reply. The node never parses these messages, but clients do, in
//! [`RejectionCause::from_rejection`](raft_wire::RejectionCause::from_rejection). So the prefixes
//! that are constants in [`wire`](raft_wire) must not change.

use bytes::BytesMut;
use raft_consensus::{MembershipChangeError, RaftError};
use raft_model::{DecodeError, Index, NodeId, Term};
use raft_state::machine::command::InvalidCommandError;
use raft_wire::{
    COMPARES_COLLECTION, LeaderHint, MEMORY_FULL, RejectionCode, VOLUME_FULL, WRONG_STATE_MACHINE,
    encode_rejection,
};

use super::denial::Denial;
use crate::driver::consensus::RaftHandle;

/// Why a request is rejected. A rejected write has no effect, now or later.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RequestError {
    // Invalid requests.
    /// `subject` names the part that can't be decoded, such as "query".
    #[error("the {subject} is malformed: {error}")]
    Malformed { subject: &'static str, error: DecodeError },
    /// The command is malformed or too large.
    #[error("{0}")]
    InvalidCommand(InvalidCommandError),
    #[error("the call is malformed; nothing was done")]
    MalformedCall,
    #[error("the poll is malformed")]
    MalformedPoll,
    #[error("the query isn't a scan")]
    NotAScan,
    /// A gate misused its link.
    #[error("a link is opened once, and then takes one update at a time")]
    LinkOutOfOrder,
    /// The request is for a different state machine. Both fields are state machine descriptions.
    #[error("{WRONG_STATE_MACHINE}{actual}, not {expected}; nothing was done")]
    WrongMachine { actual: String, expected: String },
    /// `key` is escaped.
    #[error(
        "{COMPARES_COLLECTION}, which has no value to compare: \"{key}\"; nothing was \
         changed: compare its version instead"
    )]
    ComparesCollection { key: String },
    #[error(
        "the session has used this sequence number for a different write, in entry {index}; \
         nothing was changed: give each write its own number"
    )]
    ReusedNumber { index: Index },
    /// A custom state machine rejected the command with this error.
    #[error("the state machine rejected the command: {0}; nothing was changed")]
    CommandFailed(String),
    #[error(
        "the command is valid only in term {expected}, and this is term {current}; nothing was \
         changed"
    )]
    WrongTerm { expected: Term, current: Term },
    #[error("the query can't be answered: {0}")]
    QueryFailed(String),
    /// An admin request failed for this reason.
    #[error("{0}")]
    AdminRequestFailed(String),

    // Permissions.
    #[error("{0}")]
    Denied(Denial),
    #[error(
        "the node is about to apply a change of users and roles; nothing was done: try again in a \
         moment"
    )]
    PermissionsChanging,
    #[error(
        "the node's users and roles don't permit this, and only a leader can tell whether a later \
         change of them is committed; nothing was done: try another node, or start a majority of \
         the nodes"
    )]
    PermissionsNeedLeader,
    #[error(
        "the node has RequirePermissions, and waits for the leader to turn permissions on; nothing \
         was done: try again in a moment"
    )]
    PermissionsNotEnabled,
    #[error(
        "permissions stay on, because the node has RequirePermissions; nothing was changed: remove \
         that key from raft.ini on all hosts, and restart the nodes first"
    )]
    PermissionsRequired,
    #[error("the user's rights have changed")]
    RightsChanged,
    #[error(
        "node {0} is a voter, and hasn't connected with another certificate; nothing was revoked: \
         remove the node first, or restart it with a new certificate and key"
    )]
    RevokesVoter(raft_model::NodeId),
    #[error(
        "you are authenticated by this certificate, which may be the last credential of an admin; \
         nothing was revoked: use a new certificate and key, another admin's, or an admin's token"
    )]
    RevokesOwnCertificate,

    // Versions.
    #[error(
        "the command needs feature level {required}, and the cluster's is {current}: some member \
         runs an older version, isn't connected, or has a lower MaxFeatureLevel; nothing was \
         written"
    )]
    FeatureLevelTooLow { required: u32, current: u32 },
    #[error("a newer program made the request, and this one can't read the answer")]
    ResponseTooNew,

    // Leadership and membership.
    /// Wraps another error, and adds a hint about where to find the leader.
    #[error("{error}")]
    WithLeader { error: Box<RequestError>, leader: LeaderHint },
    /// The cluster hasn't been bootstrapped yet. The message lists the missing nodes.
    #[error("{0}")]
    NotBootstrapped(String),
    #[error("the node is shutting down")]
    Stopping,
    #[error("the node knows no leader")]
    NoLeader,
    #[error("node {leader} is the leader")]
    NotLeader { leader: NodeId },
    #[error("the node has no contact with a leader, so it may miss changes; watch at another node")]
    Isolated,
    #[error("the node is replacing its data with a snapshot; nothing was done: try another node")]
    LoadingSnapshot,
    #[error("the node is catching up with its leader; nothing was done: try another node")]
    CatchingUp,
    #[error(
        "the node is still catching up after its start; nothing was done: try again in a moment"
    )]
    Replaying,
    #[error(
        "the node hasn't caught up since its start, and only a leader can bring it up to date; \
         nothing was done: try another node, or start a majority of the nodes"
    )]
    ReplayNeedsLeader,
    #[error("only the leader accepts a gate's link")]
    LinkNeedsLeader,
    #[error("leadership is being transferred; try again in a moment")]
    Transferring,
    #[error("leadership was lost before the request was confirmed; it has no effect: try again")]
    LeadershipLost,
    #[error("another leader has replaced this write, which has no effect")]
    Replaced,
    #[error("leadership can only go to another voter that is reachable and ready to take over")]
    NoTransferTarget,
    #[error("the other node didn't catch up or take over in time")]
    TransferFailed,
    #[error(
        "another membership change, or the first entry of this term, isn't committed yet; try \
         again in a moment"
    )]
    NotCommittedYet,
    #[error("the configuration has no vacancy for this node")]
    NoVacancy,
    #[error("{0}")]
    MembershipChange(MembershipChangeError),

    // Load.
    #[error("the node has too much unfinished work; try again in a moment")]
    Busy,
    #[error("the leader is overloaded; nothing was written: try again later")]
    Overloaded,
    /// The same for the rest of a long pipeline, whose rejections share the link with the entries.
    #[error("overloaded")]
    PipelineOverloaded,
    #[error("an earlier write of this connection was rejected; nothing was written: retry both")]
    BehindRejectedWrite,
    #[error("this node has reached its limit of {max} clients; nothing was done")]
    TooManyClients { max: u64 },
    #[error("too many concurrent admin requests")]
    TooManyAdminRequests,
    #[error("too many scans are under way; try again in a moment")]
    TooManyScans,

    // Disk and memory.
    #[error("the leader's disk is full; nothing was written: free space or inodes there")]
    DiskFull,
    /// A snapshot is waiting for the log, which is out of space.
    #[error("the leader's disk is full; nothing was changed: free space or inodes there")]
    DiskFullBeforeSnapshot,
    #[error(
        "the leader's disk has no space for a snapshot; nothing was changed: free some space there"
    )]
    NoSpaceForSnapshot,
    #[error("{0}; the snapshot was discarded, and the log is kept")]
    SnapshotUnrestorable(String),
    #[error("{VOLUME_FULL}{shortage}; nothing was written")]
    VolumeFull { shortage: String },
    /// `shortage` describes which node is short of memory, and by how much.
    #[error("{MEMORY_FULL}{shortage}; nothing was written")]
    MemoryFull { shortage: String },
    #[error(
        "there is no memory for more data until a snapshot is written, large replies are read, \
         or the log is replayed; nothing was written: try again in a moment"
    )]
    MemoryTemporarilyFull,
    #[error("the request needs more memory than the node has left (MaxMemory); nothing was done")]
    ExceedsMemoryLimit,
    #[error(
        "unread replies to clients occupy the memory that the request needs; nothing was \
         done: try again in a moment"
    )]
    ReplyMemoryExhausted,

    // Timeouts.
    #[error("timed out; no leader has confirmed the read")]
    ReadNotConfirmed,
    #[error("timed out; the cluster hasn't deleted an expired key yet")]
    ExpiredKeyNotDeleted,
    #[error("timed out behind slow scripts or commands; nothing was done")]
    ExecutorBusy,
    #[error("timed out while the state machine was busy with other requests; nothing was done")]
    MachineBusy,
    #[error("timed out before the leader executed it; nothing was done")]
    WriteNotExecuted,
    #[error("timed out; the snapshot is still being taken")]
    SnapshotNotFinished,

    // Snapshots and scans of earlier states.
    #[error("this node doesn't have that snapshot, or no longer has it")]
    SnapshotGone,
    #[error(
        "the nodes report different states at the end of this snapshot, and none of the states has \
         a majority yet: the snapshot may be wrong. `raft-ctl hash` shows the state of each node"
    )]
    SnapshotDisputed,
    #[error("the state at entry {index} is no longer kept for this scan; start it again")]
    ScanExpired { index: Index },
    /// Like `ScanExpired`, for a scan that can be continued. `next_key` is escaped.
    #[error(
        "the state at entry {index} is no longer kept for this scan; start another one from the \
         key \"{next_key}\""
    )]
    ScanExpiredAtKey { index: Index, next_key: String },
}

impl RequestError {
    /// Converts an error from the consensus core. Adds a leader hint if another node is known to be
    /// the leader.
    pub(crate) fn from_raft_error(reason: RaftError, consensus: &RaftHandle) -> RequestError {
        let leader = consensus.leader_hint();
        let error = match reason {
            RaftError::NotLeader(_) => match &leader {
                Some(leader) => Self::NotLeader { leader: leader.id },
                None => Self::NoLeader,
            },
            RaftError::Busy => Self::Busy,
            RaftError::TransferInProgress => Self::Transferring,
            RaftError::LeadershipLost => Self::LeadershipLost,
            RaftError::NoTransferTarget => Self::NoTransferTarget,
            RaftError::TransferFailed => Self::TransferFailed,
            RaftError::NotReady => Self::NotCommittedYet,
            RaftError::NoVacancy => Self::NoVacancy,
            RaftError::MembershipChange(reason) => Self::MembershipChange(reason),
        };
        error.with_leader(leader)
    }

    pub(crate) fn busy(consensus: &RaftHandle) -> RequestError {
        Self::from_raft_error(RaftError::Busy, consensus)
    }

    pub(crate) fn not_leader(consensus: &RaftHandle) -> RequestError {
        Self::from_raft_error(RaftError::NotLeader(None), consensus)
    }

    pub(crate) fn leadership_lost(consensus: &RaftHandle) -> RequestError {
        Self::from_raft_error(RaftError::LeadershipLost, consensus)
    }

    pub(crate) fn with_leader(self, leader: Option<LeaderHint>) -> RequestError {
        match leader {
            Some(leader) => Self::WithLeader { error: Box::new(self), leader },
            None => self,
        }
    }

    /// The error code on the wire. Older clients can't decode new codes, so many errors share one.
    pub(crate) fn code(&self) -> RejectionCode {
        match self {
            Self::WithLeader { error, .. } => error.code(),
            Self::InvalidCommand(command_error) if command_error.is_too_large() => {
                RejectionCode::TooLarge
            }
            Self::ExceedsMemoryLimit => RejectionCode::TooLarge,
            Self::Malformed { .. }
            | Self::InvalidCommand(_)
            | Self::MalformedCall
            | Self::MalformedPoll
            | Self::NotAScan
            | Self::LinkOutOfOrder
            | Self::ComparesCollection { .. }
            | Self::ReusedNumber { .. }
            | Self::CommandFailed(_)
            | Self::WrongTerm { .. }
            | Self::QueryFailed(_)
            | Self::AdminRequestFailed(_)
            | Self::PermissionsRequired
            | Self::SnapshotUnrestorable(_)
            | Self::NoVacancy => RejectionCode::BadRequest,
            Self::WrongMachine { .. }
            | Self::Denied(_)
            | Self::FeatureLevelTooLow { .. }
            | Self::ResponseTooNew => RejectionCode::Unsupported,
            Self::PermissionsChanging
            | Self::PermissionsNotEnabled
            | Self::Replaying
            | Self::RightsChanged
            | Self::NotCommittedYet
            | Self::SnapshotDisputed => RejectionCode::NotYet,
            Self::RevokesVoter(_) | Self::RevokesOwnCertificate => RejectionCode::BadMembers,
            Self::NotBootstrapped(_) => RejectionCode::NotFormed,
            Self::Stopping => RejectionCode::Stopping,
            Self::NoLeader
            | Self::PermissionsNeedLeader
            | Self::ReplayNeedsLeader
            | Self::Isolated
            | Self::LoadingSnapshot
            | Self::LinkNeedsLeader => RejectionCode::NoLeader,
            Self::NotLeader { .. } | Self::CatchingUp => RejectionCode::NotLeader,
            Self::Transferring => RejectionCode::Transferring,
            Self::LeadershipLost | Self::Replaced => RejectionCode::LeadershipLost,
            Self::NoTransferTarget => RejectionCode::NoTarget,
            Self::TransferFailed => RejectionCode::TransferFailed,
            Self::MembershipChange(reason) => membership_error_code(*reason),
            Self::Busy
            | Self::Overloaded
            | Self::PipelineOverloaded
            | Self::BehindRejectedWrite
            | Self::TooManyClients { .. }
            | Self::TooManyAdminRequests
            | Self::TooManyScans
            | Self::ReplyMemoryExhausted
            | Self::MemoryTemporarilyFull => RejectionCode::Busy,
            Self::DiskFull
            | Self::DiskFullBeforeSnapshot
            | Self::NoSpaceForSnapshot
            | Self::VolumeFull { .. }
            | Self::MemoryFull { .. } => RejectionCode::DiskFull,
            Self::ReadNotConfirmed
            | Self::ExpiredKeyNotDeleted
            | Self::ExecutorBusy
            | Self::MachineBusy
            | Self::WriteNotExecuted
            | Self::SnapshotNotFinished => RejectionCode::TimedOut,
            Self::SnapshotGone => RejectionCode::SnapshotGone,
            Self::ScanExpired { .. } | Self::ScanExpiredAtKey { .. } => RejectionCode::ScanExpired,
        }
    }

    /// Appends the error reply for `request_id` to `out`.
    pub fn encode(&self, request_id: u64, out: &mut BytesMut) {
        let leader = if let Self::WithLeader { leader, .. } = self { Some(leader) } else { None };
        encode_rejection(request_id, self.code(), leader, &self.to_string(), out);
    }
}

impl From<InvalidCommandError> for RequestError {
    fn from(command_error: InvalidCommandError) -> RequestError {
        RequestError::InvalidCommand(command_error)
    }
}

const fn membership_error_code(reason: MembershipChangeError) -> RejectionCode {
    match reason {
        MembershipChangeError::NoCommitInTerm { .. }
        | MembershipChangeError::OutOfSync { .. }
        | MembershipChangeError::LivenessUnknown { .. } => RejectionCode::NotYet,
        MembershipChangeError::InProgress { .. } => RejectionCode::ChangeUnderWay,
        MembershipChangeError::StaleConfiguration { .. } => RejectionCode::MembersChanged,
        MembershipChangeError::NoLiveQuorum { .. } => RejectionCode::NoLiveQuorum,
        MembershipChangeError::PreviouslyRemoved(_) => RejectionCode::UsedBefore,
        MembershipChangeError::NoVoters
        | MembershipChangeError::DuplicateNodeId(_)
        | MembershipChangeError::DuplicateAddress(..)
        | MembershipChangeError::InvalidAddress(_)
        | MembershipChangeError::MissingIncarnation(_)
        | MembershipChangeError::InvalidRole(_)
        | MembershipChangeError::TooManyMembers { .. } => RejectionCode::BadMembers,
    }
}

#[cfg(test)]
mod tests {
    use raft_wire::RejectionCause;

    use super::*;
    use crate::driver::clients::denial::DeniedAction;

    #[test]
    fn clients_can_distinguish_errors_that_share_a_code() {
        let name = || "ann".to_owned();
        let action = || DeniedAction::Other("write".to_owned());
        let denied = RequestError::Denied;
        for (error, cause) in [
            (
                denied(Denial::MissingPermission { user: name(), action: action() }),
                Some(RejectionCause::MissingPermission),
            ),
            (
                denied(Denial::UnknownUser { action: action(), advice: "log in" }),
                Some(RejectionCause::UnknownUser),
            ),
            (denied(Denial::ForeignSession), Some(RejectionCause::ForeignSession)),
            (
                denied(Denial::UnverifiedUser { user: name() }),
                Some(RejectionCause::MissingPermission),
            ),
            (
                RequestError::WrongMachine { actual: name(), expected: name() },
                Some(RejectionCause::OtherMachine),
            ),
            (RequestError::MemoryFull { shortage: name() }, Some(RejectionCause::MemoryFull)),
            (RequestError::VolumeFull { shortage: name() }, Some(RejectionCause::VolumeFull)),
            (RequestError::DiskFull, None),
            (RequestError::ResponseTooNew, None),
        ] {
            assert_eq!(
                RejectionCause::from_rejection(error.code(), &error.to_string()),
                cause,
                "{error}"
            );
        }
    }
}
