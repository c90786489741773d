//! Fields that several encodings share, and how long they may be.

use std::time::Duration;

use super::settings::{MAX_SESSION_TIMEOUT, MIN_SESSION_TIMEOUT};
use crate::model::{ByteReader, Index, LogId, MAX_ENTRY_BYTES, Malformed, PutBytes, Term};

/// The longest key, in bytes. The shortest has one.
pub const MAX_KEY_BYTES: u32 = 4096;

/// The longest name of a session, in bytes. The shortest has one.
pub const MAX_SESSION_NAME_BYTES: u8 = 64;

/// The most bytes of an encoded command: 16 KiB below the limit of an entry. So the command's entry
/// stays within that limit, and so does every answer with its key and value.
pub const MAX_COMMAND_BYTES: usize = MAX_ENTRY_BYTES - (16 << 10);

/// The longest value that the encodings allow. Nodes accept only shorter ones from clients.
pub(super) const VALUE_BOUND: u32 = MAX_COMMAND_BYTES as u32;

/// The most comparisons of a transaction, and the most steps of each of its two lists. Those of
/// nested transactions count, too: in a list, each counts as its own longer list, and at least 1.
pub const MAX_STEPS: usize = 128;

/// The most keys that the conditions on ranges of a command can have together, and the most that its
/// deletions of ranges can. Those of nested transactions count, too.
pub const MAX_RANGE_KEYS: usize = 1024;

/// The most bytes of found values that the answer to a command contains. Values that don't fit are
/// left out: answers are remembered, so their length must be bounded.
pub const TOLD_VALUE_BYTES: u32 = 4096;

/// The longest answer to a command: the values, and for each step 22 bytes and the 3 that begin the
/// answer to a nested transaction.
pub(super) const MAX_REMEMBERED_BYTES: u64 =
    TOLD_VALUE_BYTES as u64 + 64 + MAX_STEPS as u64 * (22 + 3);

/// A key: 1 to [`MAX_KEY_BYTES`] bytes after a four-byte length.
pub(super) fn read_key<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], Malformed> {
    let key = reader.long_bytes("key", MAX_KEY_BYTES)?;
    if key.is_empty() {
        return Err(reader.invalid("key", 4, 0));
    }
    Ok(key)
}

/// The number of a command in its session, from 1 to 2^64 - 2.
pub(super) fn read_number(reader: &mut ByteReader<'_>) -> Result<u64, Malformed> {
    match reader.u64("number")? {
        number @ (0 | u64::MAX) => Err(reader.invalid("number", 8, number)),
        number => Ok(number),
    }
}

/// A session's name: 1 to [`MAX_SESSION_NAME_BYTES`] bytes after a one-byte length.
pub(super) fn read_session_name<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], Malformed> {
    let name = reader.short_bytes("session name", MAX_SESSION_NAME_BYTES)?;
    if name.is_empty() {
        return Err(reader.invalid("session name", 1, 0));
    }
    Ok(name)
}

/// A session's own timeout in nanoseconds, 0 if it has none.
pub(super) fn put_timeout(timeout: Option<Duration>, out: &mut impl PutBytes) {
    let nanoseconds = timeout.map_or(0, |timeout| timeout.as_nanos());
    out.put_u64_le(u64::try_from(nanoseconds).unwrap_or(u64::MAX));
}

pub(super) fn read_timeout(reader: &mut ByteReader<'_>) -> Result<Option<Duration>, Malformed> {
    let nanoseconds = reader.u64("session timeout")?;
    let timeout = Duration::from_nanos(nanoseconds);
    match nanoseconds {
        0 => Ok(None),
        _ if (MIN_SESSION_TIMEOUT..=MAX_SESSION_TIMEOUT).contains(&timeout) => Ok(Some(timeout)),
        _ => Err(reader.invalid("session timeout", 8, nanoseconds)),
    }
}

/// The log id of an entry.
pub(super) fn put_id(id: LogId, out: &mut impl PutBytes) {
    out.put_u64_le(id.index.0);
    out.put_u64_le(id.term.0);
}

pub(super) fn read_id(reader: &mut ByteReader<'_>) -> Result<LogId, Malformed> {
    let index = Index(reader.u64("index")?);
    let term = Term(reader.u64("term")?);
    Ok(LogId::new(term, index))
}
