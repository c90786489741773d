//! The limit on Lua's memory. While it is set, `mlua` wraps each new string, table and field in a protected
//! call, which costs several times as much as the value.

use mlua::{Lua, Result};

use super::limits::MAX_MEMORY;

/// The values of so many bytes of a message, JSON or MessagePack take a few megabytes at most.
const MAX_SHORT_BYTES: usize = 64 << 10;

/// Far fewer than the 200 nested calls of C that Lua allows.
const MAX_SHALLOW_LEVELS: usize = 64;

/// What `mlua` takes for no limit.
const NO_LIMIT: usize = 0;

/// Lua's app data has this while a script runs that uses coroutines.
pub(super) struct UsesCoroutines;

pub(super) fn limit_memory(lua: &Lua) -> Result<()> {
    lua.set_memory_limit(MAX_MEMORY).map(drop)
}

/// Makes values of Lua from so many bytes, without the limit if they can't reach it. `make` must not run code
/// of a script.
pub(super) fn convert<T>(lua: &Lua, bytes: usize, make: impl FnOnce() -> Result<T>) -> Result<T> {
    if bytes > MAX_SHORT_BYTES || lua.used_memory() > MAX_MEMORY / 2 || may_be_deep(lua) {
        return make();
    }
    lua.set_memory_limit(NO_LIMIT)?;
    let made = make();
    limit_memory(lua)?;
    made
}

/// Whether the call of a finalizer might be one too many. Without a protected call, that error would jump over
/// the frames of Rust. A coroutine doesn't show the levels of those that have resumed it.
fn may_be_deep(lua: &Lua) -> bool {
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
        let limit = |lua: &Lua, ()| convert(lua, 0, || lua.set_memory_limit(MAX_MEMORY));
        lua.globals().set("limit", lua.create_function(limit).unwrap()).unwrap();
        let code = "local function deep(n) return 0 + (n == 0 and limit() or deep(n - 1)) end
            return {deep(3), deep(100)}";
        assert_eq!(lua.load(code).eval::<Vec<usize>>().unwrap(), [0, MAX_MEMORY]);
        lua.set_app_data(UsesCoroutines);
        assert_eq!(lua.load(code).eval::<Vec<usize>>().unwrap(), [MAX_MEMORY; 2]);
    }
}
