//! The build script. It makes Lua hash all bytes of a string; see `src/lua_strings.c` for the
//! reason.

fn main() {
    println!("cargo::rerun-if-changed=src/build.rs");
    #[cfg(feature = "lua")]
    wrap_lua_strings();
}

/// `mlua` builds Lua from sources that can't be patched, so the linker wraps one function instead.
/// This applies to the binaries and tests of this package. An application that uses the library
/// gets the original function.
#[cfg(feature = "lua")]
fn wrap_lua_strings() {
    const SOURCE: &str = "src/lua_strings.c";
    println!("cargo::rerun-if-changed={SOURCE}");
    println!("cargo::rustc-link-arg=-Wl,--wrap=luaS_newlstr");
    // Link the object files directly, because a static library would be searched before the linker
    // has seen the calls.
    for object in cc::Build::new().file(SOURCE).compile_intermediates() {
        println!("cargo::rustc-link-arg={}", object.display());
    }
}
