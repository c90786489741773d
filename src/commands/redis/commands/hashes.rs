//! The commands for hashes.
//!
//! What Redis calls a field of a hash is a *name* here. It is stored in a *field* of the key's
//! [`Map`], as [`hashed_names`](super::hashed_names) describes.

use raft_state::kv::MapKind::Hash;
use raft_state::kv::{Map, Right};

use super::arguments::{expect_end, read_signed_count};
use super::collection_scan::Scan;
use super::decimal::Decimal;
use super::hashed_names::{NO_PREFIX, all_ranks, field_for, remove_names, show_name, unhashed};
use super::sampling::{check_pair_count, random_names, sample_ranks};
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::{Item, Listing};
use crate::redis::notifications::Class;
use crate::redis::reply::Shape;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, ONE, read, write};
use crate::redis::{Mistake, Reply, Words, integer};

/// A row has the name, the [arity](Entry::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("hdel", -3, ONE, hdel,
        ("key field [field ...]", "Removes fields of a hash.")),
    read("hexists", 3, ONE, hexists,
        ("key field", "Tells whether a hash has a field.")),
    read("hget", 3, ONE, hget,
        ("key field", "Reads a field of a hash.")),
    read("hgetall", 2, ONE, hgetall,
        ("key", "Reads all fields of a hash with their values.")),
    write("hincrby", 4, ONE, hincrby,
        ("key field increment", "Adds to a number in a hash.")),
    write("hincrbyfloat", 4, ONE, hincrbyfloat,
        ("key field increment", "Adds to a decimal number in a hash.")),
    read("hkeys", 2, ONE, hkeys,
        ("key", "Lists the fields of a hash.")),
    read("hlen", 2, ONE, hlen,
        ("key", "Counts the fields of a hash.")),
    read("hmget", -3, ONE, hmget,
        ("key field [field ...]", "Reads several fields of a hash.")),
    write("hmset", -4, ONE, hmset,
        ("key field value [field value ...]", "Sets fields of a hash.")),
    read("hrandfield", -2, ONE, hrandfield,
        ("key [count [WITHVALUES]]", "Reads random fields of a hash.")),
    read("hscan", -3, ONE, hscan,
        ("key cursor [MATCH pattern] [COUNT count] [NOVALUES]", "Reads a hash page by page.")),
    write("hset", -4, ONE, hset,
        ("key field value [field value ...]", "Sets fields of a hash, and counts the new ones.")),
    write("hsetnx", 4, ONE, hsetnx,
        ("key field value", "Sets a field of a hash, if it doesn't exist.")),
    read("hstrlen", 3, ONE, hstrlen,
        ("key field", "Tells the length of a value in a hash.")),
    read("hvals", 2, ONE, hvals,
        ("key", "Lists the values of a hash.")),
];

pub(super) fn get_value<'a>(
    keyspace: &Keyspace<'_>,
    hash: Map<'a>,
    name: &[u8],
) -> Result<Option<&'a [u8]>> {
    let field = field_for(keyspace, name)?;
    Ok(hash.get(&field))
}

fn set_value(keyspace: &mut Keyspace<'_>, key: &[u8], name: &[u8], value: &[u8]) -> Result<()> {
    let field = field_for(keyspace, name)?;
    keyspace.set_field(key, Hash, &field, value)
}

/// Parses `key field`, and looks that value up.
fn requested_value<'a>(
    keyspace: &'a Keyspace<'_>,
    words: &mut Words<'_>,
) -> Result<Option<&'a [u8]>> {
    let hash = keyspace.map(&words.key()?, Hash)?;
    let name = words.next()?;
    get_value(keyspace, hash, &name)
}

fn show_pair<'a>(field: &'a [u8], value: &'a [u8]) -> Item<'a> {
    Item::Pair(unhashed(NO_PREFIX, field), value)
}

/// `HGET key field`
fn hget(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let value = requested_value(keyspace, words)?;
    keyspace.bulk_or_null(value)
}

/// `HEXISTS key field`
fn hexists(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let exists = requested_value(keyspace, words)?.is_some();
    Ok(Reply::Integer(exists.into()))
}

/// `HSTRLEN key field`
fn hstrlen(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let value = requested_value(keyspace, words)?.unwrap_or_default();
    Ok(Reply::count(value.len()))
}

/// `HLEN key`
fn hlen(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let hash = keyspace.map(&words.key()?, Hash)?;
    Ok(Reply::count(hash.len()))
}

/// `HMGET key field [field ...]`
fn hmget(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let hash = keyspace.map(&words.key()?, Hash)?;
    let mut values = Vec::new();
    for name in words.rest() {
        let value = get_value(keyspace, hash, name)?;
        values.push(keyspace.bulk_or_null(value)?);
    }
    Ok(Reply::Array(values))
}

/// `HGETALL key`
fn hgetall(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let hash = keyspace.map(&key, Hash)?;
    let listing = Listing { shape: Shape::Map, ranks: all_ranks(hash), show: show_pair };
    keyspace.list(&key, hash, listing)
}

/// `HKEYS key`
fn hkeys(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let hash = keyspace.map(&key, Hash)?;
    let listing = Listing { shape: Shape::Array, ranks: all_ranks(hash), show: show_name };
    keyspace.list(&key, hash, listing)
}

/// `HVALS key`
fn hvals(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let hash = keyspace.map(&key, Hash)?;
    let listing =
        Listing { shape: Shape::Array, ranks: all_ranks(hash), show: |_, value| Item::Bulk(value) };
    keyspace.list(&key, hash, listing)
}

/// `HRANDFIELD key [count [WITHVALUES]]`
fn hrandfield(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let has_option = words.len() > 2;
    if !has_option {
        return random_names(keyspace, words, Hash);
    }
    let key = words.key()?;
    let count = read_signed_count(words)?;
    if !words.takes("WITHVALUES") {
        return Err(Mistake::Syntax.into());
    }
    expect_end(words)?;
    check_pair_count(count)?;
    let hash = keyspace.map(&key, Hash)?;
    let ranks = sample_ranks(keyspace, hash, count)?;
    keyspace.list(&key, hash, Listing { shape: Shape::Pairs, ranks, show: show_pair })
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
fn hscan(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let scan = Scan::parse(keyspace, words, Hash)?;
    scan.reply_with_page(keyspace, NO_PREFIX, |name, value, page| {
        page.push(keyspace.bulk(name)?);
        if !scan.wants_only_names {
            page.push(keyspace.bulk(value)?);
        }
        Ok(())
    })
}

/// `HSET key field value [field value ...]`
fn hset(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let added = set_pairs(keyspace, words, "hset")?;
    Ok(Reply::count(added))
}

/// `HMSET key field value [field value ...]`
fn hmset(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    set_pairs(keyspace, words, "hmset")?;
    Ok(Reply::OK)
}

/// Runs `HSET` or `HMSET`, and returns how many of the names are new.
fn set_pairs(
    keyspace: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    command: &'static str,
) -> Result<usize> {
    // The key and the pairs are an odd number of words.
    if words.len().is_multiple_of(2) {
        return Err(Mistake::Count(command).into());
    }
    let key = words.key()?;
    let (pairs, _) = words.rest().as_chunks();
    let len_before = keyspace.map(&key, Hash)?.len();
    // A value that stays the same is written, too: in Redis, `WATCH` counts that as a change.
    for [name, value] in pairs {
        set_value(keyspace, &key, name, value)?;
    }
    keyspace.notify(Class::Hash, "hset", &key)?;
    let len_after = keyspace.map(&key, Hash)?.len();
    Ok(len_after - len_before)
}

/// `HSETNX key field value`
fn hsetnx(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let name = words.next()?;
    let value = words.next()?;
    keyspace.permit(Right::Write, &key)?;
    let hash = keyspace.map(&key, Hash)?;
    let is_new = get_value(keyspace, hash, &name)?.is_none();
    if is_new {
        set_value(keyspace, &key, &name, &value)?;
        keyspace.notify(Class::Hash, "hset", &key)?;
    }
    Ok(Reply::Integer(is_new.into()))
}

/// `HDEL key field [field ...]`
fn hdel(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    remove_names(keyspace, words, Hash)
}

/// `HINCRBY key field increment`
fn hincrby(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let name = words.next()?;
    let increment = words.integer()?;
    let hash = keyspace.map(&key, Hash)?;
    let old = match get_value(keyspace, hash, &name)? {
        Some(text) => integer(text).ok_or(Mistake::Other("hash value is not an integer"))?,
        None => 0,
    };
    let new = old.checked_add(increment).ok_or(Mistake::Overflow)?;
    set_value(keyspace, &key, &name, new.to_string().as_bytes())?;
    keyspace.notify(Class::Hash, "hincrby", &key)?;
    Ok(Reply::Integer(new))
}

/// `HINCRBYFLOAT key field increment`
fn hincrbyfloat(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let name = words.next()?;
    let increment = Decimal::parse(&words.next()?)?;
    if !increment.is_finite() {
        return Err(Stop::error("value is NaN or Infinity"));
    }
    let hash = keyspace.map(&key, Hash)?;
    let old_text = get_value(keyspace, hash, &name)?.unwrap_or(b"0");
    let old = Decimal::parse(old_text).map_err(|_| Stop::error("hash value is not a float"))?;
    let new_text = old.sum(increment)?;
    set_value(keyspace, &key, &name, new_text.as_bytes())?;
    keyspace.notify(Class::Hash, "hincrbyfloat", &key)?;
    Ok(Reply::bulk(new_text))
}
