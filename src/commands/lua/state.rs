//! The interpreter's state for the running script: the time used, the abort reason, and the
//! settings. All Rust callbacks that Lua calls share this state, which is why its fields are cells.
//!
//! [`ScriptState::start_script`] resets it for each script. The time is the exception: the scripts
//! of a call share one limit. Two clocks measure them:
//!
//! - A *stopwatch* counts wall-clock time. It is paused while the node executes a `redis.call`, and
//!   between scripts.
//! - The thread's CPU time is compared with a reading from the start of the call.
//!
//! A Lua hook checks both regularly. When this or any other limit is exceeded,
//! [`ScriptState::abort`] records it and installs a hook that fails at every instruction, so that
//! the script unwinds even if it catches errors.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use mlua::{Error, FromLuaMulti, Function, HookTriggers, IntoLuaMulti, Lua, Result, VmState};
use rustix::time::{ClockId, clock_gettime};

use super::conversion::MessageBudget;
use super::json::JsonSettings;
use super::limits::{INSTRUCTIONS_PER_TIME_CHECK, LimitError};
use super::mailbox::Mailbox;
use super::memory::set_memory_limit;
use super::protocol::{MessageChannel, RunRequest};
use crate::redis::RespVersion;

/// The random number generator is `lrand48`, as in Redis. POSIX defines these constants.
const RANDOM_MULTIPLIER: u64 = 0x5_deec_e66d;
const RANDOM_INCREMENT: u64 = 0xb;
const RANDOM_MASK: u64 = (1 << 48) - 1;
const SEED_LOW_BITS: u64 = 0x330e;

/// A reading of this thread's CPU time, and when it was taken.
#[derive(Clone, Copy, Debug)]
struct CpuTimeSample {
    cpu_time: Duration,
    taken_at: Instant,
}

/// An error that the script hasn't caught.
#[derive(Debug)]
pub(super) struct UncaughtError {
    pub(super) message: String,
    /// Where the error was raised, as `source:line`, if known.
    pub(super) location: Option<String>,
}

#[derive(Debug)]
pub(super) struct ScriptState {
    /// The channel to the node.
    pub(super) channel: RefCell<MessageChannel>,
    /// The CPU time at the start of the call. The scripts of a call share their time limit.
    call_start: Cell<CpuTimeSample>,
    /// The stopwatch reading when it was last paused; zero at the start of a call.
    time_at_pause: Cell<Duration>,
    /// When the stopwatch was last started.
    resumed_at: Cell<Instant>,
    /// How long the scripts of the call may compute.
    max_time: Cell<Duration>,
    /// The memory that the node can spare for the running script's Lua values.
    max_memory_bytes: Cell<usize>,
    /// The limit that has aborted the script, if any.
    pub(super) aborted_by: Cell<Option<LimitError>>,
    /// The settings of the `cjson` library.
    pub(super) json_settings: Rc<Cell<JsonSettings>>,
    /// The RESP version whose types the script uses, as set by `redis.setresp`.
    pub(super) resp_version: Cell<RespVersion>,
    rng_state: Cell<u64>,
    /// The error that terminated the script. The error handler sets it, and it is taken to build
    /// the reply.
    pub(super) uncaught_error: RefCell<Option<UncaughtError>>,
}

impl ScriptState {
    pub(super) fn new(mailbox: Mailbox) -> ScriptState {
        ScriptState {
            channel: RefCell::new(MessageChannel::new(mailbox)),
            call_start: Cell::new(CpuTimeSample {
                cpu_time: thread_cpu_time(),
                taken_at: Instant::now(),
            }),
            time_at_pause: Cell::default(),
            resumed_at: Cell::new(Instant::now()),
            max_time: Cell::new(Duration::MAX),
            max_memory_bytes: Cell::new(0),
            aborted_by: Cell::new(None),
            json_settings: Rc::default(),
            resp_version: Cell::new(RespVersion::Resp2),
            rng_state: Cell::new(0),
            uncaught_error: RefCell::new(None),
        }
    }

    /// Creates a Lua function whose callback receives this state.
    pub(super) fn create_function<A: FromLuaMulti, R: IntoLuaMulti>(
        self: &Rc<ScriptState>,
        lua: &Lua,
        function: impl Fn(&Lua, &ScriptState, A) -> Result<R> + 'static,
    ) -> Result<Function> {
        let state = Rc::clone(self);
        lua.create_function(move |lua, args| function(lua, &state, args))
    }

    /// Installs the hook that aborts a script which has computed for too long.
    pub(super) fn install_time_check(self: &Rc<ScriptState>, lua: &Lua) -> Result<()> {
        let state = Rc::clone(self);
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_TIME_CHECK);
        lua.set_global_hook(triggers, move |lua, _| {
            if state.is_out_of_time() {
                Err(state.abort(lua, state.time_limit_error()))
            } else {
                Ok(VmState::Continue)
            }
        })
    }

    /// Resets the state for a new script, and starts the stopwatch.
    pub(super) fn start_script(
        self: &Rc<ScriptState>,
        lua: &Lua,
        request: &RunRequest<'_>,
    ) -> Result<()> {
        /// Reading the CPU time costs a system call, so a sample of at most this age is reused.
        const MAX_SAMPLE_AGE: Duration = Duration::from_millis(1);
        let now = Instant::now();
        if request.starts_call {
            let is_sample_stale = now > self.call_start.get().taken_at + MAX_SAMPLE_AGE;
            if is_sample_stale {
                self.call_start.set(CpuTimeSample { cpu_time: thread_cpu_time(), taken_at: now });
            }
            self.time_at_pause.set(Duration::ZERO);
        }
        self.resumed_at.set(now);
        self.max_time.set(request.max_time);
        self.max_memory_bytes.set(request.max_memory_bytes);
        set_memory_limit(lua, request.lua_memory_limit())?;
        self.resp_version.set(RespVersion::default());
        self.json_settings.set(JsonSettings::default());
        self.uncaught_error.replace(None);
        let previous_abort = self.aborted_by.take();
        // Aborting the previous script has replaced the hook with one that always fails.
        if previous_abort.is_some() { self.install_time_check(lua) } else { Ok(()) }
    }

    /// Returns the budget for one command or for the reply of the running script. A message in
    /// transit may use twice the memory limit of the script's Lua values.
    pub(super) fn message_budget(&self) -> MessageBudget {
        MessageBudget::new(self.max_memory_bytes.get().saturating_mul(2))
    }

    /// Pauses the stopwatch. Setting `resumed_at` starts it again.
    pub(super) fn pause_stopwatch(&self) {
        self.time_at_pause.set(self.read_stopwatch());
    }

    /// Returns the elapsed time. The stopwatch must be running.
    fn read_stopwatch(&self) -> Duration {
        self.time_at_pause.get() + self.resumed_at.get().elapsed()
    }

    /// Runs work that doesn't count toward the script's time, such as a command. Only the node's
    /// watchdog limits it.
    pub(super) fn run_untimed<T>(&self, work: impl FnOnce() -> T) -> T {
        self.pause_stopwatch();
        let result = work();
        self.resumed_at.set(Instant::now());
        result
    }

    /// Whether the scripts of this call have used up their time.
    ///
    /// Both clocks overestimate: wall-clock time includes other processes, and CPU time includes
    /// spinning during commands. So both must exceed the limit. The CPU time costs a system call,
    /// and is checked last.
    pub(super) fn is_out_of_time(&self) -> bool {
        let max_time = self.max_time.get();
        self.read_stopwatch() > max_time && self.call_cpu_time() > max_time
    }

    /// Returns the error for a script that is out of time.
    pub(super) fn time_limit_error(&self) -> LimitError {
        LimitError::ScriptTime(self.max_time.get())
    }

    /// Aborts the script, and returns the error to raise. Only the first limit is recorded, since later ones
    /// may be mere consequences of it.
    pub(super) fn abort(&self, lua: &Lua, limit: LimitError) -> Error {
        if self.aborted_by.get().is_none() {
            self.aborted_by.set(Some(limit));
        }
        install_abort_hook(lua)
    }

    /// How long the scripts of this call have computed: the lower of the two estimates.
    pub(super) fn call_time(&self) -> Duration {
        self.read_stopwatch().min(self.call_cpu_time())
    }

    /// Returns the CPU time used since the call started.
    fn call_cpu_time(&self) -> Duration {
        thread_cpu_time().saturating_sub(self.call_start.get().cpu_time)
    }

    pub(super) fn seed_rng(&self, seed: u32) {
        self.rng_state.set(u64::from(seed) << 16 | SEED_LOW_BITS);
    }

    /// Returns a random number in `[0, 1)`.
    pub(super) fn next_random(&self) -> f64 {
        let product = self.rng_state.get().wrapping_mul(RANDOM_MULTIPLIER);
        let next = product.wrapping_add(RANDOM_INCREMENT) & RANDOM_MASK;
        self.rng_state.set(next);
        let highest_31_bits = (next >> 17) as f64;
        let max = f64::from(i32::MAX);
        // The remainder keeps the result below 1.
        highest_31_bits % max / max
    }
}

/// Makes each further instruction fail, so that the script can't continue by catching the error. Each
/// coroutine has its own instruction counter, so the hook installs itself again wherever it fires.
fn install_abort_hook(lua: &Lua) -> Error {
    let triggers = HookTriggers::new().every_nth_instruction(1);
    match lua.set_global_hook(triggers, |lua, _| Err(install_abort_hook(lua))) {
        Ok(()) => Error::runtime("the script was aborted"),
        Err(error) => error,
    }
}

fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
