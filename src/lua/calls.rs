//! `redis.call` and `redis.pcall`, which the node carries out.

use mlua::{Error, Lua, Result, Value, Variadic};

use super::errors::Coded;
use super::limits::Limit;
use super::link::{CALL, REPLY, RUN, put_words, read_reply};
use super::state::State;
use super::values::{Room, number, to_lua};
use crate::redis::{Reply, digits};

/// `redis.call`.
pub(super) fn call(lua: &Lua, state: &State, values: Variadic<Value>) -> Result<Value> {
    state.untimed(|| match ask(lua, state, &values)? {
        Reply::Error(text) => Err(Error::external(Coded(text.into_owned()))),
        reply => to_lua(lua, &reply, state.version.get()),
    })
}

/// `redis.pcall`.
pub(super) fn try_call(lua: &Lua, state: &State, values: Variadic<Value>) -> Result<Value> {
    state.untimed(|| to_lua(lua, &ask(lua, state, &values)?, state.version.get()))
}

fn ask(lua: &Lua, state: &State, values: &[Value]) -> Result<Reply> {
    if let Some(limit) = state.end.get() {
        return Err(state.end(lua, limit));
    }
    if values.is_empty() {
        return Ok(Reply::error("Please specify at least one argument for this redis lib call"));
    }
    let (mut words, mut room) = (Vec::with_capacity(values.len()), Room::new());
    for value in values {
        let word = match (value, number(value)) {
            (Value::String(string), _) => string.as_bytes().to_vec(),
            (_, Some(number)) => digits(number).into_bytes(),
            _ => {
                return Ok(Reply::error(
                    "Lua redis lib command arguments must be strings or integers",
                ));
            }
        };
        room.take(word.len())?;
        words.push(word.into());
    }
    let mut link = state.link.borrow_mut();
    link.send(CALL, |out| put_words(&words, out));
    let mut answer = link.receive(usize::MAX);
    if let Ok((RUN, job)) = answer {
        state.next_job.replace(Some(job));
        answer = link.receive(usize::MAX);
    }
    let reply =
        answer.ok().filter(|(kind, _)| *kind == REPLY).and_then(|(_, it)| read_reply(&it).ok());
    reply.ok_or_else(|| state.end(lua, Limit::Command))
}
