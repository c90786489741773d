//! Tests of key expiry by TTL or with a session. Keys must expire at the same log index on every
//! node.

use super::*;

const fn put_with_expiry<'a>(key: &'a [u8], policy: ExpiryPolicy) -> Operation<'a> {
    Operation::PutFor { key, value: b"v", lifetime: policy }
}

/// All sessions open at second 1.
const fn session_id(name: &[u8]) -> SessionId<'_> {
    SessionId { name, opened_at: LogTime(SECOND) }
}

fn write_in_session<'a>(name: &'a [u8], seq: u64, operation: Operation<'a>) -> Command<'a> {
    session_write(session_id(name), seq, operation)
}

/// Advances log time with an entry that does nothing else, and returns the keys that have expired.
fn advance_to(replica: &mut TestReplica, second: u64) -> Vec<String> {
    replica.time = second * SECOND;
    replica.apply_entry(EntryKind::NOOP, b"").unwrap();
    expired_keys(replica)
}

fn expired_keys(replica: &TestReplica) -> Vec<String> {
    let (before, after) = replica.machine.expired();
    before.chain(after).map(|key| String::from_utf8(key.to_vec()).unwrap()).collect()
}

#[test]
fn key_expires_at_first_entry_that_reaches_its_expiry() {
    let mut replica = TestReplica::at_time(10 * SECOND);
    replica.apply_operation(put_with_expiry(b"k", ttl_secs(5)));
    assert_eq!(replica.machine.next_deadline(), Some(LogTime(15 * SECOND)));
    assert_eq!(replica.machine.expiry(b"k"), Some(Expiry::At(LogTime(15 * SECOND))));
    replica.time = 15 * SECOND - 1;
    replica.apply_entry(EntryKind::NOOP, b"").unwrap();
    assert_eq!(replica.value(b"k").unwrap(), b"v");
    assert_eq!(advance_to(&mut replica, 15), ["k"]);
    assert_eq!(
        (replica.value(b"k"), replica.machine.expiry(b"k"), replica.machine.next_deadline()),
        (None, None, None)
    );
    replica.put(b"k", b"new");
    assert_eq!(replica.machine.view().get(b"k").unwrap().version, 1, "the version restarts at 1");
}

#[test]
fn plain_write_clears_ttl_and_increment_keeps_it() {
    let mut replica = TestReplica::at_time(10 * SECOND);
    for key in [&b"put"[..], b"cas", b"for good"] {
        replica.apply_operation(put_with_expiry(key, ttl_secs(5)));
    }
    let put_counter = Operation::PutFor { key: b"incr", value: b"1", lifetime: ttl_secs(5) };
    replica.apply_operation(put_counter);
    replica.put(b"put", b"");
    let swap =
        Operation::CompareAndSwap { key: b"cas", expected: ExpectedState::Version(1), value: b"" };
    replica.apply_operation(swap);
    let persist = Operation::SetLifetime { key: b"for good", lifetime: ExpiryPolicy::Permanent };
    replica.assert_response(persist, &Response::LifetimeSet { existed: true });
    replica.apply_operation(Operation::Increment { key: b"incr", by: 1 });
    assert_eq!(advance_to(&mut replica, 100), ["incr"]);
}

#[test]
fn extending_ttl_does_not_change_version() {
    let mut replica = TestReplica::at_time(10 * SECOND);
    replica.apply_operation(put_with_expiry(b"k", ttl_secs(5)));
    replica.time = 14 * SECOND;
    let extend_ttl = |key| Operation::SetLifetime { key, lifetime: ttl_secs(5) };
    replica.assert_response(extend_ttl(b"k"), &Response::LifetimeSet { existed: true });
    replica.assert_response(extend_ttl(b"other"), &Response::LifetimeSet { existed: false });
    let view = replica.machine.view();
    let item = view.get(b"k").unwrap();
    assert_eq!((item.version, item.mod_index), (1, Index(1)));
    assert!(advance_to(&mut replica, 18).is_empty());
    assert_eq!(advance_to(&mut replica, 19), ["k"]);
}

#[test]
fn session_keys_are_deleted_however_the_session_ends() {
    let setup = || {
        let mut replica = TestReplica::at_time(SECOND);
        let timeout = Some(Duration::from_secs(10));
        replica.apply_command(&Command::OpenSession { id: session_id(b"s"), timeout });
        replica.apply_command(&write_in_session(
            b"s",
            1,
            put_with_expiry(b"one", ExpiryPolicy::Session),
        ));
        replica.apply_command(&write_in_session(
            b"s",
            2,
            put_with_expiry(b"two", ExpiryPolicy::Session),
        ));
        replica.apply_command(&write_in_session(
            b"s",
            3,
            put_with_expiry(b"stays", ExpiryPolicy::Permanent),
        ));
        assert_eq!(replica.machine.expiry(b"one"), Some(Expiry::WithSession(b"s")));
        replica
    };
    let mut closed = setup();
    closed.apply_command(&Command::CloseSession(session_id(b"s")));
    assert_eq!(expired_keys(&closed), ["one", "two"]);

    let mut timed_out = setup();
    assert_eq!(timed_out.machine.next_deadline(), Some(LogTime(11 * SECOND)));
    timed_out.time = 9 * SECOND;
    timed_out.apply_command(&Command::OpenSession {
        id: session_id(b"s"),
        timeout: Some(Duration::from_secs(5)),
    });
    assert!(advance_to(&mut timed_out, 13).is_empty(), "the repeated open kept the session alive");
    assert_eq!(advance_to(&mut timed_out, 14), ["one", "two"]);

    let mut replaced = setup();
    replaced.time = 2 * SECOND;
    let newer = session("s", 2);
    replaced.apply_command(&Command::OpenSession { id: newer, timeout: None });
    assert_eq!(expired_keys(&replaced), ["one", "two"]);

    let mut evicted = setup();
    evicted.apply_settings(Settings { max_sessions: 1, ..Settings::default() });
    evicted.apply_command(&Command::OpenSession { id: session_id(b"t"), timeout: None });
    assert_eq!(expired_keys(&evicted), ["one", "two"]);
    assert_eq!(evicted.value(b"stays").unwrap(), b"v");
}

#[test]
fn session_reusing_a_closed_name_keeps_its_first_key() {
    let mut replica = TestReplica::at_time(SECOND);
    replica.apply_command(&write_in_session(
        b"s",
        1,
        put_with_expiry(b"old", ExpiryPolicy::Session),
    ));
    replica.apply_command(&Command::CloseSession(session_id(b"s")));
    replica.time = 2 * SECOND;
    replica.apply_command(&session_write(
        session("s", 2),
        1,
        put_with_expiry(b"new", ExpiryPolicy::Session),
    ));
    assert_eq!((expired_keys(&replica), replica.value(b"old")), (vec![], None));
    assert_eq!(replica.value(b"new").unwrap(), b"v");
}

#[test]
fn session_expiry_requires_a_session() {
    let operation = put_with_expiry(b"k", ExpiryPolicy::Session);
    let bytes = encode_command(&Command::Change { session: None, operation });
    assert!(matches!(
        check_command(&bytes, 100),
        Err(InvalidCommandError::Malformed(DecodeError::Invalid { field: "lifetime", .. }))
    ));
}

#[test]
fn keys_per_session_are_limited() {
    let mut replica = TestReplica::at_time(SECOND);
    for number in 0..u64::from(MAX_SESSION_KEYS) {
        let key = number.to_string();
        replica.apply_command(&write_in_session(
            b"s",
            1 + number,
            put_with_expiry(key.as_bytes(), ExpiryPolicy::Session),
        ));
    }
    let header = SessionHeader { id: session_id(b"s"), number: 2000, lowest: 2000 };
    let session = Some(header);
    let over_limit =
        Command::Change { session, operation: put_with_expiry(b"more", ExpiryPolicy::Session) };
    assert_eq!(replica.execute(&over_limit), Response::Refused(CommandRejection::TooManyKeys));
    assert_eq!(replica.value(b"more"), None);
    let header = SessionHeader { number: 2001, ..header };
    let overwrite = put_with_expiry(b"7", ExpiryPolicy::Session);
    let response =
        replica.execute(&Command::Change { session: Some(header), operation: overwrite });
    assert_eq!(
        response,
        Response::Put { version: 2 },
        "the key is already attached to the session"
    );
}

#[test]
fn mass_key_expiry_is_spread_over_entries() {
    let mut replica = TestReplica::at_time(SECOND);
    for number in 0..2500_u32 {
        replica.apply_operation(put_with_expiry(format!("{number:04}").as_bytes(), ttl_secs(5)));
    }
    // Each entry deletes at most 1,024 keys.
    let expired_counts: Vec<usize> = (0..4).map(|_| advance_to(&mut replica, 6).len()).collect();
    assert_eq!(expired_counts, [1024, 1024, 452, 0]);
}

#[test]
fn deleting_keys_of_expired_sessions_is_spread_over_entries() {
    let mut replica = TestReplica::at_time(SECOND);
    for name in [b"a", b"b", b"c"] {
        let timeout = Some(Duration::from_secs(5));
        replica.apply_command(&Command::OpenSession { id: session_id(name), timeout });
        for seq in 1..=600 {
            let key = [&name[..], format!("{seq}").as_bytes()].concat();
            replica.apply_command(&write_in_session(
                name,
                seq,
                put_with_expiry(&key, ExpiryPolicy::Session),
            ));
        }
    }
    let expired_counts: Vec<usize> = (0..4).map(|_| advance_to(&mut replica, 6).len()).collect();
    assert_eq!(expired_counts, [600, 600, 600, 0], "each session also has 600 cached responses");
}

/// Opens a session one second after the previous one, optionally with a key of the same name.
/// Returns the names of all sessions in the table.
fn open_next_session(replica: &mut TestReplica, name: &str, has_key: bool) -> String {
    replica.time += SECOND;
    let id = SessionId { name: name.as_bytes(), opened_at: LogTime(replica.time) };
    replica.apply_command(&if has_key {
        session_write(id, 1, put_with_expiry(name.as_bytes(), ExpiryPolicy::Session))
    } else {
        Command::OpenSession { id, timeout: None }
    });
    (b'a'..=b'h')
        .filter(|name| replica.machine.session(&[*name]).is_some())
        .map(char::from)
        .collect()
}

#[test]
fn sessions_with_keys_are_evicted_last() {
    let mut replica = TestReplica::at_time(SECOND);
    replica.apply_settings(Settings { max_sessions: 3, ..Settings::default() });
    open_next_session(&mut replica, "a", true);
    open_next_session(&mut replica, "b", false);
    assert_eq!(open_next_session(&mut replica, "c", false), "abc");
    assert_eq!(
        open_next_session(&mut replica, "d", true),
        "acd",
        "`a` was idle longer, but has a key"
    );
    assert_eq!(open_next_session(&mut replica, "e", true), "ade");
    assert_eq!(
        open_next_session(&mut replica, "f", false),
        "def",
        "the new session is never evicted"
    );
    assert_eq!(expired_keys(&replica), ["a"]);
    assert_eq!(open_next_session(&mut replica, "g", false), "deg");
    replica.apply_operation(Operation::Delete { key: b"d" });
    assert_eq!(open_next_session(&mut replica, "h", false), "egh", "`d` has lost its key");
}

#[test]
fn mass_session_expiry_is_spread_over_entries() {
    let mut replica = TestReplica::at_time(SECOND);
    for number in 0..2500_u32 {
        let name = number.to_le_bytes();
        replica.apply_command(&Command::OpenSession { id: session_id(&name), timeout: None });
    }
    // The default session timeout is one hour, and each entry removes at most 1,024 sessions.
    let session_counts = [3601; 3].map(|second| {
        advance_to(&mut replica, second);
        replica.machine.session_count()
    });
    assert_eq!(session_counts, [1476, 452, 0]);
}

#[test]
fn snapshot_preserves_expiry_order() {
    let mut replica = TestReplica::at_time(SECOND);
    for number in 0..5000_u64 {
        let policy =
            if number % 5 == 0 { ExpiryPolicy::Permanent } else { ttl_secs(1 + number % 13) };
        replica.apply_operation(put_with_expiry(&number.to_le_bytes(), policy));
    }
    let mut content = bytes::BytesMut::new();
    let mut image = replica.machine.image();
    while image.next_chunk(&mut content, 1 << 20) {}
    let mut loader = crate::kv::Loader::new();
    loader.feed(&content).unwrap();
    let loaded = loader.finish().unwrap();
    assert_eq!(loaded.expiring_key_count(), 4000);
    let [original, loaded] = [&replica.machine, &loaded].map(|state| &state.machine.expiry_index);
    assert!(loaded.expiring_after(LogTime(0)).eq(original.expiring_after(LogTime(0))));
}

#[test]
fn renewing_ttl_does_not_copy_long_key() {
    let mut replica = TestReplica::at_time(SECOND);
    replica.apply_operation(put_with_expiry(&[7; 40], ttl_secs(5)));
    replica.apply_operation(put_with_expiry(&[7; 40], ttl_secs(6)));
    let expiry_index = &replica.machine.machine.expiry_index;
    let (_, key_in_time_index) = expiry_index.expiring_after(LogTime(0)).next().unwrap();
    assert_eq!(key_in_time_index.as_ptr(), expiry_index.nth(0).unwrap().as_ptr());
}
