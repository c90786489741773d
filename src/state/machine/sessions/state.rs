//! What a client is told about sessions.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, LogId, LogTime, PutBytes};

use super::table::CLOSED_SEQ;
use crate::machine::fields::{
    MAX_COMMAND_BYTES, put_capped_timeout, put_log_id, read_log_id, read_timeout,
};

/// What is remembered of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionState {
    /// The log time it was opened with.
    pub opened_at: LogTime,
    /// The log time of its last command.
    pub active_at: LogTime,
    /// The lowest number whose answer the client still waits for; [`u64::MAX`] in a closed session.
    pub lowest: u64,
    /// How many answers are remembered.
    pub answers: u32,
    /// The session's own timeout, if it was opened with one: the session expires after this much
    /// log time without a command. The timeout of the settings counts instead if it is shorter,
    /// except for a lease of etcd's clients. A node tells at most 366 days.
    pub timeout: Option<Duration>,
}

/// What became of one command of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SequenceOutcome<'a> {
    /// It isn't known: the session isn't remembered, or the client has said that it no longer waits
    /// for this number.
    Forgotten,
    /// The command wasn't carried out. If it is still on its way, it may be later.
    NotDone,
    /// The command was carried out.
    Done {
        /// The entry that carried it out.
        id: LogId,
        /// The answer, encoded.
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
