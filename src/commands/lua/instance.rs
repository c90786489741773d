//! The Lua instance that compiles and runs all scripts, one at a time. The main loop of the
//! interpreter process passes it each request from the node, and replaces it when it retains too
//! much memory.
//!
//! The *prelude* (`prelude.lua`) is loaded first. It builds the environment that scripts see, and
//! returns the two functions that compile and run them.

use std::rc::Rc;

use mlua::{Error, Function, Lua, LuaOptions, Result, StdLib, Table, Value};

use super::conversion::to_reply;
use super::errors::{
    PRELUDE_CHUNK_NAME, SCRIPT_CHUNK_NAME, error_message, limit_from_error, limit_from_value,
    script_error_reply,
};
use super::limits::{LimitError, MAX_LUA_BYTES, RETAINED_MEMORY_DIVISOR};
use super::memory::{UsesCoroutines, without_memory_limit_if_safe};
use super::native;
use super::protocol::RunRequest;
use super::state::{ScriptState, UncaughtError};
use crate::redis::{COMPILE_ERROR, Reply};

/// The outcome of a request to run a script.
#[derive(Debug)]
pub(super) enum ScriptOutcome {
    /// The script's reply, which may be its own error. Its writes are kept.
    Finished(Reply),
    /// A limit or an internal Lua failure aborted the script with this error. The node rolls back
    /// its writes.
    Aborted(Reply),
    /// The script was aborted because it needs more memory than the node can currently spare.
    OutOfMemory,
    /// The request contains only a digest, and no script with that digest is compiled.
    NeedsSource,
}

impl ScriptOutcome {
    fn from_limit(limit: LimitError, request: &RunRequest<'_>) -> ScriptOutcome {
        match limit {
            LimitError::NodeMemory => ScriptOutcome::OutOfMemory,
            // The heap limit was below its maximum only because the node is short of memory.
            LimitError::LuaMemory if request.lua_memory_limit() < MAX_LUA_BYTES => {
                ScriptOutcome::OutOfMemory
            }
            limit => ScriptOutcome::Aborted(limit.into()),
        }
    }
}

#[derive(Debug)]
pub(super) struct LuaInstance {
    lua: Lua,
    /// The prelude function that compiles a script. It returns a function, or nil and an error.
    compile: Function,
    /// The prelude function that runs a compiled script. Like `xpcall`, it returns a success flag
    /// and a value.
    run_compiled: Function,
    /// The compiled scripts, keyed by digest.
    compiled_scripts: Table,
    state: Rc<ScriptState>,
}

impl LuaInstance {
    pub(super) fn new(state: &Rc<ScriptState>) -> Result<LuaInstance> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let native = native::create_table(&lua, state)?;
        let prelude =
            lua.load(include_str!("prelude.lua")).set_name(format!("={PRELUDE_CHUNK_NAME}"));
        let (compile, run_compiled) = prelude.call(native)?;
        let compiled_scripts = lua.create_table()?;
        state.install_time_check(&lua)?;
        Ok(LuaInstance { lua, compile, run_compiled, compiled_scripts, state: Rc::clone(state) })
    }

    /// Whether this instance should be replaced, so that a script with this limit has enough memory.
    pub(super) fn retains_too_much_memory(&self, limit_bytes: usize) -> bool {
        self.lua.used_memory() > limit_bytes / RETAINED_MEMORY_DIVISOR
    }

    pub(super) fn run(&mut self, request: &RunRequest<'_>) -> ScriptOutcome {
        let result =
            self.state.start_script(&self.lua, request).and_then(|()| self.try_run(request));
        self.state.pause_stopwatch();
        // A recorded limit takes precedence: anything that the script returned or raised afterwards
        // is only a consequence of it.
        if let Some(limit) = self.state.aborted_by.get() {
            return ScriptOutcome::from_limit(limit, request);
        }
        match result {
            Ok(outcome) => outcome,
            Err(error) => match limit_from_error(&self.lua, &error) {
                Some(limit) => ScriptOutcome::from_limit(limit, request),
                None => ScriptOutcome::Aborted(Reply::error(error_message(&error))),
            },
        }
    }

    /// Compiles the request's source code, if present, and runs the script.
    fn try_run(&mut self, request: &RunRequest<'_>) -> Result<ScriptOutcome> {
        // The previous script may have left this marker.
        self.lua.remove_app_data::<UsesCoroutines>();
        let (digest, keys, args) =
            without_memory_limit_if_safe(&self.lua, request.input_bytes(), || {
                let digest = self.lua.create_string(request.digest)?;
                Ok((
                    digest,
                    self.create_string_array(&request.keys)?,
                    self.create_string_array(&request.args)?,
                ))
            })?;
        if let Some(source) = request.source {
            // Remove the old script first. If the new source doesn't compile, the digest must not
            // find the old script.
            self.compiled_scripts.raw_set(&digest, Value::Nil)?;
            let (function, error): (Option<Function>, Value) =
                self.compile.call((self.lua.create_string(source)?, SCRIPT_CHUNK_NAME))?;
            let Some(function) = function else {
                let message = format!("{COMPILE_ERROR} (new function): {}", error.to_string()?);
                return Ok(ScriptOutcome::Finished(Reply::error(message)));
            };
            self.compiled_scripts.raw_set(&digest, function)?;
        }
        match self.compiled_scripts.raw_get(digest)? {
            None => Ok(ScriptOutcome::NeedsSource),
            // Compiling, or the earlier scripts of the transaction, may have used up the time.
            Some(_) if self.state.is_out_of_time() => Err(self.state.time_limit_error().into()),
            Some(_) if request.compile_only => Ok(ScriptOutcome::Finished(Reply::Null)),
            Some(function) => {
                self.run_script(function, keys, args, request).map(ScriptOutcome::Finished)
            }
        }
    }

    /// Runs a compiled script. A script error is returned as a reply; `Err` means an exceeded limit
    /// or an internal Lua failure.
    fn run_script(
        &self,
        function: Function,
        keys: Table,
        args: Table,
        request: &RunRequest<'_>,
    ) -> Result<Reply> {
        self.state.seed_rng(request.seed);
        let (succeeded, value): (bool, Value) = self.run_compiled.call((function, keys, args))?;
        if succeeded {
            let convert =
                || to_reply(&value, self.state.resp_version.get(), self.state.message_budget());
            // The reply is built in Rust. Only looking up a table's field names allocates Lua
            // memory.
            return if value.is_table() {
                without_memory_limit_if_safe(&self.lua, 0, convert)
            } else {
                convert()
            };
        }
        // The prelude's error handler has stored the error in the state, and returned nil.
        let uncaught_error = self.state.uncaught_error.take();
        match uncaught_error.filter(|_| value.is_nil()) {
            Some(UncaughtError { message, location: Some(location) }) => {
                Ok(script_error_reply(&message, request.digest, &location))
            }
            Some(UncaughtError { message, location: None }) => Ok(Reply::Error(message.into())),
            // Lua couldn't run the handler, for lack of memory or stack, so `value` is the raw error.
            None => match limit_from_value(&self.lua, &value) {
                Some(limit) => Err(limit.into()),
                None => Err(Error::runtime(value.to_string()?)),
            },
        }
    }

    /// Creates the `KEYS` or `ARGV` table.
    fn create_string_array(&self, strings: &[&[u8]]) -> Result<Table> {
        self.lua.create_sequence_from(strings.iter().map(mlua::LuaString::wrap))
    }
}
