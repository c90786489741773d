//! What the author of a client meets: the trace, captures, goodbyes, and the example in Python.

mod capture;
mod goodbye;
mod python;
mod trace;

use std::fs;

use raft_test_cluster::harness::{Ran, program, run, tool};

/// The frame of a request with id 1 and the default timeout.
fn request(operation: &[u8]) -> Vec<u8> {
    let checked = [&[0x20, 0][..], &1_u64.to_le_bytes(), &[0; 4], operation].concat();
    let length = (8 + checked.len() as u32).to_le_bytes();
    let checksum = crc32fast::hash(&[&length[..], &checked].concat());
    [&length[..], &checksum.to_le_bytes(), &checked].concat()
}

fn ping() -> Vec<u8> {
    request(&[5])
}

/// Runs `raft-ctl log wire` on a file with these bytes.
fn decode(bytes: &[u8], flags: &[&str]) -> Ran {
    let file = tempfile::NamedTempFile::new().expect("a file can be made");
    fs::write(&file, bytes).expect("it can be written");
    run(program(&tool("raft-ctl")).args(["log", "wire"]).args(flags).arg(file.path()))
}
