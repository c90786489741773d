//! Fields that several encodings of the store share, and how long they may be.

use raft_model::{ByteReader, DecodeError};

pub(super) use crate::machine::fields::{
    MAX_COMMAND_BYTES, MAX_KEY_BYTES, MAX_KEYS, MAX_SESSION_NAME_BYTES, put_capped_timeout,
    put_log_id, put_timeout, read_bounded_u8, read_log_id, read_session_name, read_timeout,
    reader_after_tag,
};

/// The longest value that the encodings allow. Nodes accept only shorter ones from clients.
pub(super) const MAX_ENCODED_VALUE_BYTES: u32 = MAX_COMMAND_BYTES as u32;

/// The most comparisons of a transaction, and the most steps of each of its two lists. Those of
/// nested transactions count, too: in a list, each counts as its own longer list, and at least 1.
pub const MAX_STEPS: usize = 128;

/// The most keys that the conditions on ranges of a command can have together, and the most that its
/// deletions of ranges can. Those of nested transactions count, too.
pub const MAX_RANGE_KEYS: usize = 1024;

/// The most bytes of found values that the answer to a command contains. Values that don't fit are
/// left out: answers are remembered, so their length must be bounded.
pub const MAX_RETURNED_VALUE_BYTES: u32 = 4096;

// A session can remember every answer: the values, and for each step 22 bytes and the 3 that begin the
// answer to a nested transaction.
const _: () = assert!(
    MAX_RETURNED_VALUE_BYTES as u64 + 64 + MAX_STEPS as u64 * (22 + 3)
        <= crate::machine::fields::MAX_CACHED_RESPONSE_BYTES
);

/// A key: 1 to [`MAX_KEY_BYTES`] bytes after a four-byte length.
#[inline(always)]
pub(super) fn read_key<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], DecodeError> {
    let key = reader.long_bytes("key", MAX_KEY_BYTES)?;
    if key.is_empty() {
        return Err(reader.invalid("key", 4, 0));
    }
    Ok(key)
}
