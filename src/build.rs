//! The build script of the package. It makes Lua hash all bytes of a string. `src/lua_strings.c` says why.

fn main() {
    println!("cargo::rerun-if-changed=src/build.rs");
    #[cfg(feature = "lua")]
    wrap_lua_strings();
}

/// `mlua` builds Lua from sources that can't be patched, so the linker redirects the calls of one function.
/// That holds for the programs and tests of this package. A program that uses the library has the original.
#[cfg(feature = "lua")]
fn wrap_lua_strings() {
    const SOURCE: &str = "src/lua_strings.c";
    println!("cargo::rerun-if-changed={SOURCE}");
    println!("cargo::rustc-link-arg=-Wl,--wrap=luaS_newlstr");
    // An archive would be searched before the linker has seen the calls.
    for object in cc::Build::new().file(SOURCE).compile_intermediates() {
        println!("cargo::rustc-link-arg={}", object.display());
    }
}
