//! What belongs to the script that runs: its time, its end, and what it has set.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use mlua::{Error, FromLuaMulti, Function, HookTriggers, IntoLuaMulti, Lua, Result, VmState};
use rustix::time::{ClockId, clock_gettime};

use super::json::Settings;
use super::limits::{INSTRUCTIONS_PER_CHECK, Limit};
use super::link::{Job, Link, Pipes};
use crate::redis::Version;

#[derive(Debug)]
pub(super) struct State {
    pub(super) link: RefCell<Link<Pipes>>,
    /// The processor time of this thread when the call began, and when that was read. The scripts of a call
    /// share their time.
    worked: Cell<(Duration, Instant)>,
    /// How long they had run at the last pause, and when they went on.
    ran: Cell<Duration>,
    resumed: Cell<Instant>,
    max_time: Cell<Duration>,
    /// Why the script was ended, if it was.
    pub(super) end: Cell<Option<Limit>>,
    /// The settings of the library `cjson`.
    pub(super) json: Rc<Cell<Settings>>,
    /// The version of the protocol whose types the script uses.
    pub(super) version: Cell<Version>,
    /// What the next random number is made from.
    random: Cell<u64>,
    /// The error that has ended the script, and its line.
    pub(super) failure: RefCell<Option<(String, Option<String>)>>,
}

impl State {
    pub(super) fn new(pipes: Pipes) -> State {
        State {
            link: RefCell::new(Link::new(pipes)),
            worked: Cell::new((processor_time(), Instant::now())),
            ran: Cell::default(),
            resumed: Cell::new(Instant::now()),
            max_time: Cell::new(Duration::MAX),
            end: Cell::new(None),
            json: Rc::default(),
            version: Cell::new(Version::Two),
            random: Cell::new(0),
            failure: RefCell::new(None),
        }
    }

    /// Makes a function for Lua that uses this state.
    pub(super) fn function<A: FromLuaMulti, R: IntoLuaMulti>(
        self: &Rc<State>,
        lua: &Lua,
        function: impl Fn(&Lua, &State, A) -> Result<R> + 'static,
    ) -> Result<Function> {
        let state = Rc::clone(self);
        lua.create_function(move |lua, arguments| function(lua, &state, arguments))
    }

    /// Lets Lua end scripts that have computed for too long.
    pub(super) fn watch(self: &Rc<State>, lua: &Lua) -> Result<()> {
        let state = Rc::clone(self);
        let often = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_global_hook(often, move |lua, _| match state.is_late() {
            true => Err(state.end(lua, state.time_limit())),
            false => Ok(VmState::Continue),
        })
    }

    /// Begins a script.
    pub(super) fn begin(self: &Rc<State>, lua: &Lua, job: &Job<'_>) -> Result<()> {
        /// Short calls share a reading of the processor time, which is a system call.
        const PRECISION: Duration = Duration::from_micros(200);
        let now = Instant::now();
        if job.begins_call {
            if now > self.worked.get().1 + PRECISION {
                self.worked.set((processor_time(), now));
            }
            self.ran.take();
        }
        self.resumed.set(now);
        self.max_time.set(job.max_time);
        self.version.take();
        self.json.take();
        self.failure.take();
        if self.end.take().is_some() { self.watch(lua) } else { Ok(()) }
    }

    /// The time until the next script begins isn't counted.
    pub(super) fn pause(&self) {
        self.ran.set(self.ran.get() + self.resumed.get().elapsed());
    }

    /// Does work for which only the node's deadline counts.
    pub(super) fn untimed<T>(&self, work: impl FnOnce() -> T) -> T {
        self.pause();
        let result = work();
        self.resumed.set(Instant::now());
        result
    }

    /// Both clocks show too much: one what else the machine has done, the other the work of sending
    /// commands. Only the second needs a system call.
    pub(super) fn is_late(&self) -> bool {
        let max_time = self.max_time.get();
        self.ran.get() + self.resumed.get().elapsed() > max_time && self.clock() > max_time
    }

    /// The limit that a late script has passed.
    pub(super) fn time_limit(&self) -> Limit {
        Limit::Time(self.max_time.get())
    }

    /// Ends the script. The first reason counts: others may follow from it.
    pub(super) fn end(&self, lua: &Lua, limit: Limit) -> Error {
        self.end.set(self.end.get().or(Some(limit)));
        fail_always(lua)
    }

    /// The processor time since the call began.
    pub(super) fn clock(&self) -> Duration {
        processor_time().saturating_sub(self.worked.get().0)
    }

    pub(super) fn seed(&self, seed: u32) {
        self.random.set(u64::from(seed) << 16 | 0x330e);
    }

    /// A random number from 0 to 1, 1 excluded. The generator is that of Redis, `lrand48`.
    pub(super) fn random(&self) -> f64 {
        const BITS: u64 = (1 << 48) - 1;
        let next = self.random.get().wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & BITS;
        self.random.set(next);
        let most = f64::from(i32::MAX);
        (next >> 17) as f64 % most / most
    }
}

/// Lets each further instruction fail, so that the script can't go on by catching the error. Lua counts
/// the instructions of each coroutine, so this begins anew in each that the script goes on with.
fn fail_always(lua: &Lua) -> Error {
    let always = HookTriggers::new().every_nth_instruction(1);
    let is_set = lua.set_global_hook(always, |lua, _| Err(fail_always(lua)));
    is_set.err().unwrap_or_else(|| Error::runtime("the script was ended"))
}

fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
