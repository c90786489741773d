//! Tests of inspections, the paginated queries that return full metadata for key ranges and
//! sessions.

use super::*;

/// Returns the parts of the response, and the page count. The pages are leaked, so that tests need
/// no lifetimes.
fn inspect(
    state: &State,
    inspection: &Inspection<'_>,
    max_bytes: usize,
) -> (Vec<InspectedPart<'static>>, usize) {
    let (mut position, mut parts) = (InspectionPosition::default(), Vec::new());
    for page_count in 1.. {
        // `inspect` must append to the buffer, so start with 6 unrelated bytes.
        let mut page = BytesMut::from(&b"before"[..]);
        let progress = state.inspect(inspection, &mut position, max_bytes, &mut page);
        let page = InspectedPage::decode(page[6..].to_vec().leak()).unwrap();
        assert_eq!(page.id, state.applied());
        assert_eq!(page.session_timeout, state.settings().session_timeout);
        let is_single_part = page.parts.len() == 1;
        let reencoded = encode_to_vec(|out| page.encode(out));
        assert!(
            is_single_part || reencoded.len() <= max_bytes.max(100),
            "a page of {} bytes",
            reencoded.len()
        );
        parts.extend(page.parts);
        if progress.is_last {
            return (parts, page_count);
        }
    }
    unreachable!()
}

/// Inspects all keys.
pub(super) fn all_keys(state: &State) -> Vec<InspectedKey<'static>> {
    let inspection = Inspection { ranges: vec![RangeQuery::new(b"", b"")], sessions: Vec::new() };
    let keys = inspect(state, &inspection, 1 << 20).0.into_iter();
    keys.filter_map(|part| match part {
        InspectedPart::Key(key) => Some(key),
        _ => None,
    })
    .collect()
}

/// The creation indexes of all keys.
pub(super) fn create_indexes(state: &State) -> BTreeMap<Vec<u8>, u64> {
    all_keys(state).iter().map(|key| (key.key.to_vec(), key.created.0)).collect()
}

const LEASE: SessionId<'_> = session("lease", 1);

/// Keys from `a` to `j`, of which `d` and `e` belong to a session and `f` expires.
fn example_replica() -> TestReplica {
    let mut replica = TestReplica::at_time(SECOND);
    replica
        .apply_command(&Command::OpenSession { id: LEASE, timeout: Some(Duration::from_secs(10)) });
    for key in b'a'..=b'j' {
        replica.put(&[key], &[key; 5]);
    }
    replica.transact(|txn| {
        for key in [b"d", b"e"] {
            txn.then_do(&Action::PutWithSession { key, value: b"", session: b"lease" });
        }
    });
    let set_ttl = Operation::SetLifetime { key: b"f", lifetime: ttl_secs(5) };
    replica.assert_response(set_ttl, &Response::LifetimeSet { existed: true });
    replica
}

fn range_end(has_more: bool, keys: u64) -> InspectedPart<'static> {
    InspectedPart::RangeEnd { has_more, keys }
}

#[test]
fn inspection_returns_all_key_and_session_metadata() {
    let replica = example_replica();
    let ranges = vec![
        RangeQuery::new(b"e", b"g"),
        RangeQuery { keys_only: true, ..RangeQuery::new(b"d", b"d\0") },
    ];
    let inspection = Inspection { ranges, sessions: vec![b"lease", b"other"] };
    let key = InspectedKey {
        key: b"e",
        version: 2,
        created: Index(1),
        mod_index: Index(12),
        end: Expiry::WithSession(b"lease"),
        length: 0,
        value: Some(b""),
    };
    let expected = [
        InspectedPart::Key(key),
        InspectedPart::Key(InspectedKey {
            key: b"f",
            version: 1,
            created: Index(7),
            mod_index: Index(7),
            end: Expiry::At(LogTime(6 * SECOND)),
            length: 5,
            value: Some(b"fffff"),
        }),
        range_end(false, 2),
        InspectedPart::Key(InspectedKey { key: b"d", value: None, ..key }),
        range_end(false, 1),
        InspectedPart::SessionKey(b"d"),
        InspectedPart::SessionKey(b"e"),
        InspectedPart::Session(Some(InspectedSession {
            opened_at: LogTime(SECOND),
            timeout: Duration::from_secs(10),
            expires_at: LogTime(11 * SECOND),
        })),
        InspectedPart::Session(None),
    ];
    for max_bytes in [1, 60, 100, 200, 1000] {
        let (parts, page_count) = inspect(&replica.machine, &inspection, max_bytes);
        assert_eq!(parts, expected, "in pages of {max_bytes} bytes");
        assert_eq!(page_count == 1, max_bytes == 1000);
    }
}

#[test]
fn range_is_returned_up_to_its_limits_and_counted_in_full() {
    let replica = example_replica();
    let unbounded = RangeQuery::new(b"b", b"");
    // Returns the range's end marker, and the number of keys returned before it.
    let inspect_range = |query| {
        let inspection = Inspection { ranges: vec![query], sessions: Vec::new() };
        let (mut parts, _) = inspect(&replica.machine, &inspection, 70);
        (parts.pop().unwrap(), parts.len())
    };
    assert_eq!(inspect_range(unbounded), (range_end(false, 9), 9));
    assert_eq!(inspect_range(RangeQuery { limit: 9, ..unbounded }), (range_end(false, 9), 9));
    assert_eq!(inspect_range(RangeQuery { limit: 8, ..unbounded }), (range_end(true, 8), 8));
    assert_eq!(inspect_range(RangeQuery { limit: 0, ..unbounded }), (range_end(true, 0), 0));
    assert_eq!(
        inspect_range(RangeQuery { limit: 3, is_counted: true, ..unbounded }),
        (range_end(true, 9), 3)
    );
    assert_eq!(
        inspect_range(RangeQuery { limit: 0, is_counted: true, ..unbounded }),
        (range_end(true, 9), 0)
    );
    // The first two keys have 6 bytes each with their values, `d` and `e` have 1.
    assert_eq!(inspect_range(RangeQuery { max_bytes: 14, ..unbounded }), (range_end(true, 4), 4));
    assert_eq!(
        inspect_range(RangeQuery { max_bytes: 13, is_counted: true, ..unbounded }),
        (range_end(true, 9), 3)
    );
    assert_eq!(inspect_range(RangeQuery { max_bytes: 0, ..unbounded }), (range_end(true, 1), 1));
    assert_eq!(
        inspect_range(RangeQuery { max_bytes: 3, keys_only: true, ..unbounded }),
        (range_end(true, 3), 3)
    );
    assert_eq!(inspect_range(RangeQuery::new(b"k", b"")), (range_end(false, 0), 0));
    assert_eq!(inspect_range(RangeQuery::new(b"c", b"b")), (range_end(false, 0), 0));
}

#[test]
fn keys_counted_per_page_are_limited() {
    let mut replica = TestReplica::default();
    for number in 0..40_000_u32 {
        replica.put(&number.to_be_bytes(), b"");
    }
    let count_all = RangeQuery { limit: 0, is_counted: true, ..RangeQuery::new(b"", b"") };
    let inspection = Inspection { ranges: vec![count_all, count_all], sessions: Vec::new() };
    let (parts, page_count) = inspect(&replica.machine, &inspection, 1000);
    assert_eq!(parts, [range_end(true, 40_000), range_end(true, 40_000)]);
    assert_eq!(page_count, 5, "each page counts at most 16,384 keys");
}
