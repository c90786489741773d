//! Write operations on a single key, and their encoding.

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::expiry::ExpiryPolicy;
use super::limits::{MAX_ENCODED_VALUE_BYTES, read_key};

pub(super) const PUT_TAG: u8 = 1;
const DELETE_TAG: u8 = 2;
pub(super) const COMPARE_AND_SWAP_TAG: u8 = 3;
const INCREMENT_TAG: u8 = 4;
const PUT_WITH_EXPIRY_TAG: u8 = 5;
const SET_EXPIRY_TAG: u8 = 6;

// The tags of an encoded `ExpectedState`.
const EXPECT_ABSENT: u8 = 0;
const EXPECT_VALUE: u8 = 1;
const EXPECT_VERSION: u8 = 2;

/// A write operation on a single key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation<'a> {
    /// Sets the key's value.
    Put {
        /// The key.
        key: &'a [u8],
        /// The new value.
        value: &'a [u8],
    },
    /// Deletes the key, if it exists.
    Delete {
        /// The key.
        key: &'a [u8],
    },
    /// Sets the key's value if the key is in the expected state.
    CompareAndSwap {
        /// The key.
        key: &'a [u8],
        /// The state that the key must be in.
        expected: ExpectedState<'a>,
        /// The new value.
        value: &'a [u8],
    },
    /// Adds to the key's value, which must be a decimal integer. An absent key counts as 0.
    Increment {
        /// The key.
        key: &'a [u8],
        /// The amount to add, which may be negative.
        by: i64,
    },
    /// Sets the key's value and expiry.
    #[doc(alias = "PutWithTtl")]
    PutFor {
        /// The key.
        key: &'a [u8],
        /// The new value.
        value: &'a [u8],
        /// The expiry policy.
        lifetime: ExpiryPolicy,
    },
    /// Sets the key's expiry, if the key exists. The value and the version are unchanged.
    #[doc(alias = "SetExpiry")]
    SetLifetime {
        /// The key.
        key: &'a [u8],
        /// The new expiry policy.
        lifetime: ExpiryPolicy,
    },
}

/// The state that a compare-and-swap expects a key to be in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExpectedState<'a> {
    /// There is no such key.
    Absent,
    /// The key has this value.
    Value(&'a [u8]),
    /// The key has this version.
    Version(u64),
}

impl<'a> Operation<'a> {
    /// The key that the operation targets.
    #[must_use]
    pub const fn key(&self) -> &'a [u8] {
        match self {
            Operation::Put { key, .. }
            | Operation::Delete { key }
            | Operation::CompareAndSwap { key, .. }
            | Operation::Increment { key, .. }
            | Operation::PutFor { key, .. }
            | Operation::SetLifetime { key, .. } => key,
        }
    }

    /// The new value of the key, if the operation contains it.
    #[must_use]
    pub const fn value(&self) -> Option<&'a [u8]> {
        match self {
            Operation::Put { value, .. }
            | Operation::PutFor { value, .. }
            | Operation::CompareAndSwap { value, .. } => Some(value),
            Operation::Delete { .. }
            | Operation::Increment { .. }
            | Operation::SetLifetime { .. } => None,
        }
    }

    /// The expiry policy that the operation sets for the key, if any.
    #[doc(hidden)]
    pub const fn expiry_policy(&self) -> Option<ExpiryPolicy> {
        match self {
            Operation::PutFor { lifetime: policy, .. }
            | Operation::SetLifetime { lifetime: policy, .. } => Some(*policy),
            _ => None,
        }
    }

    pub(super) const fn is_valid_tag(tag: u8) -> bool {
        matches!(tag, PUT_TAG..=SET_EXPIRY_TAG)
    }

    pub(super) const fn tag(&self) -> u8 {
        match self {
            Operation::Put { .. } => PUT_TAG,
            Operation::Delete { .. } => DELETE_TAG,
            Operation::CompareAndSwap { .. } => COMPARE_AND_SWAP_TAG,
            Operation::Increment { .. } => INCREMENT_TAG,
            Operation::PutFor { .. } => PUT_WITH_EXPIRY_TAG,
            Operation::SetLifetime { .. } => SET_EXPIRY_TAG,
        }
    }

    /// Appends the operation without its tag, which the caller writes.
    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        out.put_long_bytes(self.key());
        match self {
            Operation::Put { value, .. } => out.put_long_bytes(value),
            Operation::Delete { .. } => {}
            Operation::CompareAndSwap { expected, value, .. } => {
                match expected {
                    ExpectedState::Absent => out.put_u8(EXPECT_ABSENT),
                    ExpectedState::Value(value) => {
                        out.put_u8(EXPECT_VALUE);
                        out.put_long_bytes(value);
                    }
                    ExpectedState::Version(version) => {
                        out.put_u8(EXPECT_VERSION);
                        out.put_u64_le(*version);
                    }
                }
                out.put_long_bytes(value);
            }
            Operation::Increment { by, .. } => out.put_i64_le(*by),
            Operation::PutFor { value, lifetime: policy, .. } => {
                policy.encode(out);
                out.put_long_bytes(value);
            }
            Operation::SetLifetime { lifetime: policy, .. } => policy.encode(out),
        }
    }

    /// Decodes the fields of an operation. The caller must have checked `tag` with `is_valid_tag`.
    #[inline(always)]
    pub(super) fn decode(
        tag: u8,
        reader: &mut ByteReader<'a>,
    ) -> Result<Operation<'a>, DecodeError> {
        let key = read_key(reader)?;
        Ok(match tag {
            PUT_TAG => {
                Operation::Put { key, value: reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)? }
            }
            DELETE_TAG => Operation::Delete { key },
            COMPARE_AND_SWAP_TAG => {
                let expected = ExpectedState::decode(reader)?;
                let value = reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?;
                Operation::CompareAndSwap { key, expected, value }
            }
            PUT_WITH_EXPIRY_TAG => {
                let policy = ExpiryPolicy::decode(reader)?;
                let value = reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?;
                Operation::PutFor { key, value, lifetime: policy }
            }
            SET_EXPIRY_TAG => {
                Operation::SetLifetime { key, lifetime: ExpiryPolicy::decode(reader)? }
            }
            _ => Operation::Increment { key, by: reader.u64("by")?.cast_signed() },
        })
    }
}

impl<'a> ExpectedState<'a> {
    fn decode(reader: &mut ByteReader<'a>) -> Result<ExpectedState<'a>, DecodeError> {
        Ok(match reader.u8("expected")? {
            EXPECT_ABSENT => ExpectedState::Absent,
            EXPECT_VALUE => {
                ExpectedState::Value(reader.long_bytes("expected value", MAX_ENCODED_VALUE_BYTES)?)
            }
            EXPECT_VERSION => ExpectedState::Version(reader.u64("expected version")?),
            other => return Err(reader.invalid("expected", 1, u64::from(other))),
        })
    }
}
