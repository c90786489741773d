//! Compiles `lua/strings.c`. Only a program's own package can pass options to the linker, so the
//! build script of `raft-node` puts it to use.

fn main() {
    println!("cargo::rerun-if-changed=lua/strings.c");
    #[cfg(feature = "lua")]
    cc::Build::new().file("lua/strings.c").compile("lua_strings");
}
