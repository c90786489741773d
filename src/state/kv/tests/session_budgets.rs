//! Tests of the separate limits for sessions with keys, open sessions without keys, and tombstones.

use super::snapshots::{load_snapshot, snapshot_bytes};
use super::*;

const LIMIT_REACHED: Response<'_> = Response::Refused(CommandRejection::TooManyKeys);

/// Returns a replica that allows two sessions, and so 32 with keys.
fn small_replica(level: u32) -> TestReplica {
    let mut replica = TestReplica::at_time(100 * SECOND);
    replica.raise_feature_level(level);
    replica.apply_settings(Settings { max_sessions: 2, ..Settings::default() });
    replica
}

fn attach(replica: &mut TestReplica, id: SessionId<'_>, seq: u64, key: &str) -> Response<'static> {
    let (key, lifetime) = (key.as_bytes(), ExpiryPolicy::Session);
    replica.execute(&session_write(id, seq, Operation::PutFor { key, value: b"", lifetime }))
}

fn open(replica: &mut TestReplica, id: SessionId<'_>) -> Response<'static> {
    replica.execute(&Command::OpenSession { id, timeout: None })
}

fn session_names(replica: &TestReplica) -> Vec<String> {
    let state = replica.machine.view();
    let sessions = state.sessions.states_after(b"");
    sessions.map(|(name, _)| name.escape_ascii().to_string()).collect()
}

#[test]
fn session_with_keys_is_evicted_only_below_level_13() {
    for (level, is_kept) in [(12, false), (13, true)] {
        let mut replica = small_replica(level);
        for (second, name) in (1..).zip(["holder", "b", "c", "d"]) {
            attach(&mut replica, session(name, second), 1, name);
        }
        assert_eq!(replica.machine.view().get(b"holder").is_some(), is_kept, "level {level}");
    }
}

#[test]
fn newcomer_is_rejected_at_the_limit_of_sessions_with_keys() {
    let mut original = small_replica(13);
    for second in 1..=32 {
        let name = second.to_string();
        assert_ne!(attach(&mut original, session(&name, second), 1, &name), LIMIT_REACHED);
    }
    let machine = load_snapshot(&snapshot_bytes(&original.machine), usize::MAX).unwrap();
    for mut replica in [TestReplica { machine, time: original.time }, original] {
        assert_eq!(attach(&mut replica, session("new", 40), 1, "new"), LIMIT_REACHED);
        let named = Action::PutWithSession { key: b"new", value: b"", session: b"new" };
        assert_eq!(replica.transact(|txn| _ = txn.then_do(&named)), LIMIT_REACHED);
        assert_ne!(attach(&mut replica, session("1", 1), 2, "second key"), LIMIT_REACHED);
        assert_ne!(attach(&mut replica, session("etcd-lease-1", 41), 1, "lease"), LIMIT_REACHED);

        replica.apply_operation(Operation::Delete { key: b"2" });
        assert_ne!(attach(&mut replica, session("new", 40), 2, "new"), LIMIT_REACHED);
    }
}

#[test]
fn tombstones_and_open_sessions_evict_only_their_own_kind() {
    let mut replica = small_replica(13);
    open(&mut replica, session("idle", 1));
    for (second, name) in (2..).zip(["t1", "t2", "t3", "t4"]) {
        open(&mut replica, session(name, second));
        replica.execute(&Command::CloseSession(session(name, second)));
    }
    assert_eq!(session_names(&replica), ["idle", "t3", "t4"]);
    let forgotten = Response::Refused(CommandRejection::SessionForgotten);
    assert_eq!(open(&mut replica, session("t2", 3)), forgotten);

    open(&mut replica, session("a", 10));
    open(&mut replica, session("b", 11));
    assert_eq!(session_names(&replica), ["a", "b", "t3", "t4"]);
}
