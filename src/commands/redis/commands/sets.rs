//! The commands for sets.
//!
//! Each member is a field of the key's [`Map`], as [`hashed_names`](super::hashed_names) describes,
//! with an empty value. A member has the same field in all sets, so unions and intersections work
//! on fields.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_state::kv::MapKind::Set;
use raft_state::kv::{Map, Right};

use super::arguments::{
    read_at_least, read_keys, read_pop_count, takes_with_value, zero_as_unlimited,
};
use super::collection_scan::Scan;
use super::hashed_names::{
    NO_PREFIX, all_ranks, charge_lookup, field_for, list_names, remove_names, show_name,
};
use super::sampling::{random_names, sample_names};
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::Listing;
use crate::redis::notifications::Class;
use crate::redis::reply::Shape;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{ALL, Entry, Keys, ONE, TWO, read, write};
use crate::redis::words::check_key;
use crate::redis::{Mistake, Reply, Words};

/// The value of each field of a set.
const NO_VALUE: &[u8] = b"";

/// A row has the name, the [arity](Entry::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("sadd", -3, ONE, sadd,
        ("key member [member ...]", "Adds members to a set.")),
    read("scard", 2, ONE, scard,
        ("key", "Counts the members of a set.")),
    read("sdiff", -2, ALL, sdiff,
        ("key [key ...]", "Lists the members of a set that the others lack.")),
    write("sdiffstore", -3, ALL, sdiffstore,
        ("destination key [key ...]", "Stores the members of a set that the others lack.")),
    read("sinter", -2, ALL, sinter,
        ("key [key ...]", "Lists the members that all sets have.")),
    read("sintercard", -3, Keys::Counted(1), sintercard,
        ("numkeys key [key ...] [LIMIT limit]", "Counts the members that all sets have.")),
    write("sinterstore", -3, ALL, sinterstore,
        ("destination key [key ...]", "Stores the members that all sets have.")),
    read("sismember", 3, ONE, sismember,
        ("key member", "Tells whether a set has a member.")),
    read("smembers", 2, ONE, smembers,
        ("key", "Lists the members of a set.")),
    read("smismember", -3, ONE, smismember,
        ("key member [member ...]", "Tells which of these members a set has.")),
    write("smove", 4, TWO, smove,
        ("source destination member", "Moves a member to another set.")),
    write("spop", -2, ONE, spop,
        ("key [count]", "Removes random members of a set, and answers them.")),
    read("srandmember", -2, ONE, srandmember,
        ("key [count]", "Reads random members of a set.")),
    write("srem", -3, ONE, srem,
        ("key member [member ...]", "Removes members of a set.")),
    read("sscan", -3, ONE, sscan,
        ("key cursor [MATCH pattern] [COUNT count]", "Reads a set page by page.")),
    read("sunion", -2, ALL, sunion,
        ("key [key ...]", "Lists the members that any of the sets has.")),
    write("sunionstore", -3, ALL, sunionstore,
        ("destination key [key ...]", "Stores the members that any of the sets has.")),
];

/// `SCARD key`
fn scard(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let set = keyspace.map(&words.key()?, Set)?;
    Ok(Reply::count(set.len()))
}

/// `SISMEMBER key member`
fn sismember(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let set = keyspace.map(&words.key()?, Set)?;
    membership_reply(keyspace, set, &words.next()?)
}

/// `SMISMEMBER key member [member ...]`
fn smismember(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let set = keyspace.map(&words.key()?, Set)?;
    let mut replies = Vec::new();
    for member in words.rest() {
        replies.push(membership_reply(keyspace, set, member)?);
    }
    Ok(Reply::Array(replies))
}

fn membership_reply(keyspace: &Keyspace<'_>, set: Map<'_>, member: &[u8]) -> Result {
    let field = field_for(keyspace, member)?;
    let is_member = set.get(&field).is_some();
    Ok(Reply::Integer(is_member.into()))
}

/// `SMEMBERS key`
fn smembers(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let set = keyspace.map(&key, Set)?;
    let listing = Listing { shape: Shape::Set, ranks: all_ranks(set), show: show_name };
    keyspace.list(&key, set, listing)
}

/// `SRANDMEMBER key [count]`
fn srandmember(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    random_names(keyspace, words, Set)
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
fn sscan(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let scan = Scan::parse(keyspace, words, Set)?;
    scan.reply_with_page(keyspace, NO_PREFIX, |member, _, page| {
        page.push(keyspace.bulk(member)?);
        Ok(())
    })
}

/// `SADD key member [member ...]`
fn sadd(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let mut added = 0;
    for member in words.rest() {
        let field = field_for(keyspace, member)?;
        let is_new = add_field(keyspace, &key, &field)?;
        added += i64::from(is_new);
    }
    if added > 0 {
        keyspace.notify(Class::Set, "sadd", &key)?;
    }
    Ok(Reply::Integer(added))
}

/// Adds a member's field to a set, and returns whether it is new.
fn add_field(keyspace: &mut Keyspace<'_>, key: &[u8], field: &[u8]) -> Result<bool> {
    keyspace.permit(Right::Write, key)?;
    let is_new = keyspace.map(key, Set)?.get(field).is_none();
    if is_new {
        keyspace.set_field(key, Set, field, NO_VALUE)?;
    }
    Ok(is_new)
}

/// `SREM key member [member ...]`
fn srem(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    remove_names(keyspace, words, Set)
}

/// `SMOVE source destination member`
fn smove(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let source = words.key()?;
    let destination = words.key()?;
    let field = field_for(keyspace, &words.next()?)?;
    let source_set = keyspace.map(&source, Set)?;
    if !source_set.is_empty() {
        // This fails if the destination has another type. Redis checks that only if the source exists.
        keyspace.map(&destination, Set)?;
    }
    let is_member = source_set.get(&field).is_some();
    if is_member && source != destination {
        // A script that catches this error must not lose the member.
        check_key(&destination)?;
        keyspace.remove_field(&source, Set, &field)?;
        keyspace.notify_removal(Class::Set, "srem", &source)?;
        let is_new = add_field(keyspace, &destination, &field)?;
        if is_new {
            keyspace.notify(Class::Set, "sadd", &destination)?;
        }
    }
    Ok(Reply::Integer(is_member.into()))
}

/// `SPOP key [count]`
fn spop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    if words.len() > 1 {
        return Err(Mistake::Syntax.into());
    }
    let count = read_pop_count(words)?;
    let set = keyspace.map(&key, Set)?;
    let wanted = count.unwrap_or(1) as i64;
    let members = sample_names(keyspace, set, wanted)?;
    if members.len() == set.len() {
        keyspace.delete(&key)?;
    } else {
        for member in &members {
            let field = field_for(keyspace, member)?;
            keyspace.remove_field(&key, Set, &field)?;
        }
    }
    if !members.is_empty() {
        keyspace.notify_removal(Class::Set, "spop", &key)?;
    }
    let mut replies = members.into_iter().map(Reply::Bulk);
    match count {
        Some(_) => Ok(Reply::Set(replies.collect())),
        None => Ok(replies.next().unwrap_or(Reply::Null)),
    }
}

/// `SUNION key [key ...]`
fn sunion(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_result(keyspace, words, union)
}

/// `SINTER key [key ...]`
fn sinter(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_result(keyspace, words, intersection)
}

/// `SDIFF key [key ...]`
fn sdiff(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_result(keyspace, words, difference)
}

/// `SUNIONSTORE destination key [key ...]`
fn sunionstore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    store_result(keyspace, words, union, "sunionstore")
}

/// `SINTERSTORE destination key [key ...]`
fn sinterstore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    store_result(keyspace, words, intersection, "sinterstore")
}

/// `SDIFFSTORE destination key [key ...]`
fn sdiffstore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    store_result(keyspace, words, difference, "sdiffstore")
}

/// `SINTERCARD numkeys key [key ...] [LIMIT limit]`
fn sintercard(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key_count = read_at_least(words, 1, "numkeys should be greater than 0")?;
    if key_count > words.len() {
        return Err(Stop::error("Number of keys can't be greater than number of args"));
    }
    let keys = read_keys(words, key_count)?;
    let mut limit = usize::MAX;
    while !words.is_empty() {
        if !takes_with_value(words, "LIMIT") {
            return Err(Mistake::Syntax.into());
        }
        limit = zero_as_unlimited(read_at_least(words, 0, "LIMIT can't be negative")?);
    }
    let sets = look_up_sets(keyspace, &keys)?;
    let common = limited_intersection(keyspace, sets, limit)?;
    Ok(Reply::count(common.len()))
}

/// Combines one or more sets, and returns the fields of the result.
type SetOperation = for<'a> fn(&Keyspace<'_>, Vec<Map<'a>>) -> Result<Vec<&'a [u8]>>;

fn look_up_sets<'a>(keyspace: &'a Keyspace<'_>, keys: &[Bytes]) -> Result<Vec<Map<'a>>> {
    keys.iter().map(|key| keyspace.map(key, Set)).collect()
}

/// Parses `key [key ...]`, and replies with the members of the result.
fn reply_with_result(
    keyspace: &Keyspace<'_>,
    words: &mut Words<'_>,
    operation: SetOperation,
) -> Result {
    let sets = look_up_sets(keyspace, &words.keys()?)?;
    let fields = operation(keyspace, sets)?;
    let pairs = fields.into_iter().map(|field| (field, NO_VALUE));
    let members = list_names(pairs, |member, _| keyspace.bulk(member))?;
    Ok(Reply::Set(members))
}

/// Parses `destination key [key ...]`, stores the result, and replies with its size.
fn store_result(
    keyspace: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    operation: SetOperation,
    command: &str,
) -> Result {
    let destination = words.key()?;
    let sets = look_up_sets(keyspace, &words.keys()?)?;
    // The fields are copied, because they borrow from the store that is about to change.
    let mut fields = Vec::new();
    for field in operation(keyspace, sets)? {
        fields.push(keyspace.copy(field)?);
    }
    keyspace.store_and_notify(Class::Set, command, &destination, |keyspace| {
        fields.iter().try_for_each(|field| keyspace.set_field(&destination, Set, field, NO_VALUE))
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

/// The fields of the first set that no other has.
fn difference<'a>(keyspace: &Keyspace<'_>, mut sets: Vec<Map<'a>>) -> Result<Vec<&'a [u8]>> {
    let others = sets.split_off(1);
    // Only the first set is left, so the union is its fields.
    let mut remaining = BTreeSet::from_iter(union(keyspace, sets)?);
    for other in others {
        // Iterate over the smaller of the two, and look its fields up in the larger.
        if other.len() < remaining.len() {
            for (field, _) in other.iter() {
                charge_lookup(keyspace, field)?;
                remaining.remove(field);
            }
        } else {
            for field in &remaining {
                charge_lookup(keyspace, field)?;
            }
            remaining.retain(|field| other.get(field).is_none());
        }
    }
    Ok(remaining.into_iter().collect())
}

fn intersection<'a>(keyspace: &Keyspace<'_>, sets: Vec<Map<'a>>) -> Result<Vec<&'a [u8]>> {
    limited_intersection(keyspace, sets, usize::MAX)
}

/// The first `limit` fields that all sets have.
fn limited_intersection<'a>(
    keyspace: &Keyspace<'_>,
    mut sets: Vec<Map<'a>>,
    limit: usize,
) -> Result<Vec<&'a [u8]>> {
    // The smallest set bounds the work.
    sets.sort_by_key(|set| set.len());
    let smallest = sets[0];
    let others = &sets[1..];
    let mut common = Vec::new();
    'fields: for (field, _) in smallest.iter() {
        keyspace.visit(field.len())?;
        for other in others {
            charge_lookup(keyspace, field)?;
            if other.get(field).is_none() {
                continue 'fields;
            }
        }
        keyspace.reserve_items(1)?;
        common.push(field);
        if common.len() == limit {
            break;
        }
    }
    Ok(common)
}
