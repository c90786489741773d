//! The commands for strings.

use bytes::Bytes;

use super::decimal::Decimal;
use crate::kv::{Right, Typed};
use crate::redis::expiry::{Expiry, Left, Unit};
use crate::redis::keyspace::Keyspace;
use crate::redis::set_options::{
    Condition, ExpiryOption, Set, SetAnswer, parse_set, positive_expiry,
};
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{ALL, Entry, Keys, ONE, TWO, read, write};
use crate::redis::{Mistake, Reply, Words, integer};

const PAIRS: Keys = Keys::Range(1, -1, 2);

/// The longest value that a cluster can be set to accept.
const MAX_VALUE_BYTES: usize = 4 << 20;

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("append", 3, ONE, append, ("key value", "Appends to a value, or sets it if there is none.")),
    write("decr", 2, ONE, |keys, words| increment(keys, &words.key()?, -1), ("key", "Subtracts 1 from a number.")),
    write("decrby", 3, ONE, decrby, ("key decrement", "Subtracts from a number.")),
    write("delex", -2, ONE, delex, ("key [IFEQ|IFNE value]", "Deletes a key, if it has or hasn't a value.")),
    read("get", 2, ONE, get, ("key", "Reads a value.")),
    write("getdel", 2, ONE, getdel, ("key", "Reads a value and deletes the key.")),
    write("getex", -2, ONE, getex, (
        "key [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|PERSIST]",
        "Reads a value and sets how long the key lives.",
    )),
    read("getrange", 4, ONE, getrange, ("key start end", "Reads a part of a value.")),
    write("getset", 3, ONE, |keys, words| set_plainly(keys, words, Condition::None, SetAnswer::Old),
        ("key value", "Sets a value and answers the old one.")),
    write("incr", 2, ONE, |keys, words| increment(keys, &words.key()?, 1), ("key", "Adds 1 to a number.")),
    write("incrby", 3, ONE, |keys, words| increment(keys, &words.key()?, words.integer()?),
        ("key increment", "Adds to a number.")),
    write("incrbyfloat", 3, ONE, incrbyfloat, ("key increment", "Adds to a decimal number.")),
    read("lcs", -3, TWO, super::lcs::lcs,
        ("key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]", "Finds the longest common subsequence of two values.")),
    read("mget", -2, ALL, mget, ("key [key ...]", "Reads several values.")),
    write("mset", -3, PAIRS, mset, ("key value [key value ...]", "Sets several values.")),
    write("msetnx", -3, PAIRS, msetnx, ("key value [key value ...]", "Sets several values, if none of the keys exists.")),
    write("psetex", 4, ONE, |keys, words| set_for(keys, words, Unit::Milliseconds, "psetex"),
        ("key milliseconds value", "Sets a value that lives for so long.")),
    write("set", -3, ONE, |keys, words| set(keys, &parse_set(words)?), (
        "key value [NX|XX|IFEQ value|IFNE value] [GET] \
         [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|KEEPTTL]",
        "Sets a value.",
    )),
    write("setex", 4, ONE, |keys, words| set_for(keys, words, Unit::Seconds, "setex"),
        ("key seconds value", "Sets a value that lives for so long.")),
    write("setnx", 3, ONE, |keys, words| set_plainly(keys, words, Condition::Absent, SetAnswer::Number),
        ("key value", "Sets a value, if the key doesn't exist.")),
    write("setrange", 4, ONE, setrange, ("key offset value", "Writes over a part of a value.")),
    read("strlen", 2, ONE, strlen, ("key", "Tells the length of a value.")),
    read("substr", 4, ONE, getrange, ("key start end", "Reads a part of a value.")),
];

fn get(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    keys.bulk_or_null(keys.string(&words.key()?)?)
}

fn mget(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let value = |key: &Bytes| match keys.get(key)? {
        Some(Typed::String(value)) => keys.bulk(value),
        _ => Ok(Reply::Null),
    };
    words.keys()?.iter().map(value).collect::<Result<_>>().map(Reply::Array)
}

fn strlen(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    Ok(Reply::count(keys.string(&words.key()?)?.unwrap_or_default().len()))
}

fn getrange(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, start, end) = (words.key()?, words.integer()?, words.integer()?);
    let value = keys.string(&key)?.unwrap_or_default();
    // If both count from the end, the wrong order means nothing, also where both lie before it.
    let is_reversed = start < 0 && end < 0 && start > end;
    keys.bulk(if is_reversed { &[] } else { &value[part(start, end, value.len())] })
}

/// The positions from `start` to `end`, both included, among `len`. Negative ones count from the end.
/// Unlike in a list, an `end` before the beginning stands for the first position.
pub(super) fn part(start: i64, end: i64, len: usize) -> std::ops::Range<usize> {
    super::shared::positions(start, end.max(-(len as i64)), len)
}

fn holds(keys: &Keyspace<'_>, key: &[u8], condition: &Condition) -> Result<bool> {
    Ok(match condition {
        Condition::None => true,
        Condition::Absent => keys.get(key)?.is_none(),
        Condition::Present => keys.get(key)?.is_some(),
        Condition::Equal(value) | Condition::NotEqual(value) => {
            keys.visit(value.len())?;
            (keys.string(key)? == Some(value)) == matches!(condition, Condition::Equal(_))
        }
    })
}

fn set(keys: &mut Keyspace<'_>, command: &Set) -> Result {
    let Set { key, value, condition, expiry, answer } = command;
    keys.permit(Right::Write, key)?;
    let old = if *answer == SetAnswer::Old { keys.string(key)? } else { None };
    let (old, is_done) = (keys.bulk_or_null(old)?, holds(keys, key, condition)?);
    if is_done {
        keys.put(key, value, expiry.left(keys.batch.wall))?;
    }
    Ok(match answer {
        SetAnswer::Number => Reply::Integer(is_done.into()),
        SetAnswer::Done if is_done => Reply::OK,
        SetAnswer::Done | SetAnswer::Old => old,
    })
}

fn set_plainly(
    keys: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    condition: Condition,
    answer: SetAnswer,
) -> Result {
    let (key, value) = (words.key()?, words.next()?);
    set(keys, &Set { key, value, condition, expiry: Expiry::Never, answer })
}

fn set_for(
    keys: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    unit: Unit,
    name: &'static str,
) -> Result {
    let (key, expiry) = (words.key()?, positive_expiry(words.integer()?, unit, false, name)?);
    keys.put(&key, &words.next()?, expiry.left(keys.batch.wall)).map(|()| Reply::OK)
}

fn getdel(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let value = keys.bulk_or_null(keys.string(&key)?)?;
    keys.delete(&key).map(|_| value)
}

fn getex(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, mut option) = (words.key()?, ExpiryOption::default());
    while !words.is_empty() {
        option.take(words, "PERSIST")?;
    }
    let Some(value) = keys.string(&key)? else { return Ok(Reply::Null) };
    let value = keys.bulk(value)?;
    if let Some(expiry) = option.read("getex")? {
        keys.set_left(&key, expiry.left(keys.batch.wall))?;
    }
    Ok(value)
}

fn delex(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let condition = match words.len() {
        0 => Condition::None,
        2 if words.takes("IFEQ") => Condition::Equal(words.next()?),
        2 if words.takes("IFNE") => Condition::NotEqual(words.next()?),
        2 => return Err(Stop::error("Invalid condition. Use IFEQ or IFNE")),
        _ => return Err(Mistake::Count("delex").into()),
    };
    keys.permit(Right::Write, &key)?;
    Ok(Reply::Integer((holds(keys, &key, &condition)? && keys.delete(&key)?).into()))
}

fn pairs(words: &mut Words<'_>, name: &'static str) -> Result<Vec<(Bytes, Bytes)>> {
    if !words.len().is_multiple_of(2) {
        return Err(Mistake::Count(name).into());
    }
    (0..words.len() / 2).map(|_| Ok((words.key()?, words.next()?))).collect()
}

fn put_all(keys: &mut Keyspace<'_>, pairs: &[(Bytes, Bytes)]) -> Result<()> {
    pairs.iter().try_for_each(|(key, value)| keys.put(key, value, Left::Unlimited))
}

fn mset(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    put_all(keys, &pairs(words, "mset")?).map(|()| Reply::OK)
}

fn msetnx(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (pairs, mut exists) = (pairs(words, "msetnx")?, false);
    for (key, _) in &pairs {
        keys.permit(Right::Write, key)?;
        exists |= keys.get(key)?.is_some();
    }
    if !exists {
        put_all(keys, &pairs)?;
    }
    Ok(Reply::Integer((!exists).into()))
}

fn append(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let old = keys.string(&key)?.unwrap_or_default();
    let (start, whole) = (old.len(), [old, &words.next()?].concat());
    keys.patch(&key, &whole, start..whole.len()).map(|()| Reply::count(whole.len()))
}

/// A copy of a value, with zero bytes after it if it is shorter than `bytes`.
pub(super) fn padded(keys: &Keyspace<'_>, value: &[u8], bytes: usize) -> Result<Vec<u8>> {
    if bytes > MAX_VALUE_BYTES {
        let text = "string exceeds maximum allowed size (MaxValueSize)";
        return Err(Stop::Refused(Reply::error(text)));
    }
    let mut whole = value.to_vec();
    whole.resize(bytes.max(value.len()), 0);
    keys.visit(whole.len()).map(|()| whole)
}

fn setrange(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, offset, part) = (words.key()?, words.integer()?, words.next()?);
    let offset = usize::try_from(offset).map_err(|_| Stop::error("offset is out of range"))?;
    let old = keys.string(&key)?.unwrap_or_default();
    if part.is_empty() {
        return Ok(Reply::count(old.len()));
    }
    let mut whole = padded(keys, old, offset.saturating_add(part.len()))?;
    whole[offset..][..part.len()].copy_from_slice(&part);
    keys.patch(&key, &whole, offset..offset + part.len()).map(|()| Reply::count(whole.len()))
}

fn decrby(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, by) = (words.key()?, words.integer()?.checked_neg());
    increment(keys, &key, by.ok_or(Mistake::Other("decrement would overflow"))?)
}

fn increment(keys: &mut Keyspace<'_>, key: &[u8], by: i64) -> Result {
    let old = keys.string(key)?.map_or(Some(0), integer).ok_or(Mistake::NotAnInteger)?;
    let new = old.checked_add(by).ok_or(Mistake::Overflow)?;
    keys.put(key, itoa::Buffer::new().format(new).as_bytes(), Left::Kept)?;
    Ok(Reply::Integer(new))
}

fn incrbyfloat(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let old = Decimal::read(keys.string(&key)?.unwrap_or(b"0"))?;
    let new = old.sum(Decimal::read(&words.next()?)?)?;
    keys.put(&key, new.as_bytes(), Left::Kept).map(|()| Reply::bulk(new))
}
