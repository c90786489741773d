//! Leases of etcd's clients are kept or refused, never evicted.

use super::snapshots::{content, load};
use super::*;

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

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

fn opening(id: SessionId<'_>, seconds: u64) -> Command<'_> {
    Command::OpenSession { id, timeout: Some(Duration::from_secs(seconds)) }
}

/// Applies an entry so many seconds later.
fn wait(fed: &mut Fed, seconds: u64) {
    fed.time += seconds * SECOND;
    fed.entry(EntryKind::NOOP, &[]).unwrap();
}

/// A machine that has got the state from a snapshot.
fn restored(fed: &Fed) -> Fed {
    Fed { machine: load(&content(&fed.machine), 1 << 16).unwrap(), time: fed.time }
}

#[test]
fn from_level_8_on_the_timeout_of_the_settings_does_not_cut_a_lease() {
    let mut fed = Fed::at(100 * SECOND);
    fed.raise(7);
    fed.command(&opening(session("etcd-lease-1", 1), DAY));
    wait(&mut fed, HOUR);
    assert!(!remembers(&fed, "etcd-lease-1"), "earlier versions cut it");

    fed.command(&opening(session("etcd-lease-2", 2), DAY));
    fed.command(&opening(session("other", 2), DAY));
    open(&mut fed, session("etcd-lease-3", 2), &OPENED);
    let mut before = restored(&fed);
    fed.raise(8);
    before.raise(8);
    for mut fed in [restored(&fed), before, fed] {
        wait(&mut fed, DAY - 1);
        let names = ["etcd-lease-2", "other", "etcd-lease-3"];
        assert_eq!(names.map(|name| remembers(&fed, name)), [true, false, false]);
        assert_eq!(fed.machine.due(), Some(LogTime(fed.time + SECOND)));
        wait(&mut fed, 1);
        assert!(!remembers(&fed, "etcd-lease-2"));
    }
}

#[test]
fn the_longest_lease_needs_level_8_and_earlier_clients_can_read_and_renew_it() {
    const LONGEST: u64 = 9_000_000_000;
    let id = session("etcd-lease-1", 1);
    let level = |id, seconds| level_of_command(&encoded(&opening(id, seconds)), 100).ok();
    let levels = [366 * DAY, 366 * DAY + 1, LONGEST, LONGEST + 1].map(|it| level(id, it));
    assert_eq!(levels, [Some(0), Some(8), Some(8), None]);
    assert_eq!(level(session("other", 1), 366 * DAY + 1), None);

    let mut fed = Fed::at(1_800_000_000 * SECOND);
    fed.raise(8);
    fed.command(&opening(id, LONGEST));
    let mut fed = restored(&fed);
    let told = fed.query(&Query::Session { name: id.name });
    let Ok(Answer::Session(Some(told))) = Answer::decode(&told) else { panic!("{told:?}") };
    assert_eq!(told.timeout, Some(Duration::from_secs(366 * DAY)));
    wait(&mut fed, DAY);
    assert_eq!(fed.answer(&opening(id, HOUR)), OPENED, "as an earlier gate renews it");
    assert_eq!(fed.machine.due(), Some(LogTime(fed.time + LONGEST * SECOND)));
    fed.command(&Command::CloseSession(id));
    assert_eq!(restored(&fed).machine.due(), Some(LogTime(fed.time + HOUR * SECOND)));
}

#[test]
fn from_level_8_on_there_is_room_for_16_times_as_many_leases_as_sessions() {
    let mut fed = small(8);
    for number in 0..32 {
        open(&mut fed, session(&format!("etcd-lease-{number}"), 1), &OPENED);
    }
    open(&mut fed, session("etcd-lease-32", 1), &FULL);
}

/// Puts keys with a session, 128 at a time, until that is refused. Returns how many it has then.
fn fill(fed: &mut Fed, session: &[u8]) -> u64 {
    loop {
        let (count, mut builder) = (fed.machine.keys(), TransactionBuilder::default());
        for number in count..count + 128 {
            builder.then_do(&Action::PutWithSession {
                key: &number.to_be_bytes(),
                value: b"",
                session,
            });
        }
        let transaction = builder.transaction().unwrap();
        if fed.answer(&Command::Transact { session: None, transaction }) == FULL {
            return count;
        }
    }
}

#[test]
fn from_level_8_on_a_lease_has_131072_keys_which_one_entry_deletes() {
    let (mut fed, id) = (small(7), session("etcd-lease-1", 1));
    open(&mut fed, id, &OPENED);
    assert_eq!(fill(&mut fed, id.name), 1024);
    fed.raise(8);
    assert_eq!(fill(&mut fed, id.name), 131_072);
    let mut fed = restored(&fed);
    fed.command(&Command::CloseSession(id));
    assert_eq!((fed.machine.keys(), fed.machine.expired().1.count()), (0, 131_072));

    open(&mut fed, session("other", 2), &OPENED);
    assert_eq!(fill(&mut fed, b"other"), 1024);
}
