//! Fuzzes the client and server sides of a TLS session.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::tls_session(input));
