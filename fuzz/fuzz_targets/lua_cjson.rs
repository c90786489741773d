//! Fuzzes Lua's `cjson` library against `serde_json`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::lua_cjson(input));
