//! Which queries would show a key that has expired and isn't deleted yet.

use super::*;

#[test]
fn only_queries_that_can_show_an_expired_key_have_to_wait_for_its_deletion() {
    let mut fed = Fed::at(10 * SECOND);
    let operation = Operation::PutFor { key: b"short", value: b"v", lifetime: seconds(5) };
    fed.change(operation, &Answer::Put { version: 1 });
    fed.put(b"long", b"v");
    let end = LogTime(15 * SECOND);
    assert_eq!(fed.machine.next_expiry(), Some(end));
    let waits = |query: &Query<'_>, now| {
        fed.machine.might_show_expired(&written(|out| query.encode(out)), now)
    };
    let get = |keys: &[&'static [u8]]| Query::Get { keys: keys.to_vec() };
    let showing = [
        get(&[b"short"]),
        get(&[b"long", b"short"]),
        Query::Lifetime { key: b"short" },
        Query::Scan(Scan::ALL),
    ];
    for query in &showing {
        assert!(!waits(query, LogTime(end.0 - 1)), "{query:?}: its time hasn't come");
        assert!(waits(query, end), "{query:?}");
    }
    let others = [
        get(&[b"long", b"none"]),
        Query::Lifetime { key: b"long" },
        Query::Session { name: b"short" },
        Query::Sessions { behind: b"" },
        Query::Outcome { name: b"short", number: 1 },
    ];
    for query in &others {
        assert!(!waits(query, end), "{query:?}");
    }
    assert!(!fed.machine.might_show_expired(&Permissions::query(), end));
    for (key, waits) in [(&b"short"[..], true), (b"long", false)] {
        let bytes = written(|out| Lookup { keys: vec![key], with_values: false }.encode(out));
        assert_eq!(fed.machine.might_show_expired(&bytes, end), waits);
    }
    let long = RangeQuery::new(b"long", b"long\0");
    let short = RangeQuery::new(b"short", b"short\0");
    for (ranges, waits) in [
        (vec![], false),
        (vec![long], false),
        (vec![long, short], true),
        (vec![RangeQuery::new(b"long", b"long\0\0")], true),
        (vec![RangeQuery::new(b"", b"")], true),
    ] {
        let inspection = Inspection { ranges, sessions: vec![b"short"] };
        let bytes = written(|out| inspection.encode(out));
        assert_eq!(fed.machine.might_show_expired(&bytes, end), waits, "{inspection:?}");
    }
    fed.time = end.0;
    fed.entry(EntryKind::NOOP, b"").unwrap();
    assert_eq!(fed.machine.next_expiry(), None);
    assert!(!fed.machine.might_show_expired(&[], end), "nothing is left to wait for");
}
