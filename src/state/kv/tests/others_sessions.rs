//! Keys that belong to a session other than that of the command.

use super::*;

const LEASE: SessionId<'_> = session("lease", 1);

fn with_lease() -> Fed {
    let mut fed = Fed::at(SECOND);
    fed.command(&Command::OpenSession { id: LEASE, timeout: None });
    fed
}

/// Puts these keys with the session `lease`, if it is open.
fn put_with_lease(fed: &mut Fed, keys: &[&[u8]]) -> Answer<'static> {
    fed.transact(|it| {
        let operand = Comparand::SessionOpened(LogTime(0));
        it.require(&Condition { key: b"lease", sign: Sign::NotEqual, operand });
        for key in keys {
            it.then_do(&Action::PutWithSession { key, value: b"v", session: b"lease" });
        }
    })
}

#[test]
fn a_key_is_deleted_with_the_session_it_was_put_with() {
    let mut fed = with_lease();
    let put = Answer::Put { version: 1 };
    let done = Answer::Transacted { matched: true, answers: vec![put.clone(), put] };
    assert_eq!(put_with_lease(&mut fed, &[b"a", b"b"]), done);
    assert_eq!(fed.machine.key_end(b"a"), Some(KeyEnd::WithSession(b"lease")));
    fed.put(b"b", b"permanent");
    fed.command(&Command::CloseSession(LEASE));
    assert_eq!((fed.value(b"a"), fed.value(b"b")), (None, Some(b"permanent".to_vec())));
    let not_open = Answer::Transacted { matched: false, answers: vec![] };
    assert_eq!(put_with_lease(&mut fed, &[b"a"]), not_open);
}

#[test]
fn without_such_a_session_the_whole_transaction_is_refused() {
    let mut fed = with_lease();
    let answer = fed.transact(|it| {
        it.then_do(&put(b"a", b""));
        it.then_do(&Action::PutWithSession { key: b"b", value: b"", session: b"other" });
    });
    assert_eq!(answer, Answer::Refused(Refusal::SessionForgotten));
    assert_eq!(fed.machine.keys(), 0);
}

#[test]
fn a_session_has_at_most_1024_keys_whoever_puts_them() {
    let mut fed = with_lease();
    let names: Vec<[u8; 2]> = (0..1025_u16).map(u16::to_be_bytes).collect();
    let names: Vec<&[u8]> = names.iter().map(|name| &name[..]).collect();
    for keys in names[..1024].chunks(128) {
        assert!(matches!(put_with_lease(&mut fed, keys), Answer::Transacted { .. }));
    }
    let refused = Answer::Refused(Refusal::TooManyKeys);
    assert_eq!(put_with_lease(&mut fed, &names[1023..]), refused);
    assert!(matches!(put_with_lease(&mut fed, &names[1023..1024]), Answer::Transacted { .. }));
}

#[test]
fn the_opening_time_of_a_session_tells_it_from_others_of_its_name() {
    let mut fed = with_lease();
    let mut opened = |name, sign, time| {
        let operand = Comparand::SessionOpened(LogTime(time));
        fed.holds(&Condition { key: name, sign, operand })
    };
    assert!(opened(b"lease", Sign::Equal, SECOND));
    assert!(!opened(b"lease", Sign::Equal, SECOND + 1));
    assert!(opened(b"other", Sign::Equal, 0));
    let operand = Comparand::SessionOpened(LogTime(0));
    let too_long = Condition { key: &[b'x'; 65], sign: Sign::Equal, operand };
    assert!(built(|it| _ = it.require(&too_long)).transaction().is_err());
}
