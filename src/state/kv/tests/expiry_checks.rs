//! Tests which queries could return a key that has expired but isn't deleted yet. Such a query must
//! wait until an entry advances the state's clock past the expiry.

use super::*;

#[test]
fn only_queries_that_could_return_an_expired_key_must_wait() {
    let mut replica = TestReplica::at_time(10 * SECOND);
    let operation = Operation::PutFor { key: b"short", value: b"v", lifetime: ttl_secs(5) };
    replica.assert_response(operation, &Response::Put { version: 1 });
    replica.put(b"long", b"v");
    let expires_at = LogTime(15 * SECOND);
    assert_eq!(replica.machine.next_expiry(), Some(expires_at));
    let must_wait = |query: &Query<'_>, now| {
        replica.machine.might_show_expired(&encode_to_vec(|out| query.encode(out)), now)
    };
    let get = |keys: &[&'static [u8]]| Query::Get { keys: keys.to_vec() };
    let affected = [
        get(&[b"short"]),
        get(&[b"long", b"short"]),
        Query::Lifetime { key: b"short" },
        Query::Scan(Scan::ALL),
    ];
    for query in &affected {
        assert!(
            !must_wait(query, LogTime(expires_at.0 - 1)),
            "{query:?}: the key hasn't expired yet"
        );
        assert!(must_wait(query, expires_at), "{query:?}");
    }
    let unaffected = [
        get(&[b"long", b"none"]),
        Query::Lifetime { key: b"long" },
        Query::Session { name: b"short" },
        Query::Sessions { behind: b"" },
        Query::Outcome { name: b"short", number: 1 },
    ];
    for query in &unaffected {
        assert!(!must_wait(query, expires_at), "{query:?}");
    }
    assert!(!replica.machine.might_show_expired(&Permissions::query(), expires_at));
    for (key, expected) in [(&b"short"[..], true), (b"long", false)] {
        let bytes = encode_to_vec(|out| Lookup { keys: vec![key], with_values: false }.encode(out));
        assert_eq!(replica.machine.might_show_expired(&bytes, expires_at), expected);
    }
    let permanent_key_range = RangeQuery::new(b"long", b"long\0");
    let expiring_key_range = RangeQuery::new(b"short", b"short\0");
    for (ranges, expected) in [
        (vec![], false),
        (vec![permanent_key_range], false),
        (vec![permanent_key_range, expiring_key_range], true),
        (vec![RangeQuery::new(b"long", b"long\0\0")], true),
        (vec![RangeQuery::new(b"", b"")], true),
    ] {
        let inspection = Inspection { ranges, sessions: vec![b"short"] };
        let bytes = encode_to_vec(|out| inspection.encode(out));
        assert_eq!(
            replica.machine.might_show_expired(&bytes, expires_at),
            expected,
            "{inspection:?}"
        );
    }
    replica.time = expires_at.0;
    replica.apply_entry(EntryKind::NOOP, b"").unwrap();
    assert_eq!(replica.machine.next_expiry(), None);
    assert!(!replica.machine.might_show_expired(&[], expires_at), "nothing is left to wait for");
}
