//! Tests of the aids for authors of new clients: wire tracing, capture decoding, goodbye messages
//! and the Python example.

mod capture;
mod goodbye;
mod python;
mod trace;

use std::fs;

use raft_test_cluster::harness::{ProcessOutput, binary_path, isolated_command, run};

/// Encodes a request frame with id 1 and the default timeout.
fn request_frame(operation: &[u8]) -> Vec<u8> {
    // Layout: length, checksum, kind (0x20), flags, request id, timeout, operation.
    let body = [&[0x20, 0][..], &1_u64.to_le_bytes(), &[0; 4], operation].concat();
    let length = (8 + body.len() as u32).to_le_bytes();
    let checksum = crc32fast::hash(&[&length[..], &body].concat());
    [&length[..], &checksum.to_le_bytes(), &body].concat()
}

fn ping_frame() -> Vec<u8> {
    request_frame(&[5])
}

/// Runs `raft-ctl log wire` on a file with these bytes.
fn decode_capture(bytes: &[u8], flags: &[&str]) -> ProcessOutput {
    let file = tempfile::NamedTempFile::new().expect("failed to create a temporary file");
    fs::write(&file, bytes).expect("failed to write the capture");
    run(isolated_command(&binary_path("raft-ctl"))
        .args(["log", "wire"])
        .args(flags)
        .arg(file.path()))
}
