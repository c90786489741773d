//! Keys that expire, at the same index on every node.

use super::*;

const fn put_for<'a>(key: &'a [u8], lifetime: Lifetime) -> Operation<'a> {
    Operation::PutFor { key, value: b"v", lifetime }
}

/// All sessions open at second 1.
const fn id(name: &[u8]) -> SessionId<'_> {
    SessionId { name, opened_at: LogTime(SECOND) }
}

fn in_session<'a>(name: &'a [u8], number: u64, operation: Operation<'a>) -> Command<'a> {
    numbered(id(name), number, operation)
}

/// Advances log time with an entry that does nothing else, and returns the keys that have expired.
fn wait_until(fed: &mut Fed, second: u64) -> Vec<String> {
    fed.time = second * SECOND;
    fed.entry(EntryKind::NOOP, b"").unwrap();
    expired(fed)
}

fn expired(fed: &Fed) -> Vec<String> {
    let (before, after) = fed.machine.expired();
    before.chain(after).map(|key| String::from_utf8(key.to_vec()).unwrap()).collect()
}

#[test]
fn a_key_goes_at_the_first_entry_at_which_its_time_is_over() {
    let mut fed = Fed::at(10 * SECOND);
    fed.apply(put_for(b"k", seconds(5)));
    assert_eq!(fed.machine.due(), Some(LogTime(15 * SECOND)));
    assert_eq!(fed.machine.key_end(b"k"), Some(KeyEnd::At(LogTime(15 * SECOND))));
    fed.time = 15 * SECOND - 1;
    fed.entry(EntryKind::NOOP, b"").unwrap();
    assert_eq!(fed.value(b"k").unwrap(), b"v");
    assert_eq!(wait_until(&mut fed, 15), ["k"]);
    assert_eq!((fed.value(b"k"), fed.machine.key_end(b"k"), fed.machine.due()), (None, None, None));
    fed.put(b"k", b"new");
    assert_eq!(fed.machine.view().get(b"k").unwrap().version, 1, "it began anew");
}

#[test]
fn a_write_without_a_time_makes_a_key_stay_and_an_increment_leaves_its_time_as_it_is() {
    let mut fed = Fed::at(10 * SECOND);
    for key in [&b"put"[..], b"cas", b"for good"] {
        fed.apply(put_for(key, seconds(5)));
    }
    let number = Operation::PutFor { key: b"incr", value: b"1", lifetime: seconds(5) };
    fed.apply(number);
    fed.put(b"put", b"");
    let swap =
        Operation::CompareAndSwap { key: b"cas", expected: Expected::Version(1), value: b"" };
    fed.apply(swap);
    let stays = Operation::SetLifetime { key: b"for good", lifetime: Lifetime::Permanent };
    fed.change(stays, &Answer::LifetimeSet { existed: true });
    fed.apply(Operation::Increment { key: b"incr", by: 1 });
    assert_eq!(wait_until(&mut fed, 100), ["incr"]);
}

#[test]
fn a_longer_time_for_a_key_is_no_write() {
    let mut fed = Fed::at(10 * SECOND);
    fed.apply(put_for(b"k", seconds(5)));
    fed.time = 14 * SECOND;
    let longer = |key| Operation::SetLifetime { key, lifetime: seconds(5) };
    fed.change(longer(b"k"), &Answer::LifetimeSet { existed: true });
    fed.change(longer(b"other"), &Answer::LifetimeSet { existed: false });
    let view = fed.machine.view();
    let item = view.get(b"k").unwrap();
    assert_eq!((item.version, item.mod_index), (1, Index(1)));
    assert!(wait_until(&mut fed, 18).is_empty());
    assert_eq!(wait_until(&mut fed, 19), ["k"]);
}

#[test]
fn the_keys_of_a_session_go_with_it_however_it_ends() {
    let start = || {
        let mut fed = Fed::at(SECOND);
        let timeout = Some(Duration::from_secs(10));
        fed.command(&Command::OpenSession { id: id(b"s"), timeout });
        fed.command(&in_session(b"s", 1, put_for(b"one", Lifetime::Session)));
        fed.command(&in_session(b"s", 2, put_for(b"two", Lifetime::Session)));
        fed.command(&in_session(b"s", 3, put_for(b"stays", Lifetime::Permanent)));
        assert_eq!(fed.machine.key_end(b"one"), Some(KeyEnd::WithSession(b"s")));
        fed
    };
    let mut closed = start();
    closed.command(&Command::CloseSession(id(b"s")));
    assert_eq!(expired(&closed), ["one", "two"]);

    let mut timed_out = start();
    assert_eq!(timed_out.machine.due(), Some(LogTime(11 * SECOND)));
    timed_out.time = 9 * SECOND;
    timed_out
        .command(&Command::OpenSession { id: id(b"s"), timeout: Some(Duration::from_secs(5)) });
    assert!(wait_until(&mut timed_out, 13).is_empty(), "it was kept alive");
    assert_eq!(wait_until(&mut timed_out, 14), ["one", "two"]);

    let mut replaced = start();
    replaced.time = 2 * SECOND;
    let newer = session("s", 2);
    replaced.command(&Command::OpenSession { id: newer, timeout: None });
    assert_eq!(expired(&replaced), ["one", "two"]);

    let mut evicted = start();
    evicted.set(Settings { max_sessions: 1, ..Settings::default() });
    evicted.command(&Command::OpenSession { id: id(b"t"), timeout: None });
    assert_eq!(expired(&evicted), ["one", "two"]);
    assert_eq!(evicted.value(b"stays").unwrap(), b"v");
}

#[test]
fn a_session_of_the_same_name_as_a_closed_one_keeps_its_first_key() {
    let mut fed = Fed::at(SECOND);
    fed.command(&in_session(b"s", 1, put_for(b"old", Lifetime::Session)));
    fed.command(&Command::CloseSession(id(b"s")));
    fed.time = 2 * SECOND;
    fed.command(&numbered(session("s", 2), 1, put_for(b"new", Lifetime::Session)));
    assert_eq!((expired(&fed), fed.value(b"old")), (vec![], None));
    assert_eq!(fed.value(b"new").unwrap(), b"v");
}

#[test]
fn a_key_is_bound_to_a_session_only_by_that_session() {
    let operation = put_for(b"k", Lifetime::Session);
    let bytes = encoded(&Command::Change { session: None, operation });
    assert!(matches!(
        check_command(&bytes, 100),
        Err(Rejected::Malformed(Malformed::Invalid { field: "lifetime", .. }))
    ));
}

#[test]
fn no_more_keys_go_with_a_session_than_one_entry_can_remove() {
    let mut fed = Fed::at(SECOND);
    for number in 0..u64::from(MAX_SESSION_KEYS) {
        let key = number.to_string();
        fed.command(&in_session(b"s", 1 + number, put_for(key.as_bytes(), Lifetime::Session)));
    }
    let part = SessionPart { id: id(b"s"), number: 2000, lowest: 2000 };
    let session = Some(part);
    let one_more = Command::Change { session, operation: put_for(b"more", Lifetime::Session) };
    assert_eq!(fed.answer(&one_more), Answer::Refused(CommandRefusal::TooManyKeys));
    assert_eq!(fed.value(b"more"), None);
    let part = SessionPart { number: 2001, ..part };
    let again = put_for(b"7", Lifetime::Session);
    let answer = fed.answer(&Command::Change { session: Some(part), operation: again });
    assert_eq!(answer, Answer::Put { version: 2 }, "it is one of them");
}

#[test]
fn many_keys_whose_time_is_over_go_at_several_entries() {
    let mut fed = Fed::at(SECOND);
    for number in 0..2500_u32 {
        fed.apply(put_for(format!("{number:04}").as_bytes(), seconds(5)));
    }
    let counts: Vec<usize> = (0..4).map(|_| wait_until(&mut fed, 6).len()).collect();
    assert_eq!(counts, [1024, 1024, 452, 0]);
}

#[test]
fn the_keys_of_many_sessions_whose_time_is_over_go_at_several_entries() {
    let mut fed = Fed::at(SECOND);
    for name in [b"a", b"b", b"c"] {
        let timeout = Some(Duration::from_secs(5));
        fed.command(&Command::OpenSession { id: id(name), timeout });
        for number in 1..=600 {
            let key = [&name[..], format!("{number}").as_bytes()].concat();
            fed.command(&in_session(name, number, put_for(&key, Lifetime::Session)));
        }
    }
    let counts: Vec<usize> = (0..4).map(|_| wait_until(&mut fed, 6).len()).collect();
    assert_eq!(counts, [600, 600, 600, 0], "each of them has 600 answers as well");
}

/// Opens a session one second after the last one, perhaps with a key of the same name. Returns the
/// names of all remembered sessions.
fn come(fed: &mut Fed, name: &str, has_key: bool) -> String {
    fed.time += SECOND;
    let id = SessionId { name: name.as_bytes(), opened_at: LogTime(fed.time) };
    fed.command(&match has_key {
        true => numbered(id, 1, put_for(name.as_bytes(), Lifetime::Session)),
        false => Command::OpenSession { id, timeout: None },
    });
    (b'a'..=b'h').filter(|name| fed.machine.session(&[*name]).is_some()).map(char::from).collect()
}

#[test]
fn sessions_with_keys_are_the_last_to_make_room() {
    let mut fed = Fed::at(SECOND);
    fed.set(Settings { max_sessions: 3, ..Settings::default() });
    come(&mut fed, "a", true);
    come(&mut fed, "b", false);
    assert_eq!(come(&mut fed, "c", false), "abc");
    assert_eq!(come(&mut fed, "d", true), "acd", "`a` was longer inactive, and has a key");
    assert_eq!(come(&mut fed, "e", true), "ade");
    assert_eq!(come(&mut fed, "f", false), "def", "who comes isn't sent away");
    assert_eq!(expired(&fed), ["a"]);
    assert_eq!(come(&mut fed, "g", false), "deg");
    fed.apply(Operation::Delete { key: b"d" });
    assert_eq!(come(&mut fed, "h", false), "egh", "`d` has lost its key");
}

#[test]
fn many_sessions_whose_time_is_over_are_forgotten_at_several_entries() {
    let mut fed = Fed::at(SECOND);
    for number in 0..2500_u32 {
        let name = number.to_le_bytes();
        fed.command(&Command::OpenSession { id: id(&name), timeout: None });
    }
    let counts = [3601; 3].map(|second| {
        wait_until(&mut fed, second);
        fed.machine.sessions()
    });
    assert_eq!(counts, [1476, 452, 0]);
}

#[test]
fn keys_from_a_snapshot_of_many_chunks_expire_in_the_same_order() {
    let mut fed = Fed::at(SECOND);
    for number in 0..5000_u64 {
        let lifetime = if number % 5 == 0 { Lifetime::Permanent } else { seconds(1 + number % 13) };
        fed.apply(put_for(&number.to_le_bytes(), lifetime));
    }
    let mut content = bytes::BytesMut::new();
    let mut image = fed.machine.image();
    while image.next(&mut content, 1 << 20) {}
    let mut loader = crate::kv::Loader::new();
    loader.take(&content).unwrap();
    let loaded = loader.finish().unwrap();
    assert_eq!(loaded.expiring_keys(), 4000);
    let [original, loaded] = [&fed.machine, &loaded].map(|state| &state.machine.expirations);
    assert!(loaded.after(LogTime(0)).eq(original.after(LogTime(0))));
}

#[test]
fn a_renewed_lifetime_makes_no_further_copy_of_a_long_key() {
    let mut fed = Fed::at(SECOND);
    fed.apply(put_for(&[7; 40], seconds(5)));
    fed.apply(put_for(&[7; 40], seconds(6)));
    let expirations = &fed.machine.machine.expirations;
    let (_, by_time) = expirations.after(LogTime(0)).next().unwrap();
    assert_eq!(by_time.as_ptr(), expirations.nth(0).unwrap().as_ptr());
}
