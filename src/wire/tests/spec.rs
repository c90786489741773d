//! Checks that the specification (docs/specs/wire-protocol.md) and the test vectors
//! (tests/data/wire-vectors.md) match the code.

use std::collections::BTreeMap;

use super::*;

const SPEC: &str = include_str!("../../../docs/specs/wire-protocol.md");
const VECTORS: &str = include_str!("../../../tests/data/wire-vectors.md");

/// Parses the hex blocks of the test vectors, keyed by name. Within a line, the text after two
/// spaces is a comment.
fn parse_vectors() -> BTreeMap<String, Vec<u8>> {
    let mut vectors = BTreeMap::new();
    let mut lines = VECTORS.lines();
    while let Some(line) = lines.next() {
        let Some(name) = line.strip_prefix("```hex ") else { continue };
        let mut bytes = Vec::new();
        for line in lines.by_ref().take_while(|line| *line != "```") {
            let hex = line.split("  ").next().unwrap();
            for digits in hex.split(' ').filter(|digits| !digits.is_empty()) {
                bytes.push(u8::from_str_radix(digits, 16).expect("two hexadecimal digits"));
            }
        }
        assert!(vectors.insert(name.to_owned(), bytes).is_none(), "duplicate test vector: {name}");
    }
    vectors
}

/// Returns the name and encoding of each message that must have a test vector.
fn encoded_samples() -> Vec<(&'static str, Bytes)> {
    let mut samples = vec![("entry", build_batch(&[(6, 811)]).bytes())];
    for (name, hello) in sample_hellos() {
        samples.push((name, encode_to_bytes(|out| hello.encode(out))));
    }
    for (name, reply) in sample_hello_replies() {
        samples.push((name, encode_to_bytes(|out| reply.encode(out))));
    }
    samples.extend(sample_frames().into_iter().map(|(name, _, bytes, _)| (name, bytes)));
    samples
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x} ")).collect()
}

#[test]
fn encodings_match_the_test_vectors() {
    let mut vectors = parse_vectors();
    for (name, bytes) in encoded_samples() {
        let expected = vectors
            .remove(name)
            .unwrap_or_else(|| panic!("tests/data/wire-vectors.md lacks {name}"));
        assert_eq!(to_hex(&expected), to_hex(&bytes), "{name}");
    }
    assert!(vectors.is_empty(), "test vectors without a sample message: {:?}", vectors.keys());
}

#[test]
fn every_frame_kind_has_a_sample_and_is_documented() {
    let mut items = Vec::new();
    for kind in FrameKind::ALL {
        // Byte 8 of a frame is its kind.
        let has_sample = sample_frames().iter().any(|(_, _, bytes, _)| bytes[8] == *kind as u8);
        assert!(has_sample, "{kind}");
        let (min_len, max_len) = kind.bounds();
        let length = if min_len == max_len {
            min_len.to_string()
        } else {
            format!("{min_len} to {max_len}")
        };
        items.push(format!("- 0x{:02x} `{kind}` ({length}): {}", *kind as u8, kind.meaning()));
    }
    assert_spec_list("Frames", items);
}

#[test]
fn documented_codes_match_the_implementation() {
    let mut request_codes = Vec::new();
    for code in RejectionCode::ALL {
        let suffix = if code.retry_safe() { "" } else { " (final)" };
        request_codes.push(format!(
            "- {} `{}`{suffix}: {}",
            *code as u16,
            code.name(),
            code.meaning()
        ));
        assert_eq!(RejectionCode::from_number(*code as u16), Some(*code));
    }
    assert_spec_list("Outcomes and retries", request_codes);
    let mut hello_codes = Vec::new();
    for code in HelloRejection::ALL {
        let suffix = if code.is_guard() { " (guard)" } else { "" };
        hello_codes.push(format!(
            "- {} `{}`{suffix}: {}",
            code.0,
            code.name().unwrap(),
            code.meaning()
        ));
    }
    assert_spec_list("The hello response", hello_codes);
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
        let item = format!("{} `{}`", consistency as u8, consistency.name());
        assert!(SPEC.contains(&item), "{item}");
    }
}

/// Asserts that the list under `heading` in the specification has exactly these items, in any
/// order.
fn assert_spec_list(heading: &str, mut items: Vec<String>) {
    // An indented line continues an item.
    let spec = SPEC.replace("\n  ", " ");
    let (_, section) =
        spec.split_once(&format!("# {heading}\n")).expect("the specification has this section");
    let lines = section.lines().take_while(|line| !line.starts_with('#'));
    let mut documented_items: Vec<&str> = lines.filter(|line| line.starts_with("- ")).collect();
    documented_items.sort_unstable();
    items.sort_unstable();
    assert_eq!(documented_items, items, "{heading}");
}

#[test]
fn names_are_snake_case_and_unique() {
    let request_codes = RejectionCode::ALL.iter().map(|code| code.name());
    let hello_codes = HelloRejection::ALL.iter().filter_map(|code| code.name());
    let kinds = FrameKind::ALL.iter().map(|kind| kind.name());
    for names in [request_codes.collect::<Vec<_>>(), hello_codes.collect(), kinds.collect()] {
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
fn constants_have_their_documented_values() {
    // The standard check value of CRC-32.
    assert_eq!(crc32fast::hash(b"123456789"), 0xcbf4_3926);
    assert_eq!((MAX_TEXT_BYTES, MAX_HELLO_BYTES, MAX_BULK_FRAME_BYTES), (1_024, 8_192, 65_536));
    assert_eq!(MAX_COUNTER, 1 << 62);
    assert_eq!((PROTOCOL_VERSIONS.lowest, PROTOCOL_VERSIONS.highest), (1, 1));
    assert_eq!(MAX_ENTRY_BYTES, 8_388_608);
    assert_eq!(MAX_MEMBERS, 64);
}
