//! The Redis string commands.
//!
//! `Keyspace` gives a command access to the store. Its `charge_visit` and `reserve_memory` count
//! against the work and memory budgets, and its `notify` methods emit keyspace notifications.

use std::ops::Range;

use bytes::Bytes;
use raft_state::kv::AccessRight;

use super::arguments::index_range;
use super::decimal::Decimal;
use super::lcs::lcs;
use crate::redis::error::{CommandError, Result};
use crate::redis::expiry::{ExpiryArg, TimeBase, TimeUnit, Ttl};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::set_options::{
    ExpiryOption, SetCommand, SetCondition, SetReplyKind, parse_set, positive_expiry,
};
use crate::redis::table::{ALL_KEYS, CommandSpec, KeySpec, ONE_KEY, TWO_KEYS, read, write};
use crate::redis::{ArgError, Args, Reply, parse_integer};

/// The key positions of `MSET`: from argument 1 to the last (-1), in steps of 2.
const KEY_VALUE_PAIRS: KeySpec = KeySpec::Range(1, -1, 2);

/// The maximum value size that a cluster can be configured to accept.
const MAX_VALUE_BYTES: usize = 4 << 20;

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    write("append", 3, ONE_KEY, append,
        ("key value", "Appends to a value, or sets it if there is none.")),
    write("decr", 2, ONE_KEY, decr,
        ("key", "Decrements an integer by 1.")),
    write("decrby", 3, ONE_KEY, decrby,
        ("key decrement", "Decrements an integer by the given amount.")),
    write("delex", -2, ONE_KEY, delex,
        ("key [IFEQ|IFNE value]", "Deletes a key, optionally depending on its value.")),
    read("get", 2, ONE_KEY, get,
        ("key", "Reads a value.")),
    write("getdel", 2, ONE_KEY, getdel,
        ("key", "Reads a value and deletes the key.")),
    write("getex", -2, ONE_KEY, getex, (
        "key [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|PERSIST]",
        "Reads a value and sets the key's TTL.",
    )),
    read("getrange", 4, ONE_KEY, getrange,
        ("key start end", "Reads a substring of a value.")),
    write("getset", 3, ONE_KEY, getset,
        ("key value", "Sets a value and returns the previous one.")),
    write("incr", 2, ONE_KEY, incr,
        ("key", "Increments an integer by 1.")),
    write("incrby", 3, ONE_KEY, incrby,
        ("key increment", "Increments an integer by the given amount.")),
    write("incrbyfloat", 3, ONE_KEY, incrbyfloat,
        ("key increment", "Increments a floating-point number by the given amount.")),
    read("lcs", -3, TWO_KEYS, lcs, (
        "key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]",
        "Finds the longest common subsequence of two values.",
    )),
    read("mget", -2, ALL_KEYS, mget,
        ("key [key ...]", "Reads several values.")),
    write("mset", -3, KEY_VALUE_PAIRS, mset,
        ("key value [key value ...]", "Sets several values.")),
    write("msetnx", -3, KEY_VALUE_PAIRS, msetnx,
        ("key value [key value ...]", "Sets several values, if none of the keys exists.")),
    write("psetex", 4, ONE_KEY, psetex,
        ("key milliseconds value", "Sets a value with a TTL in milliseconds.")),
    write("set", -3, ONE_KEY, set, (
        "key value [NX|XX|IFEQ value|IFNE value] [GET] \
         [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|KEEPTTL]",
        "Sets a value.",
    )),
    write("setex", 4, ONE_KEY, setex,
        ("key seconds value", "Sets a value with a TTL in seconds.")),
    write("setnx", 3, ONE_KEY, setnx,
        ("key value", "Sets a value, if the key doesn't exist.")),
    write("setrange", 4, ONE_KEY, setrange,
        ("key offset value", "Overwrites part of a value.")),
    read("strlen", 2, ONE_KEY, strlen,
        ("key", "Returns the length of a value.")),
    read("substr", 4, ONE_KEY, getrange,
        ("key start end", "Reads a substring of a value.")),
];

/// `GET key`
fn get(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let value = keyspace.get_string(&args.next_key()?)?;
    keyspace.bulk_or_null(value)
}

/// `MGET key [key ...]`
fn mget(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    keyspace.strings_reply(&args.take_remaining_keys()?)
}

/// `STRLEN key`
fn strlen(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let value = keyspace.get_string(&args.next_key()?)?.unwrap_or_default();
    Ok(Reply::count(value.len()))
}

/// `GETRANGE key start end`
///
/// Also handles `SUBSTR`.
fn getrange(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let start = args.next_integer()?;
    let end = args.next_integer()?;
    let value = keyspace.get_string(&key)?.unwrap_or_default();
    // Two negative indexes in reverse order select nothing, even if both would be clamped to the
    // first byte.
    if start < 0 && end < 0 && start > end {
        return keyspace.bulk_reply(b"");
    }
    keyspace.bulk_reply(&value[substring_range(start, end, value.len())])
}

/// Like [`index_range`], but with Redis' rule for strings: a `last` before the start is clamped to
/// the first position.
pub(super) fn substring_range(first: i64, last: i64, len: usize) -> Range<usize> {
    let min_index = -(len as i64);
    index_range(first, last.max(min_index), len)
}

/// `SET key value [NX|XX|IFEQ value|IFNE value] [GET] [EX seconds|PX milliseconds|EXAT unix-time|PXAT
/// unix-time-milliseconds|KEEPTTL]`
fn set(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let request = parse_set(args)?;
    execute_set(keyspace, &request)
}

/// `SETNX key value`
fn setnx(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    set_without_expiry(keyspace, args, SetCondition::Absent, SetReplyKind::Integer)
}

/// `GETSET key value`
fn getset(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    set_without_expiry(keyspace, args, SetCondition::None, SetReplyKind::OldValue)
}

/// Parses `key value`, and runs it as a `SET`.
fn set_without_expiry(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    condition: SetCondition,
    reply_kind: SetReplyKind,
) -> Result {
    let key = args.next_key()?;
    let value = args.next()?;
    execute_set(
        keyspace,
        &SetCommand { key, value, condition, expiry: ExpiryArg::Never, reply_kind },
    )
}

fn execute_set(keyspace: &mut Keyspace<'_>, request: &SetCommand) -> Result {
    let SetCommand { key, value, condition, expiry, reply_kind } = request;
    keyspace.check_permission(AccessRight::Write, key)?;
    let old_value =
        if *reply_kind == SetReplyKind::OldValue { keyspace.get_string(key)? } else { None };
    let old_value_reply = keyspace.bulk_or_null(old_value)?;
    let should_set = is_condition_met(keyspace, key, condition)?;
    if should_set {
        keyspace.put_and_notify(key, value, expiry.to_ttl(keyspace.batch.wall_clock_ms))?;
    }
    Ok(match reply_kind {
        SetReplyKind::Status if should_set => Reply::OK,
        SetReplyKind::Status => Reply::Null,
        SetReplyKind::Integer => Reply::Integer(should_set.into()),
        SetReplyKind::OldValue => old_value_reply,
    })
}

fn is_condition_met(keyspace: &Keyspace<'_>, key: &[u8], condition: &SetCondition) -> Result<bool> {
    match condition {
        SetCondition::None => Ok(true),
        SetCondition::Absent => Ok(keyspace.get(key)?.is_none()),
        SetCondition::Present => Ok(keyspace.get(key)?.is_some()),
        SetCondition::Equal(value) => value_equals(keyspace, key, value),
        SetCondition::NotEqual(value) => Ok(!value_equals(keyspace, key, value)?),
    }
}

fn value_equals(keyspace: &Keyspace<'_>, key: &[u8], value: &[u8]) -> Result<bool> {
    keyspace.charge_visit(value.len())?;
    Ok(keyspace.get_string(key)? == Some(value))
}

/// `SETEX key seconds value`
fn setex(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    set_with_expiry(keyspace, args, TimeUnit::Seconds, "setex")
}

/// `PSETEX key milliseconds value`
fn psetex(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    set_with_expiry(keyspace, args, TimeUnit::Milliseconds, "psetex")
}

fn set_with_expiry(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    unit: TimeUnit,
    command: &'static str,
) -> Result {
    let key = args.next_key()?;
    let ttl = args.next_integer()?;
    let expiry = positive_expiry(ttl, unit, TimeBase::Now, command)?;
    let value = args.next()?;
    keyspace.put_and_notify(&key, &value, expiry.to_ttl(keyspace.batch.wall_clock_ms))?;
    Ok(Reply::OK)
}

/// `GETDEL key`
fn getdel(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let reply = keyspace.bulk_or_null(keyspace.get_string(&key)?)?;
    keyspace.delete_and_notify(&key)?;
    Ok(reply)
}

/// `GETEX key [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|PERSIST]`
fn getex(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let mut expiry_option = ExpiryOption::default();
    while !args.is_empty() {
        expiry_option.consume(args, "PERSIST")?;
    }
    let Some(value) = keyspace.get_string(&key)? else { return Ok(Reply::Null) };
    let reply = keyspace.bulk_reply(value)?;
    // Redis validates the expiry only if the key exists.
    if let Some(expiry) = expiry_option.to_expiry("getex")? {
        keyspace.set_ttl_and_notify(&key, expiry.to_ttl(keyspace.batch.wall_clock_ms))?;
    }
    Ok(reply)
}

/// `DELEX key [IFEQ|IFNE value]`
fn delex(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let condition = match args.len() {
        0 => SetCondition::None,
        2 if args.consume_option("IFEQ") => SetCondition::Equal(args.next()?),
        2 if args.consume_option("IFNE") => SetCondition::NotEqual(args.next()?),
        2 => return Err(CommandError::generic("Invalid condition. Use IFEQ or IFNE")),
        _ => return Err(ArgError::WrongArity("delex").into()),
    };
    keyspace.check_permission(AccessRight::Write, &key)?;
    if !is_condition_met(keyspace, &key, &condition)? {
        return Ok(Reply::Integer(0));
    }
    let existed = keyspace.delete_and_notify(&key)?;
    Ok(Reply::Integer(existed.into()))
}

/// `MSET key value [key value ...]`
fn mset(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let pairs = read_pairs(args, "mset")?;
    put_pairs(keyspace, &pairs)?;
    Ok(Reply::OK)
}

/// `MSETNX key value [key value ...]`
fn msetnx(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let pairs = read_pairs(args, "msetnx")?;
    let mut all_absent = true;
    for (key, _) in &pairs {
        keyspace.check_permission(AccessRight::Write, key)?;
        all_absent &= keyspace.get(key)?.is_none();
    }
    if all_absent {
        put_pairs(keyspace, &pairs)?;
    }
    Ok(Reply::Integer(all_absent.into()))
}

/// Reads `key value [key value ...]`.
fn read_pairs(args: &mut Args<'_>, command: &'static str) -> Result<Vec<(Bytes, Bytes)>> {
    if !args.len().is_multiple_of(2) {
        return Err(ArgError::WrongArity(command).into());
    }
    let mut pairs = Vec::new();
    while !args.is_empty() {
        // All keys are validated before any is written.
        let key = args.database().to_store_key(&args.next()?)?;
        let value = args.next()?;
        pairs.push((key, value));
    }
    Ok(pairs)
}

fn put_pairs(keyspace: &mut Keyspace<'_>, pairs: &[(Bytes, Bytes)]) -> Result<()> {
    for (key, value) in pairs {
        keyspace.put_and_notify(key, value, Ttl::Unlimited)?;
    }
    Ok(())
}

/// `APPEND key value`
fn append(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let old_value = keyspace.get_string(&key)?.unwrap_or_default();
    let suffix = args.next()?;
    keyspace.reserve_memory(old_value.len() + suffix.len())?;
    let new_value = [old_value, &suffix].concat();
    let changed_bytes = old_value.len()..new_value.len();
    keyspace.patch(&key, &new_value, changed_bytes)?;
    keyspace.notify(EventClass::String, "append", &key)?;
    Ok(Reply::count(new_value.len()))
}

/// `SETRANGE key offset value`
fn setrange(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let offset = args.next_integer()?;
    let replacement = args.next()?;
    let offset =
        usize::try_from(offset).map_err(|_| CommandError::generic("offset is out of range"))?;
    let old_value = keyspace.get_string(&key)?.unwrap_or_default();
    if replacement.is_empty() {
        return Ok(Reply::count(old_value.len()));
    }
    let changed_bytes = offset..offset.saturating_add(replacement.len());
    let mut new_value = padded_copy(keyspace, old_value, changed_bytes.end)?;
    new_value[changed_bytes.clone()].copy_from_slice(&replacement);
    keyspace.patch(&key, &new_value, changed_bytes)?;
    keyspace.notify(EventClass::String, "setrange", &key)?;
    Ok(Reply::count(new_value.len()))
}

/// Copies a value, and pads the copy with zero bytes to at least `min_len` bytes.
pub(super) fn padded_copy(
    keyspace: &Keyspace<'_>,
    value: &[u8],
    min_len: usize,
) -> Result<Vec<u8>> {
    // The client chooses the length, so it is checked before anything is allocated.
    if min_len > MAX_VALUE_BYTES {
        let message = "string exceeds maximum allowed size (MaxValueSize)";
        return Err(CommandError::Unsupported(Reply::error(message)));
    }
    keyspace.reserve_memory(value.len() + min_len)?;
    let mut copy = value.to_vec();
    copy.resize(min_len.max(value.len()), 0);
    keyspace.charge_visit(copy.len())?;
    Ok(copy)
}

/// `INCR key`
fn incr(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    increment_by(keyspace, &args.next_key()?, 1)
}

/// `DECR key`
fn decr(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    increment_by(keyspace, &args.next_key()?, -1)
}

/// `INCRBY key increment`
fn incrby(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let increment = args.next_integer()?;
    increment_by(keyspace, &key, increment)
}

/// `DECRBY key decrement`
fn decrby(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let decrement = args.next_integer()?;
    let increment = decrement.checked_neg().ok_or(ArgError::Other("decrement would overflow"))?;
    increment_by(keyspace, &key, increment)
}

fn increment_by(keyspace: &mut Keyspace<'_>, key: &[u8], increment: i64) -> Result {
    let old_number = match keyspace.get_string(key)? {
        Some(text) => parse_integer(text).ok_or(ArgError::NotAnInteger)?,
        None => 0,
    };
    let new_number = old_number.checked_add(increment).ok_or(ArgError::Overflow)?;
    keyspace.put(key, itoa::Buffer::new().format(new_number).as_bytes(), Ttl::Keep)?;
    keyspace.notify(EventClass::String, "incrby", key)?;
    Ok(Reply::Integer(new_number))
}

/// `INCRBYFLOAT key increment`
fn incrbyfloat(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let old_number = Decimal::parse(keyspace.get_string(&key)?.unwrap_or(b"0"))?;
    let increment = Decimal::parse(&args.next()?)?;
    let new_text = old_number.format_sum(increment)?;
    keyspace.put(&key, new_text.as_bytes(), Ttl::Keep)?;
    keyspace.notify(EventClass::String, "incrbyfloat", &key)?;
    Ok(Reply::bulk(new_text))
}
