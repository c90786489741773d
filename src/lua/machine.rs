//! The Lua that runs all scripts, one after the other.

use std::rc::Rc;

use bytes::Bytes;
use mlua::{Error, Function, Lua, LuaOptions, Result, StdLib, Table, Value};

use super::errors::{PRELUDE, SCRIPT, failed_at, limit, limit_of_error, reason};
use super::library;
use super::limits::MAX_MEMORY_KEPT;
use super::link::Job;
use super::memory::{UsesCoroutines, convert, limit_memory};
use super::state::State;
use super::values::to_reply;
use crate::redis::{COMPILE_ERROR, Reply};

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
    pub(super) fn new(state: &Rc<State>) -> Result<Machine> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let native = library::native(&lua, state)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name(format!("={PRELUDE}"));
        let (compile, start) = prelude.call(native)?;
        let compiled = lua.create_table()?;
        limit_memory(&lua)?;
        state.watch(&lua)?;
        Ok(Machine { lua, compile, start, compiled, state: Rc::clone(state) })
    }

    /// Whether enough memory is left for the next script.
    pub(super) fn has_room(&self) -> bool {
        self.lua.used_memory() <= MAX_MEMORY_KEPT
    }

    /// The reply of the script, which may be its own error; `None` if its text is needed. The error is that
    /// of a limit.
    pub(super) fn run(&mut self, job: &Job<'_>) -> std::result::Result<Option<Reply>, Reply> {
        let ran = self.state.begin(&self.lua, job).and_then(|()| self.try_run(job));
        self.state.pause();
        match self.state.end.get() {
            Some(limit) => Err(limit.into()),
            None => ran.map_err(|error| {
                let limit = limit_of_error(&self.lua, &error);
                limit.map_or_else(|| Reply::error(reason(&error)), Reply::from)
            }),
        }
    }

    fn try_run(&mut self, job: &Job<'_>) -> Result<Option<Reply>> {
        let digest = convert(&self.lua, job.digest.len(), || self.lua.create_string(job.digest))?;
        if let Some(text) = job.text {
            // Whatever happens, the digest no longer stands for another text.
            self.compiled.raw_set(&digest, Value::Nil)?;
            let (function, problem): (Option<Function>, Value) =
                self.compile.call((self.lua.create_string(text)?, SCRIPT))?;
            let Some(function) = function else {
                let text = format!("{COMPILE_ERROR} (new function): {}", problem.to_string()?);
                return Ok(Some(Reply::error(text)));
            };
            self.compiled.raw_set(&digest, function)?;
        }
        match self.compiled.raw_get(digest)? {
            None => Ok(None),
            Some(_) if self.state.is_late() => Err(self.state.time_limit().into()),
            Some(_) if job.only_compiles => Ok(Some(Reply::Null)),
            Some(function) => self.call(function, job).map(Some),
        }
    }

    fn call(&self, function: Function, job: &Job<'_>) -> Result<Reply> {
        self.state.seed(job.seed);
        self.lua.remove_app_data::<UsesCoroutines>();
        let keys = self.strings(job.keys)?;
        let arguments = self.strings(job.arguments)?;
        let (is_done, value): (bool, Value) = self.start.call((function, keys, arguments))?;
        if is_done {
            // The reply is made in Rust, and takes no memory of Lua.
            return convert(&self.lua, 0, || to_reply(&value, self.state.version.get()));
        }
        // The prelude's handler of errors has left the failure in the state, and returned nil.
        let failure = self.state.failure.take();
        match failure.filter(|_| value.is_nil()) {
            Some((text, Some(place))) => Ok(failed_at(&text, job.digest, &place)),
            Some((text, None)) => Ok(Reply::Error(text.into())),
            // Lua had no memory, or no stack, to ask what has happened.
            None => match limit(&self.lua, &value) {
                Some(limit) => Err(limit.into()),
                None => Err(Error::runtime(value.to_string()?)),
            },
        }
    }

    /// Makes `KEYS` or `ARGV`.
    fn strings(&self, texts: &[Bytes]) -> Result<Table> {
        // As in the message, each counts with its length.
        let bytes = texts.iter().map(|text| size_of::<u32>() + text.len()).sum();
        let texts = texts.iter().map(|text| mlua::LuaString::wrap(&text[..]));
        convert(&self.lua, bytes, || self.lua.create_sequence_from(texts))
    }
}
