//! Errors, with the texts and codes of etcd, which clients compare.

use std::borrow::Cow;

use raft_node::client::{Failure, Reason};
use raft_node::kv::{CommandRefusal, MAX_SESSION_KEYS};
use raft_node::wire::{HelloRefusal, RefusalCode};
use serde::Serialize;

/// Why a request wasn't carried out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Problem {
    pub(super) code: Code,
    pub(super) text: Cow<'static, str>,
}

/// The codes of gRPC. Whatever may soon be over is `Unavailable`, also where etcd has another code: Patroni
/// then tries again or asks another gate, and after other errors the primary gives up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Code {
    InvalidArgument = 3,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

macro_rules! problems {
    ($($name:ident = $code:ident $text:literal;)*) => {$(
        pub(super) const $name: Problem =
            Problem { code: Code::$code, text: Cow::Borrowed($text) };
    )*};
}

problems! {
    NO_KEY = InvalidArgument "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument "etcdserver: lease is provided";
    DUPLICATE_KEY = InvalidArgument "etcdserver: duplicate key given in txn request";
    TOO_MANY_OPS = InvalidArgument "etcdserver: too many operations in txn request";
    TOO_LARGE = InvalidArgument "etcdserver: request is too large";
    USER_EMPTY = InvalidArgument "etcdserver: user name is empty";
    AUTH_FAILED = InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    COMPACTED = OutOfRange "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION = OutOfRange "etcdserver: mvcc: required revision is a future revision";
    LEASE_NOT_FOUND = NotFound "etcdserver: requested lease not found";
    LEASE_EXISTS = FailedPrecondition "etcdserver: lease already exists";
    LEASE_TOO_LONG = OutOfRange "etcdserver: too large lease TTL";
    AUTH_OFF = FailedPrecondition "etcdserver: authentication is not enabled";
    BAD_TOKEN = Unauthenticated "etcdserver: invalid auth token";
    DENIED = PermissionDenied "etcdserver: permission denied";
    NO_SPACE = Unavailable "etcdserver: mvcc: database space exceeded";
    BUSY = Unavailable "etcdserver: too many requests";
    NO_LEADER = Unavailable "etcdserver: no leader";
    TIMED_OUT = Unavailable "etcdserver: request timed out";
}

impl Problem {
    pub(super) fn new(code: Code, text: impl Into<Cow<'static, str>>) -> Problem {
        Problem { code, text: text.into() }
    }

    /// The status that etcd's gateway gives an answer with this code.
    pub(super) const fn status(&self) -> u16 {
        match self.code {
            Code::InvalidArgument | Code::OutOfRange => 400,
            Code::NotFound => 404,
            Code::PermissionDenied => 403,
            Code::ResourceExhausted => 429,
            Code::FailedPrecondition => 412,
            Code::Unimplemented => 501,
            Code::Internal => 500,
            Code::Unavailable => 503,
            Code::Unauthenticated => 401,
        }
    }

    /// Why a lease isn't granted.
    pub(super) fn of_grant(failure: Failure) -> Problem {
        let Failure::Refused(refused) = &failure else { return failure.into() };
        match refused.reason {
            // The store has as many leases as it keeps. This is etcd's answer to a grant when it is full.
            Reason::Store(CommandRefusal::TooManyKeys) => NO_SPACE,
            Reason::Store(CommandRefusal::SessionInUse { .. }) => LEASE_EXISTS,
            _ => failure.into(),
        }
    }

    /// Whether the cluster has no leader, or none that the gate reaches.
    pub(super) fn is_outage(&self) -> bool {
        [NO_LEADER, TIMED_OUT].contains(self)
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        #[derive(Serialize)]
        struct Told<'a> {
            error: &'a str,
            message: &'a str,
            code: u8,
        }
        let told = Told { error: &self.text, message: &self.text, code: self.code as u8 };
        serde_json::to_vec(&told).expect("texts and numbers have a form in JSON")
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Problem {
        if failure.is_by_unknown_user() {
            return BAD_TOKEN;
        }
        if failure.is_permission_denied() {
            return DENIED;
        }
        let refused = match failure {
            Failure::Refused(refused) => refused,
            // It may have been done, as with etcd after this error.
            Failure::Unknown(_) => return TIMED_OUT,
        };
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
            Reason::Door { code: HelloRefusal::AUTHENTICATION, .. } => BAD_TOKEN,
            Reason::Store(CommandRefusal::TooManyKeys) => {
                let text = format!("a lease has at most {MAX_SESSION_KEYS} keys");
                Problem::new(Code::ResourceExhausted, text)
            }
            reason @ (Reason::Door { .. } | Reason::Store(CommandRefusal::OpeningAhead { .. })) => {
                Problem::new(Code::Unavailable, reason.to_string())
            }
            reason => Problem::new(Code::Internal, reason.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_node::client::Refused;
    use raft_node::model::LogTime;

    use super::*;

    #[test]
    fn a_lease_that_the_store_refuses_gets_an_error_of_etcd() {
        let refused = |reason| Failure::Refused(Box::new(Refused { reason, tried: Vec::new() }));
        let in_use = CommandRefusal::SessionInUse { opened_at: LogTime(1) };
        for (reason, problem) in [
            (Reason::Store(CommandRefusal::TooManyKeys), NO_SPACE),
            (Reason::Store(in_use), LEASE_EXISTS),
            (Reason::NoLeader, NO_LEADER),
        ] {
            assert_eq!(Problem::of_grant(refused(reason)), problem);
        }
    }
}
