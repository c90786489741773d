//! Fuzzes the decoding and execution of Redis commands.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::redis_commands(input));
