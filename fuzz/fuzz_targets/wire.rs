//! Fuzzes the decoder of the wire protocol.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::wire(input));
