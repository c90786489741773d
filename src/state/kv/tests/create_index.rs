//! Tests of creation indexes, which identify the entry that created a key. From feature level 5 on,
//! a key keeps its creation index when it is overwritten.

use super::inspections::create_indexes;
use super::snapshots::{load_snapshot, snapshot_bytes};
use super::*;

/// Returns a replica at the given feature level with a key that entries 3, 4 and 5 have written.
fn replica_with_overwritten_key(level: u32) -> TestReplica {
    let mut replica = TestReplica::default();
    replica.apply_entry(EntryKind::NOOP, b"").unwrap();
    replica.raise_feature_level(level);
    (0..3).for_each(|_| replica.put(b"k", b"value"));
    replica
}

#[test]
fn key_keeps_create_index_until_deleted() {
    let mut replica = replica_with_overwritten_key(5);
    let create_index =
        |replica: &TestReplica| create_indexes(&replica.machine).get(&b"k"[..]).copied();
    assert_eq!(create_index(&replica), Some(3));
    let hash = replica.machine.state_hash();
    replica.assert_response(Operation::Delete { key: b"k" }, &Response::Deleted { existed: true });
    assert_eq!(create_index(&replica), None);
    replica.put(b"k", b"value");
    assert_eq!(create_index(&replica), Some(7));
    assert_ne!(replica.machine.state_hash(), hash);
}

#[test]
fn create_index_is_unknown_for_keys_overwritten_before_level_5() {
    let mut replica = replica_with_overwritten_key(4);
    replica.put(b"once", b"");
    replica.raise_feature_level(5);
    replica.put(b"k", b"");
    replica.put(b"once", b"");
    let indexes: Vec<u64> = create_indexes(&replica.machine).into_values().collect();
    assert_eq!(indexes, [UNKNOWN_CREATION.0, 6]);
}

#[test]
fn snapshot_preserves_create_index_of_overwritten_keys() {
    let [level_4_replica, level_5_replica] = [4, 5].map(replica_with_overwritten_key);
    let [level_4_snapshot, level_5_snapshot] =
        [&level_4_replica, &level_5_replica].map(|replica| snapshot_bytes(&replica.machine));
    assert_eq!(level_5_snapshot.len(), level_4_snapshot.len() + 8);
    let mut loaded =
        TestReplica { machine: load_snapshot(&level_5_snapshot, 10).unwrap(), time: 0 };
    assert_eq!(create_indexes(&loaded.machine), create_indexes(&level_5_replica.machine));
    loaded.put(b"other", b"");
    loaded.put(b"other", b"");
    assert_eq!(
        create_indexes(&loaded.machine)[&b"other"[..]],
        6,
        "the restored replica also tracks creation indexes"
    );
}

#[test]
fn snapshot_with_invalid_create_index_is_rejected() {
    let valid = snapshot_bytes(&replica_with_overwritten_key(5).machine);
    // The key's part precedes the 41-byte trailer. It consists of the tag, the version (at +1), the
    // modification index, the creation index (at +17), and the length-prefixed key and value.
    let key_offset = valid.len() - 41 - (1 + 3 * 8 + 4 + 1 + 4 + 5);
    let load_corrupted = |offset: usize, byte: u8| {
        let mut content = valid.clone();
        content[offset] = byte;
        load_snapshot(&content, 1000).unwrap_err()
    };
    assert_eq!((valid[key_offset], valid[key_offset + 1], valid[key_offset + 17]), (8, 3, 3));
    for (offset, byte, expected) in [
        (key_offset + 17, 0, "creation index"),
        (key_offset + 17, 1, "creation index"),
        (key_offset + 17, 6, "creation index"),
        (key_offset + 1, 1, "creation index"),
        (1, 4, "feature level"),
    ] {
        match load_corrupted(offset, byte) {
            LoadError::Impossible { field, .. }
            | LoadError::Malformed { error: DecodeError::Invalid { field, .. }, .. } => {
                assert_eq!(field, expected, "{byte} at {offset}");
            }
            other => panic!("{other:?}"),
        }
    }
    // A creation index of 4 is plausible, so only the hash reveals the corruption.
    assert!(matches!(load_corrupted(key_offset + 17, 4), LoadError::WrongHash { .. }));
}
