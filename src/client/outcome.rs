//! The outcomes of a request: done, refused or unknown.

use std::fmt;
use std::io;
use std::time::Duration;

use raft_model::{DecodeError, Index, LogId, LogTime};
use raft_state::kv::{CommandRejection, MAX_COMMAND_BYTES, MAX_SESSION_NAME_BYTES, Response};
use raft_wire::{HelloRejection, RejectionCause, RejectionCode, ReplyBody};

use super::Endpoint;

/// The answer belongs to another kind of request.
pub(super) const UNEXPECTED_RESPONSE: DecodeError =
    DecodeError::Invalid { field: "answer", offset: 0, found: 0 };

/// How the text of a failure begins if [`ClientError::may_have_crashed_node`]. Only the text can carry that:
/// a new variant or field in these released types would break the programs that match on them.
pub(super) const SUSPECTED_CRASH_PREFIX: &str =
    "the request may have ended a node, and isn't sent to another: ";

/// A change that was applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteResponse<T> {
    /// The log entry that applied it.
    pub id: LogId,
    /// The result of the change.
    pub answer: T,
}

/// The answer to a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadResponse<T> {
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

impl<T> WriteResponse<T> {
    /// Decodes the reply to a change. The change was applied, so a failure is never a refusal.
    pub(super) fn decode(
        reply: ReplyBody,
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<WriteResponse<T>, ClientError> {
        let ReplyBody::Done { at, answer } = reply else {
            unreachable!("a call ends with the kind that was asked for, not {reply:?}");
        };
        let to_client_error =
            |error| ClientError::unknown(UnknownOutcomeReason::Answer(error), Vec::new());
        Ok(WriteResponse { id: at, answer: decode(&answer).map_err(to_client_error)? })
    }
}

impl<T> ReadResponse<T> {
    /// Decodes the reply to a query.
    pub(super) fn decode(
        reply: ReplyBody,
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<ReadResponse<T>, ClientError> {
        let ReplyBody::Answer { read_index, log_time, heard_ago, answer } = reply else {
            unreachable!("a call ends with the kind that was asked for, not {reply:?}");
        };
        let to_client_error =
            |error| ClientError::rejected(RejectionReason::Answer(error), Vec::new());
        Ok(ReadResponse {
            read_index,
            log_time,
            heard_ago,
            answer: decode(&answer).map_err(to_client_error)?,
        })
    }
}

/// Reads the answer in a reply.
pub(super) type ResponseDecoder<T> = fn(&[u8]) -> Result<T, DecodeError>;

/// A decoder for an [`Response`]. `extract` returns `None` if it belongs to another kind of request.
pub(super) fn response_decoder<T>(
    extract: impl FnOnce(&Response<'_>) -> Option<T>,
) -> impl FnOnce(&[u8]) -> Result<T, DecodeError> {
    |bytes| extract(&Response::decode(bytes)?).ok_or(UNEXPECTED_RESPONSE)
}

/// A request that had no effect, or whose outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The request certainly had no effect and never will. It is safe to send it again.
    #[error("{0}")]
    Refused(Box<RejectedError>),
    /// The request was sent, but its answer was lost: it may have taken effect, or may still do so.
    /// A second call is another change, also in a session, so the change could be applied twice. To
    /// retry safely, give both calls the same number with
    /// [`Client::set_next_seq`](super::Client::set_next_seq).
    #[error("{0}")]
    Unknown(Box<UnknownOutcomeError>),
}

impl ClientError {
    pub(super) fn rejected(reason: RejectionReason, attempts: Vec<Attempt>) -> ClientError {
        ClientError::Refused(Box::new(RejectedError { reason, tried: attempts }))
    }

    /// The refusal of a request that no node would accept.
    pub(super) fn invalid_request(mut text: String) -> ClientError {
        text.push_str("; nothing was sent");
        ClientError::rejected(
            RejectionReason::Node { code: RejectionCode::BadRequest, text },
            Vec::new(),
        )
    }

    pub(super) fn unknown(reason: UnknownOutcomeReason, attempts: Vec<Attempt>) -> ClientError {
        ClientError::Unknown(Box::new(UnknownOutcomeError { doubt: reason, tried: attempts }))
    }

    /// Whether a node answered something that doesn't belong to the request. Nothing else on that
    /// connection can be trusted.
    #[must_use]
    pub fn is_unreadable(&self) -> bool {
        match self {
            ClientError::Refused(rejected) => matches!(rejected.reason, RejectionReason::Answer(_)),
            ClientError::Unknown(unknown) => {
                matches!(unknown.doubt, UnknownOutcomeReason::Answer(_))
            }
        }
    }

    /// Why a node has refused the request, if the code of the refusal doesn't tell that.
    #[must_use]
    pub fn cause(&self) -> Option<RejectionCause> {
        let ClientError::Refused(rejected) = self else { return None };
        let RejectionReason::Node { code, text } = &rejected.reason else { return None };
        RejectionCause::from_rejection(*code, text)
    }

    /// Whether the nodes have no memory for more data. Reads and deletions still work.
    #[must_use]
    pub fn is_out_of_memory(&self) -> bool {
        self.cause() == Some(RejectionCause::MemoryFull)
    }

    /// Whether a node vanished while it had been executing the request for long. Nobody should repeat it blindly.
    #[doc(hidden)]
    #[must_use]
    pub fn may_have_crashed_node(&self) -> bool {
        match self {
            ClientError::Refused(rejected) => {
                matches!(&rejected.reason, RejectionReason::Node { text, .. } if text.starts_with(SUSPECTED_CRASH_PREFIX))
            }
            ClientError::Unknown(unknown) => {
                matches!(&unknown.doubt, UnknownOutcomeReason::Node(text) if text.starts_with(SUSPECTED_CRASH_PREFIX))
            }
        }
    }

    /// Whether the session of the request has ended. The keys that lived with it are gone too.
    #[must_use]
    pub fn is_session_ended(&self) -> bool {
        let is_session_gone = |rejection| rejection == CommandRejection::SessionForgotten;
        match self {
            ClientError::Refused(rejected) => {
                matches!(rejected.reason, RejectionReason::Store(cause) if is_session_gone(cause))
            }
            ClientError::Unknown(unknown) => {
                matches!(unknown.doubt, UnknownOutcomeReason::Forgotten(cause) if is_session_gone(cause))
            }
        }
    }

    /// The last attempt at each node, in order.
    #[must_use]
    pub fn attempts(&self) -> &[Attempt] {
        match self {
            ClientError::Refused(rejected) => &rejected.tried,
            ClientError::Unknown(unknown) => &unknown.tried,
        }
    }
}

/// A request that certainly had no effect.
#[derive(Debug)]
pub struct RejectedError {
    /// Why it was refused.
    pub reason: RejectionReason,
    /// The last attempt at each node, in order.
    pub tried: Vec<Attempt>,
}

impl fmt::Display for RejectedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason.fmt(f)
    }
}

/// Why a request was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RejectionReason {
    /// No node could be reached before the deadline.
    #[error("no node could be reached; nothing was changed")]
    CannotConnect,
    /// Nodes could be reached, but none of them was the leader before the deadline.
    #[error("no leader was found; nothing was changed")]
    NoLeader,
    /// There was no answer before the deadline. The request was a read, or was never sent
    /// completely.
    #[error("no answer within {}; nothing was changed", format_duration(.0))]
    TimedOut(Duration),
    /// A node refused the request.
    #[error("{text}")]
    Node {
        /// The code of the refusal.
        code: RejectionCode,
        /// The node's explanation.
        text: String,
    },
    /// The node refused the connection.
    #[error("{text}")]
    Door {
        /// The code of the refusal.
        code: HelloRejection,
        /// The node's explanation.
        text: String,
    },
    /// The state machine refused the command when it was applied.
    #[error("{0}")]
    Store(CommandRejection),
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
    Answer(DecodeError),
}

/// A request whose outcome is unknown: it may have taken effect, or may still do so.
#[derive(Debug)]
pub struct UnknownOutcomeError {
    /// Why the outcome is unknown.
    pub doubt: UnknownOutcomeReason,
    /// The last attempt at each node, in order.
    pub tried: Vec<Attempt>,
}

impl fmt::Display for UnknownOutcomeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.doubt {
            // These texts say so themselves.
            UnknownOutcomeReason::Node(_) | UnknownOutcomeReason::Forgotten(_) => self.doubt.fmt(f),
            _ => write!(f, "{}; it may have taken effect, or may still do so", self.doubt),
        }
    }
}

/// Why the outcome of a request is unknown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnknownOutcomeReason {
    /// The connection ended before the answer.
    #[error("the connection to {0} ended before the answer")]
    Cut(Endpoint),
    /// The node closed the connection before the answer, for this reason.
    #[error("{0} closed the connection: {1}")]
    Closed(Endpoint, String),
    /// The deadline passed before the answer.
    #[error("no answer within {}", format_duration(.0))]
    TimedOut(Duration),
    /// The node doesn't know either, for example because it lost its leadership meanwhile.
    #[error("{0}")]
    Node(String),
    /// The answer can't be read.
    #[error("the answer can't be read: {0}")]
    Answer(DecodeError),
    /// The state machine no longer remembers the outcome.
    #[error("{0}")]
    Forgotten(CommandRejection),
}

fn format_duration(duration: &Duration) -> String {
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
    #[error("{}", format_unreachable(*.kind, .text))]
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

fn format_unreachable(kind: io::ErrorKind, text: &str) -> String {
    match kind {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::TimedOut => "timed out".to_owned(),
        io::ErrorKind::ConnectionReset => "connection reset".to_owned(),
        _ => text.to_owned(),
    }
}
