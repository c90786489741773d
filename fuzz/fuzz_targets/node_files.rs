//! Fuzzes the readers of the identity and hard state files.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::node_files(input));
