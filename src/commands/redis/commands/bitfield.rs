//! `BITFIELD` and `BITFIELD_RO`: integers of any width, at any bit offset of a string.
//!
//! The arithmetic uses `i128`, in which no sum of two 64-bit integers overflows.

use std::ops::Range;

use super::arguments::{takes_with_value, takes_with_values};
use super::bits::{get_bit, modify_bits, parse_offset, parse_scaled_offset, set_bit};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words, integer};

/// `BITFIELD key [GET type offset|SET type offset value|INCRBY type offset increment|OVERFLOW
/// WRAP|SAT|FAIL ...]`
pub(super) fn bitfield(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let operations = parse_operations(words)?;
    let Some(bits) = written_bits(&operations) else {
        return get_all(keyspace, &key, &operations);
    };
    modify_bits(keyspace, &key, bits, |value| {
        Reply::Array(operations.iter().map(|operation| operation.apply(value)).collect())
    })
}

/// `BITFIELD_RO key [GET type offset ...]`
pub(super) fn bitfield_ro(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let operations = parse_operations(words)?;
    if operations.iter().any(Operation::writes) {
        return Err(Stop::error("BITFIELD_RO only supports the GET subcommand"));
    }
    get_all(keyspace, &key, &operations)
}

/// Runs operations that are all `GET`.
fn get_all(keyspace: &Keyspace<'_>, key: &[u8], operations: &[Operation]) -> Result {
    let value = keyspace.string(key)?.unwrap_or_default();
    let numbers = operations.iter().map(|operation| Reply::Integer(operation.field.get(value)));
    Ok(Reply::Array(numbers.collect()))
}

/// The smallest range that contains all bits that the operations write; `None` if they only read.
fn written_bits(operations: &[Operation]) -> Option<Range<usize>> {
    operations
        .iter()
        .filter(|operation| operation.writes())
        .map(|operation| operation.field.bits.clone())
        .reduce(|hull, bits| hull.start.min(bits.start)..hull.end.max(bits.end))
}

fn parse_operations(words: &mut Words<'_>) -> Result<Vec<Operation>> {
    let mut operations = Vec::new();
    // `OVERFLOW` applies to the operations that follow it.
    let mut overflow = Overflow::Wrap;
    while !words.is_empty() {
        if takes_with_values(words, "GET", 2) {
            let field = BitField::parse(words)?;
            operations.push(Operation { field, action: Action::Get });
        } else if takes_with_values(words, "SET", 3) {
            let field = BitField::parse(words)?;
            let action = Action::Set(words.integer()?, overflow);
            operations.push(Operation { field, action });
        } else if takes_with_values(words, "INCRBY", 3) {
            let field = BitField::parse(words)?;
            let action = Action::Increment(words.integer()?, overflow);
            operations.push(Operation { field, action });
        } else if takes_with_value(words, "OVERFLOW") {
            overflow = Overflow::parse(words)?;
        } else {
            return Err(Mistake::Syntax.into());
        }
    }
    Ok(operations)
}

/// What happens to a number that doesn't fit its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    /// The field stays as it is, and the operation's reply is null.
    Fail,
}

impl Overflow {
    fn parse(words: &mut Words<'_>) -> Result<Overflow> {
        if words.takes("WRAP") {
            Ok(Overflow::Wrap)
        } else if words.takes("SAT") {
            Ok(Overflow::Saturate)
        } else if words.takes("FAIL") {
            Ok(Overflow::Fail)
        } else {
            Err(Stop::error("Invalid OVERFLOW type specified"))
        }
    }
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

struct Operation {
    field: BitField,
    action: Action,
}

impl Operation {
    const fn writes(&self) -> bool {
        !matches!(self.action, Action::Get)
    }

    /// `GET` and `SET` reply with the old number, `INCRBY` with the new one.
    fn apply(&self, value: &mut [u8]) -> Reply {
        let field = &self.field;
        let old = field.get(value);
        let number = match self.action {
            Action::Get => Some(old),
            Action::Set(new, overflow) => {
                // For an unsigned field, Redis reinterprets a negative number as a huge one.
                let new = if field.is_signed() { new.into() } else { new.cast_unsigned().into() };
                let stored = field.set(value, new, overflow);
                stored.map(|_| old)
            }
            Action::Increment(increment, overflow) => {
                field.set(value, i128::from(old) + i128::from(increment), overflow)
            }
        };
        number.map_or(Reply::Null, Reply::Integer)
    }
}

/// An integer within a string, with its most significant bit first. A signed one is in two's
/// complement.
struct BitField {
    bits: Range<usize>,
    /// The lowest number that it can hold: 0 if it is unsigned.
    min: i128,
}

impl BitField {
    /// Parses a type such as `i16` or `u8`, and an offset. The offset `#3` means 3 times the type's
    /// width.
    fn parse(words: &mut Words<'_>) -> Result<BitField> {
        let type_name = words.next()?;
        let sign_and_width = type_name.split_first().map(|(sign, digits)| (*sign, integer(digits)));
        let (width, min) = match sign_and_width {
            Some((b'i', Some(width @ 1..=64))) => (width as usize, -(1 << (width - 1))),
            Some((b'u', Some(width @ 1..=63))) => (width as usize, 0),
            _ => {
                return Err(Stop::error(
                    "Invalid bitfield type. Use something like i16 u8. \
                     Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset = words.next()?;
        let start = match offset.strip_prefix(b"#") {
            Some(index) => parse_scaled_offset(index, width)?,
            None => parse_offset(&offset)?,
        };
        Ok(BitField { bits: start..start + width, min })
    }

    const fn is_signed(&self) -> bool {
        self.min < 0
    }

    /// How many different numbers it can hold.
    fn modulus(&self) -> i128 {
        1 << self.bits.len()
    }

    /// Brings a number into the field's range by modular arithmetic.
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

    /// Stores a number, and returns what was stored; `None` if it was refused by [`Overflow::Fail`].
    fn set(&self, value: &mut [u8], number: i128, overflow: Overflow) -> Option<i64> {
        let max = self.min + self.modulus() - 1;
        let number = match overflow {
            Overflow::Wrap => self.wrap(number),
            Overflow::Saturate => number.clamp(self.min, max),
            Overflow::Fail if (self.min..=max).contains(&number) => number,
            Overflow::Fail => return None,
        };
        for (shift, offset) in self.bits.clone().rev().enumerate() {
            let is_set = (number >> shift) & 1 == 1;
            set_bit(value, offset, is_set);
        }
        Some(number as i64)
    }
}
