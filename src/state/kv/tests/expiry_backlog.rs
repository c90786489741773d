//! Tests of the expiry backlog: when more keys expire at once than one entry deletes, the remaining
//! keys are hidden until they are deleted.

use super::inspections::all_keys;
use super::snapshots::{load_snapshot, snapshot_bytes};
use super::*;
use crate::kv::live_view::{HIDDEN_KEYS_FEATURE_LEVEL, HIDDEN_SKIP_LIMIT};

fn key_name(number: usize) -> Vec<u8> {
    format!("k{number:05}").into_bytes()
}

/// Returns a replica with `key_count` keys that have just expired, plus `k00100+`, `k01500+`, `z`
/// and `zz`; and a reference replica that applied as many entries, but never had the expired keys.
fn replicas_with_backlog(key_count: usize, level: u32) -> [TestReplica; 2] {
    replicas_with_backlog_and_extra_keys(key_count, level, |_| {})
}

/// Like `replicas_with_backlog`, with extra keys added by `write`.
fn replicas_with_backlog_and_extra_keys(
    key_count: usize,
    level: u32,
    write: impl Fn(&mut TestReplica),
) -> [TestReplica; 2] {
    [true, false].map(|has_expiring_keys| {
        let mut replica = TestReplica::at_time(SECOND);
        replica.raise_feature_level(level);
        for key in (0..key_count).map(key_name) {
            if has_expiring_keys {
                drop(replica.apply_operation(Operation::PutFor {
                    key: &key,
                    value: b"7",
                    lifetime: ttl_secs(1),
                }))
            } else {
                drop(replica.apply_entry(EntryKind::NOOP, b""))
            }
        }
        replica.put(b"k00100+", b"v");
        replica.put(b"z", b"v");
        for key in [&b"k01500+"[..], b"zz"] {
            replica.apply_operation(Operation::PutFor { key, value: b"v", lifetime: ttl_secs(9) });
        }
        write(&mut replica);
        replica.time = 2 * SECOND;
        replica.apply_entry(EntryKind::NOOP, b"").unwrap();
        replica
    })
}

fn apply_checkpoint(replica: &mut TestReplica) {
    let mut payload = BytesMut::new();
    Checkpoint { snapshot: false }.encode(&mut payload);
    replica.apply_entry(EntryKind::CHECKPOINT, &payload).unwrap();
}

#[test]
fn commands_do_not_see_hidden_keys() {
    let [mut replica, mut reference] = replicas_with_backlog(3000, HIDDEN_KEYS_FEATURE_LEVEL);
    let key = |number| &*key_name(number).leak();
    let condition = |key, operand| Condition { key, sign: CompareOp::Equal, operand };
    // Only the four unexpired keys are visible. Entry 3005 wrote the last of them.
    let four_keys = Comparand::Range { to: b"", keys: 4, newest: Index(3005) };
    assert!(
        replica.condition_holds(&condition(b"a", four_keys))
            && reference.condition_holds(&condition(b"a", four_keys))
    );
    let absent = condition(key(2000), Comparand::Version(0));
    assert!(replica.condition_holds(&absent) && reference.condition_holds(&absent));
    let operations = |first| {
        [
            Operation::Increment { key: key(first), by: 1 },
            Operation::Put { key: key(first + 1), value: b"new" },
            Operation::Delete { key: key(first + 2) },
            Operation::CompareAndSwap {
                key: key(first + 3),
                expected: ExpectedState::Absent,
                value: b"",
            },
            Operation::SetLifetime { key: key(first + 4), lifetime: ExpiryPolicy::Permanent },
        ]
    };
    for operation in operations(2100) {
        assert_eq!(
            replica.apply_operation(operation),
            reference.apply_operation(operation),
            "{operation:?}"
        );
        assert_eq!(
            Vec::from_iter(replica.machine.expired().0),
            [operation.key()],
            "watches are notified of the expiration"
        );
    }
    let other_actions = [
        Action::Get { key: key(2300) },
        Action::Replace { key: key(2301), value: b"new" },
        Action::Attempt(Operation::Increment { key: key(2302), by: 1 }),
        nested(&[increment(key(2303))]),
        Action::DeleteRange { from: key(2400), to: b"z", most: 5 },
        Action::DeleteRange { from: key(1000), to: b"z", most: 1 },
    ];
    for action in operations(2200).map(Action::Change).into_iter().chain(other_actions) {
        let [actual, expected] = [&mut replica, &mut reference]
            .map(|replica| replica.transact(|txn| _ = txn.then_do(&action)));
        assert_eq!(actual, expected, "{action:?}");
    }
    assert!(replica.machine.live_view().hidden_count() > 2048, "the keys stayed hidden throughout");
    for _ in 0..3 {
        apply_checkpoint(&mut replica);
        apply_checkpoint(&mut reference);
    }
    assert_eq!(replica.machine.state_hash(), reference.machine.state_hash());
}

#[test]
fn queries_do_not_return_hidden_keys_after_snapshot_restore() {
    let [replica, reference] = replicas_with_backlog(2000, HIDDEN_KEYS_FEATURE_LEVEL);
    let replica = TestReplica {
        machine: load_snapshot(&snapshot_bytes(&replica.machine), 1000).unwrap(),
        time: replica.time,
    };
    let key = &key_name(1999)[..];
    for query in [
        Query::Get { keys: vec![key, b"z"] },
        Query::Lifetime { key },
        Query::Scan(Scan::ALL),
        Query::Scan(Scan { limit: 1, ..Scan::ALL }),
        Query::Scan(Scan { backward: true, ..Scan::ALL }),
        Query::Scan(Scan { prefix: b"k019", ..Scan::ALL }),
    ] {
        assert_eq!(replica.query(&query), reference.query(&query), "{query:?}");
        assert!(
            !replica
                .machine
                .might_show_expired(&encode_to_vec(|out| query.encode(out)), LogTime(replica.time))
        );
    }
    let lookup = encode_to_vec(|out| Lookup { keys: vec![key], with_values: true }.encode(out));
    assert_eq!(replica.query_raw(&lookup), reference.query_raw(&lookup));
    assert_eq!(all_keys(&replica.machine), all_keys(&reference.machine));
}

#[test]
fn counting_hidden_keys_visits_the_fewest_keys() {
    let [mut replica, _] = replicas_with_backlog(1100, HIDDEN_KEYS_FEATURE_LEVEL);
    // Returns the number of hidden keys in a range, and the number of keys visited to count them.
    let count_hidden = |replica: &TestReplica, from: &[u8], to: &[u8]| {
        let mut visited_count = 0;
        let charge = |key_count| {
            visited_count = key_count;
            Ok::<_, ()>(())
        };
        let hidden_count =
            replica.machine.live_view().count_hidden_in_range(&KeyRange::between(from, to), charge);
        (hidden_count.unwrap(), visited_count)
    };
    assert_eq!(count_hidden(&replica, b"", b""), (1100, 0));
    assert_eq!(count_hidden(&replica, b"k00010", b"k01090"), (1080, 22));
    assert_eq!(count_hidden(&replica, b"k01090", b"z"), (10, 11));
    assert_eq!(count_hidden(&replica, b"z", b"k"), (0, 0));
    // Most keys with a TTL haven't expired.
    replica = TestReplica::at_time(SECOND);
    replica.raise_feature_level(HIDDEN_KEYS_FEATURE_LEVEL);
    for number in 0..4400 {
        let lifetime = ttl_secs(if number % 4 == 0 { 1 } else { 9 });
        replica.apply_operation(Operation::PutFor { key: &key_name(number), value: b"", lifetime });
    }
    replica.time = 2 * SECOND;
    replica.apply_entry(EntryKind::NOOP, b"").unwrap();
    assert_eq!(count_hidden(&replica, b"k02000", b""), (600, 1100));
}

#[test]
fn page_ends_within_hidden_run_and_is_empty_only_if_allowed() {
    // With this many keys that expire later, a scan can't skip ahead.
    let [replica, reference] = replicas_with_backlog_and_extra_keys(
        2 * HIDDEN_SKIP_LIMIT + 2000,
        HIDDEN_KEYS_FEATURE_LEVEL,
        |replica| {
            for key in (0..5000).map(|number| format!("a{number}")) {
                replica.apply_operation(Operation::PutFor {
                    key: key.as_bytes(),
                    value: b"",
                    lifetime: ttl_secs(9),
                });
            }
        },
    );
    for (backward, empty_page_policy, expected_page_lens) in [
        (false, EmptyPagePolicy::Allowed, &[2, 0, 2][..]),
        (false, EmptyPagePolicy::Forbidden, &[2, 2]),
        (true, EmptyPagePolicy::Allowed, &[2, 0, 2]),
        (true, EmptyPagePolicy::Forbidden, &[2, 1, 1]),
    ] {
        let (mut scan, mut page_lens) = (Scan { from: b"k", backward, ..Scan::ALL }, Vec::new());
        loop {
            let page_end =
                replica.machine.live_view().scan(&scan, empty_page_policy, &mut BytesMut::new());
            page_lens.push(page_end.keys);
            let Some(cursor) = page_end.cursor else { break };
            scan = scan.next_page(cursor);
        }
        assert_eq!(page_lens, expected_page_lens, "backward: {backward}");
    }
    assert_eq!(all_keys(&replica.machine), all_keys(&reference.machine));
}

#[test]
fn scan_skips_hidden_runs_up_to_next_live_key() {
    let [replica, reference] =
        replicas_with_backlog_and_extra_keys(40_000, HIDDEN_KEYS_FEATURE_LEVEL, |replica| {
            replica.put(b"k10000+", b"");
            replica.apply_operation(Operation::PutFor {
                key: b"k20000+",
                value: b"",
                lifetime: ttl_secs(9),
            });
            let session_put =
                Operation::PutFor { key: b"k30000+", value: b"", lifetime: ExpiryPolicy::Session };
            replica.apply_command(&session_write(session("s", 1), 1, session_put));
        });
    assert_eq!(reference.machine.key_count(), 7);
    assert_eq!(all_keys(&replica.machine), all_keys(&reference.machine));
    let (live_view, reference_view) = (replica.machine.live_view(), reference.machine.live_view());
    assert!(
        live_view
            .iter_before(None)
            .filter(|(_, item)| item.is_some())
            .eq(reference_view.iter_before(None))
    );
    // An iterator visits 4,096 keys of each of the four long runs before it skips ahead. It visits
    // the short runs up to `k01500+` in full.
    for visited_count in [live_view.iter_from(b"").count(), live_view.iter_before(None).count()] {
        assert!((4 * 4096..4 * 4096 + 1520).contains(&visited_count), "{visited_count}");
    }
}

#[test]
fn transaction_over_too_many_hidden_keys_is_rejected() {
    let [mut replica, _] = replicas_with_backlog(20_000, HIDDEN_KEYS_FEATURE_LEVEL);
    let delete_all = Action::DeleteRange { from: b"a", to: b"", most: 1 };
    let response = replica.transact(|txn| (0..128).for_each(|_| _ = txn.then_do(&delete_all)));
    assert_eq!(response, Response::Refused(CommandRejection::TooManyKeys));
    assert!(replica.value(b"z").is_some());
}

#[test]
fn checkpoints_and_commands_drain_backlog() {
    let [mut replica, _] = replicas_with_backlog(3000, HIDDEN_KEYS_FEATURE_LEVEL);
    let backlog_len = |replica: &TestReplica| replica.machine.key_count() - 4;
    // A command drains one key, plus one per transaction action. A checkpoint drains 1,024.
    assert_eq!(backlog_len(&replica), 3000);
    replica.put(b"z", b"");
    assert_eq!(backlog_len(&replica), 2999);
    replica.transact(|txn| (0..8).for_each(|_| _ = txn.then_do(&put(b"z", b""))));
    assert_eq!(backlog_len(&replica), 2990);
    apply_checkpoint(&mut replica);
    apply_checkpoint(&mut replica);
    assert_eq!(backlog_len(&replica), 942);
    replica.put(b"z", b"");
    assert_eq!(backlog_len(&replica), 0, "any entry drains a backlog this small");
}

#[test]
fn expired_keys_are_not_hidden_below_feature_level() {
    let [mut replica, _] = replicas_with_backlog(4000, HIDDEN_KEYS_FEATURE_LEVEL - 1);
    let (key, now) = (&key_name(3999)[..], LogTime(replica.time));
    let get = encode_to_vec(|out| Query::Get { keys: vec![key] }.encode(out));
    assert!(replica.machine.might_show_expired(&get, now));
    replica.assert_response(
        Operation::Increment { key, by: 1 },
        &Response::Incremented { value: 8, version: 2 },
    );
    assert_eq!(replica.machine.key_count(), 4004 - 2 * 1024);
}
