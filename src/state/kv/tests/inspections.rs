//! Inspections: everything about ranges of keys and sessions, page by page.

use super::*;

/// The parts of the answer, and how many pages it took. They are leaked, so that tests need no
/// lifetimes.
fn inspect(
    state: &State,
    inspection: &Inspection<'_>,
    max_bytes: usize,
) -> (Vec<InspectedPart<'static>>, usize) {
    let (mut position, mut parts) = (InspectionPosition::default(), Vec::new());
    for pages in 1.. {
        let mut page = BytesMut::from(&b"before"[..]);
        let done = state.inspect(inspection, &mut position, max_bytes, &mut page);
        let page = InspectedPage::decode(page[6..].to_vec().leak()).unwrap();
        assert_eq!(page.id, state.applied());
        assert_eq!(page.session_timeout, state.settings().session_timeout);
        let is_alone = page.parts.len() == 1;
        let again = written(|out| page.encode(out));
        assert!(is_alone || again.len() <= max_bytes.max(100), "a page of {} bytes", again.len());
        parts.extend(page.parts);
        if done.is_last {
            return (parts, pages);
        }
    }
    unreachable!()
}

/// What is told of all keys.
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
pub(super) fn created(state: &State) -> BTreeMap<Vec<u8>, u64> {
    all_keys(state).iter().map(|key| (key.key.to_vec(), key.created.0)).collect()
}

const LEASE: SessionId<'_> = session("lease", 1);

/// Keys from `a` to `j`, of which `d` and `e` belong to a session and `f` expires.
fn example() -> Fed {
    let mut fed = Fed::at(SECOND);
    fed.command(&Command::OpenSession { id: LEASE, timeout: Some(Duration::from_secs(10)) });
    for key in b'a'..=b'j' {
        fed.put(&[key], &[key; 5]);
    }
    fed.transact(|it| {
        for key in [b"d", b"e"] {
            it.then_do(&Action::PutWithSession { key, value: b"", session: b"lease" });
        }
    });
    let expires = Operation::SetLifetime { key: b"f", lifetime: seconds(5) };
    fed.change(expires, &Answer::LifetimeSet { existed: true });
    fed
}

fn end(has_more: bool, keys: u64) -> InspectedPart<'static> {
    InspectedPart::RangeEnd { has_more, keys }
}

#[test]
fn everything_is_told_about_each_key_and_session() {
    let fed = example();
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
        end: KeyEnd::WithSession(b"lease"),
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
            end: KeyEnd::At(LogTime(6 * SECOND)),
            length: 5,
            value: Some(b"fffff"),
        }),
        end(false, 2),
        InspectedPart::Key(InspectedKey { key: b"d", value: None, ..key }),
        end(false, 1),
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
        let (parts, pages) = inspect(&fed.machine, &inspection, max_bytes);
        assert_eq!(parts, expected, "in pages of {max_bytes} bytes");
        assert_eq!(pages == 1, max_bytes == 1000);
    }
}

#[test]
fn a_range_is_told_up_to_its_limits_and_counted_to_its_end() {
    let fed = example();
    let all = RangeQuery::new(b"b", b"");
    let told = |query| {
        let inspection = Inspection { ranges: vec![query], sessions: Vec::new() };
        let (mut parts, _) = inspect(&fed.machine, &inspection, 70);
        (parts.pop().unwrap(), parts.len())
    };
    assert_eq!(told(all), (end(false, 9), 9));
    assert_eq!(told(RangeQuery { limit: 9, ..all }), (end(false, 9), 9));
    assert_eq!(told(RangeQuery { limit: 8, ..all }), (end(true, 8), 8));
    assert_eq!(told(RangeQuery { limit: 0, ..all }), (end(true, 0), 0));
    assert_eq!(told(RangeQuery { limit: 3, is_counted: true, ..all }), (end(true, 9), 3));
    assert_eq!(told(RangeQuery { limit: 0, is_counted: true, ..all }), (end(true, 9), 0));
    // The first two keys have 6 bytes each with their values, `d` and `e` have 1.
    assert_eq!(told(RangeQuery { max_bytes: 14, ..all }), (end(true, 4), 4));
    assert_eq!(told(RangeQuery { max_bytes: 13, is_counted: true, ..all }), (end(true, 9), 3));
    assert_eq!(told(RangeQuery { max_bytes: 0, ..all }), (end(true, 1), 1));
    assert_eq!(told(RangeQuery { max_bytes: 3, keys_only: true, ..all }), (end(true, 3), 3));
    assert_eq!(told(RangeQuery::new(b"k", b"")), (end(false, 0), 0));
    assert_eq!(told(RangeQuery::new(b"c", b"b")), (end(false, 0), 0));
}

#[test]
fn a_page_counts_only_so_many_keys() {
    let mut fed = Fed::default();
    for number in 0..40_000_u32 {
        fed.put(&number.to_be_bytes(), b"");
    }
    let all = RangeQuery { limit: 0, is_counted: true, ..RangeQuery::new(b"", b"") };
    let inspection = Inspection { ranges: vec![all, all], sessions: Vec::new() };
    let (parts, pages) = inspect(&fed.machine, &inspection, 1000);
    assert_eq!(parts, [end(true, 40_000), end(true, 40_000)]);
    assert_eq!(pages, 5, "of 16,384 keys each");
}
