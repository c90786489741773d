//! Tests of range deletes, and of range conditions, which check that no key in a range has been
//! written.

use super::snapshots::{load_snapshot, snapshot_bytes};
use super::*;

/// Requires that `from..to` has exactly this key count and this highest modification index.
fn range_condition<'a>(
    from: &'a [u8],
    to: &'a [u8],
    key_count: u32,
    max_mod_index: u64,
) -> Condition<'a> {
    let operand = Comparand::Range { to, keys: key_count, newest: Index(max_mod_index) };
    Condition { key: from, sign: CompareOp::Equal, operand }
}

#[test]
fn any_write_in_range_fails_range_condition() {
    let mut replica = TestReplica::default();
    for key in [b"a", b"b", b"c", b"d"] {
        replica.put(key, b"");
    }
    // `b` and `c`, written by the entries 2 and 3.
    let unchanged = range_condition(b"b", b"d", 2, 3);
    assert!(replica.condition_holds(&unchanged));
    replica.put(b"a", b"");
    replica.put(b"d", b"");
    assert!(replica.condition_holds(&unchanged), "these keys aren't in the range");
    let mut replica_copy = TestReplica {
        machine: load_snapshot(&snapshot_bytes(&replica.machine), 1000).unwrap(),
        time: 0,
    };
    replica_copy
        .assert_response(Operation::Delete { key: b"b" }, &Response::Deleted { existed: true });
    assert!(!replica_copy.condition_holds(&unchanged));
    replica_copy.put(b"bb", b"");
    assert!(!replica_copy.condition_holds(&unchanged), "there are as many keys as before");
    replica.put(b"b", b"");
    assert!(!replica.condition_holds(&unchanged));
    assert!(replica.condition_holds(&range_condition(b"e", b"", 0, 0)));
}

#[test]
fn range_conditions_cover_at_most_1024_keys_per_command() {
    let half_of_limit = range_condition(b"a", b"", 512, 0);
    let nested = Action::Nested(transaction(|txn| _ = txn.require(&half_of_limit)));
    let mut builder = txn_builder(|txn| _ = txn.require(&half_of_limit).otherwise_do(&nested));
    assert!(builder.transaction().is_ok());
    let error = builder.require(&range_condition(b"a", b"", 1, 0)).transaction().unwrap_err();
    assert!(
        matches!(error, DecodeError::TooLarge { field: "keys of ranges", found: 1025, .. }),
        "{error}"
    );
}

#[test]
fn delete_range_stops_at_end_or_limit() {
    let mut replica = TestReplica::default();
    for key in [b"a", b"b", b"c", b"d", b"e"] {
        replica.put(key, b"");
    }
    let mut delete = |from, to, limit| {
        let existed = match replica
            .transact(|txn| _ = txn.then_do(&Action::DeleteRange { from, to, most: limit }))
        {
            Response::Transacted { answers: responses, .. } => {
                responses[0] == Response::Deleted { existed: true }
            }
            other => panic!("{other:?}"),
        };
        let remaining: Vec<Vec<u8>> =
            replica.machine.range(b"").map(|(key, _)| key.to_vec()).collect();
        (existed, remaining.concat())
    };
    assert_eq!(delete(b"b", b"d", 1), (true, b"acde".to_vec()));
    assert_eq!(delete(b"b", b"d", 9), (true, b"ade".to_vec()));
    assert_eq!(delete(b"b", b"d", 9), (false, b"ade".to_vec()));
    assert_eq!(delete(b"b", b"", 9), (true, b"a".to_vec()));
    let delete_with_limit = |limit| {
        txn_builder(|txn| {
            _ = txn.then_do(&Action::DeleteRange { from: b"a", to: b"", most: limit })
        })
    };
    assert!(delete_with_limit(1024).transaction().is_ok());
    assert!(delete_with_limit(1025).transaction().is_err());
}

#[test]
fn range_keys_count_as_steps() {
    let mut replica = TestReplica::default();
    replica.condition_holds(&range_condition(b"a", b"", 100, 0));
    // Steps measure the work of an entry: one for the entry, one for the condition, and one per
    // key.
    assert_eq!(replica.machine.steps(), 1 + 1 + 100);
}
