//! Makes Lua hash all bytes of a string; see `src/commands/lua/strings.c` for the reason.
//!
//! `mlua` builds Lua from sources that can't be patched, so the linker wraps one function instead.
//! This applies to the binaries and tests of this package. An application that uses the library
//! gets the original function.

fn main() {
    println!("cargo::rerun-if-changed=src/build.rs");
    // The linker searches the wrapper's library before it has seen the calls, hence `--undefined`.
    #[cfg(feature = "lua")]
    println!("cargo::rustc-link-arg=-Wl,--wrap=luaS_newlstr,--undefined=__wrap_luaS_newlstr");
}
