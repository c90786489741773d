//! The outcomes of a request: done, refused or unknown.

use std::fmt;
use std::io;
use std::time::Duration;

use raft_model::{Index, LogId, LogTime, Malformed};
use raft_state::kv::{Answer, MAX_COMMAND_BYTES, MAX_SESSION_NAME_BYTES, Refusal};
use raft_wire::{HelloRefusal, RefusalCause, RefusalCode, ReplyBody};

use super::Endpoint;

/// The answer belongs to another kind of request.
pub(super) const UNEXPECTED: Malformed =
    Malformed::Invalid { field: "answer", offset: 0, found: 0 };

/// How the text of a failure begins if [`Failure::may_have_ended_node`]. Only the text can carry that:
/// a new variant or field in these released types would break the programs that match on them.
pub(super) const SUSPECT: &str = "the request may have ended a node, and isn't sent to another: ";

/// A change that was applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Done<T> {
    /// The log entry that applied it.
    pub id: LogId,
    /// The result of the change.
    pub answer: T,
}

/// The answer to a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seen<T> {
    /// The answer shows the state after this entry: every change up to it, and no later one.
    pub read_index: Index,
    /// The log time of the answer. Unless the read was stale, the answer shows no key that had
    /// expired by then.
    pub log_time: LogTime,
    /// How long ago the answering node had last heard from a leader: zero on the leader itself,
    /// `None` if it has heard from none since it started. A stale read may lack every change since
    /// then, and changes that the node hadn't applied yet.
    pub heard_ago: Option<Duration>,
    /// What was read.
    pub answer: T,
}

impl<T> Done<T> {
    /// Decodes the reply to a change. The change was applied, so a failure is never a refusal.
    pub(super) fn decode(
        reply: ReplyBody,
        decode: impl FnOnce(&[u8]) -> Result<T, Malformed>,
    ) -> Result<Done<T>, Failure> {
        let ReplyBody::Done { at, answer } = reply else {
            unreachable!("a call ends with the kind that was asked for, not {reply:?}");
        };
        let unreadable = |error| Failure::unknown(Doubt::Answer(error), Vec::new());
        Ok(Done { id: at, answer: decode(&answer).map_err(unreadable)? })
    }
}

impl<T> Seen<T> {
    /// Decodes the reply to a query.
    pub(super) fn decode(
        reply: ReplyBody,
        decode: impl FnOnce(&[u8]) -> Result<T, Malformed>,
    ) -> Result<Seen<T>, Failure> {
        let ReplyBody::Answer { read_index, log_time, heard_ago, answer } = reply else {
            unreachable!("a call ends with the kind that was asked for, not {reply:?}");
        };
        let unreadable = |error| Failure::refused(Reason::Answer(error), Vec::new());
        Ok(Seen { read_index, log_time, heard_ago, answer: decode(&answer).map_err(unreadable)? })
    }
}

/// Reads the answer in a reply.
pub(super) type Decoder<T> = fn(&[u8]) -> Result<T, Malformed>;

/// A decoder for an [`Answer`]. `read` returns `None` if it belongs to another kind of request.
pub(super) fn answer<T>(
    read: impl FnOnce(&Answer<'_>) -> Option<T>,
) -> impl FnOnce(&[u8]) -> Result<T, Malformed> {
    |bytes| read(&Answer::decode(bytes)?).ok_or(UNEXPECTED)
}

/// A request that had no effect, or whose outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The request certainly had no effect and never will. It is safe to send it again.
    #[error("{0}")]
    Refused(Box<Refused>),
    /// The request was sent, but its answer was lost: it may have taken effect, or may still do so.
    /// A second call is another change, also in a session, so the change could be applied twice. To
    /// retry safely, give both calls the same number with
    /// [`Client::number_next`](super::Client::number_next).
    #[error("{0}")]
    Unknown(Box<Unknown>),
}

impl Failure {
    pub(super) fn refused(reason: Reason, tried: Vec<Attempt>) -> Failure {
        Failure::Refused(Box::new(Refused { reason, tried }))
    }

    /// The refusal of a request that no node would accept.
    pub(super) fn unsent(mut text: String) -> Failure {
        text.push_str("; nothing was sent");
        Failure::refused(Reason::Node { code: RefusalCode::BadRequest, text }, Vec::new())
    }

    pub(super) fn unknown(doubt: Doubt, tried: Vec<Attempt>) -> Failure {
        Failure::Unknown(Box::new(Unknown { doubt, tried }))
    }

    /// Whether a node answered something that doesn't belong to the request. Nothing else on that
    /// connection can be trusted.
    #[must_use]
    pub fn is_unreadable(&self) -> bool {
        match self {
            Failure::Refused(refused) => matches!(refused.reason, Reason::Answer(_)),
            Failure::Unknown(unknown) => matches!(unknown.doubt, Doubt::Answer(_)),
        }
    }

    /// Why a node has refused the request, if the code of the refusal doesn't tell that.
    #[must_use]
    pub fn cause(&self) -> Option<RefusalCause> {
        let Failure::Refused(refused) = self else { return None };
        let Reason::Node { code, text } = &refused.reason else { return None };
        RefusalCause::of(*code, text)
    }

    /// Whether the nodes have no memory for more data. Reads and deletions still work.
    #[must_use]
    pub fn is_by_full_memory(&self) -> bool {
        self.cause() == Some(RefusalCause::MemoryFull)
    }

    /// Whether a node vanished while it had been executing the request for long. Nobody should repeat it blindly.
    #[doc(hidden)]
    #[must_use]
    pub fn may_have_ended_node(&self) -> bool {
        match self {
            Failure::Refused(refused) => {
                matches!(&refused.reason, Reason::Node { text, .. } if text.starts_with(SUSPECT))
            }
            Failure::Unknown(unknown) => {
                matches!(&unknown.doubt, Doubt::Node(text) if text.starts_with(SUSPECT))
            }
        }
    }

    /// Whether the session of the request has ended. The keys that lived with it are gone too.
    #[must_use]
    pub fn is_by_end_of_session(&self) -> bool {
        let is_end = |refusal| refusal == Refusal::SessionForgotten;
        match self {
            Failure::Refused(refused) => matches!(refused.reason, Reason::Store(it) if is_end(it)),
            Failure::Unknown(unknown) => {
                matches!(unknown.doubt, Doubt::Forgotten(it) if is_end(it))
            }
        }
    }

    /// The last attempt at each node, in order.
    #[must_use]
    pub fn tried(&self) -> &[Attempt] {
        match self {
            Failure::Refused(refused) => &refused.tried,
            Failure::Unknown(unknown) => &unknown.tried,
        }
    }
}

/// A request that certainly had no effect.
#[derive(Debug)]
pub struct Refused {
    /// Why it was refused.
    pub reason: Reason,
    /// The last attempt at each node, in order.
    pub tried: Vec<Attempt>,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason.fmt(f)
    }
}

/// Why a request was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Reason {
    /// No node could be reached before the deadline.
    #[error("no node could be reached; nothing was changed")]
    CannotConnect,
    /// Nodes could be reached, but none of them was the leader before the deadline.
    #[error("no leader was found; nothing was changed")]
    NoLeader,
    /// There was no answer before the deadline. The request was a read, or was never sent
    /// completely.
    #[error("no answer within {}; nothing was changed", show_duration(.0))]
    TimedOut(Duration),
    /// A node refused the request.
    #[error("{text}")]
    Node {
        /// The code of the refusal.
        code: RefusalCode,
        /// The node's explanation.
        text: String,
    },
    /// The node refused the connection.
    #[error("{text}")]
    Door {
        /// The code of the refusal.
        code: HelloRefusal,
        /// The node's explanation.
        text: String,
    },
    /// The state machine refused the command when it was applied.
    #[error("{0}")]
    Store(Refusal),
    /// The request is longer than any node accepts.
    #[error("the request has {bytes} bytes, {MAX_COMMAND_BYTES} are allowed; nothing was sent")]
    TooLarge {
        /// The length of the request.
        bytes: usize,
    },
    /// The name of a session is empty or too long.
    #[error("a session's name has 1 to {MAX_SESSION_NAME_BYTES} bytes; nothing was sent")]
    SessionName,
    /// The node's answer doesn't belong to this request.
    #[error("the answer can't be read: {0}")]
    Answer(Malformed),
}

/// A request whose outcome is unknown: it may have taken effect, or may still do so.
#[derive(Debug)]
pub struct Unknown {
    /// Why the outcome is unknown.
    pub doubt: Doubt,
    /// The last attempt at each node, in order.
    pub tried: Vec<Attempt>,
}

impl fmt::Display for Unknown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.doubt {
            // These texts say so themselves.
            Doubt::Node(_) | Doubt::Forgotten(_) => self.doubt.fmt(f),
            _ => write!(f, "{}; it may have taken effect, or may still do so", self.doubt),
        }
    }
}

/// Why the outcome of a request is unknown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Doubt {
    /// The connection ended before the answer.
    #[error("the connection to {0} ended before the answer")]
    Cut(Endpoint),
    /// The node closed the connection before the answer, for this reason.
    #[error("{0} closed the connection: {1}")]
    Closed(Endpoint, String),
    /// The deadline passed before the answer.
    #[error("no answer within {}", show_duration(.0))]
    TimedOut(Duration),
    /// The node doesn't know either, for example because it lost its leadership meanwhile.
    #[error("{0}")]
    Node(String),
    /// The answer can't be read.
    #[error("the answer can't be read: {0}")]
    Answer(Malformed),
    /// The state machine no longer remembers the outcome.
    #[error("{0}")]
    Forgotten(Refusal),
}

fn show_duration(duration: &Duration) -> String {
    let milliseconds = duration.as_millis();
    match milliseconds {
        ..1000 => format!("{milliseconds} ms"),
        _ if milliseconds.is_multiple_of(1000) => format!("{} s", milliseconds / 1000),
        _ => format!("{:.1} s", duration.as_secs_f64()),
    }
}

/// One attempt to carry out a request, and how it ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// The node that was asked.
    pub endpoint: Endpoint,
    /// How the attempt ended.
    pub result: AttemptResult,
}

/// How an attempt ended.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AttemptResult {
    /// The node can't be reached.
    #[error("{}", show_unreachable(*.kind, .text))]
    Unreachable {
        /// The kind of the system's error.
        kind: io::ErrorKind,
        /// The text of the system's error.
        text: String,
    },
    /// The address doesn't belong to a node of this cluster, or the node refuses this client.
    #[error("{0}")]
    Unwelcome(String),
    /// The node refused the request.
    #[error("{code}: {text}")]
    Refused {
        /// The code of the refusal.
        code: &'static str,
        /// The node's explanation.
        text: String,
    },
    /// The connection ended before the answer.
    #[error("the connection ended before the answer")]
    Cut,
    /// There was no answer in time.
    #[error("no answer in time")]
    Silent,
    /// The node doesn't know whether the request took effect.
    #[error("{0}")]
    Unknown(String),
}

fn show_unreachable(kind: io::ErrorKind, text: &str) -> String {
    match kind {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::TimedOut => "timed out".to_owned(),
        io::ErrorKind::ConnectionReset => "connection reset".to_owned(),
        _ => text.to_owned(),
    }
}
