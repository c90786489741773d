//! Codecs and size limits for the fields that several encodings share.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, Index, LogId, MAX_ENTRY_BYTES, PutBytes, Term};

use super::settings::{MAX_SESSION_TIMEOUT, MIN_SESSION_TIMEOUT};

/// The maximum key length, in bytes. The minimum is 1.
pub const MAX_KEY_BYTES: u32 = 4096;

/// The maximum length of a session name, in bytes. The minimum is 1.
pub const MAX_SESSION_NAME_BYTES: u8 = 64;

/// The maximum size of an encoded command: 16 KiB below the entry size limit. This keeps the
/// command's entry within that limit, as well as every response that contains its key and value.
pub const MAX_COMMAND_BYTES: usize = MAX_ENTRY_BYTES - (16 << 10);

/// The maximum number of keys, sessions or tokens in one query.
pub const MAX_KEYS: u32 = 1024;

/// The maximum number of items that one entry removes in each category: expired keys, expired
/// sessions, and sessions evicted for capacity. A session's cached responses and keys count too.
/// Later entries remove the rest, so that no entry takes long to apply.
pub(crate) const MAX_REMOVED_PER_ENTRY: usize = 1024;

/// The size up to which a session always caches a response. One such response for each sequence
/// number in a session's window fits in the smallest response cache that the settings allow.
pub(crate) const MAX_CACHED_RESPONSE_BYTES: u64 = 7360;

/// Checks that the first byte is `tag`, and returns a reader for the rest. `field` names that byte
/// in an error.
pub fn reader_after_tag<'a>(
    tag: u8,
    field: &'static str,
    bytes: &'a [u8],
) -> Result<ByteReader<'a>, DecodeError> {
    let mut reader = ByteReader::new(bytes);
    match reader.u8(field)? {
        byte if byte == tag => Ok(reader),
        other => Err(reader.invalid(field, 1, u64::from(other))),
    }
}

/// Reads one byte, which must not exceed `max`.
#[inline]
pub fn read_bounded_u8(
    max: u8,
    field: &'static str,
    reader: &mut ByteReader<'_>,
) -> Result<u8, DecodeError> {
    match reader.u8(field)? {
        byte if byte <= max => Ok(byte),
        other => Err(reader.invalid(field, 1, u64::from(other))),
    }
}

/// Reads a sequence number, from 1 to 2^64 - 2. `u64::MAX` is reserved to mark a closed session.
#[inline(always)]
pub(crate) fn read_seq(reader: &mut ByteReader<'_>) -> Result<u64, DecodeError> {
    match reader.u64("number")? {
        seq @ (0 | u64::MAX) => Err(reader.invalid("number", 8, seq)),
        seq => Ok(seq),
    }
}

/// Reads a session name: a one-byte length, then 1 to [`MAX_SESSION_NAME_BYTES`] bytes.
#[inline(always)]
pub(crate) fn read_session_name<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], DecodeError> {
    let name = reader.short_bytes("session name", MAX_SESSION_NAME_BYTES)?;
    if name.is_empty() {
        return Err(reader.invalid("session name", 1, 0));
    }
    Ok(name)
}

/// Appends a per-session timeout in nanoseconds, or 0 for none.
pub(crate) fn put_timeout(timeout: Option<Duration>, out: &mut impl PutBytes) {
    let nanoseconds = timeout.map_or(0, |timeout| timeout.as_nanos());
    out.put_u64_le(u64::try_from(nanoseconds).unwrap_or(u64::MAX));
}

/// Like `put_timeout`, for a response to a client. A lease's timeout may exceed
/// `MAX_SESSION_TIMEOUT`, which older clients reject, so it is capped at that value.
pub fn put_capped_timeout(timeout: Option<Duration>, out: &mut impl PutBytes) {
    put_timeout(timeout.min(Some(MAX_SESSION_TIMEOUT)), out);
}

pub(crate) fn read_timeout(reader: &mut ByteReader<'_>) -> Result<Option<Duration>, DecodeError> {
    read_bounded_timeout(MAX_SESSION_TIMEOUT, reader)
}

/// Reads the output of `put_timeout`, and rejects a timeout outside `MIN_SESSION_TIMEOUT..=max`.
pub(crate) fn read_bounded_timeout(
    max: Duration,
    reader: &mut ByteReader<'_>,
) -> Result<Option<Duration>, DecodeError> {
    let nanoseconds = reader.u64("session timeout")?;
    let timeout = Duration::from_nanos(nanoseconds);
    match nanoseconds {
        0 => Ok(None),
        _ if (MIN_SESSION_TIMEOUT..=max).contains(&timeout) => Ok(Some(timeout)),
        _ => Err(reader.invalid("session timeout", 8, nanoseconds)),
    }
}

pub(crate) fn put_log_id(id: LogId, out: &mut impl PutBytes) {
    out.put_u64_le(id.index.0);
    out.put_u64_le(id.term.0);
}

pub(crate) fn read_log_id(reader: &mut ByteReader<'_>) -> Result<LogId, DecodeError> {
    let index = Index(reader.u64("index")?);
    let term = Term(reader.u64("term")?);
    Ok(LogId::new(term, index))
}
