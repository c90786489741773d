//! The commands about the server and the connection that may be part of a transaction or script.

use crate::kv::Typed;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;
use crate::redis::table::{Entry, Keys, NO, read};
use crate::redis::{Database, Mistake, Reply, Words, quoted};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    read("memory", -2, Keys::Range(2, 2, 1), memory,
        ("USAGE key [SAMPLES count]", "Tells about how many bytes a key takes.")),
    read("time", 1, NO, time, ("", "Tells the time of the gate.")),
];

#[rustfmt::skip]
pub(super) const CONNECTION_COMMANDS: &[Entry] = &[
    read("echo", 2, NO, ping, ("message", "Answers the message.")),
    read("ping", -1, NO, ping, ("[message]", "Answers PONG, or the message.")),
    read("select", 2, NO, select, ("index", "Chooses a database.")),
];

/// Within a transaction, the watched keys have been checked already.
pub(super) const TRANSACTION_COMMANDS: &[Entry] =
    &[read("unwatch", 1, NO, |_, _| Ok(Reply::OK), ("", "Stops watching all keys."))];

fn ping(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    match words.rest() {
        [] => Ok(Reply::Status("PONG".into())),
        [message] => keys.bulk(message),
        _ => Err(Mistake::Count("ping").into()),
    }
}

fn select(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    keys.database = Database::new(words.integer()?)?;
    Ok(Reply::OK)
}

#[expect(clippy::unnecessary_wraps, reason = "all commands have one signature")]
fn time(keys: &mut Keyspace<'_>, _: &mut Words<'_>) -> Result {
    let parts = [keys.batch.wall / 1000, keys.batch.wall % 1000 * 1000];
    Ok(Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into()))
}

fn memory(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    if words.len() == 1 && words.takes("HELP") {
        return Ok(Reply::Array(vec![Reply::Status("MEMORY USAGE key [SAMPLES count]".into())]));
    }
    if !words.takes("USAGE") {
        return Err(Mistake::Subcommand(quoted(&words.next()?), "memory").into());
    }
    if words.is_empty() {
        return Err(Mistake::Count("memory|usage").into());
    }
    let key = words.key()?;
    // The size is known without samples.
    while !words.is_empty() {
        if !words.takes("SAMPLES") || words.integer()? < 0 {
            return Err(Mistake::Syntax.into());
        }
    }
    let bytes = match keys.get(&key)? {
        None => return Ok(Reply::Null),
        Some(Typed::String(value)) => value.len() as u64,
        Some(Typed::Map(map)) => map.bytes(),
    };
    Ok(Reply::Integer((crate::kv::KEY_BYTES + key.len() as u64 + bytes).cast_signed()))
}
