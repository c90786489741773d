//! Key expiry: the policy that a command sets, and the resulting expiry that is reported to
//! clients.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, LogTime, PutBytes};

use super::limits::read_session_name;

/// The maximum TTL of a key: 100 years.
pub const MAX_TIME_TO_LIVE: Duration = Duration::from_secs(100 * 366 * 24 * 3600);

// The encodings of `ExpiryPolicy` and `Expiry` share these tags.
const PERMANENT_TAG: u8 = 0;
const TIME_TAG: u8 = 1;
const SESSION_TAG: u8 = 2;

/// How long a key lives unless it is deleted earlier, as specified in a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExpiryPolicy {
    /// The key never expires.
    Permanent,
    /// The key expires this much log time after the command. The TTL must be between 1 ns and
    /// [`MAX_TIME_TO_LIVE`].
    TimeToLive(Duration),
    /// The key is attached to the command's session, and is deleted when that session is closed,
    /// replaced or evicted. Only valid in a command that has a session.
    Session,
}

/// When a key expires, as reported to clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry<'a> {
    /// The key never expires.
    Never,
    /// The key expires at this log time.
    At(LogTime),
    /// The key is deleted when the named session ends.
    WithSession(&'a [u8]),
}

impl ExpiryPolicy {
    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            ExpiryPolicy::Permanent => out.put_u8(PERMANENT_TAG),
            ExpiryPolicy::TimeToLive(ttl) => {
                out.put_u8(TIME_TAG);
                out.put_u64_le(u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX));
            }
            ExpiryPolicy::Session => out.put_u8(SESSION_TAG),
        }
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<ExpiryPolicy, DecodeError> {
        Ok(match reader.u8("lifetime")? {
            PERMANENT_TAG => ExpiryPolicy::Permanent,
            TIME_TAG => {
                let nanoseconds = reader.u64("time to live")?;
                let ttl = Duration::from_nanos(nanoseconds);
                if ttl.is_zero() || ttl > MAX_TIME_TO_LIVE {
                    return Err(reader.invalid("time to live", 8, nanoseconds));
                }
                ExpiryPolicy::TimeToLive(ttl)
            }
            SESSION_TAG => ExpiryPolicy::Session,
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
            Expiry::Never => out.put_u8(PERMANENT_TAG),
            Expiry::At(time) => {
                out.put_u8(TIME_TAG);
                out.put_u64_le(time.0);
            }
            Expiry::WithSession(name) => {
                out.put_u8(SESSION_TAG);
                out.put_short_bytes(name);
            }
        }
    }

    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<Expiry<'a>, DecodeError> {
        Ok(match reader.u8("expiry")? {
            PERMANENT_TAG => Expiry::Never,
            TIME_TAG => Expiry::At(LogTime(reader.u64("log time")?)),
            SESSION_TAG => Expiry::WithSession(read_session_name(reader)?),
            other => return Err(reader.invalid("expiry", 1, u64::from(other))),
        })
    }
}
