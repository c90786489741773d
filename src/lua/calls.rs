//! `redis.call` and `redis.pcall`, which the node carries out.

use mlua::{Error, Lua, MultiValue, Result, Value};

use super::errors::Coded;
use super::limits::Limit;
use super::link::{CALL, REPLY, RUN, STATEMENT, read_reply};
use super::memory::convert;
use super::state::State;
use super::values::{Room, number, to_lua};
use crate::model::PutBytes;
use crate::redis::{Reply, digits};

/// `redis.call`.
pub(super) fn call(lua: &Lua, state: &State, values: MultiValue) -> Result<Value> {
    state.untimed(|| match ask(lua, state, &values, statement_line(lua, state))? {
        (Reply::Error(text), _) => Err(Error::external(Coded(text.into_owned()))),
        (reply, bytes) => convert(lua, bytes, || to_lua(lua, &reply, state.version.get())),
    })
}

/// `redis.pcall`.
pub(super) fn try_call(lua: &Lua, state: &State, values: MultiValue) -> Result<Value> {
    state.untimed(|| {
        let (reply, bytes) = ask(lua, state, &values, None)?;
        convert(lua, bytes, || to_lua(lua, &reply, state.version.get()))
    })
}

/// The caller's line, if it needs no reply.
fn statement_line(lua: &Lua, state: &State) -> Option<u32> {
    let line = lua.inspect_stack(1, |frame| frame.current_line())?? as u32;
    state.statement_lines.borrow().binary_search(&line).is_ok().then_some(line)
}

/// The reply to a command, and the length of its message. With the line of a statement, it may be null instead.
fn ask(lua: &Lua, state: &State, values: &MultiValue, line: Option<u32>) -> Result<(Reply, usize)> {
    if let Some(limit) = state.end.get() {
        return Err(state.end(lua, limit));
    }
    let refusal = |text| Ok((Reply::error(text), 0));
    if values.is_empty() {
        return refusal("Please specify at least one argument for this redis lib call");
    }
    if !values.iter().all(|value| value.is_string() || number(value).is_some()) {
        return refusal("Lua redis lib command arguments must be strings or integers");
    }
    let mut link = state.link.borrow_mut();
    if let Some(line) = line.filter(|_| link.has_room()) {
        link.try_send(STATEMENT, |out| {
            out.extend(line.to_le_bytes());
            put_command(values, out)
        })?;
        return Ok((Reply::Null, 0));
    }
    link.try_send(CALL, |out| put_command(values, out))?;
    let mut answer = link.receive(usize::MAX);
    if let Ok((RUN, job)) = answer {
        state.next_job.replace(Some(job));
        answer = link.receive(usize::MAX);
    }
    let message = answer.ok().filter(|(kind, _)| *kind == REPLY);
    let reply = message.and_then(|(_, it)| Some((read_reply(&it).ok()?, it.len())));
    reply.ok_or_else(|| state.end(lua, Limit::Command))
}

/// Writes strings and numbers as words.
fn put_command(values: &MultiValue, out: &mut Vec<u8>) -> std::result::Result<(), Limit> {
    let mut room = Room::new();
    out.extend((values.len() as u32).to_le_bytes());
    let mut put = |word: &[u8]| room.take(word.len()).map(|()| out.put_long_bytes(word));
    values.iter().try_for_each(|value| match value {
        Value::String(string) => put(&string.as_bytes()),
        other => put(digits(number(other).unwrap_or_default()).as_bytes()),
    })
}
