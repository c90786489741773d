//! Ranges of keys, with the answers of etcd.

use raft_node::kv::KeyRange;

use super::key;
use crate::etcd::api::requests;
use crate::etcd::fields::{Bytes, Long};
use crate::etcd::messages::{KeyValue, RangeRequest};
use crate::etcd::range::{answer, needs_only_first, range_of};

/// Four keys: name, creation, modification, version, value.
fn keys() -> Vec<KeyValue> {
    vec![
        key("a", 4, 4, 1, "y"),
        key("b", 1, 6, 2, "x"),
        key("c", 3, 3, 1, "z"),
        key("d", 5, 5, 1, ""),
    ]
}

#[test]
fn the_end_of_a_range_has_three_forms() {
    let bytes = |text: &[u8]| Bytes(text.to_vec());
    assert_eq!(range_of(&bytes(b"a"), &bytes(b"")), KeyRange::key(b"a"));
    assert_eq!(range_of(&bytes(b"a"), &bytes(b"c")), KeyRange::between(b"a", b"c"));
    assert_eq!(range_of(&bytes(b"a"), &bytes(b"\0")).to(), None);
}

#[test]
fn keys_are_filtered_sorted_and_then_limited() {
    for (request, names, more) in [
        ("", "abcd", false),
        (r#""limit":2"#, "ab", true),
        (r#""limit":4"#, "abcd", false),
        (r#""sort_order":"DESCEND""#, "dcba", false),
        (r#""sort_target":"MOD""#, "cadb", false),
        (r#""sort_target":"CREATE","limit":1"#, "b", true),
        (r#""sort_target":"VALUE""#, "dbac", false),
        // Equal ones stay in the order of their keys.
        (r#""sort_order":"DESCEND","sort_target":"VERSION""#, "bacd", false),
        (r#""min_mod_revision":4,"max_mod_revision":"5""#, "ad", false),
        (r#""max_create_revision":4,"limit":2"#, "ab", true),
        (r#""count_only":true,"limit":1"#, "", false),
    ] {
        let json = format!("{{{request}}}");
        let parsed = requests::<RangeRequest>(json.as_bytes()).unwrap().next().unwrap().unwrap();
        let keys = keys();
        let found = answer(&parsed, keys.iter().collect(), keys.len());
        let shown: Vec<u8> = found.kvs.iter().flat_map(|it| it.key.0.clone()).collect();
        assert_eq!(String::from_utf8(shown).unwrap(), names, "{request}");
        assert_eq!((found.more, found.count), (more, Long(4)), "{request}");
        // If only the first keys are needed, the store needn't tell the others.
        if needs_only_first(&parsed) && parsed.limit.0 > 0 {
            let first = keys.iter().take(names.len()).collect();
            assert_eq!(answer(&parsed, first, keys.len()), found, "{request}");
        }
    }
}
