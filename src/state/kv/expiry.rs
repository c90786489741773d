//! How long a key lives: what a command sets, and what a client is told.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, LogTime, PutBytes};

use super::limits::read_session_name;

/// The longest time that a key can be given: 100 years.
pub const MAX_TIME_TO_LIVE: Duration = Duration::from_secs(100 * 366 * 24 * 3600);

const PERMANENT: u8 = 0;
const TIME: u8 = 1;
const SESSION: u8 = 2;

/// How long a key lives, unless it is deleted earlier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExpiryPolicy {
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
pub enum Expiry<'a> {
    /// The key never expires.
    Never,
    /// The key expires when log time reaches this.
    At(LogTime),
    /// The key is deleted when the session of this name ends.
    WithSession(&'a [u8]),
}

impl ExpiryPolicy {
    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            ExpiryPolicy::Permanent => out.put_u8(PERMANENT),
            ExpiryPolicy::TimeToLive(ttl) => {
                out.put_u8(TIME);
                out.put_u64_le(u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX));
            }
            ExpiryPolicy::Session => out.put_u8(SESSION),
        }
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<ExpiryPolicy, DecodeError> {
        Ok(match reader.u8("lifetime")? {
            PERMANENT => ExpiryPolicy::Permanent,
            TIME => {
                let nanoseconds = reader.u64("time to live")?;
                let ttl = Duration::from_nanos(nanoseconds);
                if ttl.is_zero() || ttl > MAX_TIME_TO_LIVE {
                    return Err(reader.invalid("time to live", 8, nanoseconds));
                }
                ExpiryPolicy::TimeToLive(ttl)
            }
            SESSION => ExpiryPolicy::Session,
            other => return Err(reader.invalid("lifetime", 1, u64::from(other))),
        })
    }
}

impl<'a> Expiry<'a> {
    pub(super) const fn encoded_len(&self) -> usize {
        match self {
            Expiry::Never => 1,
            Expiry::At(_) => 1 + 8,
            Expiry::WithSession(name) => 1 + 1 + name.len(),
        }
    }

    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Expiry::Never => out.put_u8(PERMANENT),
            Expiry::At(time) => {
                out.put_u8(TIME);
                out.put_u64_le(time.0);
            }
            Expiry::WithSession(name) => {
                out.put_u8(SESSION);
                out.put_short_bytes(name);
            }
        }
    }

    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<Expiry<'a>, DecodeError> {
        Ok(match reader.u8("end of the key")? {
            PERMANENT => Expiry::Never,
            TIME => Expiry::At(LogTime(reader.u64("log time")?)),
            SESSION => Expiry::WithSession(read_session_name(reader)?),
            other => return Err(reader.invalid("end of the key", 1, u64::from(other))),
        })
    }
}
