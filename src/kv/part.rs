//! The parts of a snapshot's content, and their encoding.

use std::time::Duration;

use super::fields::{
    MAX_REMEMBERED_BYTES, VALUE_BOUND, put_id, put_timeout, read_id, read_key, read_session_name,
    read_timeout,
};
use super::item::{Item, Stored, UNKNOWN_CREATION};
use super::lifetime::KeyEnd;
use super::permission_change::read_name;
use crate::model::{ByteReader, Index, LogId, LogTime, Malformed, PutBytes};

/// The layout of the content that this version writes and reads.
pub const LAYOUT: u8 = 1;

/// The first byte of each part. The head is the first part, and its first byte the layout.
const HEAD: u8 = LAYOUT;
const SESSION: u8 = 2;
const ANSWER: u8 = 3;
const KEY: u8 = 4;
const END: u8 = 5;
const KEY_END: u8 = 6;
const PERMISSIONS: u8 = 7;
const REWRITTEN_KEY: u8 = 8;
const OWNED_SESSION: u8 = 9;

/// The bytes of each part, without its fields of variable length.
const HEAD_BYTES: usize = 1 + 4 + 4 * 8 + 1;
const SESSION_BYTES: usize = 1 + 5 * 8 + 1;
const ANSWER_BYTES: usize = 1 + 3 * 8 + 4;
const KEY_BYTES: usize = 1 + 2 * 8 + 2 * 4;
const END_BYTES: usize = 1 + 3 * 8 + 16;

/// A part, borrowed from its encoding or from the state. Its fields have the order of the encoding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part<'a> {
    Head(Head<'a>),
    /// The encoded users and roles, if there are any.
    Permissions(&'a [u8]),
    Session(SessionRecord<'a>),
    /// It belongs to the session before it.
    Answer(AnswerRecord<'a>),
    Key(&'a [u8], Stored<'a>),
    /// When the key before it expires.
    KeyEnd(KeyEnd<'a>),
    End(End),
}

/// Everything except the sessions and the keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Head<'a> {
    pub(super) feature_level: u32,
    pub(super) applied: LogId,
    pub(super) log_time: LogTime,
    pub(super) forgotten: LogTime,
    pub(super) settings: &'a [u8],
}

/// What is remembered of a session, without its answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SessionRecord<'a> {
    pub(super) opened_at: LogTime,
    pub(super) lowest: u64,
    pub(super) active_index: Index,
    pub(super) active_at: LogTime,
    /// The session's own timeout, if it has one.
    pub(super) timeout: Option<Duration>,
    pub(super) name: &'a [u8],
    pub(super) owner: Option<&'a str>,
}

/// A remembered answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct AnswerRecord<'a> {
    pub(super) number: u64,
    /// The entry that carried the command out.
    pub(super) id: LogId,
    pub(super) answer: &'a [u8],
}

/// The counts and the hash with which the reader checks that nothing is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct End {
    pub(super) sessions: u64,
    pub(super) answers: u64,
    pub(super) keys: u64,
    pub(super) hash: u128,
}

impl<'a> Part<'a> {
    /// The length of the encoding.
    pub(super) fn encoded_bytes(&self) -> usize {
        match self {
            Part::Head(head) => HEAD_BYTES + head.settings.len(),
            Part::Permissions(encoded) => 1 + 4 + encoded.len(),
            Part::Session(session) => {
                SESSION_BYTES + session.name.len() + session.owner.map_or(0, |it| 1 + it.len())
            }
            Part::Answer(answer) => ANSWER_BYTES + answer.answer.len(),
            Part::Key(key, stored) => {
                let told = if stored.told_creation().is_some() { 8 } else { 0 };
                KEY_BYTES + told + key.len() + stored.item.value.len()
            }
            Part::KeyEnd(end) => 1 + end.encoded_bytes(),
            Part::End(_) => END_BYTES,
        }
    }

    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    pub(super) fn encode(&self, out: &mut impl PutBytes) {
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
            Part::Key(key, stored) => {
                let (item, told) = (stored.item, stored.told_creation());
                out.put_u8(if told.is_some() { REWRITTEN_KEY } else { KEY });
                out.put_u64_le(item.version);
                out.put_u64_le(item.mod_index.0);
                if let Some(created) = told {
                    out.put_u64_le(created.0);
                }
                out.put_long_bytes(key);
                out.put_long_bytes(item.value);
            }
            Part::KeyEnd(end) => {
                out.put_u8(KEY_END);
                end.encode(out);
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

    /// Reads the part at the beginning of `bytes`, and returns its length. If the part is
    /// incomplete, the error is [`Malformed::Short`].
    pub(super) fn decode(bytes: &'a [u8]) -> Result<(Part<'a>, usize), Malformed> {
        let mut reader = ByteReader::new(bytes);
        let part = match reader.u8("part")? {
            HEAD => Part::Head(Head::decode(&mut reader)?),
            PERMISSIONS => Part::Permissions(reader.long_bytes("permissions", VALUE_BOUND)?),
            kind @ (SESSION | OWNED_SESSION) => Part::Session(SessionRecord {
                opened_at: LogTime(reader.u64("opening time")?),
                lowest: reader.u64("lowest number")?,
                active_index: Index(reader.u64("index of the last activity")?),
                active_at: LogTime(reader.u64("time of the last activity")?),
                timeout: read_timeout(&mut reader)?,
                name: read_session_name(&mut reader)?,
                owner: (kind == OWNED_SESSION).then(|| read_name(&mut reader)).transpose()?,
            }),
            ANSWER => Part::Answer(AnswerRecord {
                number: reader.u64("number")?,
                id: read_id(&mut reader)?,
                answer: reader.long_bytes("answer", MAX_REMEMBERED_BYTES as u32)?,
            }),
            KEY => {
                let (version, mod_index) = read_writes(&mut reader)?;
                let (key, value) = read_key_and_value(&mut reader)?;
                Part::Key(key, Stored::of(Item { value, version, mod_index }))
            }
            REWRITTEN_KEY => {
                let (version, mod_index) = read_writes(&mut reader)?;
                let created = Index(reader.u64("creation index")?);
                if version < 2 || created <= UNKNOWN_CREATION {
                    return Err(reader.invalid("creation index", 8, created.0));
                }
                let (key, value) = read_key_and_value(&mut reader)?;
                Part::Key(key, Stored { item: Item { value, version, mod_index }, created })
            }
            KEY_END => Part::KeyEnd(KeyEnd::decode(&mut reader)?),
            END => Part::End(End {
                sessions: reader.u64("sessions")?,
                answers: reader.u64("answers")?,
                keys: reader.u64("keys")?,
                hash: reader.u128("state hash")?,
            }),
            other => return Err(reader.invalid("part", 1, u64::from(other))),
        };
        Ok((part, reader.offset()))
    }
}

/// The version and the modification index of a key.
fn read_writes(reader: &mut ByteReader<'_>) -> Result<(u64, Index), Malformed> {
    Ok((reader.u64("version")?, Index(reader.u64("modification index")?)))
}

fn read_key_and_value<'a>(reader: &mut ByteReader<'a>) -> Result<(&'a [u8], &'a [u8]), Malformed> {
    Ok((read_key(reader)?, reader.long_bytes("value", VALUE_BOUND)?))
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
