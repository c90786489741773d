//! The server and connection commands that can be part of a transaction or script.

use raft_state::kv::{KEY_OVERHEAD_BYTES, TypedValue};

use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::table::{CommandSpec, KeySpec, NO_KEYS, read};
use crate::redis::{ArgError, Args, Database, Reply, truncate_for_error};

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    read("memory", -2, KeySpec::Range(2, 2, 1), memory,
        ("USAGE key [SAMPLES count]", "Estimates the memory usage of a key in bytes.")),
    read("time", 1, NO_KEYS, time,
        ("", "Returns the gate's current time.")),
];

#[rustfmt::skip]
pub(super) const CONNECTION_COMMANDS: &[CommandSpec] = &[
    read("echo", 2, NO_KEYS, ping,
        ("message", "Returns the message.")),
    read("ping", -1, NO_KEYS, ping,
        ("[message]", "Returns PONG, or the message.")),
    read("select", 2, NO_KEYS, select,
        ("index", "Selects a database.")),
];

/// `UNWATCH` reaches a node only inside a transaction. The watched keys have already been checked
/// by then, so it is a no-op.
pub(super) const TRANSACTION_COMMANDS: &[CommandSpec] =
    &[read("unwatch", 1, NO_KEYS, |_, _| Ok(Reply::OK), ("", "Stops watching all keys."))];

/// `PING [message]`
///
/// Also handles `ECHO message`.
fn ping(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    match args.remaining() {
        [] => Ok(Reply::Status("PONG".into())),
        [message] => keyspace.bulk_reply(message),
        _ => Err(ArgError::WrongArity("ping").into()),
    }
}

/// `SELECT index`
fn select(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    keyspace.database = Database::new(args.next_integer()?)?;
    Ok(Reply::OK)
}

/// `TIME`
///
/// Replies with the wall-clock time of the gate that sent the command.
#[expect(clippy::unnecessary_wraps, reason = "all handlers share one signature")]
fn time(keyspace: &mut Keyspace<'_>, _: &mut Args<'_>) -> Result {
    let unix_milliseconds = keyspace.batch.wall_clock_ms;
    let seconds = unix_milliseconds / 1000;
    let microseconds = unix_milliseconds % 1000 * 1000;
    Ok(Reply::Array(vec![Reply::bulk(seconds.to_string()), Reply::bulk(microseconds.to_string())]))
}

/// `MEMORY USAGE key [SAMPLES count]`
fn memory(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    if args.len() == 1 && args.consume_option("HELP") {
        return Ok(Reply::Array(vec![Reply::Status("MEMORY USAGE key [SAMPLES count]".into())]));
    }
    if !args.consume_option("USAGE") {
        // Redis has other subcommands, which are not supported here.
        return Err(CommandError::Unsupported(
            ArgError::UnknownSubcommand(truncate_for_error(&args.next()?), "memory").into(),
        ));
    }
    if args.is_empty() {
        return Err(ArgError::WrongArity("memory|usage").into());
    }
    let key = args.next_key()?;
    // The store knows the size without sampling, so the option is validated and then ignored.
    while !args.is_empty() {
        if !args.consume_option("SAMPLES") {
            return Err(ArgError::Syntax.into());
        }
        let sample_count = args.next_integer()?;
        if sample_count < 0 {
            return Err(ArgError::Syntax.into());
        }
    }
    let value_bytes = match keyspace.get(&key)? {
        None => return Ok(Reply::Null),
        Some(TypedValue::String(value)) => value.len() as u64,
        Some(TypedValue::Map(map)) => map.memory_usage(),
    };
    let total_bytes = KEY_OVERHEAD_BYTES + key.len() as u64 + value_bytes;
    Ok(Reply::Integer(total_bytes.cast_signed()))
}
