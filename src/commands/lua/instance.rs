//! The instance of Lua that compiles and runs all scripts, one after the other. The interpreter's main loop gives
//! it each job that the node sends, and replaces it when it holds too much memory.
//!
//! The *prelude* (`prelude.lua`) is loaded first. It builds what scripts see of Lua, and returns the two functions
//! through which they are compiled and run.

use std::rc::Rc;

use mlua::{Error, Function, Lua, LuaOptions, Result, StdLib, Table, Value};

use super::errors::{PRELUDE, SCRIPT, failed_at, limit_of_error, limit_of_value, reason};
use super::library;
use super::limits::{KEPT_MEMORY_DIVISOR, Limit, MAX_MEMORY};
use super::link::Job;
use super::memory::{UsesCoroutines, without_limit_if_safe};
use super::state::{Failure, State};
use super::values::to_reply;
use crate::redis::{COMPILE_ERROR, Reply};

/// How a job has ended.
#[derive(Debug)]
pub(super) enum ScriptOutcome {
    /// The script's reply, which may be its own error. Its writes are kept.
    Finished(Reply),
    /// A limit or a failure of Lua has aborted the script with this error. The node rolls its writes back.
    Aborted(Reply),
    /// The same for a script that needs more memory than the node can spare at present.
    LacksMemory,
    /// The job has only a digest, and no script with that digest is compiled.
    NeedsText,
}

impl ScriptOutcome {
    fn of_limit(limit: Limit, job: &Job<'_>) -> ScriptOutcome {
        match limit {
            Limit::NodeMemory => ScriptOutcome::LacksMemory,
            Limit::Memory if job.lua_bytes() < MAX_MEMORY => ScriptOutcome::LacksMemory,
            limit => ScriptOutcome::Aborted(limit.into()),
        }
    }
}

#[derive(Debug)]
pub(super) struct Instance {
    lua: Lua,
    /// The function of `prelude.lua` that compiles a script. It returns a function, or nil and an error.
    compile: Function,
    /// The function of `prelude.lua` that runs a compiled script. Like `xpcall`, it returns whether the script
    /// has succeeded, and a value.
    run_compiled: Function,
    /// The scripts that were compiled, by their digests.
    compiled: Table,
    state: Rc<State>,
}

impl Instance {
    pub(super) fn new(state: &Rc<State>) -> Result<Instance> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let native = library::native(&lua, state)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name(format!("={PRELUDE}"));
        let (compile, run_compiled) = prelude.call(native)?;
        let compiled = lua.create_table()?;
        state.install_time_check(&lua)?;
        Ok(Instance { lua, compile, run_compiled, compiled, state: Rc::clone(state) })
    }

    /// Whether this instance should be replaced, so that a script with this limit has enough memory.
    pub(super) fn holds_too_much_of(&self, limit_bytes: usize) -> bool {
        self.lua.used_memory() > limit_bytes / KEPT_MEMORY_DIVISOR
    }

    pub(super) fn run(&mut self, job: &Job<'_>) -> ScriptOutcome {
        let ran = self.state.begin(&self.lua, job).and_then(|()| self.try_run(job));
        self.state.pause();
        // A recorded limit comes first: whatever the script has returned or raised since is only its consequence.
        if let Some(limit) = self.state.aborted_by.get() {
            return ScriptOutcome::of_limit(limit, job);
        }
        match ran {
            Ok(outcome) => outcome,
            Err(error) => match limit_of_error(&self.lua, &error) {
                Some(limit) => ScriptOutcome::of_limit(limit, job),
                None => ScriptOutcome::Aborted(Reply::error(reason(&error))),
            },
        }
    }

    /// Compiles the job's text, if it has one, and runs the script.
    fn try_run(&mut self, job: &Job<'_>) -> Result<ScriptOutcome> {
        // The previous script may have left this marker.
        self.lua.remove_app_data::<UsesCoroutines>();
        let (digest, keys, arguments) =
            without_limit_if_safe(&self.lua, job.input_bytes(), || {
                let digest = self.lua.create_string(job.digest)?;
                Ok((digest, self.strings(&job.keys)?, self.strings(&job.arguments)?))
            })?;
        if let Some(text) = job.text {
            // Forget the old script first. If the new text doesn't compile, the digest must not find the old one.
            self.compiled.raw_set(&digest, Value::Nil)?;
            let (function, problem): (Option<Function>, Value) =
                self.compile.call((self.lua.create_string(text)?, SCRIPT))?;
            let Some(function) = function else {
                let text = format!("{COMPILE_ERROR} (new function): {}", problem.to_string()?);
                return Ok(ScriptOutcome::Finished(Reply::error(text)));
            };
            self.compiled.raw_set(&digest, function)?;
        }
        match self.compiled.raw_get(digest)? {
            None => Ok(ScriptOutcome::NeedsText),
            // Compiling, or the earlier scripts of the transaction, may have used up the time.
            Some(_) if self.state.is_out_of_time() => Err(self.state.time_limit().into()),
            Some(_) if job.only_compiles => Ok(ScriptOutcome::Finished(Reply::Null)),
            Some(function) => {
                self.run_script(function, keys, arguments, job).map(ScriptOutcome::Finished)
            }
        }
    }

    /// Runs a compiled script. Its own error is a reply; `Err` is for limits and failures of Lua.
    fn run_script(
        &self,
        function: Function,
        keys: Table,
        arguments: Table,
        job: &Job<'_>,
    ) -> Result<Reply> {
        self.state.seed(job.seed);
        let (has_succeeded, value): (bool, Value) =
            self.run_compiled.call((function, keys, arguments))?;
        if has_succeeded {
            let convert = || to_reply(&value, self.state.version.get(), self.state.message_room());
            // The reply is made in Rust. Only the names of a table's fields take memory of Lua.
            return if value.is_table() {
                without_limit_if_safe(&self.lua, 0, convert)
            } else {
                convert()
            };
        }
        // The prelude's handler of errors has left the failure in the state, and returned nil.
        let failure = self.state.failure.take();
        match failure.filter(|_| value.is_nil()) {
            Some(Failure { text, place: Some(place) }) => Ok(failed_at(&text, job.digest, &place)),
            Some(Failure { text, place: None }) => Ok(Reply::Error(text.into())),
            // Lua couldn't run the handler, for lack of memory or stack, so `value` is the raw error.
            None => match limit_of_value(&self.lua, &value) {
                Some(limit) => Err(limit.into()),
                None => Err(Error::runtime(value.to_string()?)),
            },
        }
    }

    /// Makes `KEYS` or `ARGV`.
    fn strings(&self, texts: &[&[u8]]) -> Result<Table> {
        self.lua.create_sequence_from(texts.iter().map(mlua::LuaString::wrap))
    }
}
