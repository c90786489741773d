//! Compares the events with the changes of the state.

use std::borrow::Cow;

use proptest::prelude::*;

use super::inspections::created;
use super::properties::{Seen, contents, run, steps};
use super::*;

type Contents = BTreeMap<Vec<u8>, (Vec<u8>, u64, u64)>;

/// The state that a client reconstructs from the events of all keys.
fn follow(map: &mut Contents, events: &[Event<'_>]) {
    for Event { index, key, kind } in events {
        match kind {
            EventKind::Put { version, value } => {
                map.insert(key.to_vec(), (value.to_vec(), *version, index.0));
            }
            EventKind::Deleted | EventKind::Expired => {
                assert!(map.remove(*key).is_some(), "what isn't there has gone: {key:?}");
            }
        }
    }
}

/// The last entry again: a command that was applied.
fn entry_of(fed: &Fed, command: &Command<'_>) -> BytesMut {
    entry(EntryKind::COMMAND, fed.machine.applied(), fed.machine.log_time(), &encoded(command))
}

/// What the last entry has changed.
fn details<'a>(fed: &'a Fed, entry: &'a [u8], answer: &'a [u8]) -> Vec<DetailedEvent<'a>> {
    let (mut rewritten, mut swept) = (fed.machine.rewritten().iter().copied(), fed.machine.swept());
    let (entry, mut events) = (EntryRef::read(entry).unwrap(), Vec::new());
    DetailedEvent::add(entry, answer, &mut rewritten, &mut swept, &mut events);
    assert_eq!((rewritten.next(), swept.next()), (None, None), "each belongs to a change");
    events
}

/// Whether a command only writes keys, and leaves when they expire to these writes.
fn only_writes(command: &Command<'_>) -> bool {
    let sets = |operation: &Operation<'_>| matches!(operation, Operation::SetLifetime { .. });
    match command {
        Command::Change { operation, .. } => !sets(operation),
        Command::Transact { transaction, .. } => {
            let mut actions = transaction.actions(true).chain(transaction.actions(false));
            actions.all(|action| match action {
                Action::Change(operation) | Action::Attempt(operation) => !sets(&operation),
                action => !matches!(action, Action::Nested(_)),
            })
        }
        _ => true,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn who_follows_the_events_has_the_same_keys_after_every_entry(steps in steps()) {
        let mut map = Contents::new();
        run(&steps, |fed, seen| {
            let (expired, expired_after) = fed.machine.expired();
            expired.for_each(|key| assert!(map.remove(key).is_some(), "{key:?} went twice"));
            if let Seen::Command(command, answered_by, answer) = seen
                && answered_by == fed.machine.applied().index
            {
                let entry = entry_of(fed, command);
                let events = details(fed, &entry, &answer).into_iter().map(|it| it.event);
                follow(&mut map, &events.collect::<Vec<_>>());
            }
            expired_after.for_each(|key| assert!(map.remove(key).is_some(), "{key:?} went twice"));
            assert_eq!(map, contents(&fed.machine.view()));
        });
    }

    #[test]
    fn the_details_of_an_event_are_those_of_the_key(steps in steps()) {
        run(&steps, |fed, seen| {
            let Seen::Command(command, answered_by, answer) = seen else { return };
            if answered_by != fed.machine.applied().index {
                return;
            }
            let entry = entry_of(fed, command);
            let events = details(fed, &entry, &answer);
            let (created, only_writes) = (created(&fed.machine), only_writes(command));
            let last: BTreeMap<&[u8], Option<Written<'_>>> =
                events.iter().map(|it| (it.event.key, it.written)).collect();
            for (key, written) in last {
                // A session that ended with this entry has taken its keys with it.
                let (Some(written), Some(created)) = (written, created.get(key)) else { continue };
                assert_eq!(written.created.0, *created, "{key:?}");
                if let (true, Some(end)) = (only_writes, written.end) {
                    assert_eq!(fed.machine.key_end(key), Some(end), "{key:?}");
                }
            }
        });
    }
}

/// Checks that the events have these lengths, and that no bytes are read that end within one.
fn assert_whole_events_only(
    bytes: &[u8],
    lengths: impl Iterator<Item = usize>,
    reads: fn(&[u8]) -> bool,
) {
    let ends: Vec<usize> = (0..=bytes.len()).filter(|end| reads(&bytes[..*end])).collect();
    assert_eq!(ends[0], 0);
    assert!(ends.windows(2).map(|pair| pair[1] - pair[0]).eq(lengths), "{ends:?}");
}

#[test]
fn details_read_back_as_they_were_written() {
    let put = EventKind::Put { version: 9, value: Cow::Borrowed(&b"value"[..]) };
    let ends = [Some(KeyEnd::WithSession(b"ann")), Some(KeyEnd::At(LogTime(9))), None];
    let mut events: Vec<DetailedEvent<'_>> = ends
        .map(|end| DetailedEvent {
            event: Event { index: Index(7), key: b"a", kind: put.clone() },
            written: Some(Written { created: Index(3), end }),
        })
        .into();
    let event = Event { index: Index(8), key: b"a", kind: EventKind::Deleted };
    events.push(DetailedEvent { event, written: None });
    let bytes = written(|out| events.iter().for_each(|event| event.encode(out)));
    assert_eq!(DetailedEvent::decode_all(&bytes).as_deref(), Ok(&events[..]));
    let lengths = events.iter().map(DetailedEvent::encoded_bytes);
    assert_whole_events_only(&bytes, lengths, |cut| DetailedEvent::decode_all(cut).is_ok());
    let plain = written(|out| Event { index: Index(7), key: b"a", kind: put }.encode(out));
    assert!(DetailedEvent::decode_all(&plain).is_err());
}

#[test]
fn the_events_of_nested_transactions_come_in_the_order_of_their_steps() {
    let mut fed = Fed::default();
    fed.put(b"text", b"not a number");
    let delete = Action::Change(Operation::Delete { key: b"a" });
    let other = transaction(|it| _ = it.require(&Condition::absent(b"a")).otherwise_do(&delete));
    let transaction = transaction(|it| {
        it.then_do(&put(b"a", b"v"));
        it.then_do(&nested(&[put(b"refused", b"v"), increment(b"text")]));
        it.then_do(&Action::Nested(other));
        it.then_do(&Action::Replace { key: b"b", value: b"w" });
    });
    let command = Command::Transact { session: None, transaction };
    let answer = fed.command(&command).1;
    let entry = entry_of(&fed, &command);
    let mut events = Vec::new();
    Event::add(EntryRef::read(&entry).unwrap(), &answer, &mut events);
    let event = |key, kind| Event { index: Index(2), key, kind };
    let put = |value| EventKind::Put { version: 1, value: Cow::Borrowed(value) };
    let expected =
        [event(&b"a"[..], put(&b"v"[..])), event(b"a", EventKind::Deleted), event(b"b", put(b"w"))];
    assert_eq!(events, expected);
}

#[test]
fn events_read_back_as_they_were_written() {
    let put = |value| EventKind::Put { version: 9, value: Cow::Borrowed(value) };
    let events = [
        Event { index: Index(7), key: b"a", kind: put(b"value") },
        Event { index: Index(7), key: b"b", kind: put(b"") },
        Event { index: Index(8), key: b"a", kind: EventKind::Deleted },
        Event { index: Index(10), key: b"b", kind: EventKind::Expired },
    ];
    let bytes = written(|out| events.iter().for_each(|event| event.encode(out)));
    assert_eq!(Event::decode_all(&bytes).as_deref(), Ok(&events[..]));
    let lengths = events.iter().map(Event::encoded_bytes);
    assert_whole_events_only(&bytes, lengths, |cut| Event::decode_all(cut).is_ok());
    assert!(Event::decode_all(&[9; 40]).is_err());
}
