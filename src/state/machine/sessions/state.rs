//! The session information that is reported to clients.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, LogId, LogTime, PutBytes};

use super::table::CLOSED_SEQ;
use crate::machine::fields::{
    MAX_COMMAND_BYTES, put_capped_timeout, put_log_id, read_log_id, read_timeout,
};

/// The state of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionState {
    /// The session's open time, in log time.
    pub opened_at: LogTime,
    /// The log time of its last command.
    pub active_at: LogTime,
    /// The lowest sequence number whose response the client still awaits, or [`u64::MAX`] if the
    /// session is closed.
    #[doc(alias = "lowest_seq")]
    pub lowest: u64,
    /// The number of cached responses.
    #[doc(alias = "cached_responses")]
    pub answers: u32,
    /// The per-session timeout, if one was requested: the session expires after this much log time
    /// without a command. The cluster-wide timeout applies instead if it is shorter, except for an
    /// etcd lease. A node reports at most 366 days.
    pub timeout: Option<Duration>,
}

/// The outcome of the command with a given sequence number in a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SequenceOutcome<'a> {
    /// The outcome is unknown: the session no longer exists, or the client has declared that it no
    /// longer awaits this response.
    #[doc(alias = "Unknown")]
    Forgotten,
    /// The command hasn't been executed. If it is still in flight, it may be executed later.
    NotDone,
    /// The command was executed.
    Done {
        /// The entry that executed the command.
        id: LogId,
        /// The encoded response.
        answer: &'a [u8],
    },
}

impl<'a> SequenceOutcome<'a> {
    pub(crate) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            SequenceOutcome::Forgotten => out.put_u8(0),
            SequenceOutcome::NotDone => out.put_u8(1),
            SequenceOutcome::Done { id, answer: response } => {
                out.put_u8(2);
                put_log_id(*id, out);
                out.put_long_bytes(response);
            }
        }
    }

    pub(crate) fn decode(reader: &mut ByteReader<'a>) -> Result<SequenceOutcome<'a>, DecodeError> {
        Ok(match reader.u8("outcome")? {
            0 => SequenceOutcome::Forgotten,
            1 => SequenceOutcome::NotDone,
            2 => {
                let id = read_log_id(reader)?;
                let response = reader.long_bytes("answer", MAX_COMMAND_BYTES as u32)?;
                SequenceOutcome::Done { id, answer: response }
            }
            other => return Err(reader.invalid("outcome", 1, u64::from(other))),
        })
    }
}

impl SessionState {
    /// Whether the session was closed: none of its commands takes effect any more.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        self.lowest == CLOSED_SEQ
    }

    pub(crate) fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.opened_at.0);
        out.put_u64_le(self.active_at.0);
        out.put_u64_le(self.lowest);
        out.put_u32_le(self.answers);
        put_capped_timeout(self.timeout, out);
    }

    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<SessionState, DecodeError> {
        Ok(SessionState {
            opened_at: LogTime(reader.u64("opening time")?),
            active_at: LogTime(reader.u64("active time")?),
            lowest: reader.u64("lowest number")?,
            answers: reader.u32("answers")?,
            timeout: read_timeout(reader)?,
        })
    }
}
