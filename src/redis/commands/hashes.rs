//! The commands for hashes. Each name is a field as [`shared::hashed`] makes it without a prefix, and its
//! value is the field's value.

use bytes::Bytes;

use super::decimal::Decimal;
use super::shared::{self, Scan, field_of};
use crate::kv::MapKind::Hash;
use crate::kv::{Map, Right};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, ONE, read, write};
use crate::redis::{Mistake, Reply, Words, integer};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("hdel", -3, ONE, |keys, words| shared::remove_names(keys, words, Hash),
        ("key field [field ...]", "Removes fields of a hash.")),
    read("hexists", 3, ONE, |keys, words| Ok(Reply::Integer(named(keys, words)?.is_some().into())),
        ("key field", "Tells whether a hash has a field.")),
    read("hget", 3, ONE, |keys, words| keys.bulk_or_null(named(keys, words)?), ("key field", "Reads a field of a hash.")),
    read("hgetall", 2, ONE, hgetall, ("key", "Reads all fields of a hash with their values.")),
    write("hincrby", 4, ONE, hincrby, ("key field increment", "Adds to a number in a hash.")),
    write("hincrbyfloat", 4, ONE, hincrbyfloat, ("key field increment", "Adds to a decimal number in a hash.")),
    read("hkeys", 2, ONE, hkeys, ("key", "Lists the fields of a hash.")),
    read("hlen", 2, ONE, |keys, words| Ok(Reply::count(keys.map(&words.key()?, Hash)?.len())),
        ("key", "Counts the fields of a hash.")),
    read("hmget", -3, ONE, hmget, ("key field [field ...]", "Reads several fields of a hash.")),
    write("hmset", -4, ONE, |keys, words| set_all(keys, words, "hmset").map(|_| Reply::OK),
        ("key field value [field value ...]", "Sets fields of a hash.")),
    read("hrandfield", -2, ONE, hrandfield, ("key [count [WITHVALUES]]", "Reads random fields of a hash.")),
    read("hscan", -3, ONE, hscan, ("key cursor [MATCH pattern] [COUNT count] [NOVALUES]", "Reads a hash page by page.")),
    write("hset", -4, ONE, |keys, words| set_all(keys, words, "hset").map(Reply::count),
        ("key field value [field value ...]", "Sets fields of a hash, and counts the new ones.")),
    write("hsetnx", 4, ONE, hsetnx, ("key field value", "Sets a field of a hash, if it doesn't exist.")),
    read("hstrlen", 3, ONE, |keys, words| Ok(Reply::count(named(keys, words)?.map_or(0, <[u8]>::len))),
        ("key field", "Tells the length of a value in a hash.")),
    read("hvals", 2, ONE, hvals, ("key", "Lists the values of a hash.")),
];

pub(super) fn value_of<'a>(
    keys: &Keyspace<'_>,
    hash: Map<'a>,
    name: &[u8],
) -> Result<Option<&'a [u8]>> {
    Ok(hash.get(&field_of(keys, name)?))
}

/// The value that the next two words name.
fn named<'a>(keys: &'a Keyspace<'_>, words: &mut Words<'_>) -> Result<Option<&'a [u8]>> {
    value_of(keys, keys.map(&words.key()?, Hash)?, &words.next()?)
}

fn hmget(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let hash = keys.map(&words.key()?, Hash)?;
    let values = words.rest().iter().map(|name| keys.bulk_or_null(value_of(keys, hash, name)?));
    values.collect::<Result<_>>().map(Reply::Array)
}

fn hgetall(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let pair = |name, value| Ok((keys.bulk(name)?, keys.bulk(value)?));
    shared::listed(keys.map(&words.key()?, Hash)?.iter(), pair).map(Reply::Map)
}

fn hkeys(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    shared::listed(keys.map(&words.key()?, Hash)?.iter(), |name, _| keys.bulk(name))
        .map(Reply::Array)
}

fn hvals(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    shared::listed(keys.map(&words.key()?, Hash)?.iter(), |_, value| keys.bulk(value))
        .map(Reply::Array)
}

fn hrandfield(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    if words.len() < 3 {
        return shared::random_names(keys, words, Hash);
    }
    let (key, count) = (words.key()?, shared::random_count(words)?);
    if !words.takes("WITHVALUES") || !words.is_empty() {
        return Err(Mistake::Syntax.into());
    }
    if count.abs() > i64::MAX / 2 {
        return Err(Stop::error("value is out of range"));
    }
    let pair = |name, value| Ok((keys.bulk(name)?, keys.bulk(value)?));
    shared::sampled(keys, keys.map(&key, Hash)?, count, pair).map(Reply::Pairs)
}

fn hscan(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let mut has_values = true;
    let (scan, hash) = Scan::begin(keys, words, Hash, |words| {
        words.takes("NOVALUES").then(|| has_values = false).is_some()
    })?;
    scan.page(keys, hash, b"", |name, value, items| {
        items.push(keys.bulk(name)?);
        items.extend(has_values.then(|| keys.bulk(value)).transpose()?);
        Ok(())
    })
}

fn set(keys: &mut Keyspace<'_>, key: &[u8], name: &[u8], value: &[u8]) -> Result<()> {
    let field = field_of(keys, name)?;
    keys.set_field(key, Hash, &field, value)
}

/// Returns how many of the fields are new.
fn set_all(keys: &mut Keyspace<'_>, words: &mut Words<'_>, command: &'static str) -> Result<usize> {
    if words.len().is_multiple_of(2) {
        return Err(Mistake::Count(command).into());
    }
    let key = words.key()?;
    let before = keys.map(&key, Hash)?.len();
    // Also a value that stays the same is written: `WATCH` of Redis counts that as a change.
    for [name, value] in words.rest().as_chunks().0 {
        set(keys, &key, name, value)?;
    }
    Ok(keys.map(&key, Hash)?.len() - before)
}

fn hsetnx(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, name, value) = (words.key()?, words.next()?, words.next()?);
    keys.permit(Right::Write, &key)?;
    let is_new = value_of(keys, keys.map(&key, Hash)?, &name)?.is_none();
    if is_new {
        set(keys, &key, &name, &value)?;
    }
    Ok(Reply::Integer(is_new.into()))
}

fn hincrby(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, name, by) = (words.key()?, words.next()?, words.integer()?);
    let old = value_of(keys, keys.map(&key, Hash)?, &name)?.map_or(Some(0), integer);
    let old = old.ok_or(Mistake::Other("hash value is not an integer"))?;
    let new = old.checked_add(by).ok_or(Mistake::Overflow)?;
    set(keys, &key, &name, new.to_string().as_bytes()).map(|()| Reply::Integer(new))
}

fn hincrbyfloat(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, name, by) = (words.key()?, words.next()?, Decimal::read(&words.next()?)?);
    if !by.is_finite() {
        return Err(Stop::error("value is NaN or Infinity"));
    }
    let old = value_of(keys, keys.map(&key, Hash)?, &name)?.unwrap_or(b"0");
    let old = Decimal::read(old).map_err(|_| Stop::error("hash value is not a float"))?;
    let new = Bytes::from(old.sum(by)?);
    set(keys, &key, &name, &new).map(|()| Reply::Bulk(new))
}
