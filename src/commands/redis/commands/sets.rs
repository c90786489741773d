//! The set commands.
//!
//! Each member is stored as a field of the key's [`Map`] with an empty value, as described in
//! [`hashed_names`](super::hashed_names). A member is encoded as the same field in every set, so
//! unions and intersections operate directly on fields.
//!
//! Helpers that are shared with hashes call a member a *name*. The `charge_*` and `reserve_*` calls
//! count toward the work and memory budgets.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_state::kv::MapKind::Set;
use raft_state::kv::{AccessRight, Map};

use super::arguments::{
    consume_option_with_value, read_integer_at_least, read_keys, read_pop_count, zero_as_unlimited,
};
use super::collection_scan::CollectionScan;
use super::hashed_names::{
    NO_PREFIX, charge_lookup, collect_names, field_for_lookup, name_item, ranks_in_reply_order,
    remove_names,
};
use super::sampling::{reply_with_random_names, sample_names};
use crate::redis::args::check_key;
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::Listing;
use crate::redis::notifications::EventClass;
use crate::redis::reply::ReplyShape;
use crate::redis::table::{ALL_KEYS, CommandSpec, KeySpec, ONE_KEY, TWO_KEYS, read, write};
use crate::redis::{ArgError, Args, Reply};

/// The value of each field of a set.
const EMPTY_VALUE: &[u8] = b"";

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    write("sadd", -3, ONE_KEY, sadd,
        ("key member [member ...]", "Adds members to a set.")),
    read("scard", 2, ONE_KEY, scard,
        ("key", "Counts the members of a set.")),
    read("sdiff", -2, ALL_KEYS, sdiff,
        ("key [key ...]", "Returns the difference of sets.")),
    write("sdiffstore", -3, ALL_KEYS, sdiffstore,
        ("destination key [key ...]", "Stores the difference of sets.")),
    read("sinter", -2, ALL_KEYS, sinter,
        ("key [key ...]", "Returns the intersection of sets.")),
    read("sintercard", -3, KeySpec::Counted(1), sintercard,
        ("numkeys key [key ...] [LIMIT limit]", "Counts the members in the intersection of sets.")),
    write("sinterstore", -3, ALL_KEYS, sinterstore,
        ("destination key [key ...]", "Stores the intersection of sets.")),
    read("sismember", 3, ONE_KEY, sismember,
        ("key member", "Checks whether a set contains a member.")),
    read("smembers", 2, ONE_KEY, smembers,
        ("key", "Lists the members of a set.")),
    read("smismember", -3, ONE_KEY, smismember,
        ("key member [member ...]", "Checks which of the given members a set contains.")),
    write("smove", 4, TWO_KEYS, smove,
        ("source destination member", "Moves a member to another set.")),
    write("spop", -2, ONE_KEY, spop,
        ("key [count]", "Removes and returns random members of a set.")),
    read("srandmember", -2, ONE_KEY, srandmember,
        ("key [count]", "Reads random members of a set.")),
    write("srem", -3, ONE_KEY, srem,
        ("key member [member ...]", "Removes members of a set.")),
    read("sscan", -3, ONE_KEY, sscan,
        ("key cursor [MATCH pattern] [COUNT count]", "Reads a set page by page.")),
    read("sunion", -2, ALL_KEYS, sunion,
        ("key [key ...]", "Returns the union of sets.")),
    write("sunionstore", -3, ALL_KEYS, sunionstore,
        ("destination key [key ...]", "Stores the union of sets.")),
];

/// `SCARD key`
fn scard(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let set = keyspace.get_map(&args.next_key()?, Set)?;
    Ok(Reply::count(set.len()))
}

/// `SISMEMBER key member`
fn sismember(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let set = keyspace.get_map(&args.next_key()?, Set)?;
    membership_reply(keyspace, set, &args.next()?)
}

/// `SMISMEMBER key member [member ...]`
fn smismember(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let set = keyspace.get_map(&args.next_key()?, Set)?;
    let mut replies = Vec::new();
    for member in args.remaining() {
        replies.push(membership_reply(keyspace, set, member)?);
    }
    Ok(Reply::Array(replies))
}

fn membership_reply(keyspace: &Keyspace<'_>, set: Map<'_>, member: &[u8]) -> Result {
    let field = field_for_lookup(keyspace, member)?;
    let is_member = set.get(&field).is_some();
    Ok(Reply::Integer(is_member.into()))
}

/// `SMEMBERS key`
fn smembers(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let set = keyspace.get_map(&key, Set)?;
    let listing =
        Listing { shape: ReplyShape::Set, ranks: ranks_in_reply_order(set), to_item: name_item };
    keyspace.listing_reply(&key, set, listing)
}

/// `SRANDMEMBER key [count]`
fn srandmember(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_random_names(keyspace, args, Set)
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
fn sscan(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let scan = CollectionScan::parse(keyspace, args, Set)?;
    scan.reply_with_page(keyspace, NO_PREFIX, |member, _, page| {
        page.push(keyspace.bulk_reply(member)?);
        Ok(())
    })
}

/// `SADD key member [member ...]`
fn sadd(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let mut added_count = 0;
    for member in args.remaining() {
        let field = field_for_lookup(keyspace, member)?;
        let is_new = add_field(keyspace, &key, &field)?;
        added_count += i64::from(is_new);
    }
    if added_count > 0 {
        keyspace.notify(EventClass::Set, "sadd", &key)?;
    }
    Ok(Reply::Integer(added_count))
}

/// Adds a member's field to a set, and returns whether it is new.
fn add_field(keyspace: &mut Keyspace<'_>, key: &[u8], field: &[u8]) -> Result<bool> {
    keyspace.check_permission(AccessRight::Write, key)?;
    let is_new = keyspace.get_map(key, Set)?.get(field).is_none();
    if is_new {
        keyspace.set_field(key, Set, field, EMPTY_VALUE)?;
    }
    Ok(is_new)
}

/// `SREM key member [member ...]`
fn srem(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    remove_names(keyspace, args, Set)
}

/// `SMOVE source destination member`
fn smove(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let source = args.next_key()?;
    let destination = args.next_key()?;
    let field = field_for_lookup(keyspace, &args.next()?)?;
    let source_set = keyspace.get_map(&source, Set)?;
    if !source_set.is_empty() {
        // Fails if the destination has the wrong type. Redis checks this only if the source exists.
        keyspace.get_map(&destination, Set)?;
    }
    let is_member = source_set.get(&field).is_some();
    if is_member && source != destination {
        // Validate the destination first, so that a script that catches the error doesn't lose the
        // member.
        check_key(&destination)?;
        keyspace.remove_field(&source, Set, &field)?;
        keyspace.notify_removal(EventClass::Set, "srem", &source)?;
        let is_new = add_field(keyspace, &destination, &field)?;
        if is_new {
            keyspace.notify(EventClass::Set, "sadd", &destination)?;
        }
    }
    Ok(Reply::Integer(is_member.into()))
}

/// `SPOP key [count]`
fn spop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    if args.len() > 1 {
        return Err(ArgError::Syntax.into());
    }
    let count = read_pop_count(args)?;
    let set = keyspace.get_map(&key, Set)?;
    let pop_count = count.unwrap_or(1) as i64;
    let members = sample_names(keyspace, set, pop_count)?;
    if members.len() == set.len() {
        keyspace.delete(&key)?;
    } else {
        for member in &members {
            let field = field_for_lookup(keyspace, member)?;
            keyspace.remove_field(&key, Set, &field)?;
        }
    }
    if !members.is_empty() {
        keyspace.notify_removal(EventClass::Set, "spop", &key)?;
    }
    let mut replies = members.into_iter().map(Reply::Bulk);
    match count {
        Some(_) => Ok(Reply::Set(replies.collect())),
        None => Ok(replies.next().unwrap_or(Reply::Null)),
    }
}

/// `SUNION key [key ...]`
fn sunion(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_result(keyspace, args, union)
}

/// `SINTER key [key ...]`
fn sinter(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_result(keyspace, args, intersection)
}

/// `SDIFF key [key ...]`
fn sdiff(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_result(keyspace, args, difference)
}

/// `SUNIONSTORE destination key [key ...]`
fn sunionstore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    store_result(keyspace, args, union, "sunionstore")
}

/// `SINTERSTORE destination key [key ...]`
fn sinterstore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    store_result(keyspace, args, intersection, "sinterstore")
}

/// `SDIFFSTORE destination key [key ...]`
fn sdiffstore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    store_result(keyspace, args, difference, "sdiffstore")
}

/// `SINTERCARD numkeys key [key ...] [LIMIT limit]`
fn sintercard(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key_count = read_integer_at_least(args, 1, "numkeys should be greater than 0")?;
    if key_count > args.len() {
        return Err(CommandError::generic("Number of keys can't be greater than number of args"));
    }
    let keys = read_keys(args, key_count)?;
    let mut limit = usize::MAX;
    while !args.is_empty() {
        if !consume_option_with_value(args, "LIMIT") {
            return Err(ArgError::Syntax.into());
        }
        limit = zero_as_unlimited(read_integer_at_least(args, 0, "LIMIT can't be negative")?);
    }
    let sets = lookup_sets(keyspace, &keys)?;
    let common_fields = intersection_with_limit(keyspace, sets, limit)?;
    Ok(Reply::count(common_fields.len()))
}

/// Combines one or more sets, and returns the fields of the result.
type SetOperation = for<'a> fn(&Keyspace<'_>, Vec<Map<'a>>) -> Result<Vec<&'a [u8]>>;

fn lookup_sets<'a>(keyspace: &'a Keyspace<'_>, keys: &[Bytes]) -> Result<Vec<Map<'a>>> {
    keys.iter().map(|key| keyspace.get_map(key, Set)).collect()
}

/// Parses `key [key ...]`, and replies with the members of the result.
fn reply_with_result(
    keyspace: &Keyspace<'_>,
    args: &mut Args<'_>,
    operation: SetOperation,
) -> Result {
    let sets = lookup_sets(keyspace, &args.take_remaining_keys()?)?;
    let fields = operation(keyspace, sets)?;
    let pairs = fields.into_iter().map(|field| (field, EMPTY_VALUE));
    let members = collect_names(pairs, |member, _| keyspace.bulk_reply(member))?;
    Ok(Reply::Set(members))
}

/// Parses `destination key [key ...]`, stores the result, and replies with its size.
fn store_result(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    operation: SetOperation,
    event: &str,
) -> Result {
    let destination = args.next_key()?;
    let sets = lookup_sets(keyspace, &args.take_remaining_keys()?)?;
    // The fields are copied, because they borrow from the store that is about to change.
    let mut fields = Vec::new();
    for field in operation(keyspace, sets)? {
        fields.push(keyspace.copy_bytes(field)?);
    }
    keyspace.replace_and_notify(EventClass::Set, event, &destination, |keyspace| {
        fields
            .iter()
            .try_for_each(|field| keyspace.set_field(&destination, Set, field, EMPTY_VALUE))
    })?;
    Ok(Reply::count(fields.len()))
}

fn union<'a>(keyspace: &Keyspace<'_>, sets: Vec<Map<'a>>) -> Result<Vec<&'a [u8]>> {
    let mut fields = BTreeSet::new();
    for (field, _) in sets.into_iter().flat_map(Map::iter) {
        charge_lookup(keyspace, field)?;
        let is_new = fields.insert(field);
        keyspace.reserve_items(usize::from(is_new))?;
    }
    Ok(fields.into_iter().collect())
}

/// Returns the fields of the first set that are in none of the other sets.
fn difference<'a>(keyspace: &Keyspace<'_>, mut sets: Vec<Map<'a>>) -> Result<Vec<&'a [u8]>> {
    let other_sets = sets.split_off(1);
    // Only the first set remains in `sets`, so the union yields its fields.
    let mut remaining = BTreeSet::from_iter(union(keyspace, sets)?);
    for other_set in other_sets {
        // Iterate over the smaller set, and look up its fields in the larger one.
        if other_set.len() < remaining.len() {
            for (field, _) in other_set.iter() {
                charge_lookup(keyspace, field)?;
                remaining.remove(field);
            }
        } else {
            for field in &remaining {
                charge_lookup(keyspace, field)?;
            }
            remaining.retain(|field| other_set.get(field).is_none());
        }
    }
    Ok(remaining.into_iter().collect())
}

fn intersection<'a>(keyspace: &Keyspace<'_>, sets: Vec<Map<'a>>) -> Result<Vec<&'a [u8]>> {
    intersection_with_limit(keyspace, sets, usize::MAX)
}

/// Returns the first `limit` fields that are in every set.
fn intersection_with_limit<'a>(
    keyspace: &Keyspace<'_>,
    mut sets: Vec<Map<'a>>,
    limit: usize,
) -> Result<Vec<&'a [u8]>> {
    // The smallest set bounds the work.
    sets.sort_by_key(|set| set.len());
    let smallest = sets[0];
    let other_sets = &sets[1..];
    let mut common_fields = Vec::new();
    'fields: for (field, _) in smallest.iter() {
        keyspace.charge_visit(field.len())?;
        for other_set in other_sets {
            charge_lookup(keyspace, field)?;
            if other_set.get(field).is_none() {
                continue 'fields;
            }
        }
        keyspace.reserve_items(1)?;
        common_fields.push(field);
        if common_fields.len() == limit {
            break;
        }
    }
    Ok(common_fields)
}
