//! Leases of etcd's clients are kept or refused, never evicted.

use super::*;

const OPENED: Answer<'_> = Answer::SessionOpened;
const FULL: Answer<'_> = Answer::Refused(CommandRefusal::TooManyKeys);

/// A machine with room for two sessions.
fn small(level: u32) -> Fed {
    let mut fed = Fed::at(100 * SECOND);
    fed.raise(level);
    fed.set(Settings { max_sessions: 2, ..Settings::default() });
    fed
}

#[track_caller]
fn open(fed: &mut Fed, id: SessionId<'_>, expected: &Answer<'_>) {
    assert_eq!(&fed.answer(&Command::OpenSession { id, timeout: None }), expected);
}

fn remembers(fed: &Fed, name: &str) -> bool {
    fed.machine.view().session(name.as_bytes()).is_some()
}

#[test]
fn a_lease_without_room_is_refused_and_no_session_evicts_one() {
    let mut fed = small(6);
    open(&mut fed, session("etcd-lease-1", 1), &OPENED);
    open(&mut fed, session("etcd-lease-2", 2), &OPENED);
    open(&mut fed, session("etcd-lease-3", 3), &FULL);
    for (name, second) in [("a", 4), ("b", 5), ("c", 6)] {
        open(&mut fed, session(name, second), &OPENED);
    }
    let names = ["etcd-lease-1", "etcd-lease-2", "etcd-lease-3", "a", "b", "c"];
    assert_eq!(names.map(|name| remembers(&fed, name)), [true, true, false, false, true, true]);
    open(&mut fed, session("etcd-lease-1", 1), &OPENED);

    fed.command(&Command::CloseSession(session("etcd-lease-2", 2)));
    open(&mut fed, session("etcd-lease-3", 7), &OPENED);
    open(&mut fed, session("etcd-lease-4", 8), &FULL);
}

#[test]
fn a_lease_does_not_replace_one_of_the_same_name() {
    let mut fed = small(6);
    open(&mut fed, session("etcd-lease-1", 1), &OPENED);
    let in_use = CommandRefusal::SessionInUse { opened_at: LogTime(SECOND) };
    open(&mut fed, session("etcd-lease-1", 2), &Answer::Refused(in_use));
}

#[test]
fn below_their_level_leases_are_evicted_as_earlier_versions_do() {
    let mut fed = small(5);
    for (name, second) in [("etcd-lease-1", 1), ("a", 2), ("etcd-lease-2", 3), ("etcd-lease-3", 4)]
    {
        open(&mut fed, session(name, second), &OPENED);
    }
    assert!(!remembers(&fed, "etcd-lease-1") && !remembers(&fed, "a"));
    fed.raise(6);
    open(&mut fed, session("b", 5), &OPENED);
    assert!(remembers(&fed, "etcd-lease-2"), "it was granted before the upgrade");
}
