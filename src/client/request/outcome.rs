//! The outcomes of a request: a response, a rejection that is known to have had no effect, or an
//! unknown outcome.

use std::fmt;
use std::io;
use std::time::Duration;

use raft_model::{DecodeError, Index, LogId, LogTime};
use raft_net::LOOKUP_FAILED;
use raft_state::kv::{CommandRejection, MAX_COMMAND_BYTES, MAX_SESSION_NAME_BYTES, Response};
use raft_wire::cause_text::reports_suspected_crash;
use raft_wire::{HelloRejection, RejectionCause, RejectionCode, ReplyBody};

use crate::Endpoint;

/// The decode error for a response that belongs to a different kind of request.
pub(crate) const UNEXPECTED_RESPONSE: DecodeError =
    DecodeError::Invalid { field: "answer", offset: 0, found: 0 };

/// What to do about a leader that other nodes follow, but that this host can't reach.
#[doc(hidden)]
pub const UNREACHABLE_LEADER_ADVICE: &str = "if the link stays down, run `raft-ctl transfer-leader` \
     on a host that reaches the leader, and choose a node that reaches everyone";

/// The response to a write that was applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteResponse<T> {
    /// The log entry that applied the write.
    pub id: LogId,
    /// The result of the write.
    pub answer: T,
}

/// The response to a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadResponse<T> {
    /// The response reflects every write up to and including this entry, and no later one.
    pub read_index: Index,
    /// The log time of the response. Unless the read was stale, the response contains no key that
    /// had expired by then.
    pub log_time: LogTime,
    /// The time since the responding node's last contact with a leader: zero on the leader itself,
    /// and `None` if there was no contact since the node started. It doesn't bound the age of a stale
    /// read: a node that hears from its leader may still lag far behind.
    #[doc(alias = "last_leader_contact")]
    pub heard_ago: Option<Duration>,
    /// The result of the read.
    pub answer: T,
}

impl<T> WriteResponse<T> {
    /// Decodes the reply to a write. The write was applied, so a decode error is never reported as
    /// a rejection.
    pub(crate) fn decode(
        reply: ReplyBody,
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<WriteResponse<T>, ClientError> {
        let ReplyBody::Done { at: id, answer } = reply else {
            unreachable!("reply kind was already checked, but got {reply:?}");
        };
        let to_client_error =
            |error| ClientError::unknown(UnknownOutcomeReason::Answer(error), Vec::new());
        Ok(WriteResponse { id, answer: decode(&answer).map_err(to_client_error)? })
    }
}

impl<T> ReadResponse<T> {
    /// Decodes the reply to a query.
    pub(crate) fn decode(
        reply: ReplyBody,
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<ReadResponse<T>, ClientError> {
        let ReplyBody::Answer { read_index, log_time, heard_ago, answer } = reply else {
            unreachable!("reply kind was already checked, but got {reply:?}");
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

/// Decodes the payload of a reply.
pub(crate) type ResponseDecoder<T> = fn(&[u8]) -> Result<T, DecodeError>;

/// Builds a decoder for a store [`Response`]. `extract` returns `None` if the response belongs to a
/// different kind of request.
pub(crate) fn response_decoder<T>(
    extract: impl FnOnce(&Response<'_>) -> Option<T>,
) -> impl FnOnce(&[u8]) -> Result<T, DecodeError> {
    |bytes| extract(&Response::decode(bytes)?).ok_or(UNEXPECTED_RESPONSE)
}

/// The error of a request that either had no effect or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Rejected: the request had no effect and never will. It is safe to retry.
    #[error("{0}")]
    #[doc(alias = "Rejected")]
    Refused(Box<RejectedError>),
    /// The request was sent, but its response was lost: it may have taken effect, or may still do
    /// so. A second call is a separate write, even in a session, so the write could be applied
    /// twice. To retry safely, give both calls the same sequence number with
    /// `AsyncClient::for_one_write` or [`Client::set_next_seq`](crate::Client::set_next_seq).
    #[error("{0}")]
    Unknown(Box<UnknownOutcomeError>),
}

impl ClientError {
    pub(crate) fn rejected(reason: RejectionReason, attempts: Vec<Attempt>) -> ClientError {
        ClientError::Refused(Box::new(RejectedError { reason, tried: attempts }))
    }

    /// Rejects a request without sending it, because every node would reject it with `code`.
    pub(crate) fn rejected_locally(code: RejectionCode, mut text: String) -> ClientError {
        text.push_str("; nothing was sent");
        ClientError::rejected(RejectionReason::Node { code, text }, Vec::new())
    }

    pub(crate) fn invalid_request(text: String) -> ClientError {
        ClientError::rejected_locally(RejectionCode::BadRequest, text)
    }

    pub(crate) fn unknown(reason: UnknownOutcomeReason, attempts: Vec<Attempt>) -> ClientError {
        ClientError::Unknown(Box::new(UnknownOutcomeError { doubt: reason, tried: attempts }))
    }

    /// The error of a call that had no effect, because the client's runtime or thread has stopped.
    pub(crate) fn client_stopped() -> ClientError {
        ClientError::rejected(RejectionReason::CannotConnect, Vec::new())
    }

    /// Copies the error, for calls that have shared a request.
    pub(crate) fn duplicate(&self) -> ClientError {
        let attempts = self.attempts().to_vec();
        match self {
            ClientError::Refused(error) => ClientError::rejected(error.reason.clone(), attempts),
            ClientError::Unknown(error) => ClientError::unknown(error.doubt.clone(), attempts),
        }
    }

    /// Whether a node sent a response that doesn't match the request. Nothing else on that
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

    /// The specific cause of a node's rejection, if the rejection code alone doesn't identify it.
    #[must_use]
    pub fn cause(&self) -> Option<RejectionCause> {
        let ClientError::Refused(rejected) = self else { return None };
        let RejectionReason::Node { code, text } = &rejected.reason else { return None };
        RejectionCause::from_rejection(*code, text)
    }

    /// Whether a node has rejected the request as [`RejectionCode::Unsupported`].
    #[doc(hidden)]
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        let ClientError::Refused(rejected) = self else { return false };
        matches!(rejected.reason, RejectionReason::Node { code: RejectionCode::Unsupported, .. })
    }

    /// The code and text of a rejected handshake. A request fails like this only if no node has
    /// accepted the client.
    #[doc(hidden)]
    #[must_use]
    pub fn handshake_rejection(&self) -> Option<(HelloRejection, &str)> {
        let ClientError::Refused(rejected) = self else { return None };
        let RejectionReason::Door { code, text } = &rejected.reason else { return None };
        Some((*code, text))
    }

    /// Whether the handshake was rejected with one of these codes.
    #[doc(hidden)]
    #[must_use]
    pub fn is_handshake_rejected_as(&self, codes: &[HelloRejection]) -> bool {
        self.handshake_rejection().is_some_and(|(code, _)| codes.contains(&code))
    }

    /// Whether the nodes run, but reject this client in a way that retries won't change.
    #[doc(hidden)]
    #[must_use]
    pub fn is_shut_out(&self) -> bool {
        let ClientError::Refused(rejected) = self else { return false };
        match rejected.reason {
            RejectionReason::Door { code, .. } => matches!(
                code,
                HelloRejection::AUTHENTICATION
                    | HelloRejection::STRANGER
                    | HelloRejection::USER_REVOKED
                    | HelloRejection::WRONG_CLUSTER
                    | HelloRejection::WRONG_NAME
            ),
            RejectionReason::Store(_) => true,
            _ => self.is_unsupported(),
        }
    }

    /// Whether the nodes have no memory for more data. Reads and deletions still work.
    #[must_use]
    pub fn is_out_of_memory(&self) -> bool {
        self.cause() == Some(RejectionCause::MemoryFull)
    }

    /// Whether a node disappeared during a long-running execution of the request. Such a request
    /// shouldn't be retried blindly. Only the message can carry this flag, because a new variant or
    /// field in these released types would break applications that match on them.
    #[doc(hidden)]
    #[must_use]
    pub fn may_have_crashed_node(&self) -> bool {
        match self {
            ClientError::Refused(rejected) => {
                matches!(&rejected.reason, RejectionReason::Node { text, .. } if reports_suspected_crash(text))
            }
            ClientError::Unknown(unknown) => {
                matches!(&unknown.doubt, UnknownOutcomeReason::Node(text) if reports_suspected_crash(text))
            }
        }
    }

    /// Whether the request's session has ended. The keys attached to the session are gone too.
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

/// The details of a request that is known to have had no effect.
#[derive(Debug)]
pub struct RejectedError {
    /// Why the request was rejected.
    pub reason: RejectionReason,
    /// The last attempt at each node, in order.
    pub tried: Vec<Attempt>,
}

impl RejectedError {
    /// If a node has named a leader and connections have failed, describes these attempts.
    fn describe_unreachable_leader(&self) -> Option<String> {
        let redirect = self.tried.iter().rev().find_map(|attempt| {
            Some(format!("{} says: {}", attempt.endpoint, attempt.result.redirect_text()?))
        })?;
        let failed = self.tried.iter().filter(|attempt| attempt.result.is_connect_failure());
        let failures: Vec<String> =
            failed.map(|attempt| format!("{}: {}", attempt.endpoint, attempt.result)).collect();
        (!failures.is_empty()).then(|| format!("{redirect}; {}", failures.join("; ")))
    }
}

impl fmt::Display for RejectedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.reason == RejectionReason::NoLeader
            && let Some(attempts) = self.describe_unreachable_leader()
        {
            return write!(
                f,
                "the leader can't be reached from here ({attempts}); nothing was changed; \
                 {UNREACHABLE_LEADER_ADVICE}"
            );
        }
        match self.tried.iter().find(|attempt| attempt.result.is_lookup_failure()) {
            Some(Attempt { result, .. }) if self.reason == RejectionReason::CannotConnect => {
                write!(f, "no node could be reached ({result}); nothing was changed")
            }
            _ => self.reason.fmt(f),
        }
    }
}

/// Why a request was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RejectionReason {
    /// No node could be reached before the deadline.
    #[error("no node could be reached; nothing was changed")]
    CannotConnect,
    /// Nodes could be reached, but none of them was the leader before the deadline.
    #[error("no leader was found; nothing was changed")]
    NoLeader,
    /// There was no response before the deadline. The request was a read, or was never sent
    /// completely.
    #[error("no response within {0:.1?}; nothing was changed")]
    TimedOut(Duration),
    /// A node rejected the request.
    #[error("{text}")]
    Node {
        /// The rejection code.
        code: RejectionCode,
        /// The node's explanation.
        text: String,
    },
    /// Handshake rejected: the node didn't accept the connection.
    #[error("{text}")]
    #[doc(alias = "HandshakeRejected")]
    Door {
        /// The rejection code.
        code: HelloRejection,
        /// The node's explanation.
        text: String,
    },
    /// The state machine rejected the command when it was applied.
    #[error("{0}")]
    Store(CommandRejection),
    /// The request exceeds the maximum request size.
    #[error("the request has {bytes} bytes, {MAX_COMMAND_BYTES} are allowed; nothing was sent")]
    TooLarge {
        /// The length of the request.
        bytes: usize,
    },
    /// The session name is empty or too long.
    #[error("a session's name must have 1 to {MAX_SESSION_NAME_BYTES} bytes; nothing was sent")]
    SessionName,
    /// Invalid response: the node's response doesn't match the request.
    #[error("the response can't be decoded: {0}")]
    #[doc(alias = "InvalidResponse")]
    Answer(DecodeError),
}

/// The details of a request whose outcome is unknown: it may have taken effect, or may still do so.
#[derive(Debug)]
pub struct UnknownOutcomeError {
    /// The reason why the outcome is unknown.
    #[doc(alias = "reason")]
    pub doubt: UnknownOutcomeReason,
    /// The last attempt at each node, in order.
    pub tried: Vec<Attempt>,
}

impl fmt::Display for UnknownOutcomeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.doubt {
            // These messages already state that the outcome is unknown.
            UnknownOutcomeReason::Node(_) | UnknownOutcomeReason::Forgotten(_) => self.doubt.fmt(f),
            _ => write!(f, "{}; it may have taken effect, or may still do so", self.doubt),
        }
    }
}

/// Why the outcome of a request is unknown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnknownOutcomeReason {
    /// Disconnected: the connection was lost before the response arrived.
    #[error("the connection to {0} ended before the response")]
    #[doc(alias = "Disconnected")]
    Cut(Endpoint),
    /// The node closed the connection before responding, for the given reason.
    #[error("{0} closed the connection: {1}")]
    Closed(Endpoint, String),
    /// The deadline passed before the response arrived.
    #[error("no response within {0:.1?}")]
    TimedOut(Duration),
    /// The node itself doesn't know the outcome, for example because it lost leadership in the
    /// meantime.
    #[error("{0}")]
    Node(String),
    /// Invalid response: the response can't be decoded.
    #[error("the response can't be decoded: {0}")]
    #[doc(alias = "InvalidResponse")]
    Answer(DecodeError),
    /// The state machine no longer has the outcome in its session cache.
    #[error("{0}")]
    Forgotten(CommandRejection),
}

/// One attempt to execute a request, with its result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// The node that was tried.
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
        /// The kind of the I/O error. `NotFound` means that the host name couldn't be resolved.
        kind: io::ErrorKind,
        /// The message of the I/O error.
        text: String,
    },
    /// Connection rejected: the address doesn't belong to a node of this cluster, or the node
    /// doesn't accept this client.
    #[error("{0}")]
    #[doc(alias = "ConnectionRejected")]
    Unwelcome(String),
    /// The node rejected the request.
    #[error("{code}: {text}")]
    Refused {
        /// The rejection code.
        code: &'static str,
        /// The node's explanation.
        text: String,
    },
    /// Disconnected: the connection was lost before the response arrived.
    #[error("the connection ended before the response")]
    #[doc(alias = "Disconnected")]
    Cut,
    /// Timed out: the node didn't respond in time.
    #[error("no response in time")]
    #[doc(alias = "TimedOut")]
    Silent,
    /// The node doesn't know whether the request took effect.
    #[error("{0}")]
    Unknown(String),
}

impl AttemptResult {
    /// Whether the node's host name couldn't be resolved, so that the node may well be running.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_lookup_failure(&self) -> bool {
        matches!(self, AttemptResult::Unreachable { kind: LOOKUP_FAILED, .. })
    }

    /// Whether the connection has failed or was rejected, so that nothing was sent.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_connect_failure(&self) -> bool {
        matches!(self, AttemptResult::Unreachable { .. } | AttemptResult::Unwelcome(_))
    }

    /// The explanation of a node that has redirected the request to its leader.
    pub(crate) fn redirect_text(&self) -> Option<&str> {
        let AttemptResult::Refused { code, text } = self else { return None };
        (*code == RejectionCode::NotLeader.name()).then_some(text)
    }
}

fn format_unreachable(kind: io::ErrorKind, text: &str) -> String {
    match kind {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::TimedOut => "timed out".to_owned(),
        io::ErrorKind::ConnectionReset => "connection reset".to_owned(),
        _ => text.to_owned(),
    }
}
