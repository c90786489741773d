//! The functions in Rust that `prelude.lua` offers to scripts, or uses.

use std::rc::Rc;

use mlua::{Error, Lua, LuaString, Result, Table, Value, Variadic};
use sha1_smol::Sha1;

use super::errors::{caught, coded, fatal, limit};
use super::limits::{Limit, MAX_MESSAGE_BYTES, MAX_SCRIPT_BYTES, MAX_TEXT_BYTES};
use super::state::{End, State};
use super::{bits, json, strings};
use crate::redis::command::{VERSION, VERSION_NUMBER};
use crate::redis::resp::Version;

pub(super) fn native(lua: &Lua, state: &Rc<State>) -> Result<Table> {
    let native = lua.create_table()?;
    strings::add_to(&native, lua, state)?;
    native.set("bit", bits::library(lua)?)?;
    native.set("cjson", json::library(lua, state)?)?;
    native.set("redis", redis(lua, state)?)?;
    add_errors(&native, lua, state)?;
    add_limits(&native, lua, state)?;
    let own = Rc::clone(state);
    let random = move |_: &Lua, (low, high)| random(&own, low, high);
    native.set("random", lua.create_function(random)?)?;
    let own = Rc::clone(state);
    let seed = move |_: &Lua, seed: f64| {
        own.seed(seed as i64 as u32);
        Ok(())
    };
    native.set("randomseed", lua.create_function(seed)?)?;
    let own = Rc::clone(state);
    native.set("clock", lua.create_function(move |_, ()| Ok(own.clock()))?)?;
    Ok(native)
}

/// Every error passes `caught` or `fatal` before the script can go on. They end it if a limit is the cause.
fn add_errors(native: &Table, lua: &Lua, state: &Rc<State>) -> Result<()> {
    let own = Rc::clone(state);
    let caught = move |lua: &Lua, problem: Value| match limit(lua, &problem) {
        Some(limit) => Err(own.end(lua, End::Limit(limit))),
        None => caught(lua, problem),
    };
    native.set("caught", lua.create_function(caught)?)?;
    let own = Rc::clone(state);
    let fatal = move |lua: &Lua, problem: Value| {
        own.end.set(own.end.get().or(limit(lua, &problem).map(End::Limit)));
        if own.end.get().is_none() {
            own.failure.replace(Some(fatal(lua, &problem)));
        }
        Ok(())
    };
    native.set("fatal", lua.create_function(fatal)?)?;
    let own = Rc::clone(state);
    let has_ended = move |_: &Lua, ()| Ok(own.end.get().is_some());
    native.set("has_ended", lua.create_function(has_ended)?)
}

/// The limits that the prelude checks: each is a number of bytes, and a function that fails.
fn add_limits(native: &Table, lua: &Lua, state: &Rc<State>) -> Result<()> {
    let limits = [
        ("text", MAX_TEXT_BYTES, Limit::Text),
        ("script", MAX_SCRIPT_BYTES, Limit::Script),
        ("arguments", MAX_MESSAGE_BYTES, Limit::Arguments),
    ];
    for (name, bytes, limit) in limits {
        native.set(format!("max_{name}"), bytes)?;
        let fail = lua.create_function(move |_, ()| Err::<(), _>(limit.into()))?;
        native.set(format!("refuse_{name}"), fail)?;
    }
    let own = Rc::clone(state);
    let note_refusal = move |_: &Lua, ()| {
        own.was_refused.set(true);
        Ok(())
    };
    native.set("note_refusal", lua.create_function(note_refusal)?)
}

/// The library `redis`, without what depends on the keys of a script.
fn redis(lua: &Lua, state: &Rc<State>) -> Result<Table> {
    let redis = lua.create_table()?;
    redis.set("sha1hex", lua.create_function(sha1hex)?)?;
    redis.set("log", lua.create_function(log)?)?;
    redis.set("REDIS_VERSION", VERSION)?;
    redis.set("REDIS_VERSION_NUM", VERSION_NUMBER)?;
    for (level, name) in LEVELS.iter().enumerate() {
        redis.set(*name, level)?;
    }
    let own = Rc::clone(state);
    let set_version = move |_: &Lua, version: Option<f64>| {
        own.version.set(match version {
            Some(2.0) => Version::Two,
            Some(3.0) => Version::Three,
            Some(_) => return Err(coded("RESP version must be 2 or 3.")),
            None => return Err(coded("redis.setresp() requires one argument.")),
        });
        Ok(())
    };
    redis.set("setresp", lua.create_function(set_version)?)?;
    Ok(redis)
}

fn sha1hex(_: &Lua, texts: Variadic<LuaString>) -> Result<String> {
    match &texts[..] {
        [text] => Ok(Sha1::from(text.as_bytes()).digest().to_string()),
        _ => Err(coded("wrong number of arguments")),
    }
}

/// `math.random`: a number from 0 to 1, or a whole one up to a limit, or between two.
fn random(state: &State, low: Option<f64>, high: Option<f64>) -> Result<f64> {
    let part = state.random();
    let (low, high) = match (low, high) {
        (None, _) => return Ok(part),
        (Some(high), None) => (1.0, high.trunc()),
        (Some(low), Some(high)) => (low.trunc(), high.trunc()),
    };
    if low > high {
        return Err(Error::runtime("bad argument to 'random' (interval is empty)"));
    }
    Ok((part * (high - low + 1.0)).floor() + low)
}

const LEVELS: [&str; 4] = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];

/// `redis.log`. Whatever the level, the text is only for people who look for a mistake in a script.
fn log(lua: &Lua, (level, texts): (Value, Variadic<Value>)) -> Result<()> {
    const MAX_LINE_BYTES: usize = 1024;
    if texts.is_empty() {
        return Err(coded("redis.log() requires two arguments or more."));
    }
    let Some(level) = lua.coerce_number(level)? else {
        return Err(coded("First argument must be a number (log level)."));
    };
    let Some(name) = usize::try_from(level as i64).ok().and_then(|level| LEVELS.get(level)) else {
        return Err(coded("Invalid log level."));
    };
    if log::log_enabled!(log::Level::Debug) {
        let mut line = Vec::new();
        for text in texts {
            let Some(text) = lua.coerce_string(text)? else { continue };
            line.extend(text.as_bytes().iter().take(MAX_LINE_BYTES));
            line.push(b' ');
            line.truncate(MAX_LINE_BYTES);
        }
        let line = String::from_utf8_lossy(&line);
        log::debug!(level = *name, text = line.trim_end(); "script_log");
    }
    Ok(())
}
