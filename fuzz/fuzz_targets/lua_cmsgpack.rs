//! Fuzzes the MessagePack decoder of Lua's `cmsgpack` library.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::lua_cmsgpack(input));
