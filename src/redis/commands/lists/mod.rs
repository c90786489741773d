//! The commands for lists. [`layout`] says how a list lies in a map.

mod layout;

use bytes::Bytes;

use self::layout::{insert, take};
use super::pops::End::{self, Back, Front};
use super::pops::{Pop, at_least, optional_count};
use super::shared::{positions, random_count, timeout};
use crate::kv::MapKind::List;
use crate::kv::{Map, Right};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, Keys, ONE, TWO, read, wait, write};
use crate::redis::{Mistake, Reply, Wait, Words};

const ENDS: [&str; 2] = ["LEFT", "RIGHT"];

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    wait("blmove", 6, TWO, lmove, ("source destination LEFT|RIGHT LEFT|RIGHT timeout", "Moves an element to another list, or waits for one.")),
    wait("blmpop", -5, Keys::Counted(2), |k, w| pop_many(k, w, true), ("timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]", "Pops elements from the first list that has any, or waits for them.")),
    wait("blpop", -3, Keys::Range(1, -2, 1), |k, w| pop_or_wait(k, w, Front), ("key [key ...] timeout", "Pops the first element, or waits for one.")),
    wait("brpop", -3, Keys::Range(1, -2, 1), |k, w| pop_or_wait(k, w, Back), ("key [key ...] timeout", "Pops the last element, or waits for one.")),
    wait("brpoplpush", 4, TWO, rpoplpush, ("source destination timeout", "Moves the last element to the front of a list, or waits for one.")),
    read("lindex", 3, ONE, lindex, ("key index", "Reads the element at an index.")),
    write("linsert", 5, ONE, linsert, ("key BEFORE|AFTER pivot element", "Inserts an element next to another.")),
    read("llen", 2, ONE, llen, ("key", "Counts the elements of a list.")),
    write("lmove", 5, TWO, lmove, ("source destination LEFT|RIGHT LEFT|RIGHT", "Moves an element to another list.")),
    write("lmpop", -4, Keys::Counted(1), |k, w| pop_many(k, w, false), ("numkeys key [key ...] LEFT|RIGHT [COUNT count]", "Pops elements from the first list that has any.")),
    write("lpop", -2, ONE, |k, w| pop(k, w, Front, "lpop"), ("key [count]", "Pops the first elements.")),
    read("lpos", -3, ONE, lpos, ("key element [RANK rank] [COUNT count] [MAXLEN length]", "Finds the indexes of an element.")),
    write("lpush", -3, ONE, |k, w| push(k, w, Front, true), ("key element [element ...]", "Adds elements at the front.")),
    write("lpushx", -3, ONE, |k, w| push(k, w, Front, false), ("key element [element ...]", "Adds elements at the front of a list that exists.")),
    read("lrange", 4, ONE, lrange, ("key start stop", "Reads a range of elements.")),
    write("lrem", 4, ONE, lrem, ("key count element", "Removes the elements that have a value.")),
    write("lset", 4, ONE, lset, ("key index element", "Replaces the element at an index.")),
    write("ltrim", 4, ONE, ltrim, ("key start stop", "Removes the elements outside a range.")),
    write("rpop", -2, ONE, |k, w| pop(k, w, Back, "rpop"), ("key [count]", "Pops the last elements.")),
    write("rpoplpush", 3, TWO, rpoplpush, ("source destination", "Moves the last element to the front of a list.")),
    write("rpush", -3, ONE, |k, w| push(k, w, Back, true), ("key element [element ...]", "Adds elements at the back.")),
    write("rpushx", -3, ONE, |k, w| push(k, w, Back, false), ("key element [element ...]", "Adds elements at the back of a list that exists.")),
];

fn push(keys: &mut Keyspace<'_>, words: &mut Words<'_>, end: End, creates: bool) -> Result {
    let key = words.key()?;
    let mut len = keys.map(&key, List)?.len();
    if creates || len > 0 {
        for element in words.rest() {
            insert(keys, &key, end.ranks(0, len).start, element)?;
            len += 1;
        }
    }
    Ok(Reply::count(len))
}

fn bulks(elements: Vec<Bytes>) -> Vec<Reply> {
    elements.into_iter().map(Reply::Bulk).collect()
}

fn pop(keys: &mut Keyspace<'_>, words: &mut Words<'_>, end: End, name: &'static str) -> Result {
    if words.len() > 2 {
        return Err(Mistake::Count(name).into());
    }
    let key = words.key()?;
    match optional_count(words)? {
        None => Ok(take(keys, &key, end, 1)?.pop().map_or(Reply::Null, Reply::Bulk)),
        Some(_) if keys.map(&key, List)?.is_empty() => Ok(Reply::NullArray),
        Some(count) => Ok(Reply::Array(bulks(take(keys, &key, end, count)?))),
    }
}

fn pop_or_wait(keys: &mut Keyspace<'_>, words: &mut Words<'_>, end: End) -> Result {
    Pop::of_one(words, end)?.run(keys, List, |keys, key| take(keys, key, end, 1).map(bulks))
}

fn pop_many(keys: &mut Keyspace<'_>, words: &mut Words<'_>, waits: bool) -> Result {
    let pop = Pop::of_many(words, ENDS, waits)?;
    pop.run(keys, List, |keys, key| {
        Ok(vec![Reply::Array(bulks(take(keys, key, pop.end, pop.count)?))])
    })
}

fn lmove(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (source, destination) = (words.key()?, words.key()?);
    let (from, to) = (End::read(words, ENDS)?, End::read(words, ENDS)?);
    move_element(keys, words, (source, from), (destination, to))
}

fn rpoplpush(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (source, destination) = (words.key()?, words.key()?);
    move_element(keys, words, (source, Back), (destination, Front))
}

/// Moves an element. If a word is left, it says how long to wait for one.
fn move_element(
    keys: &mut Keyspace<'_>,
    words: &Words<'_>,
    (source, from): (Bytes, End),
    (destination, to): (Bytes, End),
) -> Result {
    let timeout = words.rest().first().map(|word| timeout(word)).transpose()?;
    keys.permit(Right::Write, &destination)?;
    let list = keys.map(&source, List)?;
    let first = from.walk(list.iter()).next().filter(|_| keys.has_spare_element(&source, list));
    let Some((_, element)) = first else {
        let Some(timeout) = timeout else { return Ok(Reply::Null) };
        let wait = Wait { kind: List, keys: vec![source], timeout, retry: Vec::new() };
        return keys.wait(wait, Reply::Null);
    };
    let (element, len) = (keys.copy(element)?, list.len());
    let rank = to.ranks(0, keys.map(&destination, List)?.len()).start;
    let is_same = source == destination;
    // A list that would be the same afterwards isn't touched, so it keeps its time to live.
    if !is_same || from != to && len > 1 {
        insert(keys, &destination, rank, &element)?;
        keys.remove_ranks(&source, List, from.ranks(1, len + usize::from(is_same)))?;
    }
    Ok(Reply::Bulk(element))
}

fn llen(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    Ok(Reply::count(keys.map(&words.key()?, List)?.len()))
}

/// The position and the element at an index. A negative one counts from the back.
fn at(list: Map<'_>, index: i64) -> Option<(&[u8], &[u8])> {
    list.nth(usize::try_from(if index < 0 { index + list.len() as i64 } else { index }).ok()?)
}

fn lindex(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let list = keys.map(&words.key()?, List)?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    keys.bulk_or_null(at(list, words.integer()?).map(|(_, element)| element))
}

fn lset(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let list = keys.map(&key, List)?;
    if list.is_empty() {
        return Err(Stop::error("no such key"));
    }
    let (position, old) = at(list, words.integer()?).ok_or(Mistake::Other("index out of range"))?;
    let (position, new) = (position.to_vec(), words.next()?);
    keys.permit(Right::Write, &key)?;
    if old != new {
        keys.set_field(&key, List, &position, &new)?;
    }
    Ok(Reply::OK)
}

fn lrange(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, start, stop) = (words.key()?, words.integer()?, words.integer()?);
    let list = keys.map(&key, List)?;
    let elements = list.range(positions(start, stop, list.len()));
    elements.map(|(_, element)| keys.bulk(element)).collect::<Result<_>>().map(Reply::Array)
}

fn ltrim(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, start, stop) = (words.key()?, words.integer()?, words.integer()?);
    let len = keys.map(&key, List)?.len();
    let kept = positions(start, stop, len);
    keys.remove_ranks(&key, List, kept.end..len)?;
    keys.remove_ranks(&key, List, 0..kept.start)?;
    Ok(Reply::OK)
}

/// The ranks of up to `count` elements that are `wanted`, among the `length` at an end and seen from there.
fn search(
    keys: &Keyspace<'_>,
    list: Map<'_>,
    wanted: &[u8],
    (end, length): (End, usize),
    count: usize,
) -> Result<Vec<usize>> {
    let (ranks, mut found) = (end.ranks(length, list.len()), Vec::new());
    for (rank, (_, element)) in end.walk(ranks.clone()).zip(end.walk(list.range(ranks))) {
        keys.visit(element.len().min(wanted.len()))?;
        if element == wanted {
            found.push(rank);
            if found.len() == count {
                break;
            }
        }
    }
    Ok(found)
}

/// The end at which a signed count begins, and the count.
fn directed(count: i64) -> (End, usize) {
    (if count < 0 { Back } else { Front }, count.unsigned_abs() as usize)
}

/// A limit for which 0 stands for none.
fn or_all(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

fn linsert(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, side) = (words.key()?, End::read(words, ["BEFORE", "AFTER"])?);
    let list = keys.map(&key, List)?;
    let len = list.len();
    let Some(pivot) = search(keys, list, &words.next()?, (Front, len), 1)?.pop() else {
        return Ok(Reply::Integer(if len == 0 { 0 } else { -1 }));
    };
    insert(keys, &key, pivot + usize::from(side == Back), &words.next()?)?;
    Ok(Reply::count(len + 1))
}

fn lrem(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, (end, count)) = (words.key()?, directed(words.integer()?));
    let list = keys.map(&key, List)?;
    let mut found = search(keys, list, &words.next()?, (end, list.len()), or_all(count))?;
    found.sort_unstable();
    // Neighbours are one change. The last ones go first, so the other ranks stay valid.
    for run in found.chunk_by(|one, next| one + 1 == *next).rev() {
        keys.remove_ranks(&key, List, run[0]..run[0] + run.len())?;
    }
    Ok(Reply::count(found.len()))
}

fn lpos(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, wanted) = (words.key()?, words.next()?);
    let (mut rank, mut count, mut length) = (1, None, usize::MAX);
    while !words.is_empty() {
        if words.takes("RANK") {
            rank = random_count(words)?;
            if rank == 0 {
                return Err(Stop::error(
                    "RANK can't be zero: use 1 to start from the first match, 2 from the second \
                     ... or use negative to start from the end of the list",
                ));
            }
        } else if words.takes("COUNT") {
            count = Some(or_all(at_least(words, 0, "COUNT can't be negative")?));
        } else if words.takes("MAXLEN") {
            length = or_all(at_least(words, 0, "MAXLEN can't be negative")?);
        } else {
            return Err(Mistake::Syntax.into());
        }
    }
    let (end, rank) = directed(rank);
    let most = count.unwrap_or(1).saturating_add(rank - 1);
    let found = search(keys, keys.map(&key, List)?, &wanted, (end, length), most)?;
    // An index is as much of a reply as an empty element is.
    let mut indexes =
        found.into_iter().skip(rank - 1).map(|it| keys.copy(&[]).map(|_| Reply::count(it)));
    match count {
        Some(_) => indexes.collect::<Result<_>>().map(Reply::Array),
        None => indexes.next().unwrap_or(Ok(Reply::Null)),
    }
}
