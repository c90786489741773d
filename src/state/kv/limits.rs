//! Size limits shared by the store's encodings, and the key decoder that enforces the key length
//! limit.

use raft_model::{ByteReader, DecodeError};

pub(super) use crate::machine::fields::{
    MAX_COMMAND_BYTES, MAX_KEY_BYTES, MAX_KEYS, MAX_SESSION_NAME_BYTES, put_capped_timeout,
    put_log_id, put_timeout, read_bounded_u8, read_log_id, read_session_name, read_timeout,
    reader_after_tag,
};

/// The maximum value size that the encodings allow. Nodes enforce a lower limit on clients.
pub(super) const MAX_ENCODED_VALUE_BYTES: u32 = MAX_COMMAND_BYTES as u32;

/// The maximum number of conditions in a transaction, and of actions (steps) in each of its
/// branches. Both counts include nested transactions. Within a branch, a nested transaction counts
/// as max(1, length of its longer branch).
pub const MAX_STEPS: usize = 128;

/// The maximum total number of keys in a command's range conditions and, separately, in its range
/// deletions. Both totals include nested transactions.
pub const MAX_RANGE_KEYS: usize = 1024;

/// The maximum total size of the values returned in the response to a command. Values that don't
/// fit are omitted, because sessions cache responses, so their size must be bounded.
pub const MAX_RETURNED_VALUE_BYTES: u32 = 4096;

// Every response must fit in a session's cache: the values, plus for each action 22 bytes and the
// 3-byte header of a nested transaction's response.
const _: () = assert!(
    MAX_RETURNED_VALUE_BYTES as u64 + 64 + MAX_STEPS as u64 * (22 + 3)
        <= crate::machine::fields::MAX_CACHED_RESPONSE_BYTES
);

/// Decodes a key: a four-byte length followed by 1 to [`MAX_KEY_BYTES`] bytes.
#[inline(always)]
pub(super) fn read_key<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], DecodeError> {
    let key = reader.long_bytes("key", MAX_KEY_BYTES)?;
    if key.is_empty() {
        return Err(reader.invalid("key", 4, 0));
    }
    Ok(key)
}
