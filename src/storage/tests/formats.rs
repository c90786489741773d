//! Compares the bytes on disk with the examples in tests/data/file-vectors.md.

use std::ops::Range;
use std::time::Duration;

use super::*;

const PAGE: &str = include_str!("../../../tests/data/file-vectors.md");

/// The bytes in the example with this name. Each line has an offset and bytes in hexadecimal. Lines
/// of zeros are omitted.
fn shown(heading: &str) -> Vec<(usize, Vec<u8>)> {
    let start =
        PAGE.find(&format!("<!-- golden: {heading} -->")).expect("the page has the example");
    let block = PAGE[start..].split("```").nth(1).expect("the example is fenced");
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

/// The bytes in lines of 16, without lines of zeros.
fn lines(bytes: &[u8], from: usize) -> Vec<(usize, Vec<u8>)> {
    bytes
        .chunks(16)
        .enumerate()
        .filter(|(_, line)| line.iter().any(|&byte| byte != 0))
        .map(|(at, line)| (from + at * 16, line.to_vec()))
        .collect()
}

fn print(lines: &[(usize, Vec<u8>)]) -> String {
    lines
        .iter()
        .map(|(at, bytes)| {
            let bytes: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{at:05x}: {}\n", bytes.join(" "))
        })
        .collect()
}

/// The record of another node that has received this snapshot but hasn't loaded it yet.
fn record_of_receipt(file: &[u8], snapshot: SnapshotId) -> Vec<u8> {
    let (disk, mut node) = fresh();
    store(&mut node.files, snapshot, 0, file);
    disk.bytes(&root().join("snapshots/receipt"))
}

#[test]
fn the_bytes_on_disk_are_those_that_the_page_shows() {
    let (disk, mut node) = with_commands(2, 5);
    let hard_state = HardState { pledge: Duration::from_millis(500), ..vote(7, 2) };
    node.writer.perform(save(hard_state, id(1, 3))).unwrap();
    node.writer.perform(LogWork::Stop).unwrap();
    let built = build(&mut node.files, id(1, 3), 20).unwrap();
    drop(node);
    let root = root();
    let segment = root.join("log/0000000000000001-00000000000000000001.seg");
    let mut wrong = String::new();
    let mut expect = |heading: &str, path: &Path, range: Range<usize>| {
        let found = lines(&disk.bytes(path)[range.clone()], range.start);
        if shown(heading) != found {
            wrong.push_str(&format!("[{heading}]\n{}", print(&found)));
        }
    };
    expect("identity", &root.join("identity"), 0..8192);
    expect("hard state", &root.join("hardstate"), 0..65_536);
    expect("segment head", &segment, 0..4096);
    expect("block", &segment, 4608..5120);
    expect("mark", &segment, 5120..16_384);
    let snapshot = path(id(1, 3));
    expect("snapshot head", &snapshot, 0..4096);
    expect("snapshot chunk and foot", &snapshot, 4096..built.bytes as usize);
    let record = lines(&record_of_receipt(&disk.bytes(&snapshot), built), 0);
    if shown("receipt") != record {
        wrong.push_str(&format!("[receipt]\n{}", print(&record)));
    }
    assert!(wrong.is_empty(), "the page shows other bytes than these:\n{wrong}");
}
