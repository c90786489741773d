//! The limit on Lua's memory, and a fast path around it.
//!
//! While the limit is set, `mlua` wraps the creation of each string, table and field in a protected call, which
//! costs several times as much as the creation itself. So the limit is lifted for small conversions.

use mlua::{Lua, Result};

use super::limits::MAX_LUA_BYTES;

/// An input of up to this part of the limit is converted without the limit. A message, JSON or MessagePack
/// grows less than a hundredfold as values of Lua.
const SHORT_INPUT_DIVISOR: usize = 1024;

/// The deepest stack at which the limit is lifted: far below the 200 nested C calls that Lua allows.
const MAX_SAFE_STACK_DEPTH: usize = 64;

/// What `mlua` takes for no limit.
const NO_LIMIT: usize = 0;

/// A marker in Lua's app data: the running script uses coroutines.
pub(super) struct UsesCoroutines;

/// In Lua's app data: the limit of the running script, in bytes.
struct MemoryLimit(usize);

pub(super) fn set_memory_limit(lua: &Lua, bytes: usize) -> Result<()> {
    let bytes = bytes.max(NO_LIMIT + 1);
    lua.set_app_data(MemoryLimit(bytes));
    lua.set_memory_limit(bytes).map(drop)
}

/// The most bytes that Lua may allocate.
pub(super) fn memory_limit(lua: &Lua) -> usize {
    lua.app_data_ref::<MemoryLimit>().map_or(MAX_LUA_BYTES, |limit| limit.0)
}

/// Runs `convert`, which builds Lua values from an input of so many `input_len`. The memory limit is lifted meanwhile
/// if those values can't reach it. `convert` must not run code of a script.
pub(super) fn without_limit_if_safe<T>(
    lua: &Lua,
    input_len: usize,
    convert: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let limit = memory_limit(lua);
    let may_reach_limit = input_len > limit / SHORT_INPUT_DIVISOR || lua.used_memory() > limit / 2;
    if may_reach_limit || may_overflow_stack(lua) {
        return convert();
    }
    lua.set_memory_limit(NO_LIMIT)?;
    let result = convert();
    lua.set_memory_limit(limit)?;
    result
}

/// Whether one more nested call might overflow Lua's stack.
///
/// Any allocation can start the garbage collector, which may call a finalizer. If that call overflows the stack,
/// Lua raises an error with `longjmp`, and without a protected call this would skip Rust's frames. Inside a
/// coroutine the depth is unknown, since it can't see the levels of those that have resumed it.
fn may_overflow_stack(lua: &Lua) -> bool {
    lua.app_data_ref::<UsesCoroutines>().is_some()
        || lua.inspect_stack(MAX_SAFE_STACK_DEPTH, |_| ()).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_not_lifted_in_deep_calls_or_with_coroutines() {
        let lua = Lua::new();
        set_memory_limit(&lua, MAX_LUA_BYTES).unwrap();
        // `set_memory_limit` returns the previous limit, so Lua's `limit()` tells which one was in force.
        let limit =
            |lua: &Lua, ()| without_limit_if_safe(lua, 0, || lua.set_memory_limit(MAX_LUA_BYTES));
        lua.globals().set("limit", lua.create_function(limit).unwrap()).unwrap();
        // `0 +` prevents tail calls, which wouldn't deepen the stack.
        let code = "local function deep(n) return 0 + (n == 0 and limit() or deep(n - 1)) end
            return {deep(3), deep(100)}";
        assert_eq!(lua.load(code).eval::<Vec<usize>>().unwrap(), [NO_LIMIT, MAX_LUA_BYTES]);
        lua.set_app_data(UsesCoroutines);
        assert_eq!(lua.load(code).eval::<Vec<usize>>().unwrap(), [MAX_LUA_BYTES; 2]);
    }
}
