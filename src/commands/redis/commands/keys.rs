//! The generic commands, which operate on individual keys of any type. The TTL commands are in
//! [`expiration`].

use raft_state::kv::{AccessRight, TypedValue};

use super::expiration;
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::table::{ALL_KEYS, CommandSpec, ONE_KEY, TWO_KEYS, read, write};
use crate::redis::{ArgError, Args, Database, Reply};

const SAME_KEY_ERROR: ArgError = ArgError::Other("source and destination objects are the same");

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    write("copy", -3, TWO_KEYS, copy,
        ("source destination [DB index] [REPLACE]", "Copies a key.")),
    write("del", -2, ALL_KEYS, del,
        ("key [key ...]", "Deletes keys.")),
    read("exists", -2, ALL_KEYS, exists,
        ("key [key ...]", "Counts how many of these keys exist.")),
    write("expire", -3, ONE_KEY, expiration::expire,
        ("key seconds [NX|XX|GT|LT]", "Sets a key's TTL in seconds.")),
    write("expireat", -3, ONE_KEY, expiration::expireat,
        ("key unix-time [NX|XX|GT|LT]", "Sets a key's expiry as a Unix timestamp.")),
    read("expiretime", 2, ONE_KEY, expiration::expiretime,
        ("key", "Returns a key's expiry as a Unix timestamp.")),
    write("move", 3, ONE_KEY, move_key,
        ("key index", "Moves a key to another database.")),
    write("persist", 2, ONE_KEY, expiration::persist,
        ("key", "Removes a key's TTL.")),
    write("pexpire", -3, ONE_KEY, expiration::pexpire,
        ("key milliseconds [NX|XX|GT|LT]", "Sets a key's TTL in milliseconds.")),
    write("pexpireat", -3, ONE_KEY, expiration::pexpireat,
        ("key unix-time-milliseconds [NX|XX|GT|LT]", "Sets a key's expiry as a Unix timestamp in milliseconds.")),
    read("pexpiretime", 2, ONE_KEY, expiration::pexpiretime,
        ("key", "Returns a key's expiry as a Unix timestamp in milliseconds.")),
    read("pttl", 2, ONE_KEY, expiration::pttl,
        ("key", "Returns a key's TTL in milliseconds.")),
    write("rename", 3, TWO_KEYS, rename,
        ("key newkey", "Renames a key.")),
    write("renamenx", 3, TWO_KEYS, renamenx,
        ("key newkey", "Renames a key, unless the new name exists.")),
    read("touch", -2, ALL_KEYS, exists,
        ("key [key ...]", "Counts how many of these keys exist.")),
    read("ttl", 2, ONE_KEY, expiration::ttl,
        ("key", "Returns a key's TTL in seconds.")),
    read("type", 2, ONE_KEY, key_type,
        ("key", "Returns the type of a key.")),
    write("unlink", -2, ALL_KEYS, del,
        ("key [key ...]", "Deletes keys.")),
];

#[rustfmt::skip]
pub(super) const RAFT_COMMANDS: &[CommandSpec] = &[
    read("raft.token", -2, ONE_KEY, raft_token,
        ("key [value]", "Returns the fencing token of a lock.")),
];

/// `DEL key [key ...]`
///
/// Also handles `UNLINK`.
fn del(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let mut deleted_count = 0;
    while !args.is_empty() {
        let existed = keyspace.delete_and_notify(&args.next_key()?)?;
        deleted_count += i64::from(existed);
    }
    Ok(Reply::Integer(deleted_count))
}

/// `EXISTS key [key ...]`
///
/// Also handles `TOUCH`, since the store doesn't track access times.
fn exists(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let mut count = 0;
    for key in args.take_remaining_keys()? {
        let exists = keyspace.get(&key)?.is_some();
        count += i64::from(exists);
    }
    Ok(Reply::Integer(count))
}

/// `TYPE key`
fn key_type(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let value = keyspace.get(&args.next_key()?)?;
    let type_name = value.map_or("none", TypedValue::type_name);
    Ok(Reply::Status(type_name.into()))
}

/// `RAFT.TOKEN key [value]`
///
/// The fencing token of a lock is the index of the log entry that wrote its key. If `value` is
/// given, the key must have that value, so that a client never gets another holder's token.
fn raft_token(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    keyspace.check_permission(AccessRight::Read, &key)?;
    let is_holder = match args.remaining() {
        [] => true,
        [value] => keyspace.get_string(&key)? == Some(value),
        _ => return Err(ArgError::Syntax.into()),
    };
    match keyspace.peek(&key)? {
        Some((_, mod_index)) if is_holder => Ok(Reply::Integer(mod_index.0.cast_signed())),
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
fn rename(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    rename_key(keyspace, args, IfExists::Replace)?;
    Ok(Reply::OK)
}

/// `RENAMENX key newkey`
fn renamenx(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let was_renamed = rename_key(keyspace, args, IfExists::Skip)?;
    Ok(Reply::Integer(was_renamed.into()))
}

/// Parses `key newkey`, and returns whether the key was renamed.
fn rename_key(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    if_exists: IfExists,
) -> Result<bool> {
    let source = args.next_key()?;
    let destination = args.next_key()?;
    if keyspace.get(&source)?.is_none() {
        return Err(CommandError::generic("no such key"));
    }
    if source == destination {
        return Ok(false);
    }
    let was_renamed = try_move(keyspace, &source, &destination, if_exists)?;
    if was_renamed {
        keyspace.notify(EventClass::Generic, "rename_from", &source)?;
        keyspace.notify(EventClass::Generic, "rename_to", &destination)?;
    }
    Ok(was_renamed)
}

/// `COPY source destination [DB index] [REPLACE]`
fn copy(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let source_name = args.next()?;
    let destination_name = args.next()?;
    let mut database = args.database();
    let mut if_exists = IfExists::Skip;
    while !args.is_empty() {
        if args.consume_option("REPLACE") {
            if_exists = IfExists::Replace;
        } else if args.consume_option("DB") {
            database = Database::new(args.next_integer()?)?;
        } else {
            return Err(ArgError::Syntax.into());
        }
    }
    if database == args.database() && source_name == destination_name {
        return Err(SAME_KEY_ERROR.into());
    }
    let source = args.database().to_store_key_unchecked(&source_name);
    let destination = database.to_store_key_unchecked(&destination_name);
    let was_copied = try_copy(keyspace, &source, &destination, if_exists)?;
    if was_copied {
        keyspace.notify(EventClass::Generic, "copy_to", &destination)?;
    }
    Ok(Reply::Integer(was_copied.into()))
}

/// `MOVE key database`
fn move_key(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let name = args.next()?;
    let source = args.database().to_store_key_unchecked(&name);
    let destination_database = Database::new(args.next_integer()?)?;
    if destination_database == args.database() {
        return Err(SAME_KEY_ERROR.into());
    }
    let destination = destination_database.to_store_key_unchecked(&name);
    let was_moved = try_move(keyspace, &source, &destination, IfExists::Skip)?;
    if was_moved {
        keyspace.notify(EventClass::Generic, "move_from", &source)?;
        keyspace.notify(EventClass::Generic, "move_to", &destination)?;
    }
    Ok(Reply::Integer(was_moved.into()))
}

/// Copies a key along with its TTL, and returns whether it was copied.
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

/// Moves a key along with its TTL, and returns whether it was moved.
fn try_move(
    keyspace: &mut Keyspace<'_>,
    source: &[u8],
    destination: &[u8],
    if_exists: IfExists,
) -> Result<bool> {
    let was_copied = try_copy(keyspace, source, destination, if_exists)?;
    if !was_copied {
        return Ok(false);
    }
    keyspace.delete(source)
}
