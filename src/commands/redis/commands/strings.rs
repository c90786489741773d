//! The commands for strings.

use std::ops::Range;

use bytes::Bytes;
use raft_state::kv::Right;

use super::arguments::index_range;
use super::decimal::Decimal;
use super::lcs::lcs;
use crate::redis::expiry::{Expiry, Left, Since, Unit};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::set_options::{
    Condition, ExpiryOption, Set, SetAnswer, parse_set, positive_expiry,
};
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{ALL, Entry, Keys, ONE, TWO, read, write};
use crate::redis::{Mistake, Reply, Words, integer};

/// The keys of `MSET`: every second word.
const PAIRS: Keys = Keys::Range(1, -1, 2);

/// The longest value that a cluster can be configured to accept.
const MAX_VALUE_BYTES: usize = 4 << 20;

/// A row has the name, the [arity](Entry::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("append", 3, ONE, append,
        ("key value", "Appends to a value, or sets it if there is none.")),
    write("decr", 2, ONE, decr,
        ("key", "Subtracts 1 from a number.")),
    write("decrby", 3, ONE, decrby,
        ("key decrement", "Subtracts from a number.")),
    write("delex", -2, ONE, delex,
        ("key [IFEQ|IFNE value]", "Deletes a key, if it has or hasn't a value.")),
    read("get", 2, ONE, get,
        ("key", "Reads a value.")),
    write("getdel", 2, ONE, getdel,
        ("key", "Reads a value and deletes the key.")),
    write("getex", -2, ONE, getex, (
        "key [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|PERSIST]",
        "Reads a value and sets how long the key lives.",
    )),
    read("getrange", 4, ONE, getrange,
        ("key start end", "Reads a part of a value.")),
    write("getset", 3, ONE, getset,
        ("key value", "Sets a value and answers the old one.")),
    write("incr", 2, ONE, incr,
        ("key", "Adds 1 to a number.")),
    write("incrby", 3, ONE, incrby,
        ("key increment", "Adds to a number.")),
    write("incrbyfloat", 3, ONE, incrbyfloat,
        ("key increment", "Adds to a decimal number.")),
    read("lcs", -3, TWO, lcs, (
        "key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]",
        "Finds the longest common subsequence of two values.",
    )),
    read("mget", -2, ALL, mget,
        ("key [key ...]", "Reads several values.")),
    write("mset", -3, PAIRS, mset,
        ("key value [key value ...]", "Sets several values.")),
    write("msetnx", -3, PAIRS, msetnx,
        ("key value [key value ...]", "Sets several values, if none of the keys exists.")),
    write("psetex", 4, ONE, psetex,
        ("key milliseconds value", "Sets a value that lives for so long.")),
    write("set", -3, ONE, set, (
        "key value [NX|XX|IFEQ value|IFNE value] [GET] \
         [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|KEEPTTL]",
        "Sets a value.",
    )),
    write("setex", 4, ONE, setex,
        ("key seconds value", "Sets a value that lives for so long.")),
    write("setnx", 3, ONE, setnx,
        ("key value", "Sets a value, if the key doesn't exist.")),
    write("setrange", 4, ONE, setrange,
        ("key offset value", "Writes over a part of a value.")),
    read("strlen", 2, ONE, strlen,
        ("key", "Tells the length of a value.")),
    read("substr", 4, ONE, getrange,
        ("key start end", "Reads a part of a value.")),
];

/// `GET key`
fn get(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let value = keyspace.string(&words.key()?)?;
    keyspace.bulk_or_null(value)
}

/// `MGET key [key ...]`
fn mget(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    keyspace.list_strings(&words.keys()?)
}

/// `STRLEN key`
fn strlen(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let value = keyspace.string(&words.key()?)?.unwrap_or_default();
    Ok(Reply::count(value.len()))
}

/// `GETRANGE key start end`
///
/// `SUBSTR` is the same.
fn getrange(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let start = words.integer()?;
    let end = words.integer()?;
    let value = keyspace.string(&key)?.unwrap_or_default();
    // Two negative indexes in the wrong order cover nothing, even if both would be clamped to the
    // first byte.
    if start < 0 && end < 0 && start > end {
        return keyspace.bulk(b"");
    }
    keyspace.bulk(&value[substring_range(start, end, value.len())])
}

/// Like [`index_range`], but as Redis does it for strings: a `last` before the beginning means the
/// first position.
pub(super) fn substring_range(first: i64, last: i64, len: usize) -> Range<usize> {
    let lowest_index = -(len as i64);
    index_range(first, last.max(lowest_index), len)
}

/// `SET key value [NX|XX|IFEQ value|IFNE value] [GET] [EX seconds|PX milliseconds|EXAT unix-time|PXAT
/// unix-time-milliseconds|KEEPTTL]`
fn set(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let request = parse_set(words)?;
    run_set(keyspace, &request)
}

/// `SETNX key value`
fn setnx(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    set_without_expiry(keyspace, words, Condition::Absent, SetAnswer::Number)
}

/// `GETSET key value`
fn getset(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    set_without_expiry(keyspace, words, Condition::None, SetAnswer::Old)
}

/// Parses `key value`, and runs it as a `SET`.
fn set_without_expiry(
    keyspace: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    condition: Condition,
    answer: SetAnswer,
) -> Result {
    let key = words.key()?;
    let value = words.next()?;
    run_set(keyspace, &Set { key, value, condition, expiry: Expiry::Never, answer })
}

fn run_set(keyspace: &mut Keyspace<'_>, request: &Set) -> Result {
    let Set { key, value, condition, expiry, answer } = request;
    keyspace.permit(Right::Write, key)?;
    let old_value = if *answer == SetAnswer::Old { keyspace.string(key)? } else { None };
    let old_value = keyspace.bulk_or_null(old_value)?;
    let is_set = condition_holds(keyspace, key, condition)?;
    if is_set {
        keyspace.put_and_notify(key, value, expiry.left(keyspace.batch.wall))?;
    }
    Ok(match answer {
        SetAnswer::Done if is_set => Reply::OK,
        SetAnswer::Done => Reply::Null,
        SetAnswer::Number => Reply::Integer(is_set.into()),
        SetAnswer::Old => old_value,
    })
}

fn condition_holds(keyspace: &Keyspace<'_>, key: &[u8], condition: &Condition) -> Result<bool> {
    match condition {
        Condition::None => Ok(true),
        Condition::Absent => Ok(keyspace.get(key)?.is_none()),
        Condition::Present => Ok(keyspace.get(key)?.is_some()),
        Condition::Equal(value) => has_value(keyspace, key, value),
        Condition::NotEqual(value) => Ok(!has_value(keyspace, key, value)?),
    }
}

fn has_value(keyspace: &Keyspace<'_>, key: &[u8], value: &[u8]) -> Result<bool> {
    keyspace.visit(value.len())?;
    Ok(keyspace.string(key)? == Some(value))
}

/// `SETEX key seconds value`
fn setex(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    set_with_expiry(keyspace, words, Unit::Seconds, "setex")
}

/// `PSETEX key milliseconds value`
fn psetex(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    set_with_expiry(keyspace, words, Unit::Milliseconds, "psetex")
}

fn set_with_expiry(
    keyspace: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    unit: Unit,
    command: &'static str,
) -> Result {
    let key = words.key()?;
    let time_to_live = words.integer()?;
    let expiry = positive_expiry(time_to_live, unit, Since::Now, command)?;
    let value = words.next()?;
    keyspace.put_and_notify(&key, &value, expiry.left(keyspace.batch.wall))?;
    Ok(Reply::OK)
}

/// `GETDEL key`
fn getdel(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let reply = keyspace.bulk_or_null(keyspace.string(&key)?)?;
    keyspace.delete_and_notify(&key)?;
    Ok(reply)
}

/// `GETEX key [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|PERSIST]`
fn getex(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let mut expiry_option = ExpiryOption::default();
    while !words.is_empty() {
        expiry_option.take(words, "PERSIST")?;
    }
    let Some(value) = keyspace.string(&key)? else { return Ok(Reply::Null) };
    let reply = keyspace.bulk(value)?;
    // Redis checks the time only if the key exists.
    if let Some(expiry) = expiry_option.read("getex")? {
        keyspace.expire_and_notify(&key, expiry.left(keyspace.batch.wall))?;
    }
    Ok(reply)
}

/// `DELEX key [IFEQ|IFNE value]`
fn delex(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let condition = match words.len() {
        0 => Condition::None,
        2 if words.takes("IFEQ") => Condition::Equal(words.next()?),
        2 if words.takes("IFNE") => Condition::NotEqual(words.next()?),
        2 => return Err(Stop::error("Invalid condition. Use IFEQ or IFNE")),
        _ => return Err(Mistake::Count("delex").into()),
    };
    keyspace.permit(Right::Write, &key)?;
    if !condition_holds(keyspace, &key, &condition)? {
        return Ok(Reply::Integer(0));
    }
    let existed = keyspace.delete_and_notify(&key)?;
    Ok(Reply::Integer(existed.into()))
}

/// `MSET key value [key value ...]`
fn mset(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let pairs = read_pairs(words, "mset")?;
    put_pairs(keyspace, &pairs)?;
    Ok(Reply::OK)
}

/// `MSETNX key value [key value ...]`
fn msetnx(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let pairs = read_pairs(words, "msetnx")?;
    let mut are_all_new = true;
    for (key, _) in &pairs {
        keyspace.permit(Right::Write, key)?;
        are_all_new &= keyspace.get(key)?.is_none();
    }
    if are_all_new {
        put_pairs(keyspace, &pairs)?;
    }
    Ok(Reply::Integer(are_all_new.into()))
}

/// Reads `key value [key value ...]`.
fn read_pairs(words: &mut Words<'_>, command: &'static str) -> Result<Vec<(Bytes, Bytes)>> {
    if !words.len().is_multiple_of(2) {
        return Err(Mistake::Count(command).into());
    }
    let mut pairs = Vec::new();
    while !words.is_empty() {
        // All keys are checked before the first is written.
        let key = words.database().key(&words.next()?)?;
        let value = words.next()?;
        pairs.push((key, value));
    }
    Ok(pairs)
}

fn put_pairs(keyspace: &mut Keyspace<'_>, pairs: &[(Bytes, Bytes)]) -> Result<()> {
    for (key, value) in pairs {
        keyspace.put_and_notify(key, value, Left::Unlimited)?;
    }
    Ok(())
}

/// `APPEND key value`
fn append(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let old = keyspace.string(&key)?.unwrap_or_default();
    let suffix = words.next()?;
    keyspace.reserve(old.len() + suffix.len())?;
    let new = [old, &suffix].concat();
    let changed_bytes = old.len()..new.len();
    keyspace.patch(&key, &new, changed_bytes)?;
    keyspace.notify(Class::String, "append", &key)?;
    Ok(Reply::count(new.len()))
}

/// `SETRANGE key offset value`
fn setrange(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let offset = words.integer()?;
    let replacement = words.next()?;
    let offset = usize::try_from(offset).map_err(|_| Stop::error("offset is out of range"))?;
    let old = keyspace.string(&key)?.unwrap_or_default();
    if replacement.is_empty() {
        return Ok(Reply::count(old.len()));
    }
    let changed_bytes = offset..offset.saturating_add(replacement.len());
    let mut new = padded_copy(keyspace, old, changed_bytes.end)?;
    new[changed_bytes.clone()].copy_from_slice(&replacement);
    keyspace.patch(&key, &new, changed_bytes)?;
    keyspace.notify(Class::String, "setrange", &key)?;
    Ok(Reply::count(new.len()))
}

/// Copies a value, and pads the copy with zero bytes to at least `min_len` bytes.
pub(super) fn padded_copy(
    keyspace: &Keyspace<'_>,
    value: &[u8],
    min_len: usize,
) -> Result<Vec<u8>> {
    // The client chooses the length, so it is checked before anything is allocated.
    if min_len > MAX_VALUE_BYTES {
        let text = "string exceeds maximum allowed size (MaxValueSize)";
        return Err(Stop::Refused(Reply::error(text)));
    }
    keyspace.reserve(value.len() + min_len)?;
    let mut copy = value.to_vec();
    copy.resize(min_len.max(value.len()), 0);
    keyspace.visit(copy.len())?;
    Ok(copy)
}

/// `INCR key`
fn incr(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    add_to_integer(keyspace, &words.key()?, 1)
}

/// `DECR key`
fn decr(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    add_to_integer(keyspace, &words.key()?, -1)
}

/// `INCRBY key increment`
fn incrby(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let increment = words.integer()?;
    add_to_integer(keyspace, &key, increment)
}

/// `DECRBY key decrement`
fn decrby(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let decrement = words.integer()?;
    let increment = decrement.checked_neg().ok_or(Mistake::Other("decrement would overflow"))?;
    add_to_integer(keyspace, &key, increment)
}

fn add_to_integer(keyspace: &mut Keyspace<'_>, key: &[u8], increment: i64) -> Result {
    let old = match keyspace.string(key)? {
        Some(text) => integer(text).ok_or(Mistake::NotAnInteger)?,
        None => 0,
    };
    let new = old.checked_add(increment).ok_or(Mistake::Overflow)?;
    keyspace.put(key, itoa::Buffer::new().format(new).as_bytes(), Left::Kept)?;
    keyspace.notify(Class::String, "incrby", key)?;
    Ok(Reply::Integer(new))
}

/// `INCRBYFLOAT key increment`
fn incrbyfloat(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let old = Decimal::parse(keyspace.string(&key)?.unwrap_or(b"0"))?;
    let increment = Decimal::parse(&words.next()?)?;
    let new_text = old.sum(increment)?;
    keyspace.put(&key, new_text.as_bytes(), Left::Kept)?;
    keyspace.notify(Class::String, "incrbyfloat", &key)?;
    Ok(Reply::bulk(new_text))
}
