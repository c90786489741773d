//! Tests of the aids for authors of new clients: wire tracing, capture decoding, goodbye messages,
//! the test vectors, what the specification promises about a connection, and the Python example.

mod capture;
mod client_vectors;
mod connection;
mod goodbye;
mod python;
mod trace;

use std::fs;
use std::io::{self, Read};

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

/// The length of the magic with which a hello and its response begin. A frame has none.
const MAGIC_BYTES: usize = 8;

/// Reads one whole message, whose length field follows `magic_bytes` bytes.
fn read_message(mut stream: impl Read, magic_bytes: usize) -> io::Result<Vec<u8>> {
    let mut message = vec![0; magic_bytes + 4];
    stream.read_exact(&mut message)?;
    let length = u32::from_le_bytes(*message.last_chunk().expect("the length has been read"));
    message.resize(length as usize, 0);
    stream.read_exact(&mut message[magic_bytes + 4..])?;
    Ok(message)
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
