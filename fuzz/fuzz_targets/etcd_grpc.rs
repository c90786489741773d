//! Fuzzes the decoding of etcd gRPC request bodies in the gate.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| raft_fuzz_targets::etcd_grpc(input));
