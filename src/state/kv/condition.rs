//! Conditions: the comparisons that select which branch of a transaction is executed.

use std::cmp::Ordering;

use raft_model::{ByteReader, DecodeError, Index, LogTime, PutBytes};

use super::limits::{MAX_ENCODED_VALUE_BYTES, MAX_KEY_BYTES, MAX_SESSION_NAME_BYTES, read_key};

// Tags of encoded comparands.
const VALUE_TAG: u8 = 1;
const VERSION_TAG: u8 = 2;
const MOD_INDEX_TAG: u8 = 3;
const NUMBER_TAG: u8 = 4;
const STATE_TAG: u8 = 5;
const RANGE_TAG: u8 = 6;
const SESSION_OPENED_TAG: u8 = 7;

/// A condition of a [`Transaction`](super::Transaction).
///
/// [`CompareOp::AtMost`] and [`CompareOp::AtLeast`] require feature level 2, and some
/// [`Comparand`]s document a required level of their own. A cluster rejects such a condition until
/// all members support that level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Condition<'a> {
    /// The key. For [`Comparand::Range`] this is the start of the range, and for
    /// [`Comparand::SessionOpened`] it is a session name.
    pub key: &'a [u8],
    /// The comparison operator, with the key on the left and the operand on the right.
    #[doc(alias = "op")]
    pub sign: CompareOp,
    /// The property of the key to compare, and the value to compare it with.
    pub operand: Comparand<'a>,
}

/// The comparison operator of a [`Condition`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum CompareOp {
    /// The key's property equals the operand.
    Equal = 0,
    /// The key's property differs from the operand.
    NotEqual = 1,
    /// The key's property is less than the operand.
    Less = 2,
    /// The key's property is greater than the operand.
    Greater = 3,
    /// The key's property is less than or equal to the operand.
    AtMost = 4,
    /// The key's property is greater than or equal to the operand.
    AtLeast = 5,
}

/// The property that a [`Condition`] compares, and the value to compare it with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Comparand<'a> {
    /// The key's value, compared lexicographically: `10` is less than `9`. If the key is absent,
    /// the condition is false for every operator. If it holds a Redis collection, and an empty
    /// value would satisfy the condition, the leader rejects the whole transaction.
    Value(&'a [u8]),
    /// The key's value, parsed as a decimal integer as for
    /// [`Operation::Increment`](super::Operation::Increment). An absent key counts as 0. If the
    /// value isn't an integer, the whole transaction is rejected. Requires feature level 2.
    Number(i64),
    /// The key's version; 0 if the key is absent.
    Version(u64),
    /// The index of the entry that last wrote the key; 0 if the key is absent.
    ModIndex(Index),
    /// The tuple `(mod_index, expires_at)`, compared lexicographically. It lets a client check that
    /// a key has been neither written nor given a new expiry time since the client read it.
    /// Requires feature level 3.
    State {
        /// As for [`Comparand::ModIndex`].
        mod_index: Index,
        /// The log time at which the key expires; 2^64 - 1 if the key has no TTL, and 0 if it is
        /// absent.
        expires_at: LogTime,
    },
    /// The tuple `(keys, newest)` of a key range, compared lexicographically. It lets a client
    /// check that no key in the range has been written, created or deleted since the client read
    /// it. Requires feature level 5.
    Range {
        /// The exclusive end of the range. Empty means unbounded.
        to: &'a [u8],
        /// The number of keys in the range. The total over all range conditions in a command must
        /// not exceed [`MAX_RANGE_KEYS`](super::MAX_RANGE_KEYS).
        keys: u32,
        /// The highest modification index of these keys; 0 if there are none.
        #[doc(alias = "max_mod_index")]
        newest: Index,
    },
    /// The log time at which the named session was opened; 0 if it isn't open. Requires feature
    /// level 5.
    SessionOpened(LogTime),
}

impl<'a> Condition<'a> {
    /// Requires that the key is absent.
    #[must_use]
    pub const fn absent(key: &'a [u8]) -> Condition<'a> {
        Condition { key, sign: CompareOp::Equal, operand: Comparand::Version(0) }
    }

    /// Requires that the key exists.
    #[must_use]
    pub const fn present(key: &'a [u8]) -> Condition<'a> {
        Condition { key, sign: CompareOp::NotEqual, operand: Comparand::Version(0) }
    }

    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        out.put_long_bytes(self.key);
        out.put_u8(self.sign as u8);
        match self.operand {
            Comparand::Value(value) => {
                out.put_u8(VALUE_TAG);
                out.put_long_bytes(value);
            }
            Comparand::Version(version) => {
                out.put_u8(VERSION_TAG);
                out.put_u64_le(version);
            }
            Comparand::ModIndex(index) => {
                out.put_u8(MOD_INDEX_TAG);
                out.put_u64_le(index.0);
            }
            Comparand::Number(number) => {
                out.put_u8(NUMBER_TAG);
                out.put_i64_le(number);
            }
            Comparand::State { mod_index, expires_at } => {
                out.put_u8(STATE_TAG);
                out.put_u64_le(mod_index.0);
                out.put_u64_le(expires_at.0);
            }
            Comparand::Range { to, keys, newest } => {
                out.put_u8(RANGE_TAG);
                out.put_long_bytes(to);
                out.put_u32_le(keys);
                out.put_u64_le(newest.0);
            }
            Comparand::SessionOpened(time) => {
                out.put_u8(SESSION_OPENED_TAG);
                out.put_u64_le(time.0);
            }
        }
    }

    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<Condition<'a>, DecodeError> {
        let key = read_key(reader)?;
        let op_tag = reader.u8("relation")?;
        let op = CompareOp::ALL.get(usize::from(op_tag)).copied();
        let op = op.ok_or_else(|| reader.invalid("relation", 1, u64::from(op_tag)))?;
        let operand = match reader.u8("operand")? {
            VALUE_TAG => Comparand::Value(reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?),
            VERSION_TAG => Comparand::Version(reader.u64("version")?),
            MOD_INDEX_TAG => Comparand::ModIndex(Index(reader.u64("modification index")?)),
            NUMBER_TAG => Comparand::Number(reader.u64("number")?.cast_signed()),
            STATE_TAG => Comparand::State {
                mod_index: Index(reader.u64("modification index")?),
                expires_at: LogTime(reader.u64("log time")?),
            },
            RANGE_TAG => Comparand::Range {
                to: reader.long_bytes("to", MAX_KEY_BYTES + 1)?,
                keys: reader.u32("keys")?,
                newest: Index(reader.u64("modification index")?),
            },
            // For this comparand, `key` is a session name, which has a lower length limit.
            SESSION_OPENED_TAG if key.len() <= usize::from(MAX_SESSION_NAME_BYTES) => {
                Comparand::SessionOpened(LogTime(reader.u64("opening time")?))
            }
            other => return Err(reader.invalid("operand", 1, u64::from(other))),
        };
        Ok(Condition { key, sign: op, operand })
    }
}

impl CompareOp {
    /// All operators, ordered by their encoding.
    pub const ALL: &[CompareOp] = &[
        CompareOp::Equal,
        CompareOp::NotEqual,
        CompareOp::Less,
        CompareOp::Greater,
        CompareOp::AtMost,
        CompareOp::AtLeast,
    ];

    /// The operator's symbol: `=`, `!=`, `<`, `>`, `<=` or `>=`.
    #[must_use]
    pub const fn symbol(self) -> &'static str {
        match self {
            CompareOp::Equal => "=",
            CompareOp::NotEqual => "!=",
            CompareOp::Less => "<",
            CompareOp::Greater => ">",
            CompareOp::AtMost => "<=",
            CompareOp::AtLeast => ">=",
        }
    }

    /// Whether the comparison is true, given the ordering of the key's property relative to the
    /// operand.
    pub(super) const fn is_satisfied_by(self, ordering: Ordering) -> bool {
        match self {
            CompareOp::Equal => ordering.is_eq(),
            CompareOp::NotEqual => ordering.is_ne(),
            CompareOp::Less => ordering.is_lt(),
            CompareOp::Greater => ordering.is_gt(),
            CompareOp::AtMost => ordering.is_le(),
            CompareOp::AtLeast => ordering.is_ge(),
        }
    }
}
