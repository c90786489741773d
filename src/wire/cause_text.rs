//! The only place that recognizes a cause in a message of a node.
//!
//! Rejections on the wire, recorded events and some errors of the library carry their cause only
//! as text. This module writes and parses those texts. Other programs and releases read them, so
//! they can't change. A new cause needs a type or a code instead.
//!
//! The exception is the error replies of Redis commands, which are text by protocol.
//! `src/commands/redis/error_code.rs` classifies those.

use raft_model::events::{CloseReason, GoodbyeReason};
use raft_model::{Configuration, Member, MemberRole};

use super::codes::{
    COMPARES_COLLECTION, FOREIGN_SESSION, HelloRejection, MEMORY_FULL, PERMISSION_DENIED,
    RejectionCause, RejectionCode, UNKNOWN_USER, VOLUME_FULL, WRONG_STATE_MACHINE,
};

/// Precedes the text of a peer's goodbye frame in the reason for a closed connection.
pub const GOODBYE_PREFIX: &str = "the other side says: ";

/// Follows `node N` in every message about a data directory that lacks acknowledged state.
pub const LOST_STATE_MARKER: &str = "has lost durable state";

/// Appears in the rejection of an empty node that has requested to join with `AutoJoin`.
pub const JOIN_PENDING_MARKER: &str = "waits to be added";

/// Why a node is missing before the first attempt to connect to it has ended.
pub const NOT_REACHED_YET: &str = "not reached yet";

/// Starts the message of a client's error if its request may have crashed a node.
pub const SUSPECTED_CRASH_PREFIX: &str =
    "the request may have crashed a node, and isn't sent to another: ";

const INBOUND_REJECTION_PREFIX: &str = "refused, ";
const OUTBOUND_REJECTION_PREFIX: &str = "this node refuses the other one, ";

/// The standard library appends this, the error number and `)` to the description of an I/O error.
const OS_ERROR_PREFIX: &str = " (os error ";

impl RejectionCause {
    /// Derives the cause from a rejection's code and text. Returns `None` if there is no cause more
    /// specific than the code.
    #[must_use]
    pub fn from_rejection(code: RejectionCode, text: &str) -> Option<RejectionCause> {
        let prefixes: &[(&str, RejectionCause)] = match code {
            // The order matters: the first two prefixes also start with `PERMISSION_DENIED`.
            RejectionCode::Unsupported => &[
                (UNKNOWN_USER, RejectionCause::UnknownUser),
                (FOREIGN_SESSION, RejectionCause::ForeignSession),
                (PERMISSION_DENIED, RejectionCause::MissingPermission),
                (WRONG_STATE_MACHINE, RejectionCause::OtherMachine),
            ],
            RejectionCode::DiskFull => &[
                (MEMORY_FULL, RejectionCause::MemoryFull),
                (VOLUME_FULL, RejectionCause::VolumeFull),
            ],
            RejectionCode::BadRequest => {
                &[(COMPARES_COLLECTION, RejectionCause::ComparesCollection)]
            }
            _ => &[],
        };
        let matching = prefixes.iter().find(|(prefix, _)| text.starts_with(prefix));
        matching.map(|(_, cause)| *cause)
    }
}

/// Why a connection ended, according to the reason of a `connection_dropped` event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum DisconnectCause {
    /// The node that recorded the event closed the connection.
    Closed(CloseReason),
    /// The peer announced its exit.
    Goodbye(GoodbyeReason),
    /// The peer's host reset the connection.
    Reset,
    /// Nothing listened on the peer's port.
    PortClosed,
    /// One side didn't accept the other's certificate.
    Certificate,
}

impl DisconnectCause {
    /// Returns `None` for any other cause.
    #[must_use]
    pub fn parse(reason: &str) -> Option<DisconnectCause> {
        if let Some(reason) = CloseReason::parse(reason) {
            Some(DisconnectCause::Closed(reason))
        } else if let Some(reason) =
            reason.strip_prefix(GOODBYE_PREFIX).and_then(GoodbyeReason::parse)
        {
            Some(DisconnectCause::Goodbye(reason))
        } else if reason.starts_with("Connection reset") {
            Some(DisconnectCause::Reset)
        } else if reason.starts_with("Connection refused") {
            Some(DisconnectCause::PortClosed)
        } else {
            reason.contains("certificate").then_some(DisconnectCause::Certificate)
        }
    }
}

/// The reason for closing an inbound connection whose hello this node has rejected.
#[must_use]
pub fn format_inbound_rejection(code: HelloRejection, message: &str) -> String {
    format!("{INBOUND_REJECTION_PREFIX}{}: {message}", code.name().unwrap_or("refused"))
}

/// The reason for closing an outbound connection whose hello reply this node has rejected.
#[must_use]
pub fn format_outbound_rejection(code: HelloRejection, message: &str) -> String {
    format!("{OUTBOUND_REJECTION_PREFIX}{}: {message}", code.name().unwrap_or("refused"))
}

/// Whether `reason` comes from [`format_inbound_rejection`].
#[must_use]
pub fn is_inbound_rejection(reason: &str) -> bool {
    reason.starts_with(INBOUND_REJECTION_PREFIX)
}

/// Whether `reason` says that this node has rejected a peer with `code`, in either direction.
#[must_use]
pub fn is_rejection_with(code: HelloRejection, reason: &str) -> bool {
    let prefixes = [INBOUND_REJECTION_PREFIX, OUTBOUND_REJECTION_PREFIX];
    let rest = prefixes.iter().find_map(|prefix| reason.strip_prefix(prefix));
    rest.and_then(|rest| rest.split_once(':')).is_some_and(|(name, _)| Some(name) == code.name())
}

/// Whether `message` says that `node` runs on an older copy of its data directory.
#[must_use]
pub fn reports_lost_state(node: u16, message: &str) -> bool {
    message.contains(&format!("node {node} {LOST_STATE_MARKER}"))
}

/// Whether a rejected empty node has requested to join.
#[must_use]
pub fn reports_pending_join(rejection: &str) -> bool {
    rejection.contains(JOIN_PENDING_MARKER)
}

/// Whether a client's error message says that its request may have crashed a node.
#[must_use]
pub fn reports_suspected_crash(message: &str) -> bool {
    message.starts_with(SUSPECTED_CRASH_PREFIX)
}

/// Whether [`MissingNode::why`](crate::MissingNode::why) says that no process has responded at the
/// node's address.
#[must_use]
pub fn reports_unreachable(why: &str) -> bool {
    [OS_ERROR_PREFIX, NOT_REACHED_YET, "didn't send its hello"]
        .iter()
        .any(|text| why.contains(text))
}

/// Whether a node's exit reason is an error about a log segment.
#[must_use]
pub fn is_segment_error(exit_reason: &str) -> bool {
    exit_reason.split_once(": ").is_some_and(|(file, _)| file.ends_with(".seg"))
}

/// If a node's exit reason is a panic, returns its first line, which has the source location. The
/// remaining lines are the panic's message.
#[must_use]
pub fn panic_location(exit_reason: &str) -> Option<&str> {
    exit_reason.lines().next().filter(|line| line.starts_with("thread '") && line.ends_with(':'))
}

/// If `message` quotes the I/O error with this number, returns the message up to the end of that
/// error.
#[must_use]
pub fn up_to_os_error(message: &str, errno: i32) -> Option<&str> {
    let suffix = format!("{OS_ERROR_PREFIX}{errno})");
    Some(&message[..message.find(&suffix)? + suffix.len()])
}

/// Removes each ` (os error 111)`, which follows the description of an I/O error.
#[must_use]
pub fn strip_os_error_codes(text: &str) -> String {
    let mut parts = text.split(OS_ERROR_PREFIX);
    let mut stripped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once(')') {
            Some((code, rest)) if code.parse::<u32>().is_ok() => stripped += rest,
            _ => stripped.extend([OS_ERROR_PREFIX, part]),
        }
    }
    stripped
}

/// Formats the field `silent` of the event `quorum_lost`: `2, 3`.
#[must_use]
pub fn format_node_ids(members: &[Member]) -> String {
    members.iter().map(|member| member.id.to_string()).collect::<Vec<_>>().join(", ")
}

/// Splits the result of [`format_node_ids`].
pub fn split_node_ids(text: &str) -> impl Iterator<Item = &str> {
    text.split(", ")
}

/// Formats the field `members` of the event `configuration`:
/// `1 voter a:7001, 2 vacant learner b:7001`. A member is vacant if no data directory is assigned
/// to it yet.
#[must_use]
pub fn format_members(configuration: &Configuration) -> String {
    let members = configuration.members().iter().map(|member| {
        let vacant = if member.incarnation.is_none() { "vacant " } else { "" };
        format!("{} {vacant}{} {}", member.id, format_role(member.standing), member.address)
    });
    members.collect::<Vec<_>>().join(", ")
}

/// Parses the node ids and roles in the result of [`format_members`]. A role that only another
/// release knows is `None`.
pub fn parse_members(text: &str) -> impl Iterator<Item = (u16, Option<MemberRole>)> {
    let parse_role =
        |word: &str| MemberRole::ALL.into_iter().find(|role| format_role(*role) == word);
    text.split(", ").filter_map(move |member| {
        let mut words = member.split(' ');
        Some((words.next()?.parse().ok()?, words.find_map(parse_role)))
    })
}

fn format_role(role: MemberRole) -> String {
    format!("{role:?}").to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disconnect_reasons_are_parsed() {
        use DisconnectCause::{Certificate, Closed, Goodbye, PortClosed, Reset};
        for (reason, cause) in [
            ("the other side says: the node has stopped", Some(Goodbye(GoodbyeReason::Stopped))),
            ("the other side says: the node is stopping", Some(Goodbye(GoodbyeReason::Failing))),
            ("the other side says: it has too many clients", None),
            ("the certificates were loaded again", Some(Closed(CloseReason::CertificatesReloaded))),
            ("the other side says: its certificate has expired", Some(Certificate)),
            ("Connection reset by peer (os error 104)", Some(Reset)),
            ("Connection refused (os error 111)", Some(PortClosed)),
        ] {
            assert_eq!(DisconnectCause::parse(reason), cause, "{reason}");
        }
    }

    #[test]
    fn members_are_parsed() {
        let text = "1 voter a:7001, 2 vacant learner b:7001, 3 witness c:7001";
        let expected = [(1, Some(MemberRole::Voter)), (2, Some(MemberRole::Learner)), (3, None)];
        assert_eq!(parse_members(text).collect::<Vec<_>>(), expected);
        assert_eq!(parse_members("").count(), 0);
    }

    #[test]
    fn rejections_are_recognized_by_their_code() {
        let inbound = format_inbound_rejection(HelloRejection::WIPED, "a: b");
        let outbound = format_outbound_rejection(HelloRejection::WIPED, "a: b");
        assert_eq!(inbound, "refused, wiped: a: b");
        assert_eq!(outbound, "this node refuses the other one, wiped: a: b");
        assert!(is_inbound_rejection(&inbound) && !is_inbound_rejection(&outbound));
        for reason in [&inbound, &outbound] {
            assert!(is_rejection_with(HelloRejection::WIPED, reason));
            assert!(!is_rejection_with(HelloRejection::REMOVED, reason));
            assert!(!reports_unreachable(reason));
        }
        assert!(reports_unreachable(CloseReason::HandshakeTimeout.as_str()));
    }
}
