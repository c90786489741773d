//! The limit on Lua's memory. While it is set, `mlua` wraps each new string, table and field in a protected
//! call, which costs several times as much as the value.

use mlua::{Lua, Result};

use super::limits::MAX_MEMORY;

/// The values of so many bytes of a message, JSON or MessagePack take a few megabytes at most.
const MAX_SHORT_BYTES: usize = 64 << 10;

/// Far fewer than the 200 nested calls of C that Lua allows.
const MAX_SHALLOW_LEVELS: usize = 64;

/// The address of the thread that isn't a coroutine.
struct MainThread(usize);

fn thread(lua: &Lua) -> usize {
    lua.current_thread().to_pointer().addr()
}

/// Sets the limit for a new Lua.
pub(super) fn limit_memory(lua: &Lua) -> Result<()> {
    lua.set_app_data(MainThread(thread(lua)));
    lua.set_memory_limit(MAX_MEMORY).map(drop)
}

/// Makes values of Lua from so many bytes, without the limit if they can't reach it. `make` must not run code
/// of a script.
pub(super) fn convert<T>(lua: &Lua, bytes: usize, make: impl FnOnce() -> Result<T>) -> Result<T> {
    if bytes > MAX_SHORT_BYTES || lua.used_memory() > MAX_MEMORY / 2 || may_be_deep(lua) {
        return make();
    }
    lua.set_memory_limit(0)?;
    let made = make();
    lua.set_memory_limit(MAX_MEMORY).and(made)
}

/// Whether the call of a finalizer might be one too many. Without a protected call, that error would jump over
/// the frames of Rust. A coroutine doesn't show the levels of those that have resumed it.
fn may_be_deep(lua: &Lua) -> bool {
    let is_main = lua.app_data_ref::<MainThread>().is_some_and(|main| main.0 == thread(lua));
    !is_main || lua.inspect_stack(MAX_SHALLOW_LEVELS, |_| ()).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_stays_in_deep_calls_and_in_coroutines() {
        let lua = Lua::new();
        limit_memory(&lua).unwrap();
        let limit = |lua: &Lua, ()| convert(lua, 0, || lua.set_memory_limit(MAX_MEMORY));
        lua.globals().set("limit", lua.create_function(limit).unwrap()).unwrap();
        let code = "local function deep(n) return 0 + (n == 0 and limit() or deep(n - 1)) end
            return {deep(3), deep(100), coroutine.wrap(deep)(3)}";
        assert_eq!(lua.load(code).eval::<Vec<usize>>().unwrap(), [0, MAX_MEMORY, MAX_MEMORY]);
    }
}
