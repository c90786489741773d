//! The limit on Lua's memory, and a fast path around it.
//!
//! While the limit is set, `mlua` wraps the creation of each string, table and field in a protected call, which
//! costs several times as much as the creation itself. So the limit is lifted for small conversions.

use mlua::{Lua, Result};

use super::limits::MAX_MEMORY;

/// The longest input that is converted without the limit. So many bytes of a message, JSON or MessagePack
/// become a few megabytes of Lua values at most.
const MAX_SHORT_BYTES: usize = 64 << 10;

/// The deepest stack at which the limit is lifted: far below the 200 nested C calls that Lua allows.
const MAX_SHALLOW_LEVELS: usize = 64;

/// What `mlua` takes for no limit.
const NO_LIMIT: usize = 0;

/// A marker in Lua's app data: the running script uses coroutines.
pub(super) struct UsesCoroutines;

pub(super) fn limit_memory(lua: &Lua) -> Result<()> {
    lua.set_memory_limit(MAX_MEMORY).map(drop)
}

/// Runs `make`, which builds Lua values from an input of so many `bytes`. The memory limit is lifted meanwhile
/// if those values can't reach it. `make` must not run code of a script.
pub(super) fn without_limit_if_safe<T>(
    lua: &Lua,
    bytes: usize,
    make: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let may_reach_limit = bytes > MAX_SHORT_BYTES || lua.used_memory() > MAX_MEMORY / 2;
    if may_reach_limit || may_overflow_stack(lua) {
        return make();
    }
    lua.set_memory_limit(NO_LIMIT)?;
    let made = make();
    limit_memory(lua)?;
    made
}

/// Whether one more nested call might overflow Lua's stack.
///
/// Any allocation can start the garbage collector, which may call a finalizer. If that call overflows the stack,
/// Lua raises an error with `longjmp`, and without a protected call this would skip Rust's frames. Inside a
/// coroutine the depth is unknown, since it can't see the levels of those that have resumed it.
fn may_overflow_stack(lua: &Lua) -> bool {
    lua.app_data_ref::<UsesCoroutines>().is_some()
        || lua.inspect_stack(MAX_SHALLOW_LEVELS, |_| ()).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_stays_in_deep_calls_and_with_coroutines() {
        let lua = Lua::new();
        limit_memory(&lua).unwrap();
        // `set_memory_limit` returns the previous limit, so Lua's `limit()` tells which one was in force.
        let limit =
            |lua: &Lua, ()| without_limit_if_safe(lua, 0, || lua.set_memory_limit(MAX_MEMORY));
        lua.globals().set("limit", lua.create_function(limit).unwrap()).unwrap();
        // `0 +` prevents tail calls, which wouldn't deepen the stack.
        let code = "local function deep(n) return 0 + (n == 0 and limit() or deep(n - 1)) end
            return {deep(3), deep(100)}";
        assert_eq!(lua.load(code).eval::<Vec<usize>>().unwrap(), [NO_LIMIT, MAX_MEMORY]);
        lua.set_app_data(UsesCoroutines);
        assert_eq!(lua.load(code).eval::<Vec<usize>>().unwrap(), [MAX_MEMORY; 2]);
    }
}
