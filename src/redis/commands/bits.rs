//! The commands for the bits of strings. Bit 0 is the highest one of the first byte.

use std::ops::Range;

use super::strings::{padded, part};
use crate::kv::Right;
use crate::redis::expiry::Left;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, Keys, ONE, read, write};
use crate::redis::{Mistake, Reply, Words, integer};

/// Computing on so many bytes counts as a step.
const STEP_BYTES: usize = 64;

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    read("bitcount", -2, ONE, bitcount, ("key [start end [BYTE|BIT]]", "Counts the bits that are set.")),
    write("bitfield", -2, ONE, |keys, words| bitfield(keys, words, true), (
        "key [GET type offset|SET type offset value|INCRBY type offset increment|OVERFLOW WRAP|SAT|FAIL ...]",
        "Reads and changes numbers of any width in a value.",
    )),
    read("bitfield_ro", -2, ONE, |keys, words| bitfield(keys, words, false),
        ("key [GET type offset ...]", "Reads numbers of any width in a value.")),
    write("bitop", -4, Keys::Range(2, -1, 1), bitop,
        ("AND|OR|XOR|NOT destination key [key ...]", "Combines values bit by bit, and stores the result.")),
    read("bitpos", -3, ONE, bitpos, ("key bit [start [end [BYTE|BIT]]]", "Finds the first bit that is 0, or 1.")),
    read("getbit", 3, ONE, getbit, ("key offset", "Reads a bit.")),
    write("setbit", 4, ONE, setbit, ("key offset value", "Sets a bit and answers the old one.")),
];

/// Those after the end are 0.
fn bit(value: &[u8], at: usize) -> bool {
    value.get(at / 8).is_some_and(|byte| byte << (at % 8) & 0x80 != 0)
}

fn set_bit(value: &mut [u8], at: usize, is_set: bool) {
    let mask = 0x80 >> (at % 8);
    value[at / 8] = value[at / 8] & !mask | if is_set { mask } else { 0 };
}

/// Reads the position of a bit, which is given in units of so many.
fn offset(word: &[u8], unit_bits: usize) -> Result<usize> {
    let offset = integer(word).and_then(|at| u32::try_from(at.checked_mul(unit_bits as i64)?).ok());
    Ok(offset.ok_or(Mistake::Other("bit offset is not an integer or out of range"))? as usize)
}

fn getbit(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, at) = (words.key()?, offset(&words.next()?, 1)?);
    Ok(Reply::Integer(bit(keys.string(&key)?.unwrap_or_default(), at).into()))
}

/// Changes these bits of a value that is made long enough for them, and writes it unless it is the same.
fn change<T>(
    keys: &mut Keyspace<'_>,
    key: &[u8],
    bits: Range<usize>,
    change: impl FnOnce(&mut [u8]) -> T,
) -> Result<T> {
    keys.permit(Right::Write, key)?;
    let old = keys.string(key)?.unwrap_or_default();
    let part = bits.start / 8..bits.end.div_ceil(8);
    let mut new = padded(keys, old, part.end)?;
    let result = change(&mut new);
    if new != old {
        keys.patch(key, &new, part)?;
    }
    Ok(result)
}

fn setbit(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, at) = (words.key()?, offset(&words.next()?, 1)?);
    let Ok(new @ 0..=1) = words.integer() else {
        return Err(Stop::error("bit is not an integer or out of range"));
    };
    change(keys, &key, at..at + 1, |value| {
        let old = bit(value, at);
        set_bit(value, at, new == 1);
        Reply::Integer(old.into())
    })
}

/// The part of a value that `BITCOUNT` or `BITPOS` looks at.
struct Span {
    start: i64,
    end: Option<i64>,
    unit_bits: usize,
}

impl Span {
    fn read(words: &mut Words<'_>) -> Result<Span> {
        let unit_bits = match words.rest() {
            [_, _, unit] if unit.eq_ignore_ascii_case(b"BIT") => 1,
            [_, _, unit] if unit.eq_ignore_ascii_case(b"BYTE") => 8,
            [_, _, _, ..] => return Err(Mistake::Syntax.into()),
            _ => 8,
        };
        let mut next = || (!words.is_empty()).then(|| words.integer()).transpose();
        Ok(Span { start: next()?.unwrap_or(0), end: next()?, unit_bits })
    }

    /// The positions of its bits, and of the bytes that hold them.
    fn within(&self, value: &[u8]) -> (Range<usize>, Range<usize>) {
        let units = part(self.start, self.end.unwrap_or(-1), value.len() * 8 / self.unit_bits);
        let (start, end) = (units.start * self.unit_bits, units.end * self.unit_bits);
        (start..end, start / 8..end.div_ceil(8))
    }
}

fn bitcount(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, span) = (words.key()?, Span::read(words)?);
    let value = keys.string(&key)?.unwrap_or_default();
    if span.start < 0 && span.end.is_some_and(|end| end < span.start) {
        return Ok(Reply::Integer(0));
    }
    let (bits, bytes) = span.within(value);
    keys.spend(bytes.len() / STEP_BYTES)?;
    let outside = (bytes.start * 8..bits.start).chain(bits.end..bytes.end * 8);
    let all: usize = value[bytes].iter().map(|byte| byte.count_ones() as usize).sum();
    Ok(Reply::count(all - outside.filter(|at| bit(value, *at)).count()))
}

fn bitpos(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, wanted) = (words.key()?, words.integer()?);
    if !matches!(wanted, 0..=1) {
        return Err(Stop::error("The bit argument must be 1 or 0."));
    }
    let (span, is_set) = (Span::read(words)?, wanted == 1);
    let Some(value) = keys.string(&key)? else { return Ok(Reply::Integer(-wanted)) };
    let (bits, bytes) = span.within(value);
    keys.spend(bytes.len() / STEP_BYTES)?;
    let candidates = bytes.filter(|at| value[*at] != if is_set { 0 } else { u8::MAX });
    let mut candidates = candidates.flat_map(|at| at * 8..at * 8 + 8);
    let found = candidates.find(|at| bits.contains(at) && bit(value, *at) == is_set);
    // Without an end, zeros follow the value.
    let after = (!is_set && span.end.is_none() && !bits.is_empty()).then_some(bits.end);
    Ok(found.or(after).map_or(Reply::Integer(-1), Reply::count))
}

fn bitop(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (first, combine): (u8, fn(u8, u8) -> u8) = match () {
        () if words.takes("AND") => (u8::MAX, |all, byte| all & byte),
        () if words.takes("OR") => (0, |all, byte| all | byte),
        () if words.takes("XOR") => (0, |all, byte| all ^ byte),
        () if !words.takes("NOT") => return Err(Mistake::Syntax.into()),
        () if words.len() == 2 => (0, |_, byte| !byte),
        () => return Err(Stop::error("BITOP NOT must be called with a single source key.")),
    };
    let (destination, names) = (words.key()?, words.keys()?);
    let sources = names.iter().map(|key| Ok(keys.string(key)?.unwrap_or_default()));
    let sources: Vec<_> = sources.collect::<Result<_>>()?;
    let mut result = vec![first; sources.iter().map(|source| source.len()).max().unwrap_or(0)];
    for source in sources {
        keys.spend(4 * result.len() / STEP_BYTES)?;
        for (at, all) in result.iter_mut().enumerate() {
            *all = combine(*all, source.get(at).copied().unwrap_or(0));
        }
    }
    let left = if result.is_empty() { Left::Nothing } else { Left::Unlimited };
    keys.put(&destination, &result, left).map(|()| Reply::count(result.len()))
}

/// A number within a value.
struct Field {
    bits: Range<usize>,
    /// The lowest number that it can hold: 0, unless it has a sign.
    lowest: i128,
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

impl Field {
    fn read(words: &mut Words<'_>) -> Result<Field> {
        let word = words.next()?;
        let (width, lowest) = match word.split_first().map(|(sign, rest)| (*sign, integer(rest))) {
            Some((b'i', Some(width @ 1..=64))) => (width as usize, -1 << (width - 1)),
            Some((b'u', Some(width @ 1..=63))) => (width as usize, 0),
            _ => {
                return Err(Stop::error(
                    "Invalid bitfield type. Use something like i16 u8. \
                     Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let start = match &words.next()?[..] {
            [b'#', index @ ..] => offset(index, width)?,
            word => offset(word, 1)?,
        };
        Ok(Field { bits: start..start + width, lowest })
    }

    fn wrapped(&self, number: i128) -> i128 {
        (number - self.lowest).rem_euclid(1 << self.bits.len()) + self.lowest
    }

    fn get(&self, value: &[u8]) -> i64 {
        let number = self.bits.clone().fold(0, |all, at| all << 1 | i128::from(bit(value, at)));
        self.wrapped(number) as i64
    }

    /// Returns the number that the field has got, or `None` if it was left as it is.
    fn set(&self, value: &mut [u8], number: i128, overflow: Overflow) -> Option<i64> {
        let highest = self.wrapped(self.lowest - 1);
        let number = match overflow {
            Overflow::Wrap => self.wrapped(number),
            Overflow::Saturate => number.clamp(self.lowest, highest),
            Overflow::Fail => (self.lowest..=highest).contains(&number).then_some(number)?,
        };
        for (shift, at) in self.bits.clone().rev().enumerate() {
            set_bit(value, at, number >> shift & 1 == 1);
        }
        Some(number as i64)
    }

    fn apply(&self, value: &mut [u8], action: Action) -> Reply {
        let old = self.get(value);
        let answer = match action {
            Action::Get => Some(old),
            // Without a sign, Redis takes a negative number for a huge one.
            Action::Set(new, overflow) if self.lowest == 0 => {
                self.set(value, new.cast_unsigned().into(), overflow).and(Some(old))
            }
            Action::Set(new, overflow) => self.set(value, new.into(), overflow).and(Some(old)),
            Action::Add(by, overflow) => {
                self.set(value, i128::from(old) + i128::from(by), overflow)
            }
        };
        answer.map_or(Reply::Null, Reply::Integer)
    }
}

fn read_actions(words: &mut Words<'_>) -> Result<Vec<(Field, Action)>> {
    let (mut actions, mut overflow) = (Vec::new(), Overflow::Wrap);
    while !words.is_empty() {
        if words.len() > 2 && words.takes("GET") {
            actions.push((Field::read(words)?, Action::Get));
        } else if words.len() > 3 && words.takes("SET") {
            actions.push((Field::read(words)?, Action::Set(words.integer()?, overflow)));
        } else if words.len() > 3 && words.takes("INCRBY") {
            actions.push((Field::read(words)?, Action::Add(words.integer()?, overflow)));
        } else if words.len() > 1 && words.takes("OVERFLOW") {
            overflow = match () {
                () if words.takes("WRAP") => Overflow::Wrap,
                () if words.takes("SAT") => Overflow::Saturate,
                () if words.takes("FAIL") => Overflow::Fail,
                () => return Err(Stop::error("Invalid OVERFLOW type specified")),
            };
        } else {
            return Err(Mistake::Syntax.into());
        }
    }
    Ok(actions)
}

fn bitfield(keys: &mut Keyspace<'_>, words: &mut Words<'_>, may_write: bool) -> Result {
    let (key, actions) = (words.key()?, read_actions(words)?);
    let written = actions.iter().filter(|(_, action)| !matches!(action, Action::Get));
    let written = written.map(|(field, _)| field.bits.clone());
    let replies = match written.reduce(|all, it| all.start.min(it.start)..all.end.max(it.end)) {
        None => {
            let value = keys.string(&key)?.unwrap_or_default();
            actions.iter().map(|(field, _)| Reply::Integer(field.get(value))).collect()
        }
        Some(bits) if may_write => change(keys, &key, bits, |value| {
            actions.iter().map(|(field, action)| field.apply(value, *action)).collect()
        })?,
        Some(_) => return Err(Stop::error("BITFIELD_RO only supports the GET subcommand")),
    };
    Ok(Reply::Array(replies))
}
