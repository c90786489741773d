//! `BITFIELD` and `BITFIELD_RO`: integers of any width, at any bit offset of a string.
//!
//! The arithmetic uses `i128`, in which no sum of two 64-bit integers overflows.

use std::ops::Range;

use super::arguments::{consume_option_with_value, consume_option_with_values};
use super::bitmaps::{get_bit, modify_bits, parse_offset, parse_scaled_offset, set_bit};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::{ArgError, Args, Reply, parse_integer};

/// `BITFIELD key [GET type offset|SET type offset value|INCRBY type offset increment|OVERFLOW
/// WRAP|SAT|FAIL ...]`
pub(super) fn bitfield(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let operations = parse_operations(args)?;
    let Some(bits) = written_bit_range(&operations) else {
        return execute_read_only(keyspace, &key, &operations);
    };
    modify_bits(keyspace, &key, bits, |value| {
        Reply::Array(operations.iter().map(|operation| operation.apply(value)).collect())
    })
}

/// `BITFIELD_RO key [GET type offset ...]`
pub(super) fn bitfield_ro(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let operations = parse_operations(args)?;
    if operations.iter().any(BitFieldOp::is_write) {
        return Err(CommandError::generic("BITFIELD_RO only supports the GET subcommand"));
    }
    execute_read_only(keyspace, &key, &operations)
}

/// Executes `operations`, all of which must be `GET`.
fn execute_read_only(keyspace: &Keyspace<'_>, key: &[u8], operations: &[BitFieldOp]) -> Result {
    let value = keyspace.get_string(key)?.unwrap_or_default();
    let replies = operations.iter().map(|operation| Reply::Integer(operation.field.get(value)));
    Ok(Reply::Array(replies.collect()))
}

/// Returns the smallest bit range that covers every write in `operations`, or `None` if they only
/// read.
fn written_bit_range(operations: &[BitFieldOp]) -> Option<Range<usize>> {
    operations
        .iter()
        .filter(|operation| operation.is_write())
        .map(|operation| operation.field.bits.clone())
        .reduce(|covered, bits| covered.start.min(bits.start)..covered.end.max(bits.end))
}

fn parse_operations(args: &mut Args<'_>) -> Result<Vec<BitFieldOp>> {
    let mut operations = Vec::new();
    // `OVERFLOW` applies to the operations that follow it.
    let mut overflow = OverflowPolicy::Wrap;
    while !args.is_empty() {
        if consume_option_with_values(args, "GET", 2) {
            let field = BitField::parse(args)?;
            operations.push(BitFieldOp { field, action: BitFieldAction::Get });
        } else if consume_option_with_values(args, "SET", 3) {
            let field = BitField::parse(args)?;
            let action = BitFieldAction::Set(args.next_integer()?, overflow);
            operations.push(BitFieldOp { field, action });
        } else if consume_option_with_values(args, "INCRBY", 3) {
            let field = BitField::parse(args)?;
            let action = BitFieldAction::Increment(args.next_integer()?, overflow);
            operations.push(BitFieldOp { field, action });
        } else if consume_option_with_value(args, "OVERFLOW") {
            overflow = OverflowPolicy::parse(args)?;
        } else {
            return Err(ArgError::Syntax.into());
        }
    }
    Ok(operations)
}

/// How to handle a number that doesn't fit in its field.
#[derive(Clone, Copy)]
enum OverflowPolicy {
    Wrap,
    Saturate,
    /// The field is left unchanged, and the operation's reply is null.
    Fail,
}

impl OverflowPolicy {
    fn parse(args: &mut Args<'_>) -> Result<OverflowPolicy> {
        if args.consume_option("WRAP") {
            Ok(OverflowPolicy::Wrap)
        } else if args.consume_option("SAT") {
            Ok(OverflowPolicy::Saturate)
        } else if args.consume_option("FAIL") {
            Ok(OverflowPolicy::Fail)
        } else {
            Err(CommandError::generic("Invalid OVERFLOW type specified"))
        }
    }
}

#[derive(Clone, Copy)]
enum BitFieldAction {
    Get,
    Set(i64, OverflowPolicy),
    Increment(i64, OverflowPolicy),
}

struct BitFieldOp {
    field: BitField,
    action: BitFieldAction,
}

impl BitFieldOp {
    const fn is_write(&self) -> bool {
        !matches!(self.action, BitFieldAction::Get)
    }

    /// Applies the operation to `value`. `GET` and `SET` reply with the field's old number,
    /// `INCRBY` with the new one.
    fn apply(&self, value: &mut [u8]) -> Reply {
        let field = &self.field;
        let old_number = field.get(value);
        let number = match self.action {
            BitFieldAction::Get => Some(old_number),
            BitFieldAction::Set(new_number, overflow) => {
                // For an unsigned field, Redis reinterprets a negative number as a huge one.
                let new_number = if field.is_signed() {
                    new_number.into()
                } else {
                    new_number.cast_unsigned().into()
                };
                let stored = field.set(value, new_number, overflow);
                stored.map(|_| old_number)
            }
            BitFieldAction::Increment(increment, overflow) => {
                field.set(value, i128::from(old_number) + i128::from(increment), overflow)
            }
        };
        number.map_or(Reply::Null, Reply::Integer)
    }
}

/// An integer field within a string, most significant bit first. Signed fields use two's
/// complement.
struct BitField {
    bits: Range<usize>,
    /// The minimum value of the field, which is 0 if the field is unsigned.
    min: i128,
}

impl BitField {
    /// Parses a type such as `i16` or `u8`, and an offset. The offset `#3` means 3 times the type's
    /// width.
    fn parse(args: &mut Args<'_>) -> Result<BitField> {
        let type_name = args.next()?;
        let sign_and_width =
            type_name.split_first().map(|(sign, digits)| (*sign, parse_integer(digits)));
        let (width, min) = match sign_and_width {
            Some((b'i', Some(width @ 1..=64))) => (width as usize, -(1 << (width - 1))),
            Some((b'u', Some(width @ 1..=63))) => (width as usize, 0),
            _ => {
                return Err(CommandError::generic(
                    "Invalid bitfield type. Use something like i16 u8. \
                     Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset = args.next()?;
        let start = match offset.strip_prefix(b"#") {
            Some(index) => parse_scaled_offset(index, width)?,
            None => parse_offset(&offset)?,
        };
        Ok(BitField { bits: start..start + width, min })
    }

    const fn is_signed(&self) -> bool {
        self.min < 0
    }

    /// The number of distinct values that the field can hold: 2^width.
    fn modulus(&self) -> i128 {
        1 << self.bits.len()
    }

    /// Wraps `number` into the field's range with modular arithmetic.
    fn wrap(&self, number: i128) -> i128 {
        (number - self.min).rem_euclid(self.modulus()) + self.min
    }

    fn get(&self, value: &[u8]) -> i64 {
        let mut unsigned = 0;
        for offset in self.bits.clone() {
            unsigned = (unsigned << 1) | i128::from(get_bit(value, offset));
        }
        self.wrap(unsigned) as i64
    }

    /// Stores `number` and returns the stored value, or `None` if [`OverflowPolicy::Fail`] rejected
    /// it.
    fn set(&self, value: &mut [u8], number: i128, overflow: OverflowPolicy) -> Option<i64> {
        let max = self.min + self.modulus() - 1;
        let number = match overflow {
            OverflowPolicy::Wrap => self.wrap(number),
            OverflowPolicy::Saturate => number.clamp(self.min, max),
            OverflowPolicy::Fail if (self.min..=max).contains(&number) => number,
            OverflowPolicy::Fail => return None,
        };
        for (shift, offset) in self.bits.clone().rev().enumerate() {
            let is_set = (number >> shift) & 1 == 1;
            set_bit(value, offset, is_set);
        }
        Some(number as i64)
    }
}
