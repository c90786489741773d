//! Compares docs/wire-protocol.md and tests/data/wire-vectors.md with the code.

use std::collections::BTreeMap;

use super::*;

const PAGE: &str = include_str!("../../../docs/wire-protocol.md");
const VECTORS: &str = include_str!("../../../tests/data/wire-vectors.md");

/// The blocks of hexadecimal bytes in the vectors, by name. Text after two spaces in a line is a
/// comment.
fn blocks() -> BTreeMap<String, Vec<u8>> {
    let mut blocks = BTreeMap::new();
    let mut lines = VECTORS.lines();
    while let Some(line) = lines.next() {
        let Some(name) = line.strip_prefix("```hex ") else { continue };
        let mut bytes = Vec::new();
        for line in lines.by_ref().take_while(|line| *line != "```") {
            let digits = line.split("  ").next().unwrap();
            for digits in digits.split(' ').filter(|digits| !digits.is_empty()) {
                bytes.push(u8::from_str_radix(digits, 16).expect("two hexadecimal digits"));
            }
        }
        assert!(blocks.insert(name.to_owned(), bytes).is_none(), "{name} is there twice");
    }
    blocks
}

/// The messages whose bytes the vectors must show.
fn samples() -> Vec<(&'static str, Bytes)> {
    let mut samples = vec![("entry", batch(&[(6, 811)]).bytes())];
    for (name, hello) in hellos() {
        samples.push((name, encoded(|out| hello.encode(out))));
    }
    for (name, answer) in answers() {
        samples.push((name, encoded(|out| answer.encode(out))));
    }
    samples.extend(frames().into_iter().map(|(name, _, bytes, _)| (name, bytes)));
    samples
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x} ")).collect()
}

#[test]
fn the_bytes_of_every_message_are_those_of_the_page() {
    let mut blocks = blocks();
    for (name, bytes) in samples() {
        let shown = blocks
            .remove(name)
            .unwrap_or_else(|| panic!("tests/data/wire-vectors.md lacks {name}"));
        assert_eq!(hex(&shown), hex(&bytes), "{name}");
    }
    assert!(blocks.is_empty(), "vectors of no message: {:?}", blocks.keys());
}

#[test]
fn every_kind_has_its_bytes_on_the_page() {
    let mut items = Vec::new();
    for kind in Kind::ALL {
        let shown = frames().iter().any(|(_, _, bytes, _)| bytes[8] == *kind as u8);
        assert!(shown, "{kind}");
        let (least, most) = kind.bounds();
        let length = if least == most { least.to_string() } else { format!("{least} to {most}") };
        items.push(format!("- 0x{:02x} `{kind}` ({length}): {}", *kind as u8, kind.meaning()));
    }
    assert_list("Frames", items);
}

#[test]
fn every_code_is_on_the_page_as_it_is() {
    let mut codes = Vec::new();
    for code in RefusalCode::ALL {
        let mark = if code.retry_safe() { "" } else { " (final)" };
        codes.push(format!("- {} `{}`{mark}: {}", *code as u16, code.name(), code.meaning()));
        assert_eq!(RefusalCode::from_number(*code as u16), Some(*code));
    }
    assert_list("Outcomes and retries", codes);
    let mut verdicts = Vec::new();
    for code in HelloRefusal::ALL {
        let mark = if code.is_guard() { " (guard)" } else { "" };
        verdicts.push(format!("- {} `{}`{mark}: {}", code.0, code.name().unwrap(), code.meaning()));
    }
    assert_list("The answer", verdicts);
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
        let item = format!("{} `{}`", consistency as u8, consistency.name());
        assert!(PAGE.contains(&item), "{item}");
    }
}

/// Checks that the list under this heading has exactly these items, in any order.
fn assert_list(heading: &str, mut items: Vec<String>) {
    // An indented line continues an item.
    let page = PAGE.replace("\n  ", " ");
    let (_, section) =
        page.split_once(&format!("# {heading}\n")).expect("the page has the section");
    let lines = section.lines().take_while(|line| !line.starts_with('#'));
    let mut shown: Vec<&str> = lines.filter(|line| line.starts_with("- ")).collect();
    shown.sort_unstable();
    items.sort_unstable();
    assert_eq!(shown, items, "{heading}");
}

#[test]
fn names_are_snake_case_and_unique() {
    let codes = RefusalCode::ALL.iter().map(|code| code.name());
    let hellos = HelloRefusal::ALL.iter().filter_map(|code| code.name());
    let kinds = Kind::ALL.iter().map(|kind| kind.name());
    for names in [codes.collect::<Vec<_>>(), hellos.collect(), kinds.collect()] {
        let mut unique = names.clone();
        unique.sort_unstable();
        unique.dedup();
        assert_eq!(unique.len(), names.len());
        for name in names {
            assert!(name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'), "{name}");
        }
    }
}

#[test]
fn the_figures_of_the_page_are_those_of_the_code() {
    assert_eq!(crc32fast::hash(b"123456789"), 0xcbf4_3926);
    assert_eq!((MAX_TEXT_BYTES, MAX_HELLO_BYTES, MAX_BULK_FRAME_BYTES), (1_024, 8_192, 65_536));
    assert_eq!(MAX_COUNTER, 1 << 62);
    assert_eq!((PROTOCOL.lowest, PROTOCOL.highest), (1, 1));
    assert_eq!(MAX_ENTRY_BYTES, 8_388_608);
    assert_eq!(MAX_MEMBERS, 64);
}
