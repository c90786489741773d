//! Fuzzes a node's decoding and execution of etcd messages.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::etcd_node(input));
