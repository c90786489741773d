//! More keys expire together than an entry deletes: the others are hidden.

use super::inspections::all_keys;
use super::snapshots::{content, load};
use super::*;
use crate::kv::living::{FEW_HIDDEN, HIDING_LEVEL};

fn name(number: usize) -> Vec<u8> {
    format!("k{number:05}").into_bytes()
}

/// A machine with so many keys that have just expired, and with `k00100+`, `k01500+`, `z` and `zz`. Its twin
/// has as many entries, but never had the keys that expire.
fn expired(keys: usize, level: u32) -> [Fed; 2] {
    expired_beside(keys, level, |_| {})
}

/// The same with more keys, which `write` writes.
fn expired_beside(keys: usize, level: u32, write: impl Fn(&mut Fed)) -> [Fed; 2] {
    [true, false].map(|has_them| {
        let mut fed = Fed::at(SECOND);
        fed.raise(level);
        for key in (0..keys).map(name) {
            match has_them {
                true => drop(fed.apply(Operation::PutFor {
                    key: &key,
                    value: b"7",
                    lifetime: seconds(1),
                })),
                false => drop(fed.entry(EntryKind::NOOP, b"")),
            }
        }
        fed.put(b"k00100+", b"v");
        fed.put(b"z", b"v");
        for key in [&b"k01500+"[..], b"zz"] {
            fed.apply(Operation::PutFor { key, value: b"v", lifetime: seconds(9) });
        }
        write(&mut fed);
        fed.time = 2 * SECOND;
        fed.entry(EntryKind::NOOP, b"").unwrap();
        fed
    })
}

fn checkpoint(fed: &mut Fed) {
    let mut payload = BytesMut::new();
    Checkpoint { snapshot: false }.encode(&mut payload);
    fed.entry(EntryKind::CHECKPOINT, &payload).unwrap();
}

#[test]
fn no_command_finds_a_hidden_key() {
    let [mut fed, mut twin] = expired(3000, HIDING_LEVEL);
    let key = |number| &*name(number).leak();
    let condition = |key, operand| Condition { key, sign: Sign::Equal, operand };
    let four = Comparand::Range { to: b"", keys: 4, newest: Index(3005) };
    assert!(fed.holds(&condition(b"a", four)) && twin.holds(&condition(b"a", four)));
    let absent = condition(key(2000), Comparand::Version(0));
    assert!(fed.holds(&absent) && twin.holds(&absent));
    let operations = |first| {
        [
            Operation::Increment { key: key(first), by: 1 },
            Operation::Put { key: key(first + 1), value: b"new" },
            Operation::Delete { key: key(first + 2) },
            Operation::CompareAndSwap {
                key: key(first + 3),
                expected: Expected::Absent,
                value: b"",
            },
            Operation::SetLifetime { key: key(first + 4), lifetime: Lifetime::Permanent },
        ]
    };
    for operation in operations(2100) {
        assert_eq!(fed.apply(operation), twin.apply(operation), "{operation:?}");
        assert_eq!(
            Vec::from_iter(fed.machine.expired().0),
            [operation.key()],
            "watches hear of it"
        );
    }
    let others = [
        Action::Get { key: key(2300) },
        Action::Replace { key: key(2301), value: b"new" },
        Action::Attempt(Operation::Increment { key: key(2302), by: 1 }),
        nested(&[increment(key(2303))]),
        Action::DeleteRange { from: key(2400), to: b"z", most: 5 },
        Action::DeleteRange { from: key(1000), to: b"z", most: 1 },
    ];
    for action in operations(2200).map(Action::Change).into_iter().chain(others) {
        let [own, other] =
            [&mut fed, &mut twin].map(|it| it.transact(|it| _ = it.then_do(&action)));
        assert_eq!(own, other, "{action:?}");
    }
    assert!(fed.machine.living().hidden() > 2048, "they were hidden all the time");
    for _ in 0..3 {
        checkpoint(&mut fed);
        checkpoint(&mut twin);
    }
    assert_eq!(fed.machine.state_hash(), twin.machine.state_hash());
}

#[test]
fn no_query_shows_a_hidden_key_also_after_a_snapshot() {
    let [fed, twin] = expired(2000, HIDING_LEVEL);
    let fed = Fed { machine: load(&content(&fed.machine), 1000).unwrap(), time: fed.time };
    let key = &name(1999)[..];
    for query in [
        Query::Get { keys: vec![key, b"z"] },
        Query::Lifetime { key },
        Query::Scan(Scan::ALL),
        Query::Scan(Scan { limit: 1, ..Scan::ALL }),
        Query::Scan(Scan { backward: true, ..Scan::ALL }),
        Query::Scan(Scan { prefix: b"k019", ..Scan::ALL }),
    ] {
        assert_eq!(fed.query(&query), twin.query(&query), "{query:?}");
        assert!(
            !fed.machine.might_show_expired(&written(|out| query.encode(out)), LogTime(fed.time))
        );
    }
    let lookup = written(|out| Lookup { keys: vec![key], with_values: true }.encode(out));
    assert_eq!(fed.ask(&lookup), twin.ask(&lookup));
    assert_eq!(all_keys(&fed.machine), all_keys(&twin.machine));
}

#[test]
fn hidden_keys_are_counted_by_looking_at_the_fewest_keys() {
    let [mut fed, _] = expired(1100, HIDING_LEVEL);
    let count = |fed: &Fed, from: &[u8], to: &[u8]| {
        let mut looked_at = 0;
        let spend = |keys| {
            looked_at = keys;
            Ok::<_, ()>(())
        };
        let hidden = fed.machine.living().count_hidden(&KeyRange::between(from, to), spend);
        (hidden.unwrap(), looked_at)
    };
    assert_eq!(count(&fed, b"", b""), (1100, 0));
    assert_eq!(count(&fed, b"k00010", b"k01090"), (1080, 22));
    assert_eq!(count(&fed, b"k01090", b"z"), (10, 11));
    assert_eq!(count(&fed, b"z", b"k"), (0, 0));
    // Most keys with a time to live haven't expired.
    fed = Fed::at(SECOND);
    fed.raise(HIDING_LEVEL);
    for number in 0..4400 {
        let lifetime = seconds(if number % 4 == 0 { 1 } else { 9 });
        fed.apply(Operation::PutFor { key: &name(number), value: b"", lifetime });
    }
    fed.time = 2 * SECOND;
    fed.entry(EntryKind::NOOP, b"").unwrap();
    assert_eq!(count(&fed, b"k02000", b""), (600, 1100));
}

#[test]
fn a_page_ends_amid_many_hidden_keys_but_only_that_of_a_stream_is_empty() {
    // With so many keys that expire later, a scan can't leap.
    let [fed, twin] = expired_beside(2 * FEW_HIDDEN + 2000, HIDING_LEVEL, |fed| {
        for key in (0..5000).map(|number| format!("a{number}")) {
            fed.apply(Operation::PutFor { key: key.as_bytes(), value: b"", lifetime: seconds(9) });
        }
    });
    for (backward, empty_page, expected) in [
        (false, EmptyPage::Allowed, &[2, 0, 2][..]),
        (false, EmptyPage::Forbidden, &[2, 2]),
        (true, EmptyPage::Allowed, &[2, 0, 2]),
        (true, EmptyPage::Forbidden, &[2, 1, 1]),
    ] {
        let (mut scan, mut pages) = (Scan { from: b"k", backward, ..Scan::ALL }, Vec::new());
        loop {
            let end = fed.machine.living().scan(&scan, empty_page, &mut BytesMut::new());
            pages.push(end.keys);
            let Some(cursor) = end.cursor else { break };
            scan = scan.behind(cursor);
        }
        assert_eq!(pages, expected, "backward: {backward}");
    }
    assert_eq!(all_keys(&fed.machine), all_keys(&twin.machine));
}

#[test]
fn a_scan_leaps_over_runs_of_hidden_keys_up_to_the_next_key_of_any_lifetime() {
    let [fed, twin] = expired_beside(40_000, HIDING_LEVEL, |fed| {
        fed.put(b"k10000+", b"");
        fed.apply(Operation::PutFor { key: b"k20000+", value: b"", lifetime: seconds(9) });
        let bound = Operation::PutFor { key: b"k30000+", value: b"", lifetime: Lifetime::Session };
        fed.command(&numbered(session("s", 1), 1, bound));
    });
    assert_eq!(twin.machine.keys(), 7);
    assert_eq!(all_keys(&fed.machine), all_keys(&twin.machine));
    let (living, twin) = (fed.machine.living(), twin.machine.living());
    assert!(living.before(None).filter(|(_, item)| item.is_some()).eq(twin.before(None)));
    for visited in [living.from(b"").count(), living.before(None).count()] {
        assert!((4 * 4096..4 * 4096 + 1520).contains(&visited), "{visited}");
    }
}

#[test]
fn a_transaction_whose_ranges_have_too_many_hidden_keys_is_refused() {
    let [mut fed, _] = expired(20_000, HIDING_LEVEL);
    let all = Action::DeleteRange { from: b"a", to: b"", most: 1 };
    let answer = fed.transact(|it| (0..128).for_each(|_| _ = it.then_do(&all)));
    assert_eq!(answer, Answer::Refused(CommandRefusal::TooManyKeys));
    assert!(fed.value(b"z").is_some());
}

#[test]
fn checkpoints_work_off_a_backlog_and_commands_help_by_their_steps() {
    let [mut fed, _] = expired(3000, HIDING_LEVEL);
    let left = |fed: &Fed| fed.machine.keys() - 4;
    assert_eq!(left(&fed), 3000);
    fed.put(b"z", b"");
    assert_eq!(left(&fed), 2999);
    fed.transact(|it| (0..8).for_each(|_| _ = it.then_do(&put(b"z", b""))));
    assert_eq!(left(&fed), 2990);
    checkpoint(&mut fed);
    checkpoint(&mut fed);
    assert_eq!(left(&fed), 942);
    fed.put(b"z", b"");
    assert_eq!(left(&fed), 0, "any entry deletes so few");
}

#[test]
fn before_its_feature_level_every_entry_deletes_its_limit_and_nothing_is_hidden() {
    let [mut fed, _] = expired(4000, HIDING_LEVEL - 1);
    let (key, now) = (&name(3999)[..], LogTime(fed.time));
    let get = written(|out| Query::Get { keys: vec![key] }.encode(out));
    assert!(fed.machine.might_show_expired(&get, now));
    fed.change(Operation::Increment { key, by: 1 }, &Answer::Incremented { value: 8, version: 2 });
    assert_eq!(fed.machine.keys(), 4004 - 2 * 1024);
}
