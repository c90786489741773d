//! The error codes with which a node rejects a request or a connection.
//!
//! docs/internals/rollback-protocol.md explains the checks that use incarnations and boot counts.

/// Declares the codes for rejected requests. Each row has: variant, number, name, whether a retry
/// is safe and may succeed, description.
macro_rules! rejection_codes {
    ($($variant:ident $number:literal $name:literal $retry_safe:literal $meaning:literal)*) => {
        /// The reason why a request was rejected. A rejected request never takes effect.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(u16)]
        pub enum RejectionCode {
            $(#[doc = $meaning] $variant = $number,)*
        }

        impl RejectionCode {
            /// All codes, ordered by number.
            pub const ALL: &[RejectionCode] = &[$(RejectionCode::$variant),*];

            /// Returns the code with the given wire number, if there is one.
            #[must_use]
            pub const fn from_number(number: u16) -> Option<RejectionCode> {
                match number { $($number => Some(RejectionCode::$variant),)* _ => None }
            }

            /// The name in JSON and documentation.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(RejectionCode::$variant => $name),* }
            }

            /// Whether the same request may be sent again, to this node or another, and may then
            /// succeed.
            #[must_use]
            pub const fn retry_safe(self) -> bool {
                match self { $(RejectionCode::$variant => $retry_safe),* }
            }

            /// The description of the code, as it appears in docs/specs/wire-protocol.md.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(RejectionCode::$variant => $meaning),* }
            }
        }
    };
}

rejection_codes! {
    NoLeader 1 "no_leader" true
        "This node doesn't know of a leader."
    NotLeader 2 "not_leader" true
        "Another node is the leader; the reply names it."
    Busy 3 "busy" true
        "The node has reached its limit of pending work."
    DiskFull 4 "disk_full" true
        "The leader's disk is too full to accept more data, or the nodes lack memory for it: then \
         the text begins with `no memory is left for more data: `."
    TooLarge 5 "too_large" false
        "A key, a value or the whole request is longer than allowed."
    BadRequest 6 "bad_request" false
        "The request is malformed; the text names the invalid field."
    Transferring 7 "transferring" true
        "A leadership transfer is under way; the leader accepts no new requests."
    LeadershipLost 8 "leadership_lost" true
        "The leader was lost before it confirmed a read."
    TimedOut 9 "timed_out" true
        "The request timed out before it was started, before a read was confirmed, or before an \
         expired key was deleted."
    NotFormed 10 "not_formed" true
        "The cluster isn't bootstrapped yet; the text names the missing nodes."
    Stopping 11 "stopping" true
        "The node is shutting down."
    NoTarget 12 "no_target" true
        "No other voter can take over leadership, because none can be reached, or the named one declines."
    TransferFailed 13 "transfer_failed" true
        "The other node didn't take over leadership in time."
    NotYet 14 "not_yet" true
        "A membership or permission change, the leader's first entry or a disputed state is \
         still pending."
    Unsupported 15 "unsupported" false
        "The cluster's feature level is too low for the request, or the client lacks a \
         permission: then the text begins with `permission denied: `."
    SnapshotGone 16 "snapshot_gone" false
        "The node doesn't have this snapshot, or no longer has it."
    ChangeUnderWay 17 "change_under_way" true
        "Another membership change is in progress."
    MembersChanged 18 "members_changed" false
        "The members have changed since the client last read them."
    NoLiveQuorum 19 "no_live_quorum" true
        "Too few of the future voters can be reached; the text has the numbers."
    UsedBefore 20 "used_before" false
        "A node was a member with this incarnation before."
    BadMembers 21 "bad_members" false
        "The requested membership is invalid; the text says why."
    ScanExpired 22 "scan_expired" true
        "The scan has stalled or retained too much memory, so its state was released. The text may \
         name the next key."
}

/// The prefix of the rejection text if the client lacks a permission. The code is
/// [`RejectionCode::Unsupported`], because older clients can't decode new codes.
pub const PERMISSION_DENIED: &str = "permission denied: ";

/// The prefix of the rejection text if the client hasn't authenticated as a user, or is no longer a
/// user.
pub const UNKNOWN_USER: &str = "permission denied: a client that isn't a user";

/// The complete rejection text if the request names a session that another user has opened.
pub const FOREIGN_SESSION: &str = "permission denied: the session belongs to another user; nothing \
                                   was done: use a session of another name";

/// The prefix of the rejection text if the nodes have no memory for more data. The code is
/// [`RejectionCode::DiskFull`], because older clients can't decode new codes.
pub const MEMORY_FULL: &str = "no memory is left for more data: ";

/// The prefix of a [`RejectionCode::DiskFull`] text if the leader's volume is full but deletions
/// still work.
pub const VOLUME_FULL: &str = "the leader's disk is too small for more data: ";

/// The prefix of a [`RejectionCode::BadRequest`] text if a command compares the value of a collection.
pub const COMPARES_COLLECTION: &str = "the key holds a Redis collection";

/// The prefix of an `unsupported` text if the request is meant for a different state machine.
pub const WRONG_STATE_MACHINE: &str = "this cluster runs ";

/// Distinguishes rejections that share a [`RejectionCode`]. On the wire, only the prefix of the
/// text identifies the cause, because older clients can't decode new codes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RejectionCause {
    /// The client hasn't authenticated as a user, or is no longer a user.
    UnknownUser,
    /// The request names a session that another user has opened.
    ForeignSession,
    /// The client's user lacks a permission.
    MissingPermission,
    /// The nodes have no memory for more data.
    MemoryFull,
    /// The request is meant for a different state machine.
    OtherMachine,
    /// The leader's volume has no space for more data. Deletions still work.
    VolumeFull,
    /// The command compares the value of a key that holds a Redis collection.
    ComparesCollection,
}

impl RejectionCause {
    /// Whether memory or disk space is exhausted. Deletions still work, and free up space.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_out_of_space(self) -> bool {
        matches!(self, RejectionCause::MemoryFull | RejectionCause::VolumeFull)
    }

    /// Whether the client isn't authorized to make the request.
    #[must_use]
    pub const fn is_permission_denied(self) -> bool {
        match self {
            RejectionCause::UnknownUser
            | RejectionCause::ForeignSession
            | RejectionCause::MissingPermission => true,
            RejectionCause::MemoryFull
            | RejectionCause::OtherMachine
            | RejectionCause::VolumeFull
            | RejectionCause::ComparesCollection => false,
        }
    }
}

/// Declares the codes for rejected connections. Each row has: constant, number, name, whether the
/// code is a safety guard (see `is_guard`), description.
macro_rules! hello_rejections {
    ($($constant:ident $number:literal $name:literal $guard:literal $meaning:literal)*) => {
        /// The reason why a hello was rejected. Newer nodes may send other codes, so this is a
        /// number with constants for the known values.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub struct HelloRejection(pub u16);

        impl HelloRejection {
            $(#[doc = $meaning] pub const $constant: HelloRejection = HelloRejection($number);)*

            /// The codes that this build knows, ordered by number.
            pub const ALL: &[HelloRejection] = &[$(HelloRejection::$constant),*];

            /// The name in logs and documentation. `None` for a code that a newer version added.
            #[must_use]
            pub const fn name(self) -> Option<&'static str> {
                match self.0 { $($number => Some($name),)* _ => None }
            }

            /// Whether this code is a safety guard: the rejected node must stop, because it could
            /// break a promise made by itself or by an earlier incarnation. A node stops when a
            /// quorum rejects it with such a code.
            #[must_use]
            pub const fn is_guard(self) -> bool {
                match self.0 { $($number => $guard,)* _ => false }
            }

            /// The description of the code, as it appears in docs/specs/wire-protocol.md.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self.0 {
                    $($number => $meaning,)*
                    _ => "A code added by a newer version; see the text for details.",
                }
            }
        }
    };
}

hello_rejections! {
    PROTOCOL 1 "protocol" false
        "The two sides have no protocol version in common."
    FEATURE_LEVEL 2 "feature_level" false
        "The sender doesn't support the cluster's feature level."
    ROLE 3 "role" false
        "The sender's role is neither peer nor client."
    AUTHENTICATION 4 "authentication" false
        "The authentication method is unknown, or the proof is wrong or missing."
    WRONG_CLUSTER 5 "wrong_cluster" false
        "The sender has a different cluster id."
    WRONG_EPOCH 6 "wrong_epoch" false
        "The sender has a different cluster epoch."
    WRONG_NAME 7 "wrong_name" false
        "The sender has a different cluster name."
    WRONG_NODES 8 "wrong_nodes" false
        "The cluster isn't bootstrapped, and the sender's raft.ini lists different nodes."
    WRONG_NODE 9 "wrong_node" false
        "The node at this address has a different id than the sender expects."
    WRONG_INCARNATION 10 "wrong_incarnation" false
        "The node at this address has a different incarnation than the sender expects."
    SAME_NODE 11 "same_node" false
        "The sender claims to be the node that it is connecting to."
    TOO_MANY 13 "too_many" false
        "There are too many connections of this role."
    STOPPING 14 "stopping" false
        "The node is shutting down."
    WIPED 15 "wiped" true
        "An earlier incarnation of the sender is a member: its disk was lost or replaced."
    REGRESSED 16 "regressed" true
        "The sender's durable state is older than it was before: its disk was restored from a copy."
    CLONE 17 "clone" true
        "Two processes have the same boot count: the sender's data directory was cloned."
    REMOVED 18 "removed" true
        "The sender was removed from the cluster by the entry at the given index."
    OUTDATED 19 "outdated" false
        "The hello is older than what is known of the sender's log; it must be sent again."
    WRONG_SNAPSHOT 20 "wrong_snapshot" false
        "The cluster isn't bootstrapped, and the two sides don't restore the same snapshot."
    WRONG_MACHINE 21 "wrong_machine" false
        "The two nodes run different state machines."
    CONTESTED 22 "contested" false
        "Another process is connected as the sender, and is being probed for liveness; try again."
    WITHDRAWN 23 "withdrawn" false
        "The node takes no part in its cluster, because its directory lacks or contradicts what is committed."
    FORKED 24 "forked" false
        "The two logs have diverged in a way that only a copied directory can cause."
    USER_REVOKED 25 "user_revoked" false
        "The sender acts on behalf of a user whose certificate was revoked."
    STRANGER 26 "stranger" false
        "The sender has shown no credential over TLS, and isn't on one of the cluster's own hosts."
}

#[cfg(test)]
mod tests {
    use super::RejectionCause::{
        ForeignSession, MemoryFull, MissingPermission, OtherMachine, UnknownUser,
    };
    use super::RejectionCode::{BadRequest, DiskFull, Unsupported};
    use super::*;

    /// These texts are the ones that released nodes send.
    #[test]
    fn rejection_cause_is_derived_from_code_and_text_prefix() {
        let foreign_session_text = "permission denied: the session belongs to another user; \
                                    nothing was done: use a session of another name";
        let cases = [
            (Unsupported, "permission denied: a client that isn't a user may", Some(UnknownUser)),
            (Unsupported, foreign_session_text, Some(ForeignSession)),
            (Unsupported, "permission denied: user bot may not", Some(MissingPermission)),
            (Unsupported, "this cluster runs ledger, not the store", Some(OtherMachine)),
            (DiskFull, "no memory is left for more data: node 1", Some(MemoryFull)),
            (Unsupported, "the key is \"permission denied: \"", None),
            (BadRequest, "permission denied: user bot may not", None),
            (Unsupported, "no memory is left for more data: node 1", None),
        ];
        for (code, text, expected_cause) in cases {
            assert_eq!(
                RejectionCause::from_rejection(code, text),
                expected_cause,
                "{code:?}: {text}"
            );
        }
    }
}
