//! Tests of opening a session with a nonce, which keeps two clients from getting the same session.

use super::snapshots::{load_snapshot, snapshot_bytes};
use super::*;
use crate::machine::sessions::NONCE_FEATURE_LEVEL;

const ID: SessionId<'_> = session("web", 1);
const IN_USE: Response<'_> =
    Response::Refused(CommandRejection::SessionInUse { opened_at: ID.opened_at });

fn replica_at_level(level: u32) -> TestReplica {
    let mut replica = TestReplica::at_time(9 * SECOND);
    replica.raise_feature_level(level);
    replica
}

fn open_command(id: SessionId<'_>, nonce: u64) -> Vec<u8> {
    encode_to_vec(|out| id.encode_open(None, Some(nonce), out))
}

fn open_as(replica: &mut TestReplica, user: Option<&str>, nonce: u64) -> Response<'static> {
    let command = &open_command(ID, nonce);
    let result = match user.map(|user| UserCommand::new(user, command, false)) {
        Some(user_command) => replica.apply_entry(EntryKind::USER_COMMAND, &user_command.encode()),
        None => replica.apply_entry(EntryKind::COMMAND, command),
    };
    Response::decode(result.unwrap().1.leak()).unwrap()
}

#[test]
fn only_the_first_nonce_opens_a_session_even_after_a_renewal_and_a_snapshot() {
    let increment = session_write(ID, 1, Operation::Increment { key: b"sum", by: 1 });
    for user in [None, Some("billing")] {
        let mut replica = replica_at_level(NONCE_FEATURE_LEVEL);
        assert_eq!(open_as(&mut replica, user, 7), Response::SessionOpened);
        let first_result = replica.apply_command_as(user, &increment);
        let renewal = Command::OpenSession { id: ID, timeout: None };
        assert_eq!(replica.execute(&renewal), Response::SessionOpened);
        replica.machine = load_snapshot(&snapshot_bytes(&replica.machine), 1).unwrap();

        let hash = replica.machine.state_hash();
        assert_eq!(open_as(&mut replica, user, 8), IN_USE);
        assert_eq!(replica.machine.state_hash(), hash);
        assert_eq!(open_as(&mut replica, user, 7), Response::SessionOpened);
        assert_eq!(replica.apply_command_as(user, &increment), first_result);
    }
}

#[test]
fn nonce_does_not_join_a_session_that_was_created_without_one() {
    let first_write = session_write(ID, 1, Operation::Delete { key: b"k" });
    for (command, expected) in [
        (Command::OpenSession { id: ID, timeout: None }, IN_USE),
        (first_write, IN_USE),
        (Command::CloseSession(ID), Response::Refused(CommandRejection::SessionForgotten)),
    ] {
        let mut replica = replica_at_level(NONCE_FEATURE_LEVEL);
        replica.apply_command(&command);
        assert_eq!(open_as(&mut replica, None, 0), expected, "{command:?}");
    }
}

#[test]
fn state_hash_covers_the_nonce() {
    let [first, second] = [7, 8].map(|nonce| {
        let mut replica = replica_at_level(NONCE_FEATURE_LEVEL);
        open_as(&mut replica, None, nonce);
        replica.machine.state_hash()
    });
    assert_ne!(first, second);
}

#[test]
fn snapshot_with_nonce_needs_its_feature_level() {
    let mut replica = replica_at_level(NONCE_FEATURE_LEVEL - 1);
    open_as(&mut replica, None, 7);
    let error = load_snapshot(&snapshot_bytes(&replica.machine), 1 << 20).unwrap_err();
    assert!(matches!(error, LoadError::Impossible { field: "feature level", .. }), "{error}");
}

#[test]
fn nonce_follows_the_fields_of_a_plain_open() {
    let plain = encode_command(&Command::OpenSession { id: ID, timeout: None });
    let command = open_command(ID, 7);
    assert_eq!(command, [&[16, 2], &plain[2..], &7_u64.to_le_bytes()].concat());
    assert_eq!(Command::decode(&command), Command::decode(&plain));
    assert!(Command::decode(&command[..command.len() - 1]).is_err());

    let mut close = encode_command(&Command::CloseSession(ID));
    close[1] = command[1];
    assert!(Command::decode(&close).is_err());
}
