//! Every reason for which a node refuses a client's request, with its code and its text.
//!
//! The node passes a [`RequestRefusal`] around, and turns it into a code and a text only when it
//! writes the reply. It never reads such a text. Clients do, in
//! [`RefusalCause::of`](raft_wire::RefusalCause::of), so the beginnings that are constants of
//! [`wire`](raft_wire) must stay.

use bytes::BytesMut;
use raft_consensus::{ChangeRefusal, Refusal};
use raft_model::{Index, Malformed, NodeId, Term};
use raft_state::machine::command::Rejected;
use raft_wire::{LeaderHint, MEMORY_FULL, OTHER_MACHINE, RefusalCode, VOLUME_FULL, encode_refused};

use super::denial::Denial;
use crate::driver::core::Core;

/// Why a request is refused. A refused write has no effect, now or later.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RequestRefusal {
    // The request itself is wrong.
    /// `what` names the part that can't be decoded, such as "query".
    #[error("the {what} is malformed: {error}")]
    Malformed { what: &'static str, error: Malformed },
    /// The command is malformed or too large.
    #[error("{0}")]
    Rejected(Rejected),
    #[error("the call is malformed; nothing was done")]
    MalformedCall,
    #[error("the poll is malformed")]
    MalformedPoll,
    #[error("the query isn't a scan")]
    NotAScan,
    #[error("a link is opened once, and then takes one update at a time")]
    LinkOutOfOrder,
    /// Both fields describe a state machine.
    #[error("{OTHER_MACHINE}{own}, not {wanted}; nothing was done")]
    OtherMachine { own: String, wanted: String },
    /// The field is the error of a program's own machine.
    #[error("the state machine refuses the command: {0}; nothing was changed")]
    CommandFailed(String),
    #[error(
        "the command holds only in term {wanted}, and this is term {present}; nothing was changed"
    )]
    OtherTerm { wanted: Term, present: Term },
    #[error("the query can't be answered: {0}")]
    QueryFailed(String),
    /// A question about the node itself has no answer, for this reason.
    #[error("{0}")]
    QuestionFailed(String),

    // Permissions.
    #[error("{0}")]
    Denied(Denial),
    #[error(
        "the node is about to apply a change of users and roles; nothing was done: try again in a \
         moment"
    )]
    PermissionsChanging,
    #[error("the user's rights have changed")]
    RightsChanged,

    // Versions.
    /// `is_temporary` if the level is expected to rise in a moment.
    #[error(
        "the command needs feature level {needed}, and the cluster's is {present}: some member runs \
         an older version, isn't connected, or has a lower MaxFeatureLevel; nothing was written"
    )]
    FeatureLevelTooLow { needed: u32, present: u32, is_temporary: bool },
    #[error("a newer program made the request, and this one can't read the answer")]
    AnswerTooNew,

    // Leadership and members.
    /// A refusal that also tells the client where to find the leader.
    #[error("{refusal}")]
    WithLeader { refusal: Box<RequestRefusal>, leader: LeaderHint },
    /// The field says which nodes are missing.
    #[error("{0}")]
    NotFormed(String),
    #[error("the node is shutting down")]
    Stopping,
    #[error("the node knows no leader")]
    NoLeader,
    #[error("node {leader} leads")]
    NotLeader { leader: NodeId },
    #[error("the node hears from no leader, so it may miss changes; watch at another node")]
    CutOff,
    #[error("the node loads a snapshot in place of its data; nothing was done: ask another node")]
    LoadingSnapshot,
    #[error("the node is catching up with its leader; nothing was done: ask another node")]
    CatchingUp,
    #[error("only a leader serves the link of a gate")]
    LinkNeedsLeader,
    #[error("leadership is being transferred; try again in a moment")]
    Transferring,
    #[error("leadership was lost before the request was confirmed; it has no effect: try again")]
    LeadershipLost,
    #[error("another leader has replaced this write, which has no effect")]
    Replaced,
    #[error("no other voter that can take over is reachable")]
    NoTarget,
    #[error("the other node didn't take over in time; this one still leads")]
    TransferFailed,
    #[error(
        "another membership change, or the first entry of this term, isn't committed yet; try again \
         in a moment"
    )]
    NotCommittedYet,
    #[error("the configuration has no vacancy for this node")]
    NoVacancy,
    #[error("{0}")]
    MemberChange(ChangeRefusal),

    // Load.
    #[error("the node has too much unfinished work; try again in a moment")]
    Busy,
    #[error("this node has {max} clients, as many as may read and write; nothing was done")]
    TooManyClients { max: u64 },
    #[error("too many questions about this node at once")]
    TooManyQuestions,
    #[error("too many scans are under way; try again in a moment")]
    TooManyScans,

    // Disk and memory.
    #[error("the leader's disk is full; nothing was written: free some space there")]
    DiskFull,
    /// A snapshot waits for a log that has no space.
    #[error("the leader's disk is full; nothing was changed: free some space there")]
    DiskFullBeforeSnapshot,
    #[error(
        "the leader's disk has no space for a snapshot; nothing was changed: free some space there"
    )]
    NoSpaceForSnapshot,
    #[error("{VOLUME_FULL}{shortage}; nothing was written")]
    VolumeFull { shortage: String },
    /// `shortage` says which node lacks how much.
    #[error("{MEMORY_FULL}{shortage}; nothing was written")]
    MemoryFull { shortage: String },
    #[error(
        "until a snapshot is written, long replies are read, or the log of before the start is applied, \
         there is no memory for more data; nothing was written: try again in a moment"
    )]
    MemoryFullForNow,
    #[error("the request needs more memory than the node has left (MaxMemory); nothing was done")]
    NoMemory,
    #[error(
        "replies that clients haven't read take the memory that the request needs; nothing was done: \
         try again in a moment"
    )]
    NoMemoryForNow,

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

    // Earlier states.
    #[error("this node doesn't have that snapshot, or no longer has it")]
    SnapshotGone,
    #[error(
        "the nodes report different states at the end of this snapshot, and none of the states has \
         a majority yet: the snapshot may be wrong. `raft-ctl hash` shows the state of each node"
    )]
    SnapshotDisputed,
    #[error("the state at entry {index} is no longer kept for this scan; start it again")]
    ScanExpired { index: Index },
    /// The same for a scan that can be continued. `next_key` is escaped.
    #[error(
        "the state at entry {index} is no longer kept for this scan; start another one from the key \
         \"{next_key}\""
    )]
    ScanExpiredAtKey { index: Index, next_key: String },
}

impl RequestRefusal {
    /// Translates a refusal of the core. It names the leader, if another node is known to lead.
    pub(crate) fn of_core(reason: Refusal, core: &Core) -> RequestRefusal {
        let leader = core.leader_hint();
        let refusal = match reason {
            Refusal::NotLeader(_) => match &leader {
                Some(leader) => Self::NotLeader { leader: leader.id },
                None => Self::NoLeader,
            },
            Refusal::Busy => Self::Busy,
            Refusal::Transferring => Self::Transferring,
            Refusal::LeadershipLost => Self::LeadershipLost,
            Refusal::NoTarget => Self::NoTarget,
            Refusal::TransferFailed => Self::TransferFailed,
            Refusal::NotYet => Self::NotCommittedYet,
            Refusal::NoVacancy => Self::NoVacancy,
            Refusal::Change(reason) => Self::MemberChange(reason),
        };
        refusal.with_leader(leader)
    }

    pub(crate) fn busy(core: &Core) -> RequestRefusal {
        Self::of_core(Refusal::Busy, core)
    }

    pub(crate) fn not_leader(core: &Core) -> RequestRefusal {
        Self::of_core(Refusal::NotLeader(None), core)
    }

    pub(crate) fn leadership_lost(core: &Core) -> RequestRefusal {
        Self::of_core(Refusal::LeadershipLost, core)
    }

    pub(crate) fn with_leader(self, leader: Option<LeaderHint>) -> RequestRefusal {
        match leader {
            Some(leader) => Self::WithLeader { refusal: Box::new(self), leader },
            None => self,
        }
    }

    /// The code on the wire. Clients of earlier versions can't read new codes, so many refusals
    /// share one.
    pub(crate) fn code(&self) -> RefusalCode {
        match self {
            Self::WithLeader { refusal, .. } => refusal.code(),
            Self::Rejected(rejected) if rejected.is_too_large() => RefusalCode::TooLarge,
            Self::NoMemory => RefusalCode::TooLarge,
            Self::Malformed { .. }
            | Self::Rejected(_)
            | Self::MalformedCall
            | Self::MalformedPoll
            | Self::NotAScan
            | Self::LinkOutOfOrder
            | Self::CommandFailed(_)
            | Self::OtherTerm { .. }
            | Self::QueryFailed(_)
            | Self::QuestionFailed(_)
            | Self::NoVacancy => RefusalCode::BadRequest,
            Self::OtherMachine { .. }
            | Self::Denied(_)
            | Self::FeatureLevelTooLow { is_temporary: false, .. }
            | Self::AnswerTooNew => RefusalCode::Unsupported,
            Self::PermissionsChanging
            | Self::RightsChanged
            | Self::FeatureLevelTooLow { is_temporary: true, .. }
            | Self::NotCommittedYet
            | Self::SnapshotDisputed => RefusalCode::NotYet,
            Self::NotFormed(_) => RefusalCode::NotFormed,
            Self::Stopping => RefusalCode::Stopping,
            Self::NoLeader | Self::CutOff | Self::LoadingSnapshot | Self::LinkNeedsLeader => {
                RefusalCode::NoLeader
            }
            Self::NotLeader { .. } | Self::CatchingUp => RefusalCode::NotLeader,
            Self::Transferring => RefusalCode::Transferring,
            Self::LeadershipLost | Self::Replaced => RefusalCode::LeadershipLost,
            Self::NoTarget => RefusalCode::NoTarget,
            Self::TransferFailed => RefusalCode::TransferFailed,
            Self::MemberChange(reason) => change_code(*reason),
            Self::Busy
            | Self::TooManyClients { .. }
            | Self::TooManyQuestions
            | Self::TooManyScans
            | Self::NoMemoryForNow
            | Self::MemoryFullForNow => RefusalCode::Busy,
            Self::DiskFull
            | Self::DiskFullBeforeSnapshot
            | Self::NoSpaceForSnapshot
            | Self::VolumeFull { .. }
            | Self::MemoryFull { .. } => RefusalCode::DiskFull,
            Self::ReadNotConfirmed
            | Self::ExpiredKeyNotDeleted
            | Self::ExecutorBusy
            | Self::MachineBusy
            | Self::WriteNotExecuted
            | Self::SnapshotNotFinished => RefusalCode::TimedOut,
            Self::SnapshotGone => RefusalCode::SnapshotGone,
            Self::ScanExpired { .. } | Self::ScanExpiredAtKey { .. } => RefusalCode::ScanExpired,
        }
    }

    /// Appends the reply that refuses this request.
    pub fn encode(&self, request: u64, out: &mut BytesMut) {
        let leader = if let Self::WithLeader { leader, .. } = self { Some(leader) } else { None };
        encode_refused(request, self.code(), leader, &self.to_string(), out);
    }
}

impl From<Rejected> for RequestRefusal {
    fn from(rejected: Rejected) -> RequestRefusal {
        RequestRefusal::Rejected(rejected)
    }
}

const fn change_code(reason: ChangeRefusal) -> RefusalCode {
    match reason {
        ChangeRefusal::NotInTerm { .. } | ChangeRefusal::NotHeard { .. } => RefusalCode::NotYet,
        ChangeRefusal::UnderWay { .. } => RefusalCode::ChangeUnderWay,
        ChangeRefusal::OtherInForce { .. } => RefusalCode::MembersChanged,
        ChangeRefusal::NoLiveQuorum { .. } => RefusalCode::NoLiveQuorum,
        ChangeRefusal::UsedBefore(_) => RefusalCode::UsedBefore,
        ChangeRefusal::NoVoters
        | ChangeRefusal::ListedTwice(_)
        | ChangeRefusal::SameAddress(..)
        | ChangeRefusal::BadAddress(_)
        | ChangeRefusal::NoIncarnation(_)
        | ChangeRefusal::NoGoal(_)
        | ChangeRefusal::TooManyMembers { .. } => RefusalCode::BadMembers,
    }
}

#[cfg(test)]
mod tests {
    use raft_wire::RefusalCause;

    use super::*;
    use crate::driver::clients::denial::Forbidden;

    #[test]
    fn clients_recognise_the_refusals_that_share_a_code() {
        let name = || "ann".to_owned();
        let what = || Forbidden::Other("write".to_owned());
        let denied = RequestRefusal::Denied;
        for (refusal, cause) in [
            (
                denied(Denial::MissingPermission { user: name(), what: what() }),
                Some(RefusalCause::MissingPermission),
            ),
            (
                denied(Denial::UnknownUser { what: what(), advice: "log in" }),
                Some(RefusalCause::UnknownUser),
            ),
            (denied(Denial::ForeignSession), Some(RefusalCause::ForeignSession)),
            (denied(Denial::UnprovenUser { user: name() }), Some(RefusalCause::MissingPermission)),
            (
                RequestRefusal::OtherMachine { own: name(), wanted: name() },
                Some(RefusalCause::OtherMachine),
            ),
            (RequestRefusal::MemoryFull { shortage: name() }, Some(RefusalCause::MemoryFull)),
            (RequestRefusal::VolumeFull { shortage: name() }, Some(RefusalCause::VolumeFull)),
            (RequestRefusal::DiskFull, None),
            (RequestRefusal::AnswerTooNew, None),
        ] {
            assert_eq!(RefusalCause::of(refusal.code(), &refusal.to_string()), cause, "{refusal}");
        }
    }
}
