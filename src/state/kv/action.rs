//! Actions: what the two lists of a transaction consist of.

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::expiry::ExpiryPolicy;
use super::limits::{MAX_ENCODED_VALUE_BYTES, MAX_KEY_BYTES, read_key, read_session_name};
use super::operation::Operation;
use super::transaction::Transaction;

const GET: u8 = 0;
const REPLACE: u8 = 7;
const NESTED: u8 = 8;
const ATTEMPT: u8 = 9;
const PUT_WITH_SESSION: u8 = 10;
const DELETE_RANGE: u8 = 11;

/// A step of a transaction.
///
/// [`Replace`](Action::Replace) and [`Nested`](Action::Nested) need feature level 3,
/// [`Attempt`](Action::Attempt) level 4, [`PutWithSession`](Action::PutWithSession) and
/// [`DeleteRange`](Action::DeleteRange) level 5. A cluster refuses them until all members support
/// that level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Action<'a> {
    /// Reads the value of this key.
    Get {
        /// The key.
        key: &'a [u8],
    },
    /// Changes a key.
    Change(Operation<'a>),
    /// Sets the key's value, and leaves when the key expires as it is.
    Replace {
        /// The key.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
    },
    /// Sets the key's value, and makes the key belong to the session of this name, whichever client
    /// has opened it: the key is deleted when that session is closed, replaced or evicted.
    ///
    /// If no such session is open, the whole transaction is refused as
    /// [`SessionForgotten`](super::CommandRejection::SessionForgotten). So is a command whose own
    /// session has ended. To tell them apart, require with
    /// [`Comparand::SessionOpened`](super::Comparand::SessionOpened) that the session is open.
    PutWithSession {
        /// The key.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
        /// The name of the session.
        session: &'a [u8],
    },
    /// Deletes the first keys of a range. It is answered with whether there were any. To delete the
    /// whole range, require with [`Comparand::Range`](super::Comparand::Range) that it has no more.
    DeleteRange {
        /// The beginning of the range.
        from: &'a [u8],
        /// The end of the range, excluded. Empty: the range has no end.
        to: &'a [u8],
        /// The most keys that are deleted. All such steps of a command together can have
        /// [`MAX_RANGE_KEYS`](super::MAX_RANGE_KEYS).
        most: u32,
    },
    /// Changes a key, if that isn't refused. A refusal is the answer to this step alone, and the
    /// other steps are carried out.
    Attempt(Operation<'a>),
    /// Carries out another transaction, at the same index. If that one is refused, only its own
    /// changes are undone: the refusal is its answer, and the steps after it are carried out. It
    /// can't contain a further nested one.
    Nested(Transaction<'a>),
}

impl<'a> Action<'a> {
    /// The feature level that the cluster needs, so that all nodes can read this action.
    pub(super) const fn feature_level(&self) -> u32 {
        match self {
            Action::Get { .. } | Action::Change(_) => 0,
            Action::Replace { .. } | Action::Nested(_) => 3,
            Action::Attempt(_) => 4,
            Action::PutWithSession { .. } | Action::DeleteRange { .. } => 5,
        }
    }

    /// The key that it names, unless it has a range or other actions.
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

    /// The lifetime that the action sets for its key, if it sets one.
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
                out.put_u8(GET);
                out.put_long_bytes(key);
            }
            Action::Change(operation) => {
                out.put_u8(operation.tag());
                operation.encode(out);
            }
            Action::Replace { key, value } => {
                out.put_u8(REPLACE);
                out.put_long_bytes(key);
                out.put_long_bytes(value);
            }
            Action::PutWithSession { key, value, session } => {
                out.put_u8(PUT_WITH_SESSION);
                out.put_long_bytes(key);
                out.put_short_bytes(session);
                out.put_long_bytes(value);
            }
            Action::DeleteRange { from, to, most: limit } => {
                out.put_u8(DELETE_RANGE);
                out.put_long_bytes(from);
                out.put_long_bytes(to);
                out.put_u32_le(*limit);
            }
            Action::Attempt(operation) => {
                out.put_u8(ATTEMPT);
                out.put_u8(operation.tag());
                operation.encode(out);
            }
            Action::Nested(transaction) => {
                out.put_u8(NESTED);
                transaction.encode(out);
            }
        }
    }

    /// Reads an action. The lists of a nested transaction aren't checked yet.
    #[inline(always)]
    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<Action<'a>, DecodeError> {
        Ok(match reader.u8("step")? {
            GET => Action::Get { key: read_key(reader)? },
            REPLACE => {
                let key = read_key(reader)?;
                Action::Replace { key, value: reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)? }
            }
            PUT_WITH_SESSION => {
                let (key, session) = (read_key(reader)?, read_session_name(reader)?);
                let value = reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?;
                Action::PutWithSession { key, value, session }
            }
            DELETE_RANGE => {
                let from = read_key(reader)?;
                let to = reader.long_bytes("to", MAX_KEY_BYTES + 1)?;
                Action::DeleteRange { from, to, most: reader.u32("keys")? }
            }
            NESTED => Action::Nested(Transaction::decode_unvalidated(reader)?),
            ATTEMPT => {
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
