//! The commands for single keys of any type.

use std::time::Duration;

use crate::kv::{Right, Typed};
use crate::redis::expiry::Unit::{Milliseconds, Seconds};
use crate::redis::expiry::{Expiry, Left, Unit};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{ALL, Entry, ONE, TWO, read, write};
use crate::redis::{Database, Mistake, Reply, Words, integer, quoted};

const SAME_KEY: Mistake = Mistake::Other("source and destination objects are the same");

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("copy", -3, TWO, copy, ("source destination [DB index] [REPLACE]", "Copies a key.")),
    write("del", -2, ALL, del, ("key [key ...]", "Deletes keys.")),
    read("exists", -2, ALL, exists, ("key [key ...]", "Counts how many of these keys exist.")),
    write("expire", -3, ONE, |keys, words| expire(keys, words, Seconds, false, "expire"),
        ("key seconds [NX|XX|GT|LT]", "Sets how long a key lives.")),
    write("expireat", -3, ONE, |keys, words| expire(keys, words, Seconds, true, "expireat"),
        ("key unix-time [NX|XX|GT|LT]", "Sets until when a key lives.")),
    read("expiretime", 2, ONE, |keys, words| time_to_live(keys, words, Seconds, true),
        ("key", "Tells until when a key lives.")),
    write("move", 3, ONE, move_key, ("key index", "Moves a key to another database.")),
    write("persist", 2, ONE, persist, ("key", "Lets a key live for ever.")),
    write("pexpire", -3, ONE, |keys, words| expire(keys, words, Milliseconds, false, "pexpire"),
        ("key milliseconds [NX|XX|GT|LT]", "Sets how long a key lives.")),
    write("pexpireat", -3, ONE, |keys, words| expire(keys, words, Milliseconds, true, "pexpireat"),
        ("key unix-time-milliseconds [NX|XX|GT|LT]", "Sets until when a key lives.")),
    read("pexpiretime", 2, ONE, |keys, words| time_to_live(keys, words, Milliseconds, true),
        ("key", "Tells until when a key lives, in milliseconds.")),
    read("pttl", 2, ONE, |keys, words| time_to_live(keys, words, Milliseconds, false),
        ("key", "Tells how many milliseconds a key has left.")),
    write("rename", 3, TWO, |keys, words| rename(keys, words, true), ("key newkey", "Gives a key another name.")),
    write("renamenx", 3, TWO, |keys, words| rename(keys, words, false),
        ("key newkey", "Gives a key another name, if no key has that.")),
    // Keys aren't evicted because nobody has used them.
    read("touch", -2, ALL, exists, ("key [key ...]", "Counts how many of these keys exist.")),
    read("ttl", 2, ONE, |keys, words| time_to_live(keys, words, Seconds, false),
        ("key", "Tells how many seconds a key has left.")),
    read("type", 2, ONE, type_of, ("key", "Tells the type of a key.")),
    write("unlink", -2, ALL, del, ("key [key ...]", "Deletes keys.")),
];

#[rustfmt::skip]
pub(super) const RAFT_COMMANDS: &[Entry] = &[
    read("raft.token", -2, ONE, token, ("key [value]", "Tells the fencing token of a lock.")),
];

fn del(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let deleted = words.keys()?.into_iter().map(|key| keys.delete(&key).map(i64::from));
    deleted.sum::<Result<_>>().map(Reply::Integer)
}

fn exists(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let found = words.keys()?.into_iter().map(|key| Ok(i64::from(keys.get(&key)?.is_some())));
    found.sum::<Result<_>>().map(Reply::Integer)
}

fn type_of(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    Ok(Reply::Status(keys.get(&words.key()?)?.map_or("none", Typed::name).into()))
}

/// The index of the entry that wrote the key. With a value, it answers only if the key has that, so that
/// nobody takes the token of another holder.
fn token(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    keys.permit(Right::Read, &key)?;
    let is_holder = match words.rest() {
        [] => true,
        [value] => keys.string(&key)? == Some(value),
        _ => return Err(Mistake::Syntax.into()),
    };
    let found = keys.peek(&key)?.filter(|_| is_holder);
    Ok(found.map_or(Reply::Null, |(_, index)| Reply::Integer(index.0.cast_signed())))
}

fn expire(
    keys: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    unit: Unit,
    is_date: bool,
    name: &'static str,
) -> Result {
    let (key, time) = (words.key()?, words.next()?);
    let (has_options, mut given) = (!words.is_empty(), [false; 4]);
    while !words.is_empty() {
        match ["NX", "XX", "GT", "LT"].iter().position(|option| words.takes(option)) {
            Some(at) => given[at] = true,
            None => return Err(Mistake::Option(quoted(&words.next()?)).into()),
        }
    }
    let [if_permanent, if_expiring, if_later, if_earlier] = given;
    if if_permanent && (if_expiring || if_later || if_earlier) {
        return Err(Stop::error("NX and XX, GT or LT options at the same time are not compatible"));
    }
    if if_later && if_earlier {
        return Err(Stop::error("GT and LT options at the same time are not compatible"));
    }
    let time = integer(&time).ok_or(Mistake::NotAnInteger)?;
    let left = Expiry::read(time, unit, is_date, name)?.left(keys.batch.wall);
    keys.permit(Right::Write, &key)?;
    if has_options {
        keys.permit(Right::Read, &key)?;
    }
    // A key that never expires counts as one that expires last.
    let old = keys.time_left(&key);
    let new = if let Left::Time(time) = left { time } else { Duration::ZERO };
    let is_kept = keys.peek(&key)?.is_none()
        || if_permanent && old.is_some()
        || if_expiring && old.is_none()
        || if_later && old.is_none_or(|old| new <= old)
        || if_earlier && old.is_some_and(|old| new >= old);
    if !is_kept {
        keys.set_left(&key, left)?;
    }
    Ok(Reply::Integer((!is_kept).into()))
}

/// How long a key still lives, or when it expires.
fn time_to_live(keys: &Keyspace<'_>, words: &mut Words<'_>, unit: Unit, is_date: bool) -> Result {
    let key = words.key()?;
    if keys.get(&key)?.is_none() {
        return Ok(Reply::Integer(-2));
    }
    let milliseconds = match keys.time_left(&key) {
        None => return Ok(Reply::Integer(-1)),
        Some(left) if is_date => left.as_millis() as i64 + keys.batch.wall,
        // What is left of a millisecond counts as a whole one: the key is still there.
        Some(left) => left.as_nanos().div_ceil(1_000_000) as i64,
    };
    Ok(Reply::Integer(if unit == Seconds { (milliseconds + 500) / 1000 } else { milliseconds }))
}

fn persist(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let is_limited = keys.get(&key)?.is_some() && keys.expires_at(&key).is_some();
    if is_limited {
        keys.set_left(&key, Left::Unlimited)?;
    }
    Ok(Reply::Integer(is_limited.into()))
}

fn rename(keys: &mut Keyspace<'_>, words: &mut Words<'_>, replaces: bool) -> Result {
    let (from, to) = (words.key()?, words.key()?);
    keys.get(&from)?.ok_or(Mistake::Other("no such key"))?;
    let is_moved = from != to && copy_key(keys, &from, &to, replaces)? && keys.delete(&from)?;
    Ok(if replaces { Reply::OK } else { Reply::Integer(is_moved.into()) })
}

/// Returns whether the key was copied.
fn copy_key(keys: &mut Keyspace<'_>, from: &[u8], to: &[u8], replaces: bool) -> Result<bool> {
    if from == to {
        return Err(SAME_KEY.into());
    }
    if keys.get(from)?.is_none() || !replaces && keys.get(to)?.is_some() {
        return Ok(false);
    }
    keys.copy_key(from, to).map(|()| true)
}

fn copy(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (from, name) = (words.key()?, words.next()?);
    let (mut database, mut replaces) = (words.database(), false);
    while !words.is_empty() {
        match () {
            () if words.takes("REPLACE") => replaces = true,
            () if words.takes("DB") => database = Database::new(words.integer()?)?,
            () => return Err(Mistake::Syntax.into()),
        }
    }
    Ok(Reply::Integer(copy_key(keys, &from, &database.key(&name)?, replaces)?.into()))
}

fn move_key(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let name = words.next()?;
    let (from, to) = (words.database().key(&name)?, Database::new(words.integer()?)?.key(&name)?);
    Ok(Reply::Integer((copy_key(keys, &from, &to, false)? && keys.delete(&from)?).into()))
}
