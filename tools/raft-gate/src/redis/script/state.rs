//! What belongs to the script that runs: its time, its end, and what it has set.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use mlua::{Error, FromLuaMulti, Function, HookTriggers, IntoLuaMulti, Lua, Result, VmState};
use rustix::time::{ClockId, clock_gettime};

use super::json::Settings;
use super::limits::{INSTRUCTIONS_PER_CHECK, Limit, MAX_TIME};
use crate::redis::resp::Version;

/// When scripts began to run. Those of a transaction share the time that they may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start {
    at: Instant,
    /// The processor time of this thread.
    worked: Duration,
}

#[derive(Debug)]
pub(super) struct State {
    start: Cell<Start>,
    /// Why the script was ended, if it was.
    pub(super) end: Cell<Option<End>>,
    /// Whether it was refused something that Redis has. If it then fails, nothing is done.
    pub(super) was_refused: Cell<bool>,
    /// The settings of the library `cjson`.
    pub(super) json: Rc<Cell<Settings>>,
    /// The version of the protocol whose types the script uses.
    pub(super) version: Cell<Version>,
    /// What the next random number is made from.
    random: Cell<u64>,
    /// The error that has ended the script, and its line.
    pub(super) failure: RefCell<Option<(String, Option<String>)>>,
}

/// Why a script was ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    /// It needs a key that wasn't read.
    Missing,
    Limit(Limit),
}

impl Start {
    pub(crate) fn now() -> Start {
        Start { at: Instant::now(), worked: processor_time() }
    }

    /// Whether the thread has computed for longer than this since. Only processor time counts, since the
    /// machine may have done something else. It takes longer to ask for, and is never more than the time
    /// that has passed.
    pub(crate) fn has_worked_for(self, time: Duration) -> bool {
        self.at.elapsed() > time && processor_time() - self.worked > time
    }
}

impl State {
    pub(super) fn new() -> State {
        State {
            start: Cell::new(Start::now()),
            end: Cell::new(None),
            was_refused: Cell::new(false),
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

    /// Begins a script, which is ended when it has computed for too long.
    pub(super) fn begin(self: &Rc<State>, lua: &Lua, start: Start) -> Result<()> {
        self.start.set(start);
        self.end.set(None);
        self.version.set(Version::Two);
        self.was_refused.set(false);
        self.json.set(Settings::default());
        self.failure.replace(None);
        let state = Rc::clone(self);
        let often = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_global_hook(often, move |lua, _| state.check(lua).map(|()| VmState::Continue))
    }

    /// Ends the script if it has computed for too long. A function that handles many values in a single
    /// instruction calls this for each of them.
    pub(super) fn check(&self, lua: &Lua) -> Result<()> {
        let is_late = self.start.get().has_worked_for(MAX_TIME);
        if is_late { Err(self.end(lua, End::Limit(Limit::Time))) } else { Ok(()) }
    }

    /// Ends the script. The first reason counts: others may follow from it.
    pub(super) fn end(&self, lua: &Lua, end: End) -> Error {
        self.end.set(self.end.get().or(Some(end)));
        fail_always(lua)
    }

    /// How many seconds of processor time the script has taken.
    pub(super) fn clock(&self) -> f64 {
        (processor_time() - self.start.get().worked).as_secs_f64()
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
