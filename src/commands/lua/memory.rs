//! The limit on Lua's memory, and a fast path around it.
//!
//! While the limit is set, `mlua` wraps the creation of each string, table and field in a protected call, which
//! costs several times as much as the creation itself. So the limit is lifted for small conversions.

use mlua::{Lua, Result};

use super::limits::MAX_LUA_BYTES;

/// An input of up to `limit / SHORT_INPUT_DIVISOR` bytes is converted with the limit lifted. A
/// message, JSON or MessagePack grows less than a hundredfold when converted to Lua values.
const SHORT_INPUT_DIVISOR: usize = 1024;

/// The maximum stack depth at which the limit is lifted: far below the 200 nested C calls that Lua
/// allows.
const MAX_SAFE_STACK_DEPTH: usize = 64;

/// The value that disables the limit in `mlua`.
const NO_LIMIT: usize = 0;

/// A marker in Lua's app data: the running script uses coroutines.
pub(super) struct UsesCoroutines;

/// The running script's memory limit in bytes, stored in Lua's app data.
struct MemoryLimit(usize);

pub(super) fn set_memory_limit(lua: &Lua, bytes: usize) -> Result<()> {
    // A limit of 0 would mean no limit.
    let bytes = bytes.max(NO_LIMIT + 1);
    lua.set_app_data(MemoryLimit(bytes));
    lua.set_memory_limit(bytes).map(drop)
}

/// Returns the maximum number of bytes that Lua may allocate.
pub(super) fn memory_limit(lua: &Lua) -> usize {
    lua.app_data_ref::<MemoryLimit>().map_or(MAX_LUA_BYTES, |limit| limit.0)
}

/// Runs `convert`, which builds Lua values from an input of `input_len` bytes. The memory limit is
/// lifted meanwhile if those values can't reach it. `convert` must not run script code.
pub(super) fn without_memory_limit_if_safe<T>(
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
/// Any allocation can start the garbage collector, which may call a finalizer. If that call
/// overflows the stack, Lua raises an error with `longjmp`, and without a protected call this would
/// skip Rust frames. Inside a coroutine the depth is unknown, since the stack frames of its
/// resumers are not visible.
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
        // `Lua::set_memory_limit` returns the previous limit, so `limit()` reports which one was in
        // force.
        let limit = |lua: &Lua, ()| {
            without_memory_limit_if_safe(lua, 0, || lua.set_memory_limit(MAX_LUA_BYTES))
        };
        lua.globals().set("limit", lua.create_function(limit).unwrap()).unwrap();
        // `0 +` prevents tail calls, which wouldn't deepen the stack.
        let code = "local function deep(n) return 0 + (n == 0 and limit() or deep(n - 1)) end
            return {deep(3), deep(100)}";
        assert_eq!(lua.load(code).eval::<Vec<usize>>().unwrap(), [NO_LIMIT, MAX_LUA_BYTES]);
        lua.set_app_data(UsesCoroutines);
        assert_eq!(lua.load(code).eval::<Vec<usize>>().unwrap(), [MAX_LUA_BYTES; 2]);
    }
}
