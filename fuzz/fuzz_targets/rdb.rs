//! Fuzzes the reader of Redis RDB dumps.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::rdb(input));
