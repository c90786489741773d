//! Fuzzes the parsing of raft.ini and its overrides.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::raft_ini(input));
