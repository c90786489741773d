//! The commands for sets. Each member is a field as [`shared::hashed`] makes it without a prefix, with an
//! empty value. So a member has the same field in all sets.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::pops::{at_least, optional_count};
use super::shared::{self, Scan, field_of};
use crate::kv::MapKind::Set;
use crate::kv::{Map, Right};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{ALL, Entry, Keys, ONE, TWO, read, write};
use crate::redis::{Mistake, Reply, Words};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("sadd", -3, ONE, sadd, ("key member [member ...]", "Adds members to a set.")),
    read("scard", 2, ONE, |keys, words| Ok(Reply::count(keys.map(&words.key()?, Set)?.len())),
        ("key", "Counts the members of a set.")),
    read("sdiff", -2, ALL, |keys, words| answer(keys, words, difference),
        ("key [key ...]", "Lists the members of a set that the others lack.")),
    write("sdiffstore", -3, ALL, |keys, words| store(keys, words, difference),
        ("destination key [key ...]", "Stores the members of a set that the others lack.")),
    read("sinter", -2, ALL, |keys, words| answer(keys, words, intersection),
        ("key [key ...]", "Lists the members that all sets have.")),
    read("sintercard", -3, Keys::Counted(1), sintercard,
        ("numkeys key [key ...] [LIMIT limit]", "Counts the members that all sets have.")),
    write("sinterstore", -3, ALL, |keys, words| store(keys, words, intersection),
        ("destination key [key ...]", "Stores the members that all sets have.")),
    read("sismember", 3, ONE, |keys, words| has(keys, keys.map(&words.key()?, Set)?, &words.next()?),
        ("key member", "Tells whether a set has a member.")),
    read("smembers", 2, ONE, smembers, ("key", "Lists the members of a set.")),
    read("smismember", -3, ONE, smismember, ("key member [member ...]", "Tells which of these members a set has.")),
    write("smove", 4, TWO, smove, ("source destination member", "Moves a member to another set.")),
    write("spop", -2, ONE, spop, ("key [count]", "Removes random members of a set, and answers them.")),
    read("srandmember", -2, ONE, |keys, words| shared::random_names(keys, words, Set),
        ("key [count]", "Reads random members of a set.")),
    write("srem", -3, ONE, |keys, words| shared::remove_names(keys, words, Set),
        ("key member [member ...]", "Removes members of a set.")),
    read("sscan", -3, ONE, sscan, ("key cursor [MATCH pattern] [COUNT count]", "Reads a set page by page.")),
    read("sunion", -2, ALL, |keys, words| answer(keys, words, union),
        ("key [key ...]", "Lists the members that any of the sets has.")),
    write("sunionstore", -3, ALL, |keys, words| store(keys, words, union),
        ("destination key [key ...]", "Stores the members that any of the sets has.")),
];

fn has(keys: &Keyspace<'_>, set: Map<'_>, member: &[u8]) -> Result {
    Ok(Reply::Integer(set.get(&field_of(keys, member)?).is_some().into()))
}

fn smismember(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let set = keys.map(&words.key()?, Set)?;
    words
        .rest()
        .iter()
        .map(|member| has(keys, set, member))
        .collect::<Result<_>>()
        .map(Reply::Array)
}

fn smembers(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    shared::listed(keys.map(&words.key()?, Set)?.iter(), |name, _| keys.bulk(name)).map(Reply::Set)
}

fn sscan(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (scan, set) = Scan::begin(keys, words, Set, |_| false)?;
    scan.page(keys, set, b"", |member, _, items| keys.bulk(member).map(|it| items.push(it)))
}

/// Returns whether the member is new.
fn add(keys: &mut Keyspace<'_>, key: &[u8], field: &[u8]) -> Result<bool> {
    keys.permit(Right::Write, key)?;
    let is_new = keys.map(key, Set)?.get(field).is_none();
    if is_new {
        keys.set_field(key, Set, field, b"")?;
    }
    Ok(is_new)
}

fn sadd(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, mut added) = (words.key()?, 0);
    for member in words.rest() {
        added += i64::from(add(keys, &key, &field_of(keys, member)?)?);
    }
    Ok(Reply::Integer(added))
}

fn smove(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (from, to, field) = (words.key()?, words.key()?, field_of(keys, &words.next()?)?);
    let source = keys.map(&from, Set)?;
    if !source.is_empty() {
        keys.map(&to, Set)?;
    }
    let is_member = source.get(&field).is_some();
    if is_member && from != to {
        keys.remove_field(&from, Set, &field)?;
        add(keys, &to, &field)?;
    }
    Ok(Reply::Integer(is_member.into()))
}

fn spop(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    if words.len() > 1 {
        return Err(Mistake::Syntax.into());
    }
    let count = optional_count(words)?;
    let set = keys.map(&key, Set)?;
    let members = shared::sampled(keys, set, count.unwrap_or(1) as i64, |name, _| keys.copy(name))?;
    if members.len() == set.len() {
        keys.delete(&key)?;
    } else {
        for member in &members {
            keys.remove_field(&key, Set, &field_of(keys, member)?)?;
        }
    }
    let mut members = members.into_iter().map(Reply::Bulk);
    Ok(match count {
        Some(_) => Reply::Set(members.collect()),
        None => members.next().unwrap_or(Reply::Null),
    })
}

/// Makes the fields of a set from at least one other.
type Operation = for<'a> fn(&Keyspace<'_>, Vec<Map<'a>>) -> Result<Vec<&'a [u8]>>;

fn sets<'a>(keys: &'a Keyspace<'_>, names: &[Bytes]) -> Result<Vec<Map<'a>>> {
    names.iter().map(|key| keys.map(key, Set)).collect()
}

fn answer(keys: &Keyspace<'_>, words: &mut Words<'_>, operation: Operation) -> Result {
    let fields = operation(keys, sets(keys, &words.keys()?)?)?;
    let fields = fields.into_iter().map(|field| (field, &[][..]));
    shared::listed(fields, |name, _| keys.bulk(name)).map(Reply::Set)
}

fn store(keys: &mut Keyspace<'_>, words: &mut Words<'_>, operation: Operation) -> Result {
    let destination = words.key()?;
    let fields = operation(keys, sets(keys, &words.keys()?)?)?;
    let fields: Vec<_> = fields.into_iter().map(|field| keys.copy(field)).collect::<Result<_>>()?;
    keys.delete(&destination)?;
    fields.iter().try_for_each(|field| keys.set_field(&destination, Set, field, b""))?;
    Ok(Reply::count(fields.len()))
}

fn union<'a>(keys: &Keyspace<'_>, sets: Vec<Map<'a>>) -> Result<Vec<&'a [u8]>> {
    let mut all = BTreeSet::new();
    for (field, _) in sets.into_iter().flat_map(Map::iter) {
        shared::search(keys, field)?;
        all.insert(field);
    }
    Ok(all.into_iter().collect())
}

fn difference<'a>(keys: &Keyspace<'_>, mut sets: Vec<Map<'a>>) -> Result<Vec<&'a [u8]>> {
    let others = sets.split_off(1);
    let mut left = BTreeSet::from_iter(union(keys, sets)?);
    // Of each pair, the smaller one is gone through.
    for other in others {
        if other.len() < left.len() {
            for (field, _) in other.iter() {
                shared::search(keys, field)?;
                left.remove(field);
            }
        } else {
            left.iter().try_for_each(|field| shared::search(keys, field))?;
            left.retain(|field| other.get(field).is_none());
        }
    }
    Ok(left.into_iter().collect())
}

fn intersection<'a>(keys: &Keyspace<'_>, sets: Vec<Map<'a>>) -> Result<Vec<&'a [u8]>> {
    common(keys, sets, usize::MAX)
}

/// The first fields that all sets have.
fn common<'a>(keys: &Keyspace<'_>, mut sets: Vec<Map<'a>>, most: usize) -> Result<Vec<&'a [u8]>> {
    sets.sort_by_key(|set| set.len());
    let mut found = Vec::new();
    'fields: for (field, _) in sets[0].iter() {
        keys.visit(field.len())?;
        for other in &sets[1..] {
            shared::search(keys, field)?;
            if other.get(field).is_none() {
                continue 'fields;
            }
        }
        found.push(field);
        if found.len() == most {
            break;
        }
    }
    Ok(found)
}

fn sintercard(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let count = at_least(words, 1, "numkeys should be greater than 0")?;
    if count > words.len() {
        return Err(Stop::error("Number of keys can't be greater than number of args"));
    }
    let names: Vec<_> = (0..count).map(|_| Ok(words.key()?)).collect::<Result<_>>()?;
    let mut limit = 0;
    while !words.is_empty() {
        if words.len() < 2 || !words.takes("LIMIT") {
            return Err(Mistake::Syntax.into());
        }
        limit = at_least(words, 0, "LIMIT can't be negative")?;
    }
    let most = if limit == 0 { usize::MAX } else { limit };
    Ok(Reply::count(common(keys, sets(keys, &names)?, most)?.len()))
}
