//! Actions: the steps that make up the two branches of a transaction.
//!
//! Newer actions require a minimum feature level.

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::expiry::ExpiryPolicy;
use super::limits::{MAX_ENCODED_VALUE_BYTES, MAX_KEY_BYTES, read_key, read_session_name};
use super::operation::Operation;
use super::transaction::Transaction;

// Tags of encoded actions. `Action::Change` uses the tag of its operation, 1 to 6.
const GET_TAG: u8 = 0;
const REPLACE_TAG: u8 = 7;
const NESTED_TAG: u8 = 8;
const ATTEMPT_TAG: u8 = 9;
const PUT_WITH_SESSION_TAG: u8 = 10;
const DELETE_RANGE_TAG: u8 = 11;

/// A step of a transaction.
///
/// [`Replace`](Action::Replace) and [`Nested`](Action::Nested) require feature level 3,
/// [`Attempt`](Action::Attempt) level 4, and [`PutWithSession`](Action::PutWithSession) and
/// [`DeleteRange`](Action::DeleteRange) level 5. A cluster rejects them until all members support
/// that level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Action<'a> {
    /// Reads the value of this key.
    Get {
        /// The key.
        key: &'a [u8],
    },
    /// Applies a write operation to a key.
    Change(Operation<'a>),
    /// Sets the key's value and keeps its expiry.
    Replace {
        /// The key.
        key: &'a [u8],
        /// The new value.
        value: &'a [u8],
    },
    /// Sets the key's value and attaches the key to the named session, which any client may have
    /// opened. The key is deleted when that session is closed, replaced or evicted.
    ///
    /// If the session isn't open, the whole transaction is rejected with
    /// [`SessionForgotten`](super::CommandRejection::SessionForgotten). A command whose own session
    /// has ended gets the same rejection. To distinguish the two cases, add a
    /// [`Comparand::SessionOpened`](super::Comparand::SessionOpened) condition on the named
    /// session.
    PutWithSession {
        /// The key.
        key: &'a [u8],
        /// The new value.
        value: &'a [u8],
        /// The name of the session.
        session: &'a [u8],
    },
    /// Deletes the first `most` keys of a range. The response reports whether any key was deleted.
    /// To ensure that the whole range is deleted, add a
    /// [`Comparand::Range`](super::Comparand::Range) condition on its key count.
    DeleteRange {
        /// The inclusive start of the range.
        from: &'a [u8],
        /// The exclusive end of the range. Empty means unbounded.
        to: &'a [u8],
        /// The maximum number of keys to delete. The total over all range deletions in a command
        /// must not exceed [`MAX_RANGE_KEYS`](super::MAX_RANGE_KEYS).
        #[doc(alias = "limit")]
        most: u32,
    },
    /// Tries to apply a write operation. If it is rejected, the rejection becomes the response to
    /// this action only, and the other actions still run.
    Attempt(Operation<'a>),
    /// Executes a nested transaction at the same log index. If it is rejected, only its own changes
    /// are rolled back: the rejection becomes its response, and the following actions still run.
    /// Transactions can be nested only one level deep.
    Nested(Transaction<'a>),
}

impl<'a> Action<'a> {
    /// The key that the action targets, or `None` for a range deletion or a nested transaction.
    #[doc(hidden)]
    pub const fn single_key(&self) -> Option<&'a [u8]> {
        match self {
            Action::Change(operation) | Action::Attempt(operation) => Some(operation.key()),
            Action::Get { key }
            | Action::Replace { key, .. }
            | Action::PutWithSession { key, .. } => Some(key),
            Action::DeleteRange { .. } | Action::Nested(_) => None,
        }
    }

    /// The new value of a key, if the action contains it.
    pub(super) const fn value(&self) -> Option<&'a [u8]> {
        match self {
            Action::Change(operation) | Action::Attempt(operation) => operation.value(),
            Action::Replace { value, .. } | Action::PutWithSession { value, .. } => Some(value),
            Action::Get { .. } | Action::DeleteRange { .. } | Action::Nested(_) => None,
        }
    }

    /// The expiry policy that the action sets for its key, if any.
    #[doc(hidden)]
    pub const fn expiry_policy(&self) -> Option<ExpiryPolicy> {
        match self {
            Action::Change(operation) | Action::Attempt(operation) => operation.expiry_policy(),
            Action::Get { .. }
            | Action::Replace { .. }
            | Action::PutWithSession { .. }
            | Action::DeleteRange { .. }
            | Action::Nested(_) => None,
        }
    }

    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Action::Get { key } => {
                out.put_u8(GET_TAG);
                out.put_long_bytes(key);
            }
            Action::Change(operation) => {
                out.put_u8(operation.tag());
                operation.encode(out);
            }
            Action::Replace { key, value } => {
                out.put_u8(REPLACE_TAG);
                out.put_long_bytes(key);
                out.put_long_bytes(value);
            }
            Action::PutWithSession { key, value, session } => {
                out.put_u8(PUT_WITH_SESSION_TAG);
                out.put_long_bytes(key);
                out.put_short_bytes(session);
                out.put_long_bytes(value);
            }
            Action::DeleteRange { from, to, most: limit } => {
                out.put_u8(DELETE_RANGE_TAG);
                out.put_long_bytes(from);
                out.put_long_bytes(to);
                out.put_u32_le(*limit);
            }
            Action::Attempt(operation) => {
                out.put_u8(ATTEMPT_TAG);
                out.put_u8(operation.tag());
                operation.encode(out);
            }
            Action::Nested(transaction) => {
                out.put_u8(NESTED_TAG);
                transaction.encode(out);
            }
        }
    }

    /// Decodes an action. Doesn't validate the contents of a nested transaction.
    #[inline(always)]
    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<Action<'a>, DecodeError> {
        Ok(match reader.u8("step")? {
            GET_TAG => Action::Get { key: read_key(reader)? },
            REPLACE_TAG => {
                let key = read_key(reader)?;
                Action::Replace { key, value: reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)? }
            }
            PUT_WITH_SESSION_TAG => {
                let (key, session) = (read_key(reader)?, read_session_name(reader)?);
                let value = reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?;
                Action::PutWithSession { key, value, session }
            }
            DELETE_RANGE_TAG => {
                let from = read_key(reader)?;
                let to = reader.long_bytes("to", MAX_KEY_BYTES + 1)?;
                Action::DeleteRange { from, to, most: reader.u32("keys")? }
            }
            NESTED_TAG => Action::Nested(Transaction::decode_unvalidated(reader)?),
            ATTEMPT_TAG => {
                let tag = reader.u8("operation")?;
                Action::Attempt(read_operation(tag, reader)?)
            }
            tag => Action::Change(read_operation(tag, reader)?),
        })
    }
}

#[inline(always)]
fn read_operation<'a>(tag: u8, reader: &mut ByteReader<'a>) -> Result<Operation<'a>, DecodeError> {
    if Operation::is_valid_tag(tag) {
        Operation::decode(tag, reader)
    } else {
        Err(reader.invalid("step", 1, u64::from(tag)))
    }
}
