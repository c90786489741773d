//! The Rust functions that `prelude.lua` exposes to scripts or uses itself. That file, the
//! *prelude*, runs once in each Lua instance and builds the environment that scripts see. It
//! receives all these functions in one table, `native`.

use std::rc::Rc;

use mlua::{Error, Lua, LuaString, Result, Table, Value, Variadic};
use sha1_smol::Sha1;

use super::errors::{
    PRELUDE_CHUNK_NAME, convert_caught_error, describe_uncaught_error, limit_from_value,
    redis_error,
};
use super::limits::{LimitError, MAX_LOG_LINE_BYTES, MAX_SCRIPT_BYTES, MAX_STRING_BYTES};
use super::memory::UsesCoroutines;
use super::protocol::LOG;
use super::state::ScriptState;
use super::{bits, json, msgpack, redis_call, structs};
use crate::redis::RespVersion;
use crate::redis::table::{REDIS_VERSION, REDIS_VERSION_NUMBER};

/// Creates the table that `prelude.lua` receives as its argument.
pub(super) fn create_table(lua: &Lua, state: &Rc<ScriptState>) -> Result<Table> {
    let native = lua.create_table()?;
    native.set("prelude", PRELUDE_CHUNK_NAME)?;
    native.set("bit", bits::create_library(lua)?)?;
    native.set("cjson", json::create_library(lua, &state.json_settings)?)?;
    native.set("cmsgpack", msgpack::create_library(lua)?)?;
    native.set("struct", structs::create_library(lua)?)?;
    native.set("redis", create_redis_library(lua, state)?)?;
    add_error_handlers(&native, lua, state)?;
    add_limits(&native, lua)?;
    // The prelude calls this when a script first uses `coroutine`. From then on,
    // `without_memory_limit_if_safe` in memory.rs never lifts that script's memory limit.
    let record_coroutine_use = |lua: &Lua, ()| {
        lua.set_app_data(UsesCoroutines);
        Ok(())
    };
    native.set("record_coroutine_use", lua.create_function(record_coroutine_use)?)?;
    native.set("random", state.create_function(lua, random)?)?;
    let set_seed = |_: &Lua, state: &ScriptState, seed: f64| {
        // Going through `i64` wraps a seed outside of `u32`, where a direct cast would saturate.
        state.seed_rng(seed as i64 as u32);
        Ok(())
    };
    native.set("randomseed", state.create_function(lua, set_seed)?)?;
    let clock = state.create_function(lua, |_, state, ()| Ok(state.call_time().as_secs_f64()))?;
    native.set("clock", clock)?;
    Ok(native)
}

/// Adds the prelude's error handlers. It calls `caught` for each error that a script catches, and `fatal` for
/// one that it doesn't. Both abort the script if a limit has caused the error, so `pcall` can't evade a limit.
fn add_error_handlers(native: &Table, lua: &Lua, state: &Rc<ScriptState>) -> Result<()> {
    let on_caught = |lua: &Lua, state: &ScriptState, error_value: Value| {
        let exceeded_limit = state.aborted_by.get().or(limit_from_value(lua, &error_value));
        match exceeded_limit {
            Some(limit) => Err(state.abort(lua, limit)),
            None => convert_caught_error(lua, error_value),
        }
    };
    native.set("caught", state.create_function(lua, on_caught)?)?;
    let on_uncaught = |lua: &Lua, state: &ScriptState, error_value: Value| {
        let exceeded_limit = state.aborted_by.get().or(limit_from_value(lua, &error_value));
        state.aborted_by.set(exceeded_limit);
        if exceeded_limit.is_none() {
            state.uncaught_error.replace(Some(describe_uncaught_error(lua, &error_value)));
        }
        Ok(())
    };
    native.set("fatal", state.create_function(lua, on_uncaught)?)?;
    // The prelude checks this before it calls a script's own error handler.
    let is_aborted =
        state.create_function(lua, |_, state, ()| Ok(state.aborted_by.get().is_some()))?;
    native.set("is_aborted", is_aborted)
}

/// Adds the limits that the prelude checks itself. `max_NAME` is the number of bytes, and
/// `reject_NAME` is a function that raises the limit's error.
fn add_limits(native: &Table, lua: &Lua) -> Result<()> {
    let limits = [
        ("text", MAX_STRING_BYTES, LimitError::StringSize),
        ("script", MAX_SCRIPT_BYTES, LimitError::ScriptSize),
    ];
    for (name, max_bytes, limit) in limits {
        native.set(format!("max_{name}"), max_bytes)?;
        let reject = lua.create_function(move |_, ()| Err::<(), _>(limit.into()))?;
        native.set(format!("reject_{name}"), reject)?;
    }
    Ok(())
}

fn create_redis_library(lua: &Lua, state: &Rc<ScriptState>) -> Result<Table> {
    let redis = lua.create_table()?;
    redis.set("sha1hex", lua.create_function(sha1hex)?)?;
    redis.set("call", state.create_function(lua, redis_call::call)?)?;
    redis.set("pcall", state.create_function(lua, redis_call::pcall)?)?;
    redis.set("log", state.create_function(lua, log)?)?;
    redis.set("REDIS_VERSION", REDIS_VERSION)?;
    redis.set("REDIS_VERSION_NUM", REDIS_VERSION_NUMBER)?;
    for (level, name) in LOG_LEVELS.iter().enumerate() {
        redis.set(*name, level)?;
    }
    let set_version = |_: &Lua, state: &ScriptState, version: Option<f64>| {
        state.resp_version.set(match version {
            Some(2.0) => RespVersion::Resp2,
            Some(3.0) => RespVersion::Resp3,
            Some(_) => return Err(redis_error("RESP version must be 2 or 3.")),
            None => return Err(redis_error("redis.setresp() requires one argument.")),
        });
        Ok(())
    };
    redis.set("setresp", state.create_function(lua, set_version)?)?;
    Ok(redis)
}

fn sha1hex(_: &Lua, args: Variadic<LuaString>) -> Result<String> {
    match &args[..] {
        [text] => Ok(Sha1::from(text.as_bytes()).digest().to_string()),
        _ => Err(redis_error("wrong number of arguments")),
    }
}

/// `math.random`: returns a float in `[0, 1)`, or an integer in `1..=high` or `low..=high`.
fn random(_: &Lua, state: &ScriptState, bounds: (Option<f64>, Option<f64>)) -> Result<f64> {
    let fraction = state.next_random();
    let (low, high) = match bounds {
        (None, _) => return Ok(fraction),
        (Some(high), None) => (1.0, high.trunc()),
        (Some(low), Some(high)) => (low.trunc(), high.trunc()),
    };
    if low > high {
        return Err(Error::runtime("bad argument to 'random' (interval is empty)"));
    }
    Ok((fraction * (high - low + 1.0)).floor() + low)
}

/// The levels of `redis.log`, indexed by their numeric value.
const LOG_LEVELS: [&str; 4] = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];

/// `redis.log`. The node logs every line at debug level, whatever level the script passes.
fn log(lua: &Lua, state: &ScriptState, (level, args): (Value, Variadic<Value>)) -> Result<()> {
    if args.is_empty() {
        return Err(redis_error("redis.log() requires two arguments or more."));
    }
    let Some(level) = lua.coerce_number(level)? else {
        return Err(redis_error("First argument must be a number (log level)."));
    };
    let Some(level_name) =
        usize::try_from(level as i64).ok().and_then(|level| LOG_LEVELS.get(level))
    else {
        return Err(redis_error("Invalid log level."));
    };
    let mut line = level_name.as_bytes().to_vec();
    for arg in args {
        let Some(text) = lua.coerce_string(arg)? else { continue };
        line.push(b' ');
        line.extend(text.as_bytes().iter().take(MAX_LOG_LINE_BYTES));
        line.truncate(MAX_LOG_LINE_BYTES);
    }
    let mut channel = state.channel.borrow_mut();
    let send_result = channel.send(LOG, |out| out.extend(line));
    let reply = send_result.ok().and_then(|()| channel.receive_reply());
    reply.map(drop).ok_or_else(|| state.abort(lua, LimitError::AbortedByNode))
}
