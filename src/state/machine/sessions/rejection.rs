//! The reasons for rejecting a committed command, and their encoding.

use raft_model::{ByteReader, DecodeError, LogTime, PutBytes};

use super::MAX_SESSION_KEYS;

/// The reason why a command wasn't executed. This attempt definitely had no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandRejection {
    /// The key's value isn't a 64-bit decimal integer.
    #[error("the value isn't a 64-bit decimal integer; nothing was changed")]
    NotANumber,
    /// The result doesn't fit into 64 bits.
    #[error("the result doesn't fit into 64 bits; nothing was changed")]
    Overflow,
    /// The session already has the maximum number of keys. Also returned for a session's first key
    /// if too many sessions have keys, for a new etcd lease (a session whose name starts with
    /// `etcd-lease-`) if the lease limit is reached, and for a transaction whose
    /// ranges contain millions of keys that have just expired.
    #[error(
        "the session already has {MAX_SESSION_KEYS} keys, the maximum (or too many sessions have \
         keys, or a range has millions that have just expired); nothing was changed"
    )]
    TooManyKeys,
    /// The session is unknown: it was closed, expired, was evicted, or was never opened. An earlier
    /// attempt may or may not have taken effect.
    #[error(
        "the session is unknown or has expired; this attempt changed nothing, an earlier one \
         may have: read the keys to find out, then start a new session"
    )]
    #[doc(alias = "SessionExpired")]
    SessionForgotten,
    /// The sequence number is stale: the client has declared that it no longer awaits the response.
    /// An earlier attempt may or may not have taken effect.
    #[error(
        "the sequence number is below {lowest}, the session's lowest unacknowledged one; this \
         attempt changed nothing, an earlier one may have"
    )]
    #[doc(alias = "StaleSequenceNumber")]
    NumberForgotten {
        /// The session's lowest unacknowledged sequence number.
        lowest: u64,
    },
    /// The sequence number is too far above the lowest unacknowledged one.
    #[error(
        "the sequence number is 1,024 or more above {lowest}, the session's lowest \
         unacknowledged one; nothing was changed: wait for the responses to earlier commands \
         first"
    )]
    AboveWindow {
        /// The session's lowest unacknowledged sequence number.
        lowest: u64,
    },
    /// A session with this name and an earlier open time is still open. Only an explicit open
    /// replaces it. Also returned for an open with a nonce, if another client has created a session
    /// with the same name and open time.
    #[error(
        "the session's name is in use by another session; nothing was changed: close that \
         session, or replace it by opening one with a later opening time"
    )]
    SessionInUse {
        /// When that session was opened.
        opened_at: LogTime,
    },
    /// The session's open time is in the future, that is, later than log time.
    #[error(
        "the opening time is later than log time; nothing was changed: use a log time that the \
         cluster has sent"
    )]
    OpeningAhead {
        /// The log time of the rejection.
        now: LogTime,
    },
}

impl CommandRejection {
    /// The rejection's name in JSON.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            CommandRejection::NotANumber => "not_a_number",
            CommandRejection::Overflow => "overflow",
            CommandRejection::TooManyKeys => "too_many_keys",
            CommandRejection::SessionForgotten => "session_forgotten",
            CommandRejection::NumberForgotten { .. } => "number_forgotten",
            CommandRejection::AboveWindow { .. } => "above_window",
            CommandRejection::SessionInUse { .. } => "session_in_use",
            CommandRejection::OpeningAhead { .. } => "opening_ahead",
        }
    }

    /// Whether the command was rejected because of the data rather than its session. Such a
    /// rejection is cached like any other response, so no retry with the same sequence number takes
    /// effect either.
    #[must_use]
    pub const fn is_final(&self) -> bool {
        matches!(
            self,
            CommandRejection::NotANumber
                | CommandRejection::Overflow
                | CommandRejection::TooManyKeys
        )
    }

    /// The rejection's code in a response, and the value of its field, or 0 if it has none.
    const fn code_and_detail(&self) -> (u8, u64) {
        match self {
            CommandRejection::NotANumber => (1, 0),
            CommandRejection::Overflow => (2, 0),
            CommandRejection::SessionForgotten => (3, 0),
            CommandRejection::NumberForgotten { lowest } => (4, *lowest),
            CommandRejection::AboveWindow { lowest } => (5, *lowest),
            CommandRejection::SessionInUse { opened_at } => (6, opened_at.0),
            CommandRejection::OpeningAhead { now } => (7, now.0),
            CommandRejection::TooManyKeys => (8, 0),
        }
    }

    /// The first byte of a rejection response.
    pub(crate) const RESPONSE_TAG: u8 = 0;

    /// Appends the complete response, including its tag.
    #[doc(hidden)]
    pub fn encode(&self, out: &mut impl PutBytes) {
        let (code, detail) = self.code_and_detail();
        out.put_u8(CommandRejection::RESPONSE_TAG);
        out.put_u8(code);
        out.put_u64_le(detail);
    }

    /// Decodes a rejection whose tag has already been read.
    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<CommandRejection, DecodeError> {
        let code = reader.u8("refusal")?;
        let detail = reader.u64("detail")?;
        let rejection = match code {
            1 => CommandRejection::NotANumber,
            2 => CommandRejection::Overflow,
            3 => CommandRejection::SessionForgotten,
            4 => CommandRejection::NumberForgotten { lowest: detail },
            5 => CommandRejection::AboveWindow { lowest: detail },
            6 => CommandRejection::SessionInUse { opened_at: LogTime(detail) },
            7 => CommandRejection::OpeningAhead { now: LogTime(detail) },
            8 => CommandRejection::TooManyKeys,
            // The code is 9 bytes back, because the detail has already been read.
            other => return Err(reader.invalid("refusal", 9, u64::from(other))),
        };
        // Rejections without a field must have a detail of 0.
        if matches!(code, 0..=3 | 8) && detail != 0 {
            return Err(reader.invalid("detail", 8, detail));
        }
        Ok(rejection)
    }
}
