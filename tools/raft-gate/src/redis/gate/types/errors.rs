//! The error replies that several components use.

use raft_client::{ClientError, RejectionReason};
use raft_commands::redis::{ErrorCode, MEMORY_FULL, NOT_PERMITTED, Reply, VOLUME_FULL};
use raft_model::LoginReason;
use raft_wire::{HelloRejection, RejectionCause};

use super::BatchKind;
use crate::cluster::ClusterHealth;
use crate::redis::gate::users::UserId;

/// The reply to a client that must log in first, worded as in Redis.
pub(crate) const NOT_LOGGED_IN: &str = "NOAUTH Authentication required.";

/// The reply to `EVALSHA` if the gate doesn't have the script.
pub(crate) const NO_SCRIPT: Reply =
    Reply::Error(std::borrow::Cow::Borrowed("NOSCRIPT No matching script. Please use EVAL."));

/// A denial that the gate words itself, and records in the audit trail.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Denial {
    /// `SCRIPT FLUSH` from a user who isn't an admin.
    ScriptFlush,
    /// Any other command that needs an admin.
    AdminOnly,
    /// `RAFT.ONCE` in another user's session.
    ForeignSession,
}

impl Denial {
    pub(crate) fn reply(self) -> Reply {
        let text = match self {
            // This one is worded as in Redis.
            Denial::ScriptFlush => {
                "NOPERM this user has no permissions to run the 'script|flush' command"
            }
            Denial::AdminOnly => {
                "NOPERM this user has no permissions to run this command: it needs `admin`"
            }
            Denial::ForeignSession => {
                "NOPERM the session belongs to another user; nothing was done"
            }
        };
        Reply::Error(text.into())
    }

    pub(crate) const fn audit_reason(self) -> &'static str {
        match self {
            Denial::ScriptFlush => "SCRIPT FLUSH needs `admin`",
            Denial::AdminOnly => "CONFIG and SLOWLOG need `admin`",
            Denial::ForeignSession => "the session belongs to another user",
        }
    }
}

/// Adds to an `error` of Redis how the client gets in. Libraries look only at its beginning.
pub(crate) fn login_required_reply(error: &str, reason: LoginReason) -> Reply {
    let text = match reason.advice() {
        Some(advice) => format!("{}. {advice}", error.trim_end_matches('.')),
        None => error.to_owned(),
    };
    Reply::Error(text.into())
}

/// The reply to the rest of a pipeline, after one of its commands has failed. Redis clients retry
/// such a command automatically.
pub(crate) fn rest_of_pipeline_reply() -> Reply {
    ErrorCode::Loading
        .reply("an earlier command of the pipeline failed; nothing was done, try again")
}

/// The reply to a command that has waited for the cluster until its timeout, and had no effect.
pub(crate) fn timed_out_reply(health: &ClusterHealth) -> Reply {
    let cause = if health.has_working_leader() { "is overloaded" } else { "isn't ready" };
    unreachable_leader_reply(health).unwrap_or_else(|| {
        ErrorCode::Loading.reply(format_args!("the cluster {cause}; nothing was done, try again"))
    })
}

fn unreachable_leader_reply(health: &ClusterHealth) -> Option<Reply> {
    let leader = health.unreachable_leader()?;
    Some(ErrorCode::Loading.reply(format_args!("nothing was done: {leader}")))
}

/// The reply to a command whose timeout was used up by earlier commands.
pub(crate) fn behind_others_reply(kind: BatchKind) -> Reply {
    let others = match kind {
        BatchKind::Read | BatchKind::Info => "large or slow reads",
        BatchKind::Direct | BatchKind::Executed => "slow scripts or commands",
    };
    ErrorCode::Loading.reply(format_args!("timed out behind {others}; nothing was done"))
}

/// The reply to a command that the cluster has rejected, or whose outcome is unknown.
pub(crate) fn error_reply(error: &ClientError, user: UserId, health: &ClusterHealth) -> Reply {
    match error.cause() {
        Some(RejectionCause::UnknownUser) => return Reply::Error(NOT_LOGGED_IN.into()),
        Some(RejectionCause::ForeignSession) => return Denial::ForeignSession.reply(),
        Some(RejectionCause::MissingPermission) => return Reply::Error(NOT_PERMITTED.into()),
        Some(RejectionCause::MemoryFull) => return Reply::Error(MEMORY_FULL.into()),
        Some(RejectionCause::VolumeFull) => return Reply::Error(VOLUME_FULL.into()),
        _ => {}
    }
    match error {
        ClientError::Refused(rejection) => match &rejection.reason {
            // No client retries a command after this error code.
            _ if error.may_have_crashed_node() => ErrorCode::NotReady.reply(rejection),
            RejectionReason::Node { code, text } if !code.retry_safe() => Reply::error(text),
            RejectionReason::TooLarge { .. } => Reply::error(rejection),
            // The nodes reject the handshake (`Door`) with this user's token.
            RejectionReason::Door { code: HelloRejection::AUTHENTICATION, text }
                if user != UserId::GATE =>
            {
                Reply::Error(format!("NOAUTH {text}").into())
            }
            // Nothing was done, and a later attempt may succeed. `LOADING` makes Redis clients retry.
            _ => unreachable_leader_reply(health)
                .unwrap_or_else(|| Reply::Error(format!("LOADING {rejection}").into())),
        },
        ClientError::Unknown(unknown) => Reply::Error(format!("UNKNOWN {unknown}").into()),
    }
}
