//! Tests of session ownership: from feature level 6 on, a session belongs to the user who opened
//! it.

use super::snapshots::{load_snapshot, snapshot_bytes};
use super::*;

const PAYMENTS_SESSION: SessionId<'_> = session("payments", 1);
const OPEN_COMMAND: Command<'_> = Command::OpenSession { id: PAYMENTS_SESSION, timeout: None };

fn replica_at_level(level: u32) -> TestReplica {
    let mut replica = TestReplica::at_time(9 * SECOND);
    replica.raise_feature_level(level);
    replica
}

fn increment(seq: u64, key: &[u8]) -> Command<'_> {
    session_write(PAYMENTS_SESSION, seq, Operation::Increment { key, by: 1 })
}

fn restore_from_snapshot(machine: &Machine) -> Result<Machine, LoadError> {
    load_snapshot(&snapshot_bytes(machine), 1 << 20)
}

#[test]
fn other_users_cannot_use_session_even_after_snapshot() {
    let put = transaction(|txn| {
        txn.otherwise_do(&Action::PutWithSession { key: b"k", value: b"", session: b"payments" });
    });
    let nested = transaction(|txn| _ = txn.then_do(&Action::Nested(put)));
    let later_id = SessionId { opened_at: LogTime(2 * SECOND), ..PAYMENTS_SESSION };
    let commands = [
        increment(1, b"k"),
        increment(2, b"k"),
        OPEN_COMMAND,
        Command::OpenSession { id: later_id, timeout: None },
        Command::CloseSession(PAYMENTS_SESSION),
        Command::Transact { session: None, transaction: put },
        Command::Transact { session: None, transaction: nested },
    ];
    for open_command in [OPEN_COMMAND, increment(1, b"sum")] {
        let mut replica = replica_at_level(6);
        replica.apply_command_as(Some("billing"), &open_command);
        replica.machine = restore_from_snapshot(&replica.machine).unwrap();
        let hash = replica.machine.state_hash();
        for command in &commands {
            let (_, response) = replica.apply_command_as(Some("guest"), command);
            assert_eq!(response, FOREIGN_SESSION_RESPONSE, "{command:?}");
            assert_eq!(replica.machine.state_hash(), hash, "{command:?}");
        }
        replica.apply_command_as(Some("billing"), &increment(2, b"second"));
        assert_eq!(replica.value(b"second").unwrap(), b"1");
    }
}

#[test]
fn session_opened_before_upgrade_stays_unowned() {
    let mut replica = replica_at_level(5);
    let first_result = replica.apply_command(&increment(1, b"sum"));
    replica.raise_feature_level(6);
    assert_eq!(replica.apply_command_as(Some("billing"), &increment(1, b"sum")), first_result);
    replica.apply_command_as(Some("other"), &OPEN_COMMAND);
    replica.apply_command_as(Some("other"), &increment(2, b"sum"));
    replica.apply_command_as(Some("billing"), &increment(3, b"sum"));
    assert_eq!(replica.value(b"sum").unwrap(), b"3");
    assert_eq!(replica.machine.session_owner(b"payments"), None);
}

#[test]
fn closed_session_name_can_be_reused_by_any_user() {
    let mut replica = replica_at_level(6);
    replica.apply_command_as(Some("billing"), &OPEN_COMMAND);
    replica.apply_command_as(Some("billing"), &Command::CloseSession(PAYMENTS_SESSION));
    assert_eq!(restore_from_snapshot(&replica.machine).unwrap().session_owner(b"payments"), None);
    let id = SessionId { opened_at: LogTime(2 * SECOND), ..PAYMENTS_SESSION };
    replica.apply_command_as(Some("guest"), &Command::OpenSession { id, timeout: None });
    assert_eq!(replica.machine.session_owner(b"payments"), Some("guest"));
}

#[test]
fn snapshot_with_owner_below_feature_level_is_rejected() {
    let mut replica = replica_at_level(5);
    replica.apply_command_as(Some("billing"), &OPEN_COMMAND);
    let error = restore_from_snapshot(&replica.machine).unwrap_err();
    assert!(matches!(error, LoadError::Impossible { field: "feature level", .. }), "{error}");
}
