//! Conditions on ranges: that nobody has written to the keys of a range.

use super::snapshots::{content, load};
use super::*;

fn range<'a>(from: &'a [u8], to: &'a [u8], keys: u32, newest: u64) -> Condition<'a> {
    let operand = Comparand::Range { to, keys, newest: Index(newest) };
    Condition { key: from, sign: Sign::Equal, operand }
}

#[test]
fn every_write_to_a_range_ends_what_a_reader_has_seen() {
    let mut fed = Fed::default();
    for key in [b"a", b"b", b"c", b"d"] {
        fed.put(key, b"");
    }
    // `b` and `c`, written by the entries 2 and 3.
    let seen = range(b"b", b"d", 2, 3);
    assert!(fed.holds(&seen));
    fed.put(b"a", b"");
    fed.put(b"d", b"");
    assert!(fed.holds(&seen), "these keys aren't in the range");
    let mut deleted = Fed { machine: load(&content(&fed.machine), 1000).unwrap(), time: 0 };
    deleted.change(Operation::Delete { key: b"b" }, &Answer::Deleted { existed: true });
    assert!(!deleted.holds(&seen));
    deleted.put(b"bb", b"");
    assert!(!deleted.holds(&seen), "there are as many keys as before");
    fed.put(b"b", b"");
    assert!(!fed.holds(&seen));
    assert!(fed.holds(&range(b"e", b"", 0, 0)));
}

#[test]
fn the_ranges_of_a_command_have_at_most_1024_keys() {
    let half = range(b"a", b"", 512, 0);
    let nested = Action::Nested(transaction(|it| _ = it.require(&half)));
    let mut builder = built(|it| _ = it.require(&half).otherwise_do(&nested));
    assert!(builder.transaction().is_ok());
    let error = builder.require(&range(b"a", b"", 1, 0)).transaction().unwrap_err();
    assert!(
        matches!(error, Malformed::TooLarge { field: "keys of ranges", found: 1025, .. }),
        "{error}"
    );
}

#[test]
fn a_range_is_deleted_up_to_its_end_or_its_limit() {
    let mut fed = Fed::default();
    for key in [b"a", b"b", b"c", b"d", b"e"] {
        fed.put(key, b"");
    }
    let mut delete = |from, to, most| {
        let existed = match fed
            .transact(|it| _ = it.then_do(&Action::DeleteRange { from, to, most }))
        {
            Answer::Transacted { answers, .. } => answers[0] == Answer::Deleted { existed: true },
            other => panic!("{other:?}"),
        };
        let left: Vec<Vec<u8>> = fed.machine.range(b"").map(|(key, _)| key.to_vec()).collect();
        (existed, left.concat())
    };
    assert_eq!(delete(b"b", b"d", 1), (true, b"acde".to_vec()));
    assert_eq!(delete(b"b", b"d", 9), (true, b"ade".to_vec()));
    assert_eq!(delete(b"b", b"d", 9), (false, b"ade".to_vec()));
    assert_eq!(delete(b"b", b"", 9), (true, b"a".to_vec()));
    let most =
        |most| built(|it| _ = it.then_do(&Action::DeleteRange { from: b"a", to: b"", most }));
    assert!(most(1024).transaction().is_ok());
    assert!(most(1025).transaction().is_err());
}

#[test]
fn the_keys_of_ranges_are_work() {
    let mut fed = Fed::default();
    fed.holds(&range(b"a", b"", 100, 0));
    assert_eq!(fed.machine.steps(), 1 + 1 + 100);
}
