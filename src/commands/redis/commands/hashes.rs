//! The hash commands.
//!
//! What Redis calls a hash field is a *name* here. It is stored in a *field* of the key's [`Map`],
//! whose bytes are a short hash of the name followed by the name; see
//! [`hashed_names`](super::hashed_names).

use raft_state::kv::MapKind::Hash;
use raft_state::kv::{AccessRight, Map};

use super::arguments::{expect_end, read_signed_count};
use super::collection_scan::CollectionScan;
use super::decimal::Decimal;
use super::hashed_names::{
    NO_PREFIX, field_for_lookup, field_to_name, name_item, ranks_in_reply_order, remove_names,
};
use super::sampling::{check_pair_count, reply_with_random_names, sample_ranks};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::{Listing, ReplyItem};
use crate::redis::notifications::EventClass;
use crate::redis::reply::ReplyShape;
use crate::redis::table::{CommandSpec, ONE_KEY, read, write};
use crate::redis::{ArgError, Args, Reply, parse_integer};

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    write("hdel", -3, ONE_KEY, hdel,
        ("key field [field ...]", "Removes fields of a hash.")),
    read("hexists", 3, ONE_KEY, hexists,
        ("key field", "Checks whether a field exists in a hash.")),
    read("hget", 3, ONE_KEY, hget,
        ("key field", "Reads a field of a hash.")),
    read("hgetall", 2, ONE_KEY, hgetall,
        ("key", "Reads all fields of a hash with their values.")),
    write("hincrby", 4, ONE_KEY, hincrby,
        ("key field increment", "Increments an integer field of a hash.")),
    write("hincrbyfloat", 4, ONE_KEY, hincrbyfloat,
        ("key field increment", "Increments a floating-point field of a hash.")),
    read("hkeys", 2, ONE_KEY, hkeys,
        ("key", "Lists the fields of a hash.")),
    read("hlen", 2, ONE_KEY, hlen,
        ("key", "Counts the fields of a hash.")),
    read("hmget", -3, ONE_KEY, hmget,
        ("key field [field ...]", "Reads several fields of a hash.")),
    write("hmset", -4, ONE_KEY, hmset,
        ("key field value [field value ...]", "Sets fields of a hash.")),
    read("hrandfield", -2, ONE_KEY, hrandfield,
        ("key [count [WITHVALUES]]", "Reads random fields of a hash.")),
    read("hscan", -3, ONE_KEY, hscan,
        ("key cursor [MATCH pattern] [COUNT count] [NOVALUES]", "Reads a hash page by page.")),
    write("hset", -4, ONE_KEY, hset,
        ("key field value [field value ...]", "Sets fields of a hash, and counts the new ones.")),
    write("hsetnx", 4, ONE_KEY, hsetnx,
        ("key field value", "Sets a field of a hash, if it doesn't exist.")),
    read("hstrlen", 3, ONE_KEY, hstrlen,
        ("key field", "Returns the length of a value in a hash.")),
    read("hvals", 2, ONE_KEY, hvals,
        ("key", "Lists the values of a hash.")),
];

pub(super) fn get_value<'a>(
    keyspace: &Keyspace<'_>,
    hash: Map<'a>,
    name: &[u8],
) -> Result<Option<&'a [u8]>> {
    let field = field_for_lookup(keyspace, name)?;
    Ok(hash.get(&field))
}

fn set_value(keyspace: &mut Keyspace<'_>, key: &[u8], name: &[u8], value: &[u8]) -> Result<()> {
    let field = field_for_lookup(keyspace, name)?;
    keyspace.set_field(key, Hash, &field, value)
}

/// Parses `key field` and looks up the field's value.
fn get_requested_value<'a>(
    keyspace: &'a Keyspace<'_>,
    args: &mut Args<'_>,
) -> Result<Option<&'a [u8]>> {
    let hash = keyspace.get_map(&args.next_key()?, Hash)?;
    let name = args.next()?;
    get_value(keyspace, hash, &name)
}

/// Converts a stored field to a reply item that holds its name and value.
fn pair_item<'a>(field: &'a [u8], value: &'a [u8]) -> ReplyItem<'a> {
    ReplyItem::Pair(field_to_name(NO_PREFIX, field), value)
}

/// `HGET key field`
fn hget(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let value = get_requested_value(keyspace, args)?;
    keyspace.bulk_or_null(value)
}

/// `HEXISTS key field`
fn hexists(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let exists = get_requested_value(keyspace, args)?.is_some();
    Ok(Reply::Integer(exists.into()))
}

/// `HSTRLEN key field`
fn hstrlen(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let value = get_requested_value(keyspace, args)?.unwrap_or_default();
    Ok(Reply::count(value.len()))
}

/// `HLEN key`
fn hlen(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let hash = keyspace.get_map(&args.next_key()?, Hash)?;
    Ok(Reply::count(hash.len()))
}

/// `HMGET key field [field ...]`
fn hmget(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let hash = keyspace.get_map(&args.next_key()?, Hash)?;
    let mut values = Vec::new();
    for name in args.remaining() {
        let value = get_value(keyspace, hash, name)?;
        values.push(keyspace.bulk_or_null(value)?);
    }
    Ok(Reply::Array(values))
}

/// `HGETALL key`
fn hgetall(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let hash = keyspace.get_map(&key, Hash)?;
    let listing =
        Listing { shape: ReplyShape::Map, ranks: ranks_in_reply_order(hash), to_item: pair_item };
    keyspace.listing_reply(&key, hash, listing)
}

/// `HKEYS key`
fn hkeys(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let hash = keyspace.get_map(&key, Hash)?;
    let listing =
        Listing { shape: ReplyShape::Array, ranks: ranks_in_reply_order(hash), to_item: name_item };
    keyspace.listing_reply(&key, hash, listing)
}

/// `HVALS key`
fn hvals(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let hash = keyspace.get_map(&key, Hash)?;
    let listing = Listing {
        shape: ReplyShape::Array,
        ranks: ranks_in_reply_order(hash),
        to_item: |_, value| ReplyItem::Bulk(value),
    };
    keyspace.listing_reply(&key, hash, listing)
}

/// `HRANDFIELD key [count [WITHVALUES]]`
fn hrandfield(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let has_option = args.len() > 2;
    if !has_option {
        return reply_with_random_names(keyspace, args, Hash);
    }
    let key = args.next_key()?;
    let count = read_signed_count(args)?;
    if !args.consume_option("WITHVALUES") {
        return Err(ArgError::Syntax.into());
    }
    expect_end(args)?;
    check_pair_count(count)?;
    let hash = keyspace.get_map(&key, Hash)?;
    let ranks = sample_ranks(keyspace, hash, count)?;
    keyspace.listing_reply(
        &key,
        hash,
        Listing { shape: ReplyShape::Pairs, ranks, to_item: pair_item },
    )
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
fn hscan(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let scan = CollectionScan::parse(keyspace, args, Hash)?;
    scan.reply_with_page(keyspace, NO_PREFIX, |name, value, page| {
        page.push(keyspace.bulk_reply(name)?);
        if !scan.names_only {
            page.push(keyspace.bulk_reply(value)?);
        }
        Ok(())
    })
}

/// `HSET key field value [field value ...]`
fn hset(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let added_count = set_pairs(keyspace, args, "hset")?;
    Ok(Reply::count(added_count))
}

/// `HMSET key field value [field value ...]`
fn hmset(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    set_pairs(keyspace, args, "hmset")?;
    Ok(Reply::OK)
}

/// Executes `HSET` or `HMSET`, and returns the number of names added.
fn set_pairs(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    command: &'static str,
) -> Result<usize> {
    // The key plus the pairs must be an odd number of arguments.
    if args.len().is_multiple_of(2) {
        return Err(ArgError::WrongArity(command).into());
    }
    let key = args.next_key()?;
    let (pairs, _) = args.remaining().as_chunks();
    let len_before = keyspace.get_map(&key, Hash)?.len();
    // Unchanged values are written too, because `WATCH` in Redis counts that as a modification.
    for [name, value] in pairs {
        set_value(keyspace, &key, name, value)?;
    }
    keyspace.notify(EventClass::Hash, "hset", &key)?;
    let len_after = keyspace.get_map(&key, Hash)?.len();
    Ok(len_after - len_before)
}

/// `HSETNX key field value`
fn hsetnx(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let name = args.next()?;
    let value = args.next()?;
    keyspace.check_permission(AccessRight::Write, &key)?;
    let hash = keyspace.get_map(&key, Hash)?;
    let is_new = get_value(keyspace, hash, &name)?.is_none();
    if is_new {
        set_value(keyspace, &key, &name, &value)?;
        keyspace.notify(EventClass::Hash, "hset", &key)?;
    }
    Ok(Reply::Integer(is_new.into()))
}

/// `HDEL key field [field ...]`
fn hdel(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    remove_names(keyspace, args, Hash)
}

/// `HINCRBY key field increment`
fn hincrby(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let name = args.next()?;
    let increment = args.next_integer()?;
    let hash = keyspace.get_map(&key, Hash)?;
    let old_number = match get_value(keyspace, hash, &name)? {
        Some(text) => parse_integer(text).ok_or(ArgError::Other("hash value is not an integer"))?,
        None => 0,
    };
    let new_number = old_number.checked_add(increment).ok_or(ArgError::Overflow)?;
    set_value(keyspace, &key, &name, new_number.to_string().as_bytes())?;
    keyspace.notify(EventClass::Hash, "hincrby", &key)?;
    Ok(Reply::Integer(new_number))
}

/// `HINCRBYFLOAT key field increment`
fn hincrbyfloat(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let name = args.next()?;
    let increment = Decimal::parse(&args.next()?)?;
    if !increment.is_finite() {
        return Err(CommandError::generic("value is NaN or Infinity"));
    }
    let hash = keyspace.get_map(&key, Hash)?;
    let old_text = get_value(keyspace, hash, &name)?.unwrap_or(b"0");
    let old_number =
        Decimal::parse(old_text).map_err(|_| CommandError::generic("hash value is not a float"))?;
    let new_text = old_number.format_sum(increment)?;
    set_value(keyspace, &key, &name, new_text.as_bytes())?;
    keyspace.notify(EventClass::Hash, "hincrbyfloat", &key)?;
    Ok(Reply::bulk(new_text))
}
