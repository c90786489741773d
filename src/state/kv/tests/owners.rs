//! Sessions that belong to the user who has opened them.

use super::snapshots::{content, load};
use super::*;

const PAYMENTS: SessionId<'_> = session("payments", 1);
const OPEN: Command<'_> = Command::OpenSession { id: PAYMENTS, timeout: None };

fn at_level(level: u32) -> Fed {
    let mut fed = Fed::at(9 * SECOND);
    fed.raise(level);
    fed
}

fn increment(number: u64, key: &[u8]) -> Command<'_> {
    numbered(PAYMENTS, number, Operation::Increment { key, by: 1 })
}

fn loaded(machine: &Machine) -> Result<Machine, LoadError> {
    load(&content(machine), 1 << 20)
}

#[test]
fn no_command_of_another_user_changes_a_session_also_after_a_snapshot() {
    let put = transaction(|it| {
        it.otherwise_do(&Action::PutWithSession { key: b"k", value: b"", session: b"payments" });
    });
    let nested = transaction(|it| _ = it.then_do(&Action::Nested(put)));
    let later = SessionId { opened_at: LogTime(2 * SECOND), ..PAYMENTS };
    let commands = [
        increment(1, b"k"),
        increment(2, b"k"),
        OPEN,
        Command::OpenSession { id: later, timeout: None },
        Command::CloseSession(PAYMENTS),
        Command::Transact { session: None, transaction: put },
        Command::Transact { session: None, transaction: nested },
    ];
    for opening in [OPEN, increment(1, b"sum")] {
        let mut fed = at_level(6);
        fed.command_of(Some("billing"), &opening);
        fed.machine = loaded(&fed.machine).unwrap();
        let hash = fed.machine.state_hash();
        for command in &commands {
            let (_, answer) = fed.command_of(Some("guest"), command);
            assert_eq!(answer, FOREIGN_SESSION_ANSWER, "{command:?}");
            assert_eq!(fed.machine.state_hash(), hash, "{command:?}");
        }
        fed.command_of(Some("billing"), &increment(2, b"second"));
        assert_eq!(fed.value(b"second").unwrap(), b"1");
    }
}

#[test]
fn a_session_that_was_open_before_the_level_goes_on_without_an_owner() {
    let mut fed = at_level(5);
    let first = fed.command(&increment(1, b"sum"));
    fed.raise(6);
    assert_eq!(fed.command_of(Some("billing"), &increment(1, b"sum")), first);
    fed.command_of(Some("other"), &OPEN);
    fed.command_of(Some("other"), &increment(2, b"sum"));
    fed.command_of(Some("billing"), &increment(3, b"sum"));
    assert_eq!(fed.value(b"sum").unwrap(), b"3");
    assert_eq!(fed.machine.session_owner(b"payments"), None);
}

#[test]
fn the_name_of_a_closed_session_is_free() {
    let mut fed = at_level(6);
    fed.command_of(Some("billing"), &OPEN);
    fed.command_of(Some("billing"), &Command::CloseSession(PAYMENTS));
    assert_eq!(loaded(&fed.machine).unwrap().session_owner(b"payments"), None);
    let id = SessionId { opened_at: LogTime(2 * SECOND), ..PAYMENTS };
    fed.command_of(Some("guest"), &Command::OpenSession { id, timeout: None });
    assert_eq!(fed.machine.session_owner(b"payments"), Some("guest"));
}

#[test]
fn a_snapshot_below_the_level_has_no_owner() {
    let mut fed = at_level(5);
    fed.command_of(Some("billing"), &OPEN);
    let refused = loaded(&fed.machine).unwrap_err();
    assert!(matches!(refused, LoadError::Impossible { field: "feature level", .. }), "{refused}");
}
