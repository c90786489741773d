//! Fuzzes the parser of Redis requests.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::redis_requests(input));
