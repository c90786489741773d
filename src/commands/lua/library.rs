//! The functions in Rust that `prelude.lua` offers to scripts, or uses itself. That file, the *prelude*, runs once
//! in each instance of Lua, and builds what scripts see. It gets all these functions in one table, `native`.

use std::rc::Rc;

use mlua::{Error, Lua, LuaString, Result, Table, Value, Variadic};
use sha1_smol::Sha1;

use super::errors::{PRELUDE, caught, coded, fatal, limit_of_value};
use super::limits::{Limit, MAX_LINE_BYTES, MAX_SCRIPT_BYTES, MAX_TEXT_BYTES};
use super::link::LOG;
use super::memory::UsesCoroutines;
use super::state::State;
use super::{bits, calls, json, msgpack, structs};
use crate::redis::Version;
use crate::redis::table::{VERSION, VERSION_NUMBER};

/// The table that `prelude.lua` gets as its argument.
pub(super) fn native(lua: &Lua, state: &Rc<State>) -> Result<Table> {
    let native = lua.create_table()?;
    native.set("prelude", PRELUDE)?;
    native.set("bit", bits::library(lua)?)?;
    native.set("cjson", json::library(lua, &state.json)?)?;
    native.set("cmsgpack", msgpack::library(lua)?)?;
    native.set("struct", structs::library(lua)?)?;
    native.set("redis", redis(lua, state)?)?;
    add_errors(&native, lua, state)?;
    add_limits(&native, lua)?;
    // The prelude calls this when a script first uses `coroutine`. The memory limit is then never lifted for it.
    let note = |lua: &Lua, ()| {
        lua.set_app_data(UsesCoroutines);
        Ok(())
    };
    native.set("note_coroutines", lua.create_function(note)?)?;
    native.set("random", state.function(lua, random)?)?;
    let seed = |_: &Lua, state: &State, seed: f64| {
        // Going through `i64` wraps a seed outside of `u32`, where a direct cast would saturate.
        state.seed(seed as i64 as u32);
        Ok(())
    };
    native.set("randomseed", state.function(lua, seed)?)?;
    let clock = state.function(lua, |_, state, ()| Ok(state.time_of_call().as_secs_f64()))?;
    native.set("clock", clock)?;
    Ok(native)
}

/// Adds the prelude's error handlers. It calls `caught` for each error that a script catches, and `fatal` for
/// one that it doesn't. Both abort the script if a limit has caused the error, so `pcall` can't evade a limit.
fn add_errors(native: &Table, lua: &Lua, state: &Rc<State>) -> Result<()> {
    let on_caught = |lua: &Lua, state: &State, problem: Value| {
        let exceeded = state.aborted_by.get().or(limit_of_value(lua, &problem));
        match exceeded {
            Some(limit) => Err(state.abort(lua, limit)),
            None => caught(lua, problem),
        }
    };
    native.set("caught", state.function(lua, on_caught)?)?;
    let on_fatal = |lua: &Lua, state: &State, problem: Value| {
        let exceeded = state.aborted_by.get().or(limit_of_value(lua, &problem));
        state.aborted_by.set(exceeded);
        if exceeded.is_none() {
            state.failure.replace(Some(fatal(lua, &problem)));
        }
        Ok(())
    };
    native.set("fatal", state.function(lua, on_fatal)?)?;
    // The prelude asks this before it calls a script's own handler of errors.
    let is_aborted = state.function(lua, |_, state, ()| Ok(state.aborted_by.get().is_some()))?;
    native.set("has_ended", is_aborted)
}

/// Adds the limits that the prelude checks itself. `max_NAME` is the number of bytes, and `refuse_NAME` a
/// function that raises the limit's error.
fn add_limits(native: &Table, lua: &Lua) -> Result<()> {
    let limits =
        [("text", MAX_TEXT_BYTES, Limit::Text), ("script", MAX_SCRIPT_BYTES, Limit::Script)];
    for (name, bytes, limit) in limits {
        native.set(format!("max_{name}"), bytes)?;
        let fail = lua.create_function(move |_, ()| Err::<(), _>(limit.into()))?;
        native.set(format!("refuse_{name}"), fail)?;
    }
    Ok(())
}

/// The library `redis`.
fn redis(lua: &Lua, state: &Rc<State>) -> Result<Table> {
    let redis = lua.create_table()?;
    redis.set("sha1hex", lua.create_function(sha1hex)?)?;
    redis.set("call", state.function(lua, calls::call)?)?;
    redis.set("pcall", state.function(lua, calls::try_call)?)?;
    redis.set("log", state.function(lua, log)?)?;
    redis.set("REDIS_VERSION", VERSION)?;
    redis.set("REDIS_VERSION_NUM", VERSION_NUMBER)?;
    for (level, name) in LEVELS.iter().enumerate() {
        redis.set(*name, level)?;
    }
    let set_version = |_: &Lua, state: &State, version: Option<f64>| {
        state.version.set(match version {
            Some(2.0) => Version::Two,
            Some(3.0) => Version::Three,
            Some(_) => return Err(coded("RESP version must be 2 or 3.")),
            None => return Err(coded("redis.setresp() requires one argument.")),
        });
        Ok(())
    };
    redis.set("setresp", state.function(lua, set_version)?)?;
    Ok(redis)
}

fn sha1hex(_: &Lua, texts: Variadic<LuaString>) -> Result<String> {
    match &texts[..] {
        [text] => Ok(Sha1::from(text.as_bytes()).digest().to_string()),
        _ => Err(coded("wrong number of arguments")),
    }
}

/// `math.random`: a number from 0 to 1, or a whole one up to a limit, or between two.
fn random(_: &Lua, state: &State, limits: (Option<f64>, Option<f64>)) -> Result<f64> {
    let fraction = state.random();
    let (low, high) = match limits {
        (None, _) => return Ok(fraction),
        (Some(high), None) => (1.0, high.trunc()),
        (Some(low), Some(high)) => (low.trunc(), high.trunc()),
    };
    if low > high {
        return Err(Error::runtime("bad argument to 'random' (interval is empty)"));
    }
    Ok((fraction * (high - low + 1.0)).floor() + low)
}

/// The levels of `redis.log`, in the order of their numbers.
const LEVELS: [&str; 4] = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];

/// `redis.log`. The node logs every line at its debug level, whatever level the script names.
fn log(lua: &Lua, state: &State, (level, texts): (Value, Variadic<Value>)) -> Result<()> {
    if texts.is_empty() {
        return Err(coded("redis.log() requires two arguments or more."));
    }
    let Some(level) = lua.coerce_number(level)? else {
        return Err(coded("First argument must be a number (log level)."));
    };
    let Some(name) = usize::try_from(level as i64).ok().and_then(|level| LEVELS.get(level)) else {
        return Err(coded("Invalid log level."));
    };
    let mut line = name.as_bytes().to_vec();
    for text in texts {
        let Some(text) = lua.coerce_string(text)? else { continue };
        line.push(b' ');
        line.extend(text.as_bytes().iter().take(MAX_LINE_BYTES));
        line.truncate(MAX_LINE_BYTES);
    }
    let mut link = state.link.borrow_mut();
    let sent = link.send(LOG, |out| out.extend(line));
    let reply = sent.ok().and_then(|()| link.receive_reply());
    reply.map(drop).ok_or_else(|| state.abort(lua, Limit::Command))
}
