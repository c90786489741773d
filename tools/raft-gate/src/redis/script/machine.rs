//! The Lua that runs all scripts, one after the other.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use mlua::{Error, Function, Lua, LuaOptions, Result, StdLib, Table, Value, Variadic};

use super::calls::Calls;
use super::errors::{Coded, PRELUDE, limit, limit_of_error, reason};
use super::limits::{MAX_MEMORY, MAX_MEMORY_KEPT};
use super::state::{End, Start, State};
use super::values::{Room, to_lua, to_reply};
use super::{Halt, Invocation, Script, library};
use crate::redis::command::View;
use crate::redis::resp::Reply;

/// A script as a function, or the reply that names its syntax error.
type Compiled = std::result::Result<Function, Reply>;

#[derive(Debug)]
pub(super) struct Machine {
    lua: Lua,
    /// The function of `prelude.lua` that compiles a script.
    compile: Function,
    /// The one that runs it.
    start: Function,
    /// The scripts that were compiled, by their digests.
    compiled: Table,
    state: Rc<State>,
}

impl Machine {
    pub(super) fn new() -> Machine {
        Machine::begin().expect("there is memory for a new Lua, and its prelude has no mistake")
    }

    fn begin() -> Result<Machine> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let state = Rc::new(State::new());
        let native = library::native(&lua, &state)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name(format!("={PRELUDE}"));
        let (compile, start) = prelude.call(native)?;
        let compiled = lua.create_table()?;
        lua.set_memory_limit(MAX_MEMORY)?;
        Ok(Machine { lua, compile, start, compiled, state })
    }

    /// Whether enough memory is left for the next script.
    pub(super) fn has_room(&self) -> bool {
        self.lua.used_memory() <= MAX_MEMORY_KEPT
    }

    /// Begins a script, and compiles it unless that was done before.
    pub(super) fn compile(
        &self,
        script: &Script,
        start: Start,
    ) -> std::result::Result<Compiled, Halt> {
        self.outcome(self.state.begin(&self.lua, start).and_then(|()| self.function(script)))
    }

    fn function(&self, script: &Script) -> Result<Compiled> {
        let digest = script.digest.as_str();
        if let Some(function) = self.compiled.raw_get(digest)? {
            return Ok(Ok(function));
        }
        let text = self.lua.create_string(&script.text)?;
        let (function, problem): (Option<Function>, Value) =
            self.compile.call((text, "@user_script"))?;
        let Some(function) = function else {
            let text = format!("Error compiling script (new function): {}", problem.to_string()?);
            return Ok(Err(Reply::error(text)));
        };
        self.compiled.raw_set(digest, &function)?;
        Ok(Ok(function))
    }

    /// Runs the script that [`Machine::compile`] has begun. Its error is its reply.
    pub(super) fn run(
        &self,
        function: Function,
        invocation: &Invocation,
        view: &mut View<'_>,
    ) -> std::result::Result<Reply, Halt> {
        match self.outcome(self.call(function, invocation, view))? {
            error @ Reply::Error(_) if self.state.was_refused.get() => Err(Halt::Limit(error)),
            reply => Ok(reply),
        }
    }

    /// The result, unless the script was ended. An error that comes as far as here isn't the script's own.
    fn outcome<T>(&self, result: Result<T>) -> std::result::Result<T, Halt> {
        match self.state.end.get() {
            Some(End::Missing) => Err(Halt::Missing),
            Some(End::Limit(limit)) => Err(Halt::Limit(limit.into())),
            None => result.map_err(|error| {
                let limit = limit_of_error(&self.lua, &error);
                Halt::Limit(limit.map_or_else(|| Reply::error(reason(&error)), Reply::from))
            }),
        }
    }

    fn call(
        &self,
        function: Function,
        invocation: &Invocation,
        view: &mut View<'_>,
    ) -> Result<Reply> {
        let Invocation { script, names, arguments, database, seed, .. } = invocation;
        let (lua, state) = (&self.lua, &*self.state);
        state.seed(*seed);
        let (names, arguments) = (self.strings(names)?, self.strings(arguments)?);
        let (database, may_write) = (*database, script.may_write);
        let calls = RefCell::new(Calls { view, state, database, may_write, written: 0 });
        let call = |lua: &Lua, words: &[Value]| {
            // A command runs no function of the script that could call another one.
            calls.borrow_mut().call(words).map_err(|end| state.end(lua, end))
        };
        let value = |lua: &Lua, reply| to_lua(lua, &reply, state, &mut Room::new());
        let (is_done, value) = lua.scope(|scope| {
            let call_or_fail =
                scope.create_function(|lua, words: Variadic<Value>| match call(lua, &words)? {
                    Reply::Error(text) => Err(Error::external(Coded(text.into_owned()))),
                    reply => value(lua, reply),
                })?;
            let call = scope
                .create_function(|lua, words: Variadic<Value>| value(lua, call(lua, &words)?))?;
            self.start.call::<(bool, Value)>((function, call_or_fail, call, names, arguments))
        })?;
        if is_done {
            return to_reply(lua, &value, state);
        }
        match state.failure.take().filter(|_| value.is_nil()) {
            Some((text, Some(place))) => {
                Ok(Reply::Error(format!("{text} script: {}, on {place}.", script.digest).into()))
            }
            Some((text, None)) => Ok(Reply::Error(text.into())),
            // Lua had no memory, or no stack, to ask what has happened.
            None => match limit(lua, &value) {
                Some(limit) => Err(limit.into()),
                None => Err(Error::runtime(value.to_string()?)),
            },
        }
    }

    fn strings(&self, texts: &[Bytes]) -> Result<Table> {
        let table = self.lua.create_table_with_capacity(texts.len(), 0)?;
        for (at, text) in texts.iter().enumerate() {
            // Lua compares a new string with all that have its hash, which leaves out most bytes.
            self.state.check(&self.lua)?;
            table.raw_set(at + 1, self.lua.create_string(text)?)?;
        }
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use raft_node::model::LogTime;

    use super::*;
    use crate::redis::command::{Database, ReadSet};

    /// Release builds end the process at a panic, so that no lack of memory may cause one.
    #[test]
    fn wherever_memory_ends_the_script_fails_and_the_process_goes_on() {
        let text = "local t = {redis.call('get', KEYS[1]), pcall(redis.call, 'incr', ARGV[1], 1)}
            for word in ('a b c'):gmatch('%a') do t[#t + 1] = word:gsub('.', '<%0>') end
            t[#t + 1] = cjson.encode(cjson.decode('{\"a\": [1, \"x\", null]}'))
            redis.call('set', KEYS[1], ('x'):rep(100))
            pcall(function() error({err = 'x'}) end)
            xpcall(function() return bit.band() end, function(e) return e .. 'x' end)
            redis.call('incr', KEYS[1])";
        let script = Script { digest: "x".into(), text: text.as_bytes().into(), may_write: true };
        let read_set = ReadSet::from([(Bytes::from("key"), None)]);
        let (keys, database) = (vec![Bytes::from("key")], Database::default());
        let arguments = vec![Bytes::from("x")];
        let names = keys.clone();
        let invocation =
            Invocation { script: script.into(), seed: 1, names, keys, arguments, database };
        for room in (0..60_000).step_by(40) {
            let machine = Machine::new();
            machine.lua.set_memory_limit(machine.lua.used_memory() + room).unwrap();
            let mut view = View::new(&read_set, LogTime(0), 0);
            let reply = machine
                .compile(&invocation.script, Start::now())
                .and_then(|function| machine.run(function.unwrap(), &invocation, &mut view));
            let last = "value is not an integer or out of range script: x, on @user_script:7.";
            let lack = Halt::Limit(Reply::error("not enough memory; nothing was done"));
            assert!(reply == Ok(Reply::error(last)) || reply == Err(lack), "{room}: {reply:?}");
        }
    }
}
