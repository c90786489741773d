//! The commands about the server and the connection that may be part of a transaction or script.

use raft_state::kv::{KEY_BYTES, Typed};

use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, Keys, NO, read};
use crate::redis::{Database, Mistake, Reply, Words, quoted};

/// A row has the name, the [arity](Entry::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    read("memory", -2, Keys::Range(2, 2, 1), memory,
        ("USAGE key [SAMPLES count]", "Tells about how many bytes a key takes.")),
    read("time", 1, NO, time,
        ("", "Tells the time of the gate.")),
];

#[rustfmt::skip]
pub(super) const CONNECTION_COMMANDS: &[Entry] = &[
    read("echo", 2, NO, ping,
        ("message", "Answers the message.")),
    read("ping", -1, NO, ping,
        ("[message]", "Answers PONG, or the message.")),
    read("select", 2, NO, select,
        ("index", "Chooses a database.")),
];

/// `UNWATCH` gets here only within a transaction. Its watched keys have been checked by then, so it
/// does nothing.
pub(super) const TRANSACTION_COMMANDS: &[Entry] =
    &[read("unwatch", 1, NO, |_, _| Ok(Reply::OK), ("", "Stops watching all keys."))];

/// `PING [message]`
///
/// `ECHO message` is the same.
fn ping(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    match words.rest() {
        [] => Ok(Reply::Status("PONG".into())),
        [message] => keyspace.bulk(message),
        _ => Err(Mistake::Count("ping").into()),
    }
}

/// `SELECT index`
fn select(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    keyspace.database = Database::new(words.integer()?)?;
    Ok(Reply::OK)
}

/// `TIME`
#[expect(clippy::unnecessary_wraps, reason = "all commands have one signature")]
fn time(keyspace: &mut Keyspace<'_>, _: &mut Words<'_>) -> Result {
    let unix_milliseconds = keyspace.batch.wall;
    let seconds = unix_milliseconds / 1000;
    let microseconds = unix_milliseconds % 1000 * 1000;
    Ok(Reply::Array(vec![Reply::bulk(seconds.to_string()), Reply::bulk(microseconds.to_string())]))
}

/// `MEMORY USAGE key [SAMPLES count]`
fn memory(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    if words.len() == 1 && words.takes("HELP") {
        return Ok(Reply::Array(vec![Reply::Status("MEMORY USAGE key [SAMPLES count]".into())]));
    }
    if !words.takes("USAGE") {
        // Redis has more subcommands.
        return Err(Stop::Refused(Mistake::Subcommand(quoted(&words.next()?), "memory").into()));
    }
    if words.is_empty() {
        return Err(Mistake::Count("memory|usage").into());
    }
    let key = words.key()?;
    // The store knows the size without sampling, so the option is only checked.
    while !words.is_empty() {
        if !words.takes("SAMPLES") {
            return Err(Mistake::Syntax.into());
        }
        let samples = words.integer()?;
        if samples < 0 {
            return Err(Mistake::Syntax.into());
        }
    }
    let value_bytes = match keyspace.get(&key)? {
        None => return Ok(Reply::Null),
        Some(Typed::String(value)) => value.len() as u64,
        Some(Typed::Map(map)) => map.bytes(),
    };
    let total_bytes = KEY_BYTES + key.len() as u64 + value_bytes;
    Ok(Reply::Integer(total_bytes.cast_signed()))
}
