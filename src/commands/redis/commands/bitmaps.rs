//! The bitmap commands, which operate on the bits of a string. Bit 0 is the most significant bit of
//! the first byte.

use std::ops::Range;

use raft_state::kv::AccessRight;

use super::bitfield::{bitfield, bitfield_ro};
use super::strings::{padded_copy, substring_range};
use crate::redis::error::{CommandError, Result};
use crate::redis::expiry::Ttl;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::table::{CommandSpec, KeySpec, ONE_KEY, read, write};
use crate::redis::{ArgError, Args, Reply, parse_integer};

/// Counting or searching the bits of this many bytes costs one step of the work budget.
const BYTES_PER_STEP: usize = 64;

/// `BITOP` works byte by byte, so it is this many times slower than counting or searching.
const BITOP_COST_FACTOR: usize = 4;

const BITS_PER_BYTE: usize = 8;

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    read("bitcount", -2, ONE_KEY, bitcount,
        ("key [start end [BYTE|BIT]]", "Counts the bits that are set.")),
    write("bitfield", -2, ONE_KEY, bitfield, (
        "key [GET type offset|SET type offset value|INCRBY type offset increment|OVERFLOW WRAP|SAT|FAIL ...]",
        "Reads and updates integers of any width in a string.",
    )),
    read("bitfield_ro", -2, ONE_KEY, bitfield_ro,
        ("key [GET type offset ...]", "Reads integers of any width in a string.")),
    write("bitop", -4, KeySpec::Range(2, -1, 1), bitop,
        ("AND|OR|XOR|NOT destination key [key ...]", "Combines values bit by bit, and stores the result.")),
    read("bitpos", -3, ONE_KEY, bitpos,
        ("key bit [start [end [BYTE|BIT]]]", "Finds the first set or clear bit.")),
    read("getbit", 3, ONE_KEY, getbit,
        ("key offset", "Reads a bit.")),
    write("setbit", 4, ONE_KEY, setbit,
        ("key offset value", "Sets a bit and returns its previous value.")),
];

/// Returns the mask that selects the bit at `offset` within its byte.
const fn bit_mask(offset: usize) -> u8 {
    0b1000_0000 >> (offset % BITS_PER_BYTE)
}

/// Returns whether the bit at `offset` is set. Bits beyond the end of `value` read as 0.
pub(super) fn get_bit(value: &[u8], offset: usize) -> bool {
    value.get(offset / BITS_PER_BYTE).is_some_and(|byte| byte & bit_mask(offset) != 0)
}

pub(super) fn set_bit(value: &mut [u8], offset: usize, is_set: bool) {
    let byte = &mut value[offset / BITS_PER_BYTE];
    if is_set {
        *byte |= bit_mask(offset);
    } else {
        *byte &= !bit_mask(offset);
    }
}

/// Returns the smallest byte range that contains `bits`.
const fn to_byte_range(bits: &Range<usize>) -> Range<usize> {
    bits.start / BITS_PER_BYTE..bits.end.div_ceil(BITS_PER_BYTE)
}

/// Returns the range of all bits in `bytes`.
const fn to_bit_range(bytes: &Range<usize>) -> Range<usize> {
    bytes.start * BITS_PER_BYTE..bytes.end * BITS_PER_BYTE
}

pub(super) fn parse_offset(arg: &[u8]) -> Result<usize> {
    parse_scaled_offset(arg, 1)
}

/// Parses an offset given in units of `unit_bits` bits and converts it to a bit offset, which must
/// fit in a `u32`.
pub(super) fn parse_scaled_offset(arg: &[u8], unit_bits: usize) -> Result<usize> {
    let bits = parse_integer(arg).and_then(|units| units.checked_mul(unit_bits as i64));
    match bits.map(u32::try_from) {
        Some(Ok(offset)) => Ok(offset as usize),
        _ => Err(ArgError::Other("bit offset is not an integer or out of range").into()),
    }
}

/// Calls `modify` to change the range `bits` of the string at `key`. The string is first
/// zero-padded to cover that range, and is written back only if it changed.
pub(super) fn modify_bits<T>(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    bits: Range<usize>,
    modify: impl FnOnce(&mut [u8]) -> T,
) -> Result<T> {
    keyspace.check_permission(AccessRight::Write, key)?;
    let old_value = keyspace.get_string(key)?.unwrap_or_default();
    let changed_bytes = to_byte_range(&bits);
    let reserved_before = keyspace.memory.reserved.get();
    let mut new_value = padded_copy(keyspace, old_value, changed_bytes.end)?;
    let result = modify(&mut new_value);
    if new_value != old_value {
        keyspace.patch(key, &new_value, changed_bytes)?;
        keyspace.notify(EventClass::String, "setbit", key)?;
    }
    // The copy is freed here, so release its reservation in the memory budget.
    keyspace.memory.reserved.set(reserved_before);
    Ok(result)
}

/// `GETBIT key offset`
fn getbit(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let offset = parse_offset(&args.next()?)?;
    let value = keyspace.get_string(&key)?.unwrap_or_default();
    Ok(Reply::Integer(get_bit(value, offset).into()))
}

/// `SETBIT key offset value`
fn setbit(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let offset = parse_offset(&args.next()?)?;
    let is_set = match args.next_integer() {
        Ok(0) => false,
        Ok(1) => true,
        _ => return Err(CommandError::generic("bit is not an integer or out of range")),
    };
    modify_bits(keyspace, &key, offset..offset + 1, |value| {
        let was_set = get_bit(value, offset);
        set_bit(value, offset, is_set);
        Reply::Integer(was_set.into())
    })
}

/// The range argument of `BITCOUNT` or `BITPOS`. Negative indexes count from the end.
struct BitmapRange {
    start: i64,
    /// Inclusive.
    end: Option<i64>,
    /// The unit of `start` and `end`, in bits: 1 for `BIT`, 8 for `BYTE`.
    unit_bits: usize,
}

impl BitmapRange {
    /// Parses `[start [end [BYTE|BIT]]]`.
    fn parse(args: &mut Args<'_>) -> Result<BitmapRange> {
        let unit_bits = match args.remaining() {
            [] | [_] | [_, _] => BITS_PER_BYTE,
            [_start, _end, unit] if unit.eq_ignore_ascii_case(b"BYTE") => BITS_PER_BYTE,
            [_start, _end, unit] if unit.eq_ignore_ascii_case(b"BIT") => 1,
            _ => return Err(ArgError::Syntax.into()),
        };
        let start = if args.is_empty() { 0 } else { args.next_integer()? };
        let end = if args.is_empty() { None } else { Some(args.next_integer()?) };
        Ok(BitmapRange { start, end, unit_bits })
    }

    /// Returns the bit offsets that the range covers in `value`.
    fn bit_offsets(&self, value: &[u8]) -> Range<usize> {
        let unit_count = value.len() * BITS_PER_BYTE / self.unit_bits;
        let units = substring_range(self.start, self.end.unwrap_or(-1), unit_count);
        units.start * self.unit_bits..units.end * self.unit_bits
    }
}

/// `BITCOUNT key [start end [BYTE|BIT]]`
fn bitcount(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let range = BitmapRange::parse(args)?;
    let value = keyspace.get_string(&key)?.unwrap_or_default();
    // Two negative indexes in reverse order select nothing, even if both would be clamped to the
    // first byte.
    if range.start < 0 && range.end.is_some_and(|end| end < range.start) {
        return Ok(Reply::Integer(0));
    }
    let bits = range.bit_offsets(value);
    let bytes = to_byte_range(&bits);
    keyspace.charge_steps(bytes.len() / BYTES_PER_STEP)?;

    // Count whole bytes, then subtract the bits of the first and last bytes that are outside the
    // range.
    let counted_bits = to_bit_range(&bytes);
    let ones: usize = value[bytes].iter().map(|byte| byte.count_ones() as usize).sum();
    let excess_bits = (counted_bits.start..bits.start).chain(bits.end..counted_bits.end);
    let excess_ones = excess_bits.filter(|offset| get_bit(value, *offset)).count();
    Ok(Reply::count(ones - excess_ones))
}

/// `BITPOS key bit [start [end [BYTE|BIT]]]`
fn bitpos(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    const NOT_FOUND: Reply = Reply::Integer(-1);
    let key = args.next_key()?;
    let target_bit = match args.next_integer()? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::generic("The bit argument must be 1 or 0.")),
    };
    let range = BitmapRange::parse(args)?;
    let Some(value) = keyspace.get_string(&key)? else {
        // A missing key is treated as an infinite string of zeros.
        return Ok(if target_bit { NOT_FOUND } else { Reply::Integer(0) });
    };
    let bits = range.bit_offsets(value);
    let bytes = to_byte_range(&bits);
    keyspace.charge_steps(bytes.len() / BYTES_PER_STEP)?;

    // A byte with this value can't contain the target bit.
    let skip_byte = if target_bit { 0x00 } else { 0xff };
    let first_match = bytes
        .filter(|index| value[*index] != skip_byte)
        .flat_map(|index| to_bit_range(&(index..index + 1)))
        .find(|offset| bits.contains(offset) && get_bit(value, *offset) == target_bit);
    match first_match {
        Some(offset) => Ok(Reply::count(offset)),
        // Without an explicit end, the value is treated as zero-padded on the right.
        None if !target_bit && range.end.is_none() && !bits.is_empty() => {
            Ok(Reply::count(bits.end))
        }
        None => Ok(NOT_FOUND),
    }
}

/// How `BITOP` folds its sources into the result, byte by byte.
struct BitOperation {
    /// The value of each result byte before the first source is applied.
    initial: u8,
    combine: fn(result: u8, source: u8) -> u8,
}

impl BitOperation {
    fn parse(args: &mut Args<'_>) -> Result<BitOperation> {
        if args.consume_option("AND") {
            Ok(BitOperation { initial: 0xff, combine: |result, source| result & source })
        } else if args.consume_option("OR") {
            Ok(BitOperation { initial: 0, combine: |result, source| result | source })
        } else if args.consume_option("XOR") {
            Ok(BitOperation { initial: 0, combine: |result, source| result ^ source })
        } else if args.consume_option("NOT") {
            let [_destination, _source] = args.remaining() else {
                return Err(CommandError::generic(
                    "BITOP NOT must be called with a single source key.",
                ));
            };
            Ok(BitOperation { initial: 0, combine: |_, source| !source })
        } else {
            Err(ArgError::Syntax.into())
        }
    }
}

/// `BITOP AND|OR|XOR|NOT destination key [key ...]`
fn bitop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let operation = BitOperation::parse(args)?;
    let destination = args.next_key()?;
    let mut sources = Vec::new();
    for key in args.take_remaining_keys()? {
        sources.push(keyspace.get_string(&key)?.unwrap_or_default());
    }

    let max_len = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    keyspace.reserve_memory(max_len)?;
    let mut result = vec![operation.initial; max_len];
    for source in sources {
        keyspace.charge_steps(BITOP_COST_FACTOR * result.len() / BYTES_PER_STEP)?;
        for (index, byte) in result.iter_mut().enumerate() {
            // Shorter sources are treated as zero-padded.
            let source_byte = source.get(index).copied().unwrap_or(0);
            *byte = (operation.combine)(*byte, source_byte);
        }
    }

    if result.is_empty() {
        keyspace.delete_and_notify(&destination)?;
    } else {
        keyspace.put_and_notify(&destination, &result, Ttl::Unlimited)?;
    }
    Ok(Reply::count(result.len()))
}
