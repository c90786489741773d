//! Fuzzes the parser for Redis dumps (RDB files) that `raft-ctl import` uses.

use bytes::Bytes;
use raft_ctl::fuzzing::read_dump;
use raft_state::kv::MapKind;

use super::assert_printable;

/// The trailer of a dump that was written with `rdbchecksum no`.
const NO_CHECKSUM: [u8; 8] = [0; 8];

/// A dump has this checksum with a probability of 2^-64.
const WRONG_CHECKSUM: [u8; 8] = [1; 8];

/// LZF expands three bytes to at most 264, and each element takes at least one decompressed byte.
const MAX_ELEMENTS_PER_BYTE: usize = 88;

/// Parses a dump. The input is the dump without its checksum.
pub fn rdb(input: &[u8]) {
    let dump = read_dump(&[input, &NO_CHECKSUM].concat());
    for text in dump.warnings.iter().chain(&dump.error) {
        assert_printable(text);
    }
    let max_elements = MAX_ELEMENTS_PER_BYTE * input.len();
    assert!(
        dump.elements.len() <= max_elements,
        "a declared count must not produce elements without data"
    );
    for (kind, element) in &dump.elements {
        assert!(is_valid_element(*kind, element), "{kind:?}: {element:?}");
    }

    let corrupt_dump = read_dump(&[input, &WRONG_CHECKSUM].concat());
    assert!(corrupt_dump.error.is_some() && corrupt_dump.elements.is_empty(), "{corrupt_dump:?}");
}

fn is_valid_element(kind: MapKind, element: &[Bytes]) -> bool {
    match (kind, element) {
        (MapKind::List | MapKind::Set, [_]) | (MapKind::Hash, [_, _]) => true,
        (MapKind::SortedSet, [_, score]) => {
            let score = String::from_utf8_lossy(score).parse::<f64>();
            score.is_ok_and(|score| !score.is_nan())
        }
        (MapKind::Stream, [tag, ..]) => {
            matches!(&tag[..], b"group" | b"pending" | b"consumer" | b"entry" | b"end")
        }
        _ => false,
    }
}
