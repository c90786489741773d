//! The parts of a snapshot's content, and their encoding. This is a stored format. The parts come
//! in this order:
//!
//! ```text
//! [name of the machine]  head  [permissions]  { session { answer } }  { part of the machine }  end
//! ```

use std::time::Duration;

use raft_model::{ByteReader, Index, LogId, LogTime, Malformed, PutBytes};

use crate::machine::fields::{
    MAX_COMMAND_BYTES, put_id, put_timeout, read_id, read_session_name, read_timeout_up_to,
};
use crate::machine::sessions::MAX_LEASE_TIMEOUT;
use crate::machine::users::read_name;

/// The layout of the content that this version writes and reads.
pub const LAYOUT: u8 = 1;

/// The first byte of each part. The head is the first part, and its first byte the layout. Parts with
/// other first bytes are the machine's.
const HEAD: u8 = LAYOUT;
const SESSION: u8 = 2;
const ANSWER: u8 = 3;
const END: u8 = 5;
const PERMISSIONS: u8 = 7;
const OWNED_SESSION: u8 = 9;

/// A part, borrowed from its encoding or from the state. Its fields have the order of the encoding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Part<'a> {
    Head(Head<'a>),
    /// The encoded users and roles, if there are any.
    Permissions(&'a [u8]),
    Session(SessionRecord<'a>),
    /// It belongs to the session before it.
    Answer(AnswerRecord<'a>),
    End(End),
}

/// Everything except the sessions, the users and the machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Head<'a> {
    pub(crate) feature_level: u32,
    pub(crate) applied: LogId,
    pub(crate) log_time: LogTime,
    /// Sessions that were opened up to this time may have been evicted.
    pub(crate) forgotten: LogTime,
    /// The encoded settings.
    pub(crate) settings: &'a [u8],
}

/// What is remembered of a session, without its answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SessionRecord<'a> {
    pub(crate) opened_at: LogTime,
    /// The lowest number whose answer the client may still ask for; `CLOSED` if the session is closed.
    pub(crate) lowest: u64,
    /// The last entry that belonged to the session, and its time.
    pub(crate) active_index: Index,
    pub(crate) active_at: LogTime,
    /// The session's own timeout, if it has one.
    pub(crate) timeout: Option<Duration>,
    pub(crate) name: &'a [u8],
    /// The only user who may use the session, if there is one.
    pub(crate) owner: Option<&'a str>,
}

/// A remembered answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AnswerRecord<'a> {
    pub(crate) number: u64,
    /// The entry that carried the command out.
    pub(crate) id: LogId,
    pub(crate) answer: &'a [u8],
}

/// The counts and the hash with which the reader checks that nothing is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct End {
    pub(crate) sessions: u64,
    pub(crate) answers: u64,
    pub(crate) keys: u64,
    pub(crate) hash: u128,
}

impl<'a> Part<'a> {
    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    pub(crate) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Part::Head(head) => {
                out.put_u8(HEAD);
                out.put_u32_le(head.feature_level);
                put_id(head.applied, out);
                out.put_u64_le(head.log_time.0);
                out.put_u64_le(head.forgotten.0);
                out.put_short_bytes(head.settings);
            }
            Part::Permissions(encoded) => {
                out.put_u8(PERMISSIONS);
                out.put_long_bytes(encoded);
            }
            Part::Session(session) => {
                out.put_u8(if session.owner.is_some() { OWNED_SESSION } else { SESSION });
                out.put_u64_le(session.opened_at.0);
                out.put_u64_le(session.lowest);
                out.put_u64_le(session.active_index.0);
                out.put_u64_le(session.active_at.0);
                put_timeout(session.timeout, out);
                out.put_short_bytes(session.name);
                if let Some(owner) = session.owner {
                    out.put_short_bytes(owner.as_bytes());
                }
            }
            Part::Answer(AnswerRecord { number, id, answer }) => {
                out.put_u8(ANSWER);
                out.put_u64_le(*number);
                put_id(*id, out);
                out.put_long_bytes(answer);
            }
            Part::End(end) => {
                out.put_u8(END);
                out.put_u64_le(end.sessions);
                out.put_u64_le(end.answers);
                out.put_u64_le(end.keys);
                out.put_u128_le(end.hash);
            }
        }
    }

    /// Reads the part at the beginning of `bytes`, and returns its length. `None` if it is the
    /// machine's. If the part is incomplete, the error is [`Malformed::Short`].
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Option<(Part<'a>, usize)>, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let part = match reader.u8("part")? {
            HEAD => Part::Head(Head::decode(&mut reader)?),
            PERMISSIONS => {
                Part::Permissions(reader.long_bytes("permissions", MAX_COMMAND_BYTES as u32)?)
            }
            kind @ (SESSION | OWNED_SESSION) => Part::Session(SessionRecord {
                opened_at: LogTime(reader.u64("opening time")?),
                lowest: reader.u64("lowest number")?,
                active_index: Index(reader.u64("index of the last activity")?),
                active_at: LogTime(reader.u64("time of the last activity")?),
                timeout: read_timeout_up_to(MAX_LEASE_TIMEOUT, &mut reader)?,
                name: read_session_name(&mut reader)?,
                owner: if kind == OWNED_SESSION { Some(read_name(&mut reader)?) } else { None },
            }),
            ANSWER => Part::Answer(AnswerRecord {
                number: reader.u64("number")?,
                id: read_id(&mut reader)?,
                answer: reader.long_bytes("answer", MAX_COMMAND_BYTES as u32)?,
            }),
            END => Part::End(End {
                sessions: reader.u64("sessions")?,
                answers: reader.u64("answers")?,
                keys: reader.u64("keys")?,
                hash: reader.u128("state hash")?,
            }),
            _ => return Ok(None),
        };
        Ok(Some((part, reader.offset())))
    }
}

impl<'a> Head<'a> {
    fn decode(reader: &mut ByteReader<'a>) -> Result<Head<'a>, Malformed> {
        Ok(Head {
            feature_level: reader.u32("feature level")?,
            applied: read_id(reader)?,
            log_time: LogTime(reader.u64("log time")?),
            forgotten: LogTime(reader.u64("forgotten")?),
            settings: reader.short_bytes("settings", u8::MAX)?,
        })
    }
}
