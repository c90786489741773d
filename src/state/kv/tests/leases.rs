//! Tests of etcd leases, which are sessions that are never evicted. At the limit, new leases are
//! rejected instead. A session is a lease if its name starts with `etcd-lease-`. The rules depend
//! on the cluster's feature level ("level" below).

use super::snapshots::{load_snapshot, snapshot_bytes};
use super::*;

const HOUR_SECS: u64 = 3600;
const DAY_SECS: u64 = 24 * HOUR_SECS;

const OPENED: Response<'_> = Response::SessionOpened;
const LIMIT_REACHED: Response<'_> = Response::Refused(CommandRejection::TooManyKeys);

/// Returns a replica that allows two sessions.
fn small_replica(level: u32) -> TestReplica {
    let mut replica = TestReplica::at_time(100 * SECOND);
    replica.raise_feature_level(level);
    replica.apply_settings(Settings { max_sessions: 2, ..Settings::default() });
    replica
}

#[track_caller]
fn assert_open_response(replica: &mut TestReplica, id: SessionId<'_>, expected: &Response<'_>) {
    assert_eq!(&replica.execute(&Command::OpenSession { id, timeout: None }), expected);
}

fn has_session(replica: &TestReplica, name: &str) -> bool {
    replica.machine.view().session(name.as_bytes()).is_some()
}

#[test]
fn lease_over_limit_is_rejected_and_leases_are_never_evicted() {
    let mut replica = small_replica(6);
    assert_open_response(&mut replica, session("etcd-lease-1", 1), &OPENED);
    assert_open_response(&mut replica, session("etcd-lease-2", 2), &OPENED);
    assert_open_response(&mut replica, session("etcd-lease-3", 3), &LIMIT_REACHED);
    for (name, second) in [("a", 4), ("b", 5), ("c", 6)] {
        assert_open_response(&mut replica, session(name, second), &OPENED);
    }
    let names = ["etcd-lease-1", "etcd-lease-2", "etcd-lease-3", "a", "b", "c"];
    assert_eq!(
        names.map(|name| has_session(&replica, name)),
        [true, true, false, false, true, true]
    );
    assert_open_response(&mut replica, session("etcd-lease-1", 1), &OPENED);

    replica.apply_command(&Command::CloseSession(session("etcd-lease-2", 2)));
    assert_open_response(&mut replica, session("etcd-lease-3", 7), &OPENED);
    assert_open_response(&mut replica, session("etcd-lease-4", 8), &LIMIT_REACHED);
}

#[test]
fn lease_does_not_replace_lease_of_same_name() {
    let mut replica = small_replica(6);
    assert_open_response(&mut replica, session("etcd-lease-1", 1), &OPENED);
    let in_use = CommandRejection::SessionInUse { opened_at: LogTime(SECOND) };
    assert_open_response(&mut replica, session("etcd-lease-1", 2), &Response::Refused(in_use));
}

#[test]
fn leases_are_evictable_below_level_6() {
    let mut replica = small_replica(5);
    for (name, second) in [("etcd-lease-1", 1), ("a", 2), ("etcd-lease-2", 3), ("etcd-lease-3", 4)]
    {
        assert_open_response(&mut replica, session(name, second), &OPENED);
    }
    assert!(!has_session(&replica, "etcd-lease-1") && !has_session(&replica, "a"));
    replica.raise_feature_level(6);
    assert_open_response(&mut replica, session("b", 5), &OPENED);
    assert!(
        has_session(&replica, "etcd-lease-2"),
        "a lease granted before the upgrade is also protected"
    );
}

fn open_command(id: SessionId<'_>, timeout_secs: u64) -> Command<'_> {
    Command::OpenSession { id, timeout: Some(Duration::from_secs(timeout_secs)) }
}

/// Advances log time and applies a no-op entry.
fn advance_time(replica: &mut TestReplica, seconds: u64) {
    replica.time += seconds * SECOND;
    replica.apply_entry(EntryKind::NOOP, &[]).unwrap();
}

/// Returns a new replica restored from a snapshot of `replica`.
fn restore_from_snapshot(replica: &TestReplica) -> TestReplica {
    TestReplica {
        machine: load_snapshot(&snapshot_bytes(&replica.machine), 1 << 16).unwrap(),
        time: replica.time,
    }
}

#[test]
fn session_timeout_does_not_cap_leases_from_level_8() {
    let mut replica = TestReplica::at_time(100 * SECOND);
    replica.raise_feature_level(7);
    replica.apply_command(&open_command(session("etcd-lease-1", 1), DAY_SECS));
    advance_time(&mut replica, HOUR_SECS);
    assert!(
        !has_session(&replica, "etcd-lease-1"),
        "below level 8 the session timeout caps the lease"
    );

    replica.apply_command(&open_command(session("etcd-lease-2", 2), DAY_SECS));
    replica.apply_command(&open_command(session("other", 2), DAY_SECS));
    assert_open_response(&mut replica, session("etcd-lease-3", 2), &OPENED);
    let mut restored_before_upgrade = restore_from_snapshot(&replica);
    replica.raise_feature_level(8);
    restored_before_upgrade.raise_feature_level(8);
    for mut replica in [restore_from_snapshot(&replica), restored_before_upgrade, replica] {
        advance_time(&mut replica, DAY_SECS - 1);
        let names = ["etcd-lease-2", "other", "etcd-lease-3"];
        assert_eq!(names.map(|name| has_session(&replica, name)), [true, false, false]);
        assert_eq!(replica.machine.next_deadline(), Some(LogTime(replica.time + SECOND)));
        advance_time(&mut replica, 1);
        assert!(!has_session(&replica, "etcd-lease-2"));
    }
}

#[test]
fn longest_lease_is_reported_capped_and_never_shortened() {
    const MAX_TTL_SECS: u64 = 9_000_000_000;
    let id = session("etcd-lease-1", 1);
    let is_valid =
        |id, seconds| check_command(&encode_command(&open_command(id, seconds)), 100).is_ok();
    assert!(is_valid(id, MAX_TTL_SECS) && !is_valid(id, MAX_TTL_SECS + 1));
    assert!(!is_valid(session("other", 1), 366 * DAY_SECS + 1));

    let mut replica = TestReplica::at_time(1_800_000_000 * SECOND);
    replica.raise_feature_level(8);
    replica.apply_command(&open_command(id, MAX_TTL_SECS));
    let mut replica = restore_from_snapshot(&replica);
    let response = replica.query(&Query::Session { name: id.name });
    let Ok(Response::Session(Some(response))) = Response::decode(&response) else {
        panic!("{response:?}")
    };
    // The reported timeout is capped at 366 days, the maximum that older clients accept.
    assert_eq!(response.timeout, Some(Duration::from_secs(366 * DAY_SECS)));
    advance_time(&mut replica, DAY_SECS);
    assert_eq!(
        replica.execute(&open_command(id, HOUR_SECS)),
        OPENED,
        "an older `raft-gate` renews with a shorter timeout"
    );
    assert_eq!(
        replica.machine.next_deadline(),
        Some(LogTime(replica.time + MAX_TTL_SECS * SECOND))
    );
    replica.apply_command(&Command::CloseSession(id));
    assert_eq!(
        restore_from_snapshot(&replica).machine.next_deadline(),
        Some(LogTime(replica.time + HOUR_SECS * SECOND))
    );
}

#[test]
fn lease_limit_is_16_times_session_limit_from_level_8() {
    let mut replica = small_replica(8);
    for number in 0..32 {
        assert_open_response(&mut replica, session(&format!("etcd-lease-{number}"), 1), &OPENED);
    }
    assert_open_response(&mut replica, session("etcd-lease-32", 1), &LIMIT_REACHED);
}

/// Attaches keys to a session, 128 at a time, until that is rejected. Returns the final key count.
fn fill_session(replica: &mut TestReplica, session: &[u8]) -> u64 {
    loop {
        let (key_count, mut builder) = (replica.machine.key_count(), TransactionBuilder::default());
        for number in key_count..key_count + 128 {
            builder.then_do(&Action::PutWithSession {
                key: &number.to_be_bytes(),
                value: b"",
                session,
            });
        }
        let transaction = builder.transaction().unwrap();
        if replica.execute(&Command::Transact { session: None, transaction }) == LIMIT_REACHED {
            return key_count;
        }
    }
}

#[test]
fn lease_holds_131072_keys_from_level_8_and_one_entry_deletes_them() {
    let (mut replica, id) = (small_replica(7), session("etcd-lease-1", 1));
    assert_open_response(&mut replica, id, &OPENED);
    assert_eq!(fill_session(&mut replica, id.name), 1024);
    replica.raise_feature_level(8);
    assert_eq!(fill_session(&mut replica, id.name), 131_072);
    let mut replica = restore_from_snapshot(&replica);
    replica.apply_command(&Command::CloseSession(id));
    assert_eq!((replica.machine.key_count(), replica.machine.expired().1.count()), (0, 131_072));

    assert_open_response(&mut replica, session("other", 2), &OPENED);
    assert_eq!(fill_session(&mut replica, b"other"), 1024);
}
