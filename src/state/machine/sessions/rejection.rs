//! Why a command isn't carried out.

use raft_model::{ByteReader, DecodeError, LogTime, PutBytes};

use super::MAX_SESSION_KEYS;

/// Why a command wasn't carried out. This attempt certainly had no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandRejection {
    /// The key's value isn't a decimal number of 64 bits.
    #[error("the value isn't a decimal number of 64 bits; nothing was changed")]
    NotANumber,
    /// The result doesn't fit into 64 bits.
    #[error("the result doesn't fit into 64 bits; nothing was changed")]
    Overflow,
    /// The session already has as many keys as may belong to one. This also refuses a lease of etcd's
    /// clients, a session whose name begins with `etcd-lease-`, if the cluster has no room for more.
    /// And it refuses a transaction whose ranges have millions of keys that have just expired.
    #[error(
        "the session already has {MAX_SESSION_KEYS} keys, the maximum (or a range has millions \
         that have just expired); nothing was changed"
    )]
    TooManyKeys,
    /// The session isn't remembered: it was closed, has expired, was evicted to make room for
    /// others, or was never opened. Whether an earlier attempt took effect isn't known.
    #[error(
        "the session isn't remembered; this attempt changed nothing, an earlier one may have: \
         read the keys to find out, then begin a new session"
    )]
    SessionForgotten,
    /// The client has said that it no longer waits for this number. Whether an earlier attempt took
    /// effect isn't known.
    #[error(
        "the number is below {lowest}, the lowest that the session waits for; this attempt \
         changed nothing, an earlier one may have"
    )]
    NumberForgotten {
        /// The lowest number that the session waits for.
        lowest: u64,
    },
    /// The number is too far above the lowest whose answer the client still waits for.
    #[error(
        "the number is 1,024 or more above {lowest}, the lowest that the session waits for; \
         nothing was changed: wait for the answers to lower numbers first"
    )]
    AboveWindow {
        /// The lowest number that the session waits for.
        lowest: u64,
    },
    /// A session of this name with an earlier opening time is open. Only an explicit opening
    /// replaces it.
    #[error(
        "the session's name is in use by a session with another opening time; nothing was \
         changed: close that session, or open this one explicitly to replace it"
    )]
    SessionInUse {
        /// When that session was opened.
        opened_at: LogTime,
    },
    /// The opening time is later than log time.
    #[error(
        "the opening time is later than log time; nothing was changed: use a log time that the \
         cluster has sent"
    )]
    OpeningAhead {
        /// The log time when it was refused.
        now: LogTime,
    },
}

impl CommandRejection {
    /// The refusal's name in JSON.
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

    /// Whether the command was refused because of the keys, not because of its session. Such a
    /// refusal is remembered like any other answer, so no retry with the same number takes effect
    /// either.
    #[must_use]
    pub const fn is_final(&self) -> bool {
        matches!(
            self,
            CommandRejection::NotANumber
                | CommandRejection::Overflow
                | CommandRejection::TooManyKeys
        )
    }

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

    /// The first byte of an answer that is a refusal.
    pub(crate) const RESPONSE_TAG: u8 = 0;

    /// Appends the whole answer.
    #[doc(hidden)]
    pub fn encode(&self, out: &mut impl PutBytes) {
        let (code, detail) = self.code_and_detail();
        out.put_u8(CommandRejection::RESPONSE_TAG);
        out.put_u8(code);
        out.put_u64_le(detail);
    }

    /// Reads what follows the first byte.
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
            other => return Err(reader.invalid("refusal", 9, u64::from(other))),
        };
        if matches!(code, 0..=3 | 8) && detail != 0 {
            return Err(reader.invalid("detail", 8, detail));
        }
        Ok(rejection)
    }
}
