//! Checks watch events against the actual state changes.

use std::borrow::Cow;

use proptest::prelude::*;

use super::inspections::create_indexes;
use super::properties::{AppliedStep, arb_steps, run_steps, store_contents};
use super::*;

/// The value, version and modification index of each key.
type StoreContents = BTreeMap<Vec<u8>, (Vec<u8>, u64, u64)>;

/// Applies events to `map`, as a client that watches all keys would.
fn replay_events(map: &mut StoreContents, events: &[Event<'_>]) {
    for Event { index, key, kind } in events {
        match kind {
            EventKind::Put { version, value } => {
                map.insert(key.to_vec(), (value.to_vec(), *version, index.0));
            }
            EventKind::Deleted | EventKind::Expired => {
                assert!(map.remove(*key).is_some(), "removal event for a missing key: {key:?}");
            }
        }
    }
}

/// Rebuilds the last applied entry, which contained `command`.
fn last_entry(replica: &TestReplica, command: &Command<'_>) -> BytesMut {
    encode_entry(
        EntryKind::COMMAND,
        replica.machine.applied(),
        replica.machine.log_time(),
        &encode_command(command),
    )
}

/// Derives the detailed events of the last entry.
fn detailed_events<'a>(
    replica: &'a TestReplica,
    entry: &'a [u8],
    response: &'a [u8],
) -> Vec<DetailedEvent<'a>> {
    let (mut creation_indexes, mut deleted_keys) =
        (replica.machine.creation_indexes().iter().copied(), replica.machine.range_deleted_keys());
    let (entry, mut events) = (EntryRef::read(entry).unwrap(), Vec::new());
    DetailedEvent::collect_from_entry(
        entry,
        response,
        &mut creation_indexes,
        &mut deleted_keys,
        &mut events,
    );
    assert_eq!(
        (creation_indexes.next(), deleted_keys.next()),
        (None, None),
        "every creation index and deleted key belongs to an event"
    );
    events
}

/// Whether the command has no nested transaction, and sets expiries only as part of writing a
/// value.
fn has_only_plain_writes(command: &Command<'_>) -> bool {
    let sets_expiry =
        |operation: &Operation<'_>| matches!(operation, Operation::SetLifetime { .. });
    match command {
        Command::Change { operation, .. } => !sets_expiry(operation),
        Command::Transact { transaction, .. } => {
            let mut actions = transaction.actions(true).chain(transaction.actions(false));
            actions.all(|action| match action {
                Action::Change(operation) | Action::Attempt(operation) => !sets_expiry(&operation),
                action => !matches!(action, Action::Nested(_)),
            })
        }
        _ => true,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn replaying_events_reproduces_keys_after_every_entry(steps in arb_steps()) {
        let mut map = StoreContents::new();
        run_steps(&steps, |replica, applied| {
            let (expired, expired_after) = replica.machine.expired();
            expired.for_each(|key| assert!(map.remove(key).is_some(), "{key:?} was removed twice"));
            if let AppliedStep::Command(command, executed_at, response) = applied
                && executed_at == replica.machine.applied().index
            {
                let entry = last_entry(replica, command);
                let events = detailed_events(replica, &entry, &response).into_iter().map(|detailed| detailed.event);
                replay_events(&mut map, &events.collect::<Vec<_>>());
            }
            expired_after.for_each(|key| assert!(map.remove(key).is_some(), "{key:?} was removed twice"));
            assert_eq!(map, store_contents(&replica.machine.view()));
        });
    }

    #[test]
    fn event_details_match_key_metadata(steps in arb_steps()) {
        run_steps(&steps, |replica, applied| {
            let AppliedStep::Command(command, executed_at, response) = applied else { return };
            if executed_at != replica.machine.applied().index {
                return;
            }
            let entry = last_entry(replica, command);
            let events = detailed_events(replica, &entry, &response);
            let (created, only_writes) = (create_indexes(&replica.machine), has_only_plain_writes(command));
            let last_writes: BTreeMap<&[u8], Option<WriteDetails<'_>>> =
                events.iter().map(|detailed| (detailed.event.key, detailed.written)).collect();
            for (key, details) in last_writes {
                // If a session ended with this entry, its keys were deleted.
                let (Some(details), Some(created)) = (details, created.get(key)) else { continue };
                assert_eq!(details.created.0, *created, "{key:?}");
                if let (true, Some(expiry)) = (only_writes, details.end) {
                    assert_eq!(replica.machine.expiry(key), Some(expiry), "{key:?}");
                }
            }
        });
    }
}

/// Asserts that the events have the given lengths, and that decoding fails if the input ends within
/// an event.
fn assert_decodes_only_at_boundaries(
    bytes: &[u8],
    lengths: impl Iterator<Item = usize>,
    is_decodable: fn(&[u8]) -> bool,
) {
    let boundaries: Vec<usize> =
        (0..=bytes.len()).filter(|end| is_decodable(&bytes[..*end])).collect();
    assert_eq!(boundaries[0], 0);
    assert!(boundaries.windows(2).map(|pair| pair[1] - pair[0]).eq(lengths), "{boundaries:?}");
}

#[test]
fn detailed_events_round_trip() {
    let put = EventKind::Put { version: 9, value: Cow::Borrowed(&b"value"[..]) };
    let expiries = [Some(Expiry::WithSession(b"ann")), Some(Expiry::At(LogTime(9))), None];
    let mut events: Vec<DetailedEvent<'_>> = expiries
        .map(|expiry| DetailedEvent {
            event: Event { index: Index(7), key: b"a", kind: put.clone() },
            written: Some(WriteDetails { created: Index(3), end: expiry }),
        })
        .into();
    let event = Event { index: Index(8), key: b"a", kind: EventKind::Deleted };
    events.push(DetailedEvent { event, written: None });
    let bytes = encode_to_vec(|out| events.iter().for_each(|event| event.encode(out)));
    assert_eq!(DetailedEvent::decode_all(&bytes).as_deref(), Ok(&events[..]));
    let lengths = events.iter().map(DetailedEvent::encoded_len);
    assert_decodes_only_at_boundaries(&bytes, lengths, |prefix| {
        DetailedEvent::decode_all(prefix).is_ok()
    });
    let plain = encode_to_vec(|out| Event { index: Index(7), key: b"a", kind: put }.encode(out));
    assert!(DetailedEvent::decode_all(&plain).is_err());
}

#[test]
fn nested_transaction_events_are_in_action_order() {
    let mut replica = TestReplica::default();
    replica.put(b"text", b"not a number");
    let delete = Action::Change(Operation::Delete { key: b"a" });
    let conditional_delete =
        transaction(|txn| _ = txn.require(&Condition::absent(b"a")).otherwise_do(&delete));
    let transaction = transaction(|txn| {
        txn.then_do(&put(b"a", b"v"));
        txn.then_do(&nested(&[put(b"refused", b"v"), increment(b"text")]));
        txn.then_do(&Action::Nested(conditional_delete));
        txn.then_do(&Action::Replace { key: b"b", value: b"w" });
    });
    let command = Command::Transact { session: None, transaction };
    let response = replica.apply_command(&command).1;
    let entry = last_entry(&replica, &command);
    let mut events = Vec::new();
    Event::collect_from_entry(EntryRef::read(&entry).unwrap(), &response, &mut events);
    let event = |key, kind| Event { index: Index(2), key, kind };
    let put = |value| EventKind::Put { version: 1, value: Cow::Borrowed(value) };
    let expected =
        [event(&b"a"[..], put(&b"v"[..])), event(b"a", EventKind::Deleted), event(b"b", put(b"w"))];
    assert_eq!(events, expected);
}

#[test]
fn events_round_trip() {
    let put = |value| EventKind::Put { version: 9, value: Cow::Borrowed(value) };
    let events = [
        Event { index: Index(7), key: b"a", kind: put(b"value") },
        Event { index: Index(7), key: b"b", kind: put(b"") },
        Event { index: Index(8), key: b"a", kind: EventKind::Deleted },
        Event { index: Index(10), key: b"b", kind: EventKind::Expired },
    ];
    let bytes = encode_to_vec(|out| events.iter().for_each(|event| event.encode(out)));
    assert_eq!(Event::decode_all(&bytes).as_deref(), Ok(&events[..]));
    let lengths = events.iter().map(Event::encoded_len);
    assert_decodes_only_at_boundaries(&bytes, lengths, |prefix| Event::decode_all(prefix).is_ok());
    assert!(Event::decode_all(&[9; 40]).is_err());
}
