//! How long a key lives: what a command sets, and what a client is told.

use std::time::Duration;

use raft_model::{ByteReader, LogTime, Malformed, PutBytes};

use super::fields::read_session_name;

/// The longest time that a key can be given: 100 years.
pub const MAX_TIME_TO_LIVE: Duration = Duration::from_secs(100 * 366 * 24 * 3600);

const PERMANENT: u8 = 0;
const TIME: u8 = 1;
const SESSION: u8 = 2;

/// How long a key lives, unless it is deleted earlier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lifetime {
    /// The key never expires.
    Permanent,
    /// The key expires after this much log time, counted from the command: 1 ns to
    /// [`MAX_TIME_TO_LIVE`].
    TimeToLive(Duration),
    /// The key belongs to the session of the command: it is deleted when the session is closed,
    /// replaced or evicted. Only a command in a session can set this.
    Session,
}

/// When a key expires, as a client is told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyEnd<'a> {
    /// The key never expires.
    Never,
    /// The key expires when log time reaches this.
    At(LogTime),
    /// The key is deleted when the session of this name ends.
    WithSession(&'a [u8]),
}

impl Lifetime {
    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Lifetime::Permanent => out.put_u8(PERMANENT),
            Lifetime::TimeToLive(time) => {
                out.put_u8(TIME);
                out.put_u64_le(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
            }
            Lifetime::Session => out.put_u8(SESSION),
        }
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<Lifetime, Malformed> {
        Ok(match reader.u8("lifetime")? {
            PERMANENT => Lifetime::Permanent,
            TIME => {
                let nanoseconds = reader.u64("time to live")?;
                let time = Duration::from_nanos(nanoseconds);
                if time.is_zero() || time > MAX_TIME_TO_LIVE {
                    return Err(reader.invalid("time to live", 8, nanoseconds));
                }
                Lifetime::TimeToLive(time)
            }
            SESSION => Lifetime::Session,
            other => return Err(reader.invalid("lifetime", 1, u64::from(other))),
        })
    }
}

impl<'a> KeyEnd<'a> {
    pub(super) const fn encoded_bytes(&self) -> usize {
        match self {
            KeyEnd::Never => 1,
            KeyEnd::At(_) => 1 + 8,
            KeyEnd::WithSession(name) => 1 + 1 + name.len(),
        }
    }

    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            KeyEnd::Never => out.put_u8(PERMANENT),
            KeyEnd::At(time) => {
                out.put_u8(TIME);
                out.put_u64_le(time.0);
            }
            KeyEnd::WithSession(name) => {
                out.put_u8(SESSION);
                out.put_short_bytes(name);
            }
        }
    }

    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<KeyEnd<'a>, Malformed> {
        Ok(match reader.u8("end of the key")? {
            PERMANENT => KeyEnd::Never,
            TIME => KeyEnd::At(LogTime(reader.u64("log time")?)),
            SESSION => KeyEnd::WithSession(read_session_name(reader)?),
            other => return Err(reader.invalid("end of the key", 1, u64::from(other))),
        })
    }
}
