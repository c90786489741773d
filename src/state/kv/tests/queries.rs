//! Tests of queries and their pagination.

use super::*;

/// Returns a replica with seven keys. Each value is its key repeated three times.
fn populated_replica() -> TestReplica {
    let mut replica = TestReplica::default();
    for key in ["a", "b", "b/1", "b/2", "b/3", "b0", "c"] {
        replica.put(key.as_bytes(), key.repeat(3).as_bytes());
    }
    replica
}

/// Runs a scan, and returns the keys of the page and its cursor.
fn scan_page(replica: &TestReplica, scan: Scan<'_>) -> (Vec<String>, Option<String>) {
    let response = replica.query(&Query::Scan(scan));
    let Response::Page { items, cursor } = Response::decode(&response).unwrap() else { panic!() };
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    for item in &items {
        let expected = item.key.repeat(3);
        assert_eq!(item.value, (!scan.keys_only).then_some(&expected[..]));
    }
    (items.iter().map(|item| text(item.key)).collect(), cursor.map(text))
}

#[test]
fn get_returns_values_in_request_order() {
    let replica = populated_replica();
    let response = replica.query(&Query::Get { keys: vec![b"c", b"none", b"a", b"c"] });
    let item = |value, index| Some(Item { value, version: 1, mod_index: Index(index) });
    let expected = [item(&b"ccc"[..], 7), None, item(b"aaa", 1), item(b"ccc", 7)];
    assert_eq!(Response::decode(&response), Ok(Response::Values(expected.to_vec())));
}

#[test]
fn oversized_get_returns_only_the_first_keys() {
    let mut replica = TestReplica::default();
    replica.put(b"big", &vec![b'x'; 600_000]);
    replica.put(b"huge", &vec![b'x'; 1 << 20]);
    let returned_count = |keys: Vec<&[u8]>| {
        let response = replica.query(&Query::Get { keys });
        let Response::Values(values) = Response::decode(&response).unwrap() else { panic!() };
        values.len()
    };
    assert_eq!(returned_count(vec![b"big", b"none", b"big", b"none"]), 2);
    assert_eq!(returned_count(vec![b"huge", b"none"]), 1);
    assert_eq!(returned_count(vec![b"none", b"huge"]), 1);
}

fn look_up(replica: &TestReplica, keys: &[&'static [u8]], with_values: bool) -> Vec<u8> {
    replica.query_raw(&encode_to_vec(|out| Lookup { keys: keys.to_vec(), with_values }.encode(out)))
}

#[test]
fn lookup_returns_metadata_and_optionally_values() {
    let mut replica = TestReplica::at_time(10 * SECOND);
    replica.put(b"permanent", b"one");
    replica.put(b"permanent", b"four");
    let put_with_expiry = |key, policy| Operation::PutFor { key, value: b"", lifetime: policy };
    replica.apply_operation(put_with_expiry(b"short", ttl_secs(5)));
    replica.apply_command(&session_write(
        session("s", 1),
        1,
        put_with_expiry(b"bound", ExpiryPolicy::Session),
    ));
    let keys = [&b"permanent"[..], b"none", b"short", b"bound"];
    for with_values in [false, true] {
        let state = |version, index, expiry, value: &'static [u8]| {
            let (mod_index, length) = (Index(index), value.len() as u32);
            let value = with_values.then_some(value);
            Some(KeyState { version, mod_index, end: expiry, length, value })
        };
        let expected = [
            state(2, 2, Expiry::Never, b"four"),
            None,
            state(1, 3, Expiry::At(LogTime(15 * SECOND)), b""),
            state(1, 4, Expiry::WithSession(b"s"), b""),
        ];
        let response = look_up(&replica, &keys, with_values);
        assert_eq!(KeyState::decode_all(&response).as_deref(), Ok(&expected[..]));
    }
}

#[test]
fn oversized_lookup_returns_only_the_first_keys() {
    let mut replica = TestReplica::default();
    // With the 22 bytes before each value, two of them are exactly 1 MiB.
    replica.put(b"half", &vec![b'x'; (1 << 19) - 22]);
    replica.put(b"more", &vec![b'x'; (1 << 19) - 21]);
    replica.put(b"huge", &vec![b'x'; 1 << 20]);
    let returned_count = |keys: &[&'static [u8]], with_values| {
        KeyState::decode_all(&look_up(&replica, keys, with_values)).unwrap().len()
    };
    assert_eq!(returned_count(&[b"half", b"half", b"none"], true), 2);
    assert_eq!(returned_count(&[b"half", b"more", b"none"], true), 1);
    assert_eq!(returned_count(&[b"huge", b"none"], true), 1);
    assert_eq!(returned_count(&[b"huge", b"huge", b"none"], false), 3);
}

#[test]
fn scan_returns_only_keys_with_prefix() {
    let replica = populated_replica();
    let scan_prefix = |prefix| scan_page(&replica, Scan { prefix, ..Scan::ALL });
    let last_page =
        |keys: &[&str]| (keys.iter().map(|&key| key.to_owned()).collect::<Vec<_>>(), None);
    assert_eq!(scan_prefix(b""), last_page(&["a", "b", "b/1", "b/2", "b/3", "b0", "c"]));
    assert_eq!(scan_prefix(b"b"), last_page(&["b", "b/1", "b/2", "b/3", "b0"]));
    assert_eq!(scan_prefix(b"b/"), last_page(&["b/1", "b/2", "b/3"]));
    assert_eq!(scan_prefix(b"bb"), last_page(&[]));
    assert_eq!(scan_prefix(b"\xff"), last_page(&[]));
}

#[test]
fn scan_starts_at_lower_bound_within_prefix() {
    let replica = populated_replica();
    let scan_from = |from| scan_page(&replica, Scan { prefix: b"b/", from, ..Scan::ALL }).0;
    assert_eq!(scan_from(b"b/2"), ["b/2", "b/3"]);
    assert_eq!(scan_from(b"b/11"), ["b/2", "b/3"]);
    assert_eq!(scan_from(b"a"), ["b/1", "b/2", "b/3"]);
    assert!(scan_from(b"b/4").is_empty() && scan_from(b"c").is_empty());
}

#[test]
fn cursors_paginate_under_count_and_byte_limits() {
    let replica = populated_replica();
    let limits = [(1, u32::MAX), (2, u32::MAX), (5, u32::MAX), (u32::MAX, 0), (u32::MAX, 80)];
    for (limit, max_bytes) in limits {
        for keys_only in [false, true] {
            let scan = Scan { prefix: b"b", limit, max_bytes, keys_only, ..Scan::ALL };
            let mut scanned_keys = Vec::new();
            let mut from = String::new();
            loop {
                let (keys, cursor) = scan_page(&replica, Scan { from: from.as_bytes(), ..scan });
                assert!(!keys.is_empty() && keys.len() <= limit as usize);
                scanned_keys.extend(keys);
                match cursor {
                    Some(cursor) => from = cursor,
                    None => break,
                }
            }
            assert_eq!(scanned_keys, ["b", "b/1", "b/2", "b/3", "b0"], "{limit} {max_bytes}");
        }
    }
}

#[test]
fn scan_upper_bound_is_exclusive() {
    let replica = populated_replica();
    let scan_range =
        |prefix, from, to| scan_page(&replica, Scan { prefix, from, to, ..Scan::ALL }).0;
    assert_eq!(scan_range(b"", b"b", b"b/3"), ["b", "b/1", "b/2"]);
    assert_eq!(scan_range(b"b/", b"", b"b/2"), ["b/1"]);
    assert_eq!(scan_range(b"b/", b"", b"z"), ["b/1", "b/2", "b/3"]);
    assert!(scan_range(b"", b"b/3", b"b").is_empty());
}

#[test]
fn backward_scan_paginates_in_reverse_order() {
    let replica = populated_replica();
    for (prefix, from, to) in [("", "", ""), ("b", "", ""), ("b/", "b/2", ""), ("", "a", "b/3")] {
        let (prefix, from, to) = (prefix.as_bytes(), from.as_bytes(), to.as_bytes());
        let mut expected = scan_page(&replica, Scan { prefix, from, to, ..Scan::ALL }).0;
        expected.reverse();
        for limit in [1, 2, 3, u32::MAX] {
            let (mut scanned_keys, mut end) = (Vec::new(), to.to_vec());
            loop {
                let scan = Scan { prefix, from, to: &end, limit, backward: true, ..Scan::ALL };
                let (keys, cursor) = scan_page(&replica, scan);
                scanned_keys.extend(keys);
                match cursor {
                    Some(cursor) => end = cursor.into_bytes(),
                    None => break,
                }
            }
            assert_eq!(scanned_keys, expected, "limit {limit}");
        }
    }
    let mut replica = TestReplica::default();
    for key in [&b"\xff"[..], b"\xff\xff", b"\xff\xff\x01"] {
        replica.put(key, &key.repeat(3));
    }
    let query = Query::Scan(Scan { prefix: b"\xff\xff", backward: true, ..Scan::ALL });
    let response = replica.query(&query);
    let Response::Page { items, cursor: None } = Response::decode(&response).unwrap() else {
        panic!()
    };
    let keys: Vec<&[u8]> = items.iter().map(|item| item.key).collect();
    assert_eq!(keys, [&b"\xff\xff\x01"[..], b"\xff\xff"], "no key comes after the prefix");
}

#[test]
fn page_respects_byte_limit_unless_one_item_exceeds_it() {
    let mut replica = TestReplica::default();
    for number in 0..100_u8 {
        replica.put(&[b'k', number], &[b'x'; 1000]);
    }
    replica.put(b"l", &vec![b'x'; 900_000]);
    let response = replica.query(&Query::Scan(Scan { max_bytes: 10_240, ..Scan::ALL }));
    assert!((9_000..10_300).contains(&response.len()), "{}", response.len());
    let response = replica.query(&Query::Scan(Scan { from: b"l", max_bytes: 10_240, ..Scan::ALL }));
    assert!(response.len() > 900_000);
    for number in 0..200_u8 {
        replica.put(&[b'm', number], &[b'x'; 20_000]);
    }
    let response =
        replica.query(&Query::Scan(Scan { prefix: b"m", max_bytes: u32::MAX, ..Scan::ALL }));
    assert!((1_000_000..1_050_000).contains(&response.len()), "{}", response.len());
}

#[test]
fn session_query_returns_session_state() {
    let mut replica = TestReplica::at_time(7 * SECOND);
    let query_state = |replica: &TestReplica| {
        let response = replica.query(&Query::Session { name: b"s" });
        let Response::Session(state) = Response::decode(&response).unwrap() else { panic!() };
        state
    };
    assert_eq!(query_state(&replica), None);
    let id = session("s", 5);
    for (seq, lowest_seq) in [(1, 1), (2, 1), (4, 2)] {
        let operation = Operation::Increment { key: b"n", by: 1 };
        let header = SessionHeader { id, number: seq, lowest: lowest_seq };
        replica.apply_command(&Command::Change { session: Some(header), operation });
        replica.time += SECOND;
    }
    let expected = SessionState {
        opened_at: LogTime(5 * SECOND),
        active_at: LogTime(9 * SECOND),
        lowest: 2,
        answers: 2,
        timeout: None,
    };
    assert_eq!(query_state(&replica), Some(expected));
    assert_eq!(replica.machine.view().session(b"s"), Some(expected));
    assert_eq!(replica.machine.next_deadline(), Some(LogTime(9 * SECOND + 3600 * SECOND)));
    replica.apply_command(&Command::CloseSession(id));
    // A lowest sequence number of `u64::MAX` marks a closed session.
    assert_eq!(
        query_state(&replica).map(|state| (state.lowest, state.answers)),
        Some((u64::MAX, 0))
    );
}
