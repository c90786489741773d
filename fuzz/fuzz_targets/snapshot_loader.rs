//! Fuzzes the snapshot loader.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::snapshot_loader(input));
