//! Fuzzes recovery from a corrupted data directory.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::recovery(input));
