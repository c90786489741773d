//! The errors of etcd for requests to the cluster that have failed.

use std::time::Duration;

use raft_client::{Failure, Reason};
use raft_commands::etcd::problem::{
    BAD_TOKEN, BUSY, Code, DENIED, NO_LEADER, NO_SPACE, Problem, TIMED_OUT, TOO_LARGE,
};
use raft_state::kv::CommandRefusal;
use raft_wire::{HelloRefusal, RefusalCode};

use super::api::{Call, User};
use super::log_rate_limit::LogRateLimit;

/// The pause before a request is repeated. Most have already waited for their timeout by then.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Whether a request may succeed if it is repeated.
pub(super) fn is_transient(problem: &Problem) -> bool {
    problem.code == Code::Unavailable || *problem == BUSY
}

/// The error of etcd for a request to the cluster that has failed.
pub(super) fn problem_of(failure: Failure) -> Problem {
    if failure.is_by_unknown_user() {
        return BAD_TOKEN;
    }
    if failure.is_permission_denied() {
        return DENIED;
    }
    // The read is valid, but clients mustn't repeat it by themselves, as they do after `Unavailable`.
    if failure.may_have_ended_node() && matches!(failure, Failure::Refused(_)) {
        return Problem::new(Code::Aborted, failure.to_string());
    }
    // Unless it was refused, the request may have taken effect. In etcd, `TIMED_OUT` says that.
    let Failure::Refused(refused) = failure else { return TIMED_OUT };
    match refused.reason {
        Reason::NoLeader => NO_LEADER,
        Reason::CannotConnect | Reason::TimedOut(_) => TIMED_OUT,
        Reason::TooLarge { .. } => TOO_LARGE,
        Reason::Node { code, text } => match code {
            RefusalCode::TooLarge => TOO_LARGE,
            RefusalCode::DiskFull => NO_SPACE,
            RefusalCode::Busy => BUSY,
            RefusalCode::NoLeader | RefusalCode::NotLeader => NO_LEADER,
            _ if code.retry_safe() => TIMED_OUT,
            // The cluster is being upgraded, or has only just formed.
            RefusalCode::Unsupported => Problem::new(Code::Unavailable, text),
            _ => Problem::new(Code::InvalidArgument, text),
        },
        // `Door` means that a node has refused the handshake.
        Reason::Door { code: HelloRefusal::AUTHENTICATION, .. } => BAD_TOKEN,
        // `OpeningAhead`: the opening time of a session is later than log time, which will catch up.
        reason @ (Reason::Door { .. } | Reason::Store(CommandRefusal::OpeningAhead { .. })) => {
            Problem::new(Code::Unavailable, reason.to_string())
        }
        reason => Problem::new(Code::Internal, reason.to_string()),
    }
}

impl Call {
    /// Like [`problem_of`], with what is known of the cluster's version and of the client.
    pub(super) fn problem(&self, failure: Failure) -> Problem {
        let failure = self.api.cluster.explain(failure);
        let User::Named(user) = &self.user else { return problem_of(failure) };
        // A client with a certificate has no token that it could renew, so `BAD_TOKEN` would mislead it.
        let reason = failure.to_string();
        if failure.is_by_unknown_user() {
            // The client learns no reason, and the operator needs one.
            static CERTIFICATE_DENIED: LogRateLimit = LogRateLimit::new();
            if CERTIFICATE_DENIED.take_turn() {
                log::warn!(user = &**user, reason; "certificate_denied");
            }
            return DENIED;
        }
        let problem = problem_of(failure);
        // The gate acts for this user with its own credentials. So a refused token is the gate's, and the
        // client can only try another gate.
        if problem == BAD_TOKEN { Problem::new(Code::Unavailable, reason) } else { problem }
    }
}

/// A node has answered with something else than what was asked for.
pub(super) fn unreadable() -> Problem {
    Problem::new(Code::Internal, "the answer of a node can't be read")
}
