//! Why a command isn't carried out.

use raft_model::{ByteReader, LogTime, Malformed, PutBytes};

use super::MAX_SESSION_KEYS;

/// Why a command wasn't carried out. This attempt certainly had no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandRefusal {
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

impl CommandRefusal {
    /// The refusal's name in JSON.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            CommandRefusal::NotANumber => "not_a_number",
            CommandRefusal::Overflow => "overflow",
            CommandRefusal::TooManyKeys => "too_many_keys",
            CommandRefusal::SessionForgotten => "session_forgotten",
            CommandRefusal::NumberForgotten { .. } => "number_forgotten",
            CommandRefusal::AboveWindow { .. } => "above_window",
            CommandRefusal::SessionInUse { .. } => "session_in_use",
            CommandRefusal::OpeningAhead { .. } => "opening_ahead",
        }
    }

    /// Whether the command was refused because of the keys, not because of its session. Such a
    /// refusal is remembered like any other answer, so no retry with the same number takes effect
    /// either.
    #[must_use]
    pub const fn is_decided(&self) -> bool {
        matches!(
            self,
            CommandRefusal::NotANumber | CommandRefusal::Overflow | CommandRefusal::TooManyKeys
        )
    }

    const fn code(&self) -> (u8, u64) {
        match self {
            CommandRefusal::NotANumber => (1, 0),
            CommandRefusal::Overflow => (2, 0),
            CommandRefusal::SessionForgotten => (3, 0),
            CommandRefusal::NumberForgotten { lowest } => (4, *lowest),
            CommandRefusal::AboveWindow { lowest } => (5, *lowest),
            CommandRefusal::SessionInUse { opened_at } => (6, opened_at.0),
            CommandRefusal::OpeningAhead { now } => (7, now.0),
            CommandRefusal::TooManyKeys => (8, 0),
        }
    }

    /// The first byte of an answer that is a refusal.
    pub(crate) const ANSWER: u8 = 0;

    /// Appends the whole answer.
    #[doc(hidden)]
    pub fn encode(&self, out: &mut impl PutBytes) {
        let (code, detail) = self.code();
        out.put_u8(CommandRefusal::ANSWER);
        out.put_u8(code);
        out.put_u64_le(detail);
    }

    /// Reads what follows the first byte.
    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<CommandRefusal, Malformed> {
        let code = reader.u8("refusal")?;
        let detail = reader.u64("detail")?;
        let refusal = match code {
            1 => CommandRefusal::NotANumber,
            2 => CommandRefusal::Overflow,
            3 => CommandRefusal::SessionForgotten,
            4 => CommandRefusal::NumberForgotten { lowest: detail },
            5 => CommandRefusal::AboveWindow { lowest: detail },
            6 => CommandRefusal::SessionInUse { opened_at: LogTime(detail) },
            7 => CommandRefusal::OpeningAhead { now: LogTime(detail) },
            8 => CommandRefusal::TooManyKeys,
            other => return Err(reader.invalid("refusal", 9, u64::from(other))),
        };
        if matches!(code, 0..=3 | 8) && detail != 0 {
            return Err(reader.invalid("detail", 8, detail));
        }
        Ok(refusal)
    }
}
