//! Errors of the etcd API. They use etcd's own messages and status codes, because clients match on
//! them.

use std::borrow::Cow;

use raft_model::LoginReason;

/// The reason that an etcd request failed: a gRPC status code and a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdError {
    pub code: Code,
    pub message: Cow<'static, str>,
    /// Set if the gate has rejected a client because it must log in.
    pub login_reason: Option<LoginReason>,
}

crate::enumerations! {
    // gRPC status codes.
    Code {
        Unknown = 2,
        InvalidArgument = 3,
        DeadlineExceeded = 4,
        NotFound = 5,
        PermissionDenied = 7,
        ResourceExhausted = 8,
        FailedPrecondition = 9,
        Aborted = 10,
        OutOfRange = 11,
        Unimplemented = 12,
        Internal = 13,
        Unavailable = 14,
        Unauthenticated = 16,
    }
}

/// Declares error constants. Each is written as `NAME = StatusCode "message";`.
macro_rules! etcd_errors {
    ($($name:ident = $code:ident $text:literal;)*) => {$(
        pub const $name: EtcdError =
            EtcdError { code: Code::$code, message: Cow::Borrowed($text), login_reason: None };
    )*};
}

etcd_errors! {
    EMPTY_KEY = InvalidArgument "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument "etcdserver: lease is provided";
    DUPLICATE_KEY = InvalidArgument "etcdserver: duplicate key given in txn request";
    TOO_MANY_OPS = InvalidArgument "etcdserver: too many operations in txn request";
    REQUEST_TOO_LARGE = InvalidArgument "etcdserver: request is too large";
    USER_EMPTY = InvalidArgument "etcdserver: user name is empty";
    AUTH_FAILED = InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    COMPACTED = OutOfRange "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION = OutOfRange "etcdserver: mvcc: required revision is a future revision";
    LEASE_NOT_FOUND = NotFound "etcdserver: requested lease not found";
    LEASE_EXISTS = FailedPrecondition "etcdserver: lease already exists";
    LEASE_TTL_TOO_LARGE = OutOfRange "etcdserver: too large lease TTL";
    AUTH_NOT_ENABLED = FailedPrecondition "etcdserver: authentication is not enabled";
    INVALID_AUTH_TOKEN = Unauthenticated "etcdserver: invalid auth token";
    PERMISSION_DENIED = PermissionDenied "etcdserver: permission denied";
    NO_SPACE = ResourceExhausted "etcdserver: mvcc: database space exceeded";
    NO_MEMORY = ResourceExhausted "the request needs more memory than the node has left (MaxMemory): ask for fewer keys or values at once";
    TOO_MANY_REQUESTS = ResourceExhausted "etcdserver: too many requests";
    NO_LEADER = Unavailable "etcdserver: no leader";
    TIMED_OUT = Unavailable "etcdserver: request timed out";
    DEADLINE_EXCEEDED = DeadlineExceeded "context deadline exceeded";
}

impl EtcdError {
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> EtcdError {
        EtcdError { code, message: message.into(), login_reason: None }
    }

    /// Creates an error from a numeric gRPC status code. An unknown code becomes
    /// [`Code::Internal`].
    pub(super) fn from_raw_code(code: u32, message: String) -> EtcdError {
        EtcdError::new(Code::try_from(code.cast_signed()).unwrap_or(Code::Internal), message)
    }

    /// Whether the error means that the cluster has no leader, or that the gate can't reach the
    /// leader.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        [NO_LEADER, TIMED_OUT].contains(self)
    }
}
