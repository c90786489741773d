//! Fuzzes Lua's `struct` library.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::lua_struct(input));
