//! Maps the errors of cluster requests to etcd errors.

use std::time::Duration;

use raft_client::{ClientError, RejectionReason};
use raft_commands::etcd::error::{
    Code, EtcdError, INVALID_AUTH_TOKEN, NO_LEADER, NO_SPACE, PERMISSION_DENIED, REQUEST_TOO_LARGE,
    TIMED_OUT, TOO_MANY_REQUESTS,
};
use raft_state::kv::CommandRejection;
use raft_wire::{HelloRejection, RejectionCode};

use super::api::{CallContext, UserIdentity};
use super::log_rate_limit::LogRateLimit;

/// The delay before a request is retried. Most requests have already waited for their timeout by
/// then.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Whether a retry of the request may succeed.
pub(super) fn is_transient(error: &EtcdError) -> bool {
    error.code == Code::Unavailable || *error == TOO_MANY_REQUESTS
}

/// Converts the error of a cluster request to an etcd error.
pub(super) fn to_etcd_error(error: ClientError) -> EtcdError {
    if error.is_unknown_user() {
        return INVALID_AUTH_TOKEN;
    }
    if error.is_permission_denied() {
        return PERMISSION_DENIED;
    }
    // The read is valid, but may have crashed a node. Clients must not retry it automatically, as
    // they do after `Unavailable`.
    if error.may_have_crashed_node() && matches!(error, ClientError::Refused(_)) {
        return EtcdError::new(Code::Aborted, error.to_string());
    }
    // Unless it was rejected, the request may have taken effect. etcd reports that as `TIMED_OUT`.
    let ClientError::Refused(rejection) = error else { return TIMED_OUT };
    match rejection.reason {
        RejectionReason::NoLeader => NO_LEADER,
        RejectionReason::CannotConnect | RejectionReason::TimedOut(_) => TIMED_OUT,
        RejectionReason::TooLarge { .. } => REQUEST_TOO_LARGE,
        RejectionReason::Node { code, text } => match code {
            RejectionCode::TooLarge => REQUEST_TOO_LARGE,
            RejectionCode::DiskFull => NO_SPACE,
            RejectionCode::Busy => TOO_MANY_REQUESTS,
            RejectionCode::NoLeader | RejectionCode::NotLeader => NO_LEADER,
            _ if code.retry_safe() => TIMED_OUT,
            // The cluster is being upgraded, or has only just been bootstrapped.
            RejectionCode::Unsupported => EtcdError::new(Code::Unavailable, text),
            _ => EtcdError::new(Code::InvalidArgument, text),
        },
        // `Door` means that a node rejected the handshake.
        RejectionReason::Door { code: HelloRejection::AUTHENTICATION, .. } => INVALID_AUTH_TOKEN,
        RejectionReason::Door { code: HelloRejection::USER_REVOKED, .. } => PERMISSION_DENIED,
        // `OpeningAhead`: the opening time of a session is later than log time, which will catch
        // up.
        reason @ (RejectionReason::Door { .. }
        | RejectionReason::Store(CommandRejection::OpeningAhead { .. })) => {
            EtcdError::new(Code::Unavailable, reason.to_string())
        }
        reason => EtcdError::new(Code::Internal, reason.to_string()),
    }
}

impl CallContext {
    /// Like [`to_etcd_error`], but takes the client's authentication method into account.
    pub(super) fn map_error(&self, error: ClientError) -> EtcdError {
        let UserIdentity::Certificate(user, _) = &self.user else { return to_etcd_error(error) };
        // A client with a certificate has no token that it could renew, so `INVALID_AUTH_TOKEN`
        // would mislead it.
        let reason = error.to_string();
        if error.is_unknown_user() {
            // The client gets no reason, but the operator needs one.
            static DENIAL_LOG_LIMIT: LogRateLimit = LogRateLimit::new();
            if DENIAL_LOG_LIMIT.try_acquire() {
                gate_event!(CertificateDenied; user = &**user, reason);
            }
            return PERMISSION_DENIED;
        }
        let etcd_error = to_etcd_error(error);
        // The gate acts for this user with its own credentials. So a rejected token is the gate's,
        // and the client can only try another gate.
        if etcd_error == INVALID_AUTH_TOKEN {
            EtcdError::new(Code::Unavailable, reason)
        } else {
            etcd_error
        }
    }
}

/// The error for a node's response that can't be decoded or doesn't match the request.
pub(super) fn invalid_response_error() -> EtcdError {
    EtcdError::new(Code::Internal, "a node sent an invalid response")
}
