//! The limit on Lua's memory. While it is set, `mlua` wraps each new string, table and field in a protected
//! call, which costs several times as much as the value.

use mlua::{Lua, Result};

use super::limits::MAX_MEMORY;

/// The values of so many bytes of a message, JSON or MessagePack take a few megabytes at most.
const MAX_SHORT_BYTES: usize = 64 << 10;

pub(super) fn limit_memory(lua: &Lua) -> Result<()> {
    lua.set_memory_limit(MAX_MEMORY).map(drop)
}

/// Makes values of Lua from so many bytes, without the limit if they can't reach it. `make` must not run code
/// of a script.
pub(super) fn convert<T>(lua: &Lua, bytes: usize, make: impl FnOnce() -> Result<T>) -> Result<T> {
    if bytes > MAX_SHORT_BYTES || lua.used_memory() > MAX_MEMORY / 2 {
        return make();
    }
    lua.set_memory_limit(0)?;
    let made = make();
    limit_memory(lua).and(made)
}
