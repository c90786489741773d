//! Tests of `PutWithSession`, which attaches a key to a session other than the command's own.

use super::*;

const LEASE: SessionId<'_> = session("lease", 1);

fn replica_with_lease() -> TestReplica {
    let mut replica = TestReplica::at_time(SECOND);
    replica.apply_command(&Command::OpenSession { id: LEASE, timeout: None });
    replica
}

/// Puts the keys and attaches them to the session `lease`, if it is open.
fn put_with_lease(replica: &mut TestReplica, keys: &[&[u8]]) -> Response<'static> {
    replica.transact(|txn| {
        // An open time of 0 means that the session isn't open.
        let operand = Comparand::SessionOpened(LogTime(0));
        txn.require(&Condition { key: b"lease", sign: CompareOp::NotEqual, operand });
        for key in keys {
            txn.then_do(&Action::PutWithSession { key, value: b"v", session: b"lease" });
        }
    })
}

#[test]
fn key_is_deleted_with_its_session() {
    let mut replica = replica_with_lease();
    let put = Response::Put { version: 1 };
    let expected = Response::Transacted { matched: true, answers: vec![put.clone(), put] };
    assert_eq!(put_with_lease(&mut replica, &[b"a", b"b"]), expected);
    assert_eq!(replica.machine.expiry(b"a"), Some(Expiry::WithSession(b"lease")));
    replica.put(b"b", b"permanent");
    replica.apply_command(&Command::CloseSession(LEASE));
    assert_eq!((replica.value(b"a"), replica.value(b"b")), (None, Some(b"permanent".to_vec())));
    let not_open = Response::Transacted { matched: false, answers: vec![] };
    assert_eq!(put_with_lease(&mut replica, &[b"a"]), not_open);
}

#[test]
fn unknown_session_rejects_whole_transaction() {
    let mut replica = replica_with_lease();
    let response = replica.transact(|txn| {
        txn.then_do(&put(b"a", b""));
        txn.then_do(&Action::PutWithSession { key: b"b", value: b"", session: b"other" });
    });
    assert_eq!(response, Response::Refused(CommandRejection::SessionForgotten));
    assert_eq!(replica.machine.key_count(), 0);
}

#[test]
fn session_key_limit_applies_to_any_writer() {
    let mut replica = replica_with_lease();
    // A session may have 1,024 keys, and a transaction branch 128 actions.
    let keys: Vec<[u8; 2]> = (0..1025_u16).map(u16::to_be_bytes).collect();
    let keys: Vec<&[u8]> = keys.iter().map(|name| &name[..]).collect();
    for batch in keys[..1024].chunks(128) {
        assert!(matches!(put_with_lease(&mut replica, batch), Response::Transacted { .. }));
    }
    let rejected = Response::Refused(CommandRejection::TooManyKeys);
    assert_eq!(put_with_lease(&mut replica, &keys[1023..]), rejected);
    assert!(matches!(put_with_lease(&mut replica, &keys[1023..1024]), Response::Transacted { .. }));
}

#[test]
fn open_time_distinguishes_sessions_with_the_same_name() {
    let mut replica = replica_with_lease();
    let mut compare_open_time = |name, op, time| {
        let operand = Comparand::SessionOpened(LogTime(time));
        replica.condition_holds(&Condition { key: name, sign: op, operand })
    };
    assert!(compare_open_time(b"lease", CompareOp::Equal, SECOND));
    assert!(!compare_open_time(b"lease", CompareOp::Equal, SECOND + 1));
    assert!(compare_open_time(b"other", CompareOp::Equal, 0));
    let operand = Comparand::SessionOpened(LogTime(0));
    let too_long = Condition { key: &[b'x'; 65], sign: CompareOp::Equal, operand };
    assert!(txn_builder(|txn| _ = txn.require(&too_long)).transaction().is_err());
}
