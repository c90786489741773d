//! Creation indexes: which entry created a key.

use super::inspections::created;
use super::snapshots::{content, load};
use super::*;

/// A machine of this feature level with a key that was written three times.
fn rewritten(level: u32) -> Fed {
    let mut fed = Fed::default();
    fed.entry(EntryKind::NOOP, b"").unwrap();
    fed.raise(level);
    (0..3).for_each(|_| fed.put(b"k", b"value"));
    fed
}

#[test]
fn a_key_keeps_its_creation_index_until_it_is_deleted() {
    let mut fed = rewritten(5);
    let of_key = |fed: &Fed| created(&fed.machine).get(&b"k"[..]).copied();
    assert_eq!(of_key(&fed), Some(3));
    let hash = fed.machine.state_hash();
    fed.change(Operation::Delete { key: b"k" }, &Answer::Deleted { existed: true });
    assert_eq!(of_key(&fed), None);
    fed.put(b"k", b"value");
    assert_eq!(of_key(&fed), Some(7));
    assert_ne!(fed.machine.state_hash(), hash);
}

#[test]
fn what_was_written_again_before_level_5_has_no_known_creation_index() {
    let mut fed = rewritten(4);
    fed.put(b"once", b"");
    fed.raise(5);
    fed.put(b"k", b"");
    fed.put(b"once", b"");
    let found: Vec<u64> = created(&fed.machine).into_values().collect();
    assert_eq!(found, [UNKNOWN_CREATION.0, 6]);
}

#[test]
fn a_snapshot_has_the_creation_index_of_keys_that_were_written_again() {
    let [old, new] = [4, 5].map(rewritten);
    let [before, after] = [&old, &new].map(|fed| content(&fed.machine));
    assert_eq!(after.len(), before.len() + 8);
    let mut loaded = Fed { machine: load(&after, 10).unwrap(), time: 0 };
    assert_eq!(created(&loaded.machine), created(&new.machine));
    loaded.put(b"other", b"");
    loaded.put(b"other", b"");
    assert_eq!(created(&loaded.machine)[&b"other"[..]], 6, "the loaded machine keeps it, too");
}

#[test]
fn a_creation_index_that_no_key_can_have_is_refused() {
    let good = content(&rewritten(5).machine);
    let key = good.len() - 41 - (1 + 3 * 8 + 4 + 1 + 4 + 5);
    let changed = |at: usize, byte: u8| {
        let mut content = good.clone();
        content[at] = byte;
        load(&content, 1000).unwrap_err()
    };
    assert_eq!((good[key], good[key + 1], good[key + 17]), (8, 3, 3));
    for (at, byte, expected) in [
        (key + 17, 0, "creation index"),
        (key + 17, 1, "creation index"),
        (key + 17, 6, "creation index"),
        (key + 1, 1, "creation index"),
        (1, 4, "feature level"),
    ] {
        match changed(at, byte) {
            LoadError::Impossible { field, .. }
            | LoadError::Malformed { error: Malformed::Invalid { field, .. }, .. } => {
                assert_eq!(field, expected, "{byte} at {at}");
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(matches!(changed(key + 17, 4), LoadError::WrongHash { .. }));
}
