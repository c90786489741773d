//! Compares the bytes on disk with the examples in tests/data/file-vectors.md.

use std::ops::Range;
use std::time::Duration;

use super::*;

const TEST_VECTORS: &str = include_str!("../../../tests/data/file-vectors.md");

/// The bytes in the example with this name. Each line has an offset and bytes in hexadecimal. Lines
/// of zeros are omitted.
fn expected_lines(vector_name: &str) -> Vec<(usize, Vec<u8>)> {
    let start = TEST_VECTORS
        .find(&format!("<!-- golden: {vector_name} -->"))
        .expect("the test vector exists");
    let block = TEST_VECTORS[start..].split("```").nth(1).expect("the example is fenced");
    block
        .lines()
        .filter_map(|line| {
            let (offset, bytes) = line.split_once(": ")?;
            let offset = usize::from_str_radix(offset.trim(), 16).unwrap();
            let bytes = bytes.split("  ").next().unwrap().split_whitespace();
            Some((offset, bytes.map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect()))
        })
        .collect()
}

/// Splits `bytes` into lines of 16, omitting lines that are all zeros.
fn nonzero_lines(bytes: &[u8], base_offset: usize) -> Vec<(usize, Vec<u8>)> {
    bytes
        .chunks(16)
        .enumerate()
        .filter(|(_, line)| line.iter().any(|&byte| byte != 0))
        .map(|(index, line)| (base_offset + index * 16, line.to_vec()))
        .collect()
}

fn format_lines(lines: &[(usize, Vec<u8>)]) -> String {
    lines
        .iter()
        .map(|(offset, bytes)| {
            let bytes: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{offset:05x}: {}\n", bytes.join(" "))
        })
        .collect()
}

#[track_caller]
pub(super) fn assert_matches_vector(vector_name: &str, bytes: &[u8]) {
    let actual = nonzero_lines(bytes, 0);
    assert!(expected_lines(vector_name) == actual, "[{vector_name}]\n{}", format_lines(&actual));
}

/// The progress file of a node that has received this snapshot but hasn't loaded it yet.
fn progress_file_bytes(file: &[u8], snapshot: SnapshotId) -> Vec<u8> {
    let (disk, mut node) = new_node();
    store_chunk(&mut node.file_worker, snapshot, 0, file);
    disk.device_bytes(&data_dir().join("snapshots/receipt"))
}

#[test]
fn on_disk_bytes_match_test_vectors() {
    let (disk, mut node) = node_with_commands(2, 5);
    let hard_state = HardState { pledge: Duration::from_millis(500), ..vote(7, 2) };
    node.writer.perform(hard_state_work(hard_state, log_id(1, 3))).unwrap();
    node.writer.perform(LogWork::Stop).unwrap();
    let snapshot_id = build_snapshot(&mut node.file_worker, log_id(1, 3), 20).unwrap();
    drop(node);
    let root = data_dir();
    let segment = root.join("log/0000000000000001-00000000000000000001.seg");
    let mut mismatches = String::new();
    let mut compare = |vector_name: &str, path: &Path, range: Range<usize>| {
        let actual = nonzero_lines(&disk.device_bytes(path)[range.clone()], range.start);
        if expected_lines(vector_name) != actual {
            mismatches.push_str(&format!("[{vector_name}]\n{}", format_lines(&actual)));
        }
    };
    compare("identity", &root.join("identity"), 0..8192);
    compare("hard state", &root.join("hardstate"), 0..65_536);
    compare("segment head", &segment, 0..4096);
    compare("block", &segment, 4608..5120);
    compare("mark", &segment, 5120..16_384);
    let snapshot_file = snapshot_path(log_id(1, 3));
    compare("snapshot head", &snapshot_file, 0..4096);
    compare("snapshot chunk and foot", &snapshot_file, 4096..snapshot_id.bytes as usize);
    let progress_lines =
        nonzero_lines(&progress_file_bytes(&disk.device_bytes(&snapshot_file), snapshot_id), 0);
    if expected_lines("receipt") != progress_lines {
        mismatches.push_str(&format!("[receipt]\n{}", format_lines(&progress_lines)));
    }
    assert!(mismatches.is_empty(), "these bytes differ from the test vectors:\n{mismatches}");
}
