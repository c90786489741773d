//! The commands for single keys of any type. Those about a key's time to live are in [`expiration`].

use raft_state::kv::{Right, Typed};

use super::expiration;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{ALL, Entry, ONE, TWO, read, write};
use crate::redis::{Database, Mistake, Reply, Words};

const SAME_KEY: Mistake = Mistake::Other("source and destination objects are the same");

/// A row has the name, the [arity](Entry::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("copy", -3, TWO, copy,
        ("source destination [DB index] [REPLACE]", "Copies a key.")),
    write("del", -2, ALL, del,
        ("key [key ...]", "Deletes keys.")),
    read("exists", -2, ALL, exists,
        ("key [key ...]", "Counts how many of these keys exist.")),
    write("expire", -3, ONE, expiration::expire,
        ("key seconds [NX|XX|GT|LT]", "Sets how long a key lives.")),
    write("expireat", -3, ONE, expiration::expireat,
        ("key unix-time [NX|XX|GT|LT]", "Sets until when a key lives.")),
    read("expiretime", 2, ONE, expiration::expiretime,
        ("key", "Tells until when a key lives.")),
    write("move", 3, ONE, move_key,
        ("key index", "Moves a key to another database.")),
    write("persist", 2, ONE, expiration::persist,
        ("key", "Lets a key live for ever.")),
    write("pexpire", -3, ONE, expiration::pexpire,
        ("key milliseconds [NX|XX|GT|LT]", "Sets how long a key lives.")),
    write("pexpireat", -3, ONE, expiration::pexpireat,
        ("key unix-time-milliseconds [NX|XX|GT|LT]", "Sets until when a key lives.")),
    read("pexpiretime", 2, ONE, expiration::pexpiretime,
        ("key", "Tells until when a key lives, in milliseconds.")),
    read("pttl", 2, ONE, expiration::pttl,
        ("key", "Tells how many milliseconds a key has left.")),
    write("rename", 3, TWO, rename,
        ("key newkey", "Gives a key another name.")),
    write("renamenx", 3, TWO, renamenx,
        ("key newkey", "Gives a key another name, if no key has that.")),
    read("touch", -2, ALL, exists,
        ("key [key ...]", "Counts how many of these keys exist.")),
    read("ttl", 2, ONE, expiration::ttl,
        ("key", "Tells how many seconds a key has left.")),
    read("type", 2, ONE, type_of,
        ("key", "Tells the type of a key.")),
    write("unlink", -2, ALL, del,
        ("key [key ...]", "Deletes keys.")),
];

#[rustfmt::skip]
pub(super) const RAFT_COMMANDS: &[Entry] = &[
    read("raft.token", -2, ONE, raft_token,
        ("key [value]", "Tells the fencing token of a lock.")),
];

/// `DEL key [key ...]`
///
/// `UNLINK` is the same.
fn del(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let mut deleted = 0;
    while !words.is_empty() {
        let existed = keyspace.delete_and_notify(&words.key()?)?;
        deleted += i64::from(existed);
    }
    Ok(Reply::Integer(deleted))
}

/// `EXISTS key [key ...]`
///
/// `TOUCH` is the same, since the store doesn't record when a key was last used.
fn exists(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let mut found = 0;
    for key in words.keys()? {
        let exists = keyspace.get(&key)?.is_some();
        found += i64::from(exists);
    }
    Ok(Reply::Integer(found))
}

/// `TYPE key`
fn type_of(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let value = keyspace.get(&words.key()?)?;
    let type_name = value.map_or("none", Typed::name);
    Ok(Reply::Status(type_name.into()))
}

/// `RAFT.TOKEN key [value]`
///
/// The fencing token of a lock is the index of the log entry that wrote its key. If the request has
/// a value, the key must have that value, so that a client never gets the token of another holder.
fn raft_token(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    keyspace.permit(Right::Read, &key)?;
    let is_holder = match words.rest() {
        [] => true,
        [value] => keyspace.string(&key)? == Some(value),
        _ => return Err(Mistake::Syntax.into()),
    };
    match keyspace.peek(&key)? {
        Some((_, written_at)) if is_holder => Ok(Reply::Integer(written_at.0.cast_signed())),
        _ => Ok(Reply::Null),
    }
}

/// What a copy, move or rename does if the destination exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfExists {
    Replace,
    Skip,
}

/// `RENAME key newkey`
fn rename(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    rename_key(keyspace, words, IfExists::Replace)?;
    Ok(Reply::OK)
}

/// `RENAMENX key newkey`
fn renamenx(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let is_renamed = rename_key(keyspace, words, IfExists::Skip)?;
    Ok(Reply::Integer(is_renamed.into()))
}

/// Parses `key newkey`, and returns whether the key was renamed.
fn rename_key(
    keyspace: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    if_exists: IfExists,
) -> Result<bool> {
    let source = words.key()?;
    let destination = words.key()?;
    if keyspace.get(&source)?.is_none() {
        return Err(Stop::error("no such key"));
    }
    if source == destination {
        return Ok(false);
    }
    let is_renamed = try_move(keyspace, &source, &destination, if_exists)?;
    if is_renamed {
        keyspace.notify(Class::Generic, "rename_from", &source)?;
        keyspace.notify(Class::Generic, "rename_to", &destination)?;
    }
    Ok(is_renamed)
}

/// `COPY source destination [DB index] [REPLACE]`
fn copy(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let source_name = words.next()?;
    let destination_name = words.next()?;
    let mut database = words.database();
    let mut if_exists = IfExists::Skip;
    while !words.is_empty() {
        if words.takes("REPLACE") {
            if_exists = IfExists::Replace;
        } else if words.takes("DB") {
            database = Database::new(words.integer()?)?;
        } else {
            return Err(Mistake::Syntax.into());
        }
    }
    if database == words.database() && source_name == destination_name {
        return Err(SAME_KEY.into());
    }
    let source = words.database().lookup_key(&source_name);
    let destination = database.lookup_key(&destination_name);
    let is_copied = try_copy(keyspace, &source, &destination, if_exists)?;
    if is_copied {
        keyspace.notify(Class::Generic, "copy_to", &destination)?;
    }
    Ok(Reply::Integer(is_copied.into()))
}

/// `MOVE key database`
fn move_key(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let name = words.next()?;
    let source = words.database().lookup_key(&name);
    let other_database = Database::new(words.integer()?)?;
    if other_database == words.database() {
        return Err(SAME_KEY.into());
    }
    let destination = other_database.lookup_key(&name);
    let is_moved = try_move(keyspace, &source, &destination, IfExists::Skip)?;
    if is_moved {
        keyspace.notify(Class::Generic, "move_from", &source)?;
        keyspace.notify(Class::Generic, "move_to", &destination)?;
    }
    Ok(Reply::Integer(is_moved.into()))
}

/// Copies a key with its time to live, and returns whether it did.
fn try_copy(
    keyspace: &mut Keyspace<'_>,
    source: &[u8],
    destination: &[u8],
    if_exists: IfExists,
) -> Result<bool> {
    if keyspace.get(source)?.is_none() {
        return Ok(false);
    }
    if if_exists == IfExists::Skip && keyspace.get(destination)?.is_some() {
        return Ok(false);
    }
    keyspace.copy_key(source, destination)?;
    Ok(true)
}

/// Moves a key with its time to live, and returns whether it did.
fn try_move(
    keyspace: &mut Keyspace<'_>,
    source: &[u8],
    destination: &[u8],
    if_exists: IfExists,
) -> Result<bool> {
    let is_copied = try_copy(keyspace, source, destination, if_exists)?;
    if !is_copied {
        return Ok(false);
    }
    keyspace.delete(source)
}
