//! Checks the change records and the change journal against the store's actual state after each
//! entry.

use proptest::prelude::*;

use super::properties::{TICK, TestStep, arb_steps};
use super::*;
use crate::kv::changes::{Change, ChangeBuffer, ChangeId, KeyVersion};
use crate::kv::effect::EffectLog;

/// The value and metadata of each key, formatted as text.
type KeyDump = BTreeMap<Vec<u8>, String>;

/// A replica whose journal covers all keys, with a dump of its state after each entry.
struct RecordingReplica {
    replica: TestReplica,
    /// The state after each entry, indexed by log index.
    states: Vec<KeyDump>,
    /// The value, version and modification index of each key, as reconstructed from the change
    /// records alone.
    replayed_keys: BTreeMap<Vec<u8>, (Vec<u8>, u64, Index)>,
    recorded_changes: Vec<(ChangeId, String)>,
}

fn format_version(key_version: KeyVersion<'_>) -> String {
    let KeyVersion { value, version, mod_index, create_index, expiry, .. } = key_version;
    format!("{:?} {version} {mod_index} {create_index} {expiry:?}", value.bytes())
}

fn dump_keys<'a>(keys: impl Iterator<Item = KeyVersion<'a>>) -> KeyDump {
    keys.map(|key_version| (key_version.key.to_vec(), format_version(key_version))).collect()
}

fn describe_change(change: &Change<'_>) -> (ChangeId, String) {
    (change.id, format!("{:?} {:?} {:?}", change.key, change.kind, change.to_event()))
}

impl RecordingReplica {
    fn new() -> RecordingReplica {
        let mut replica = TestReplica::at_time(TICK);
        let store = replica.machine.store_mut();
        store.start_journal(Index::ZERO);
        store.journal.max_bytes = usize::MAX;
        (0..=u8::MAX).for_each(|byte| store.journal.cover(&[byte]));
        RecordingReplica {
            replica,
            states: vec![KeyDump::new()],
            replayed_keys: BTreeMap::new(),
            recorded_changes: Vec::new(),
        }
    }

    /// Applies an entry, and checks its change records against the derived events and the store.
    fn apply(&mut self, kind: EntryKind, payload: &[u8]) {
        let (apply_result, response) = self.replica.apply_entry(kind, payload).unwrap();
        let machine = &mut self.replica.machine;
        let bytes = encode_entry(kind, machine.applied(), machine.log_time(), payload);
        let entry = EntryRef::read(&bytes).unwrap();
        let is_retry = matches!(apply_result, ApplyResult::Answered { id } if id != entry.id());
        let expected_events =
            derived_events(machine, entry, if is_retry { &[] } else { &response });

        let is_executed = kind == EntryKind::COMMAND && ExecutedCommand::matches_tag(payload);
        assert!(!is_executed || machine.creation_indexes().is_empty());

        let mut buffer = ChangeBuffer::default();
        buffer.append(&mut machine.store_mut().changes);
        let batch = buffer.take_batch();
        let changes: Vec<_> = batch
            .iter_by_entry([entry].into_iter())
            .flat_map(|(_, entry_changes)| entry_changes)
            .collect();
        if !is_executed {
            let events = changes.iter().filter_map(Change::to_event);
            assert_eq!(
                events.map(|event| format!("{event:?}")).collect::<Vec<_>>(),
                expected_events
            );
        }
        changes.iter().for_each(|change| self.replay_change(change));

        let machine = &self.replica.machine;
        let actual_keys = machine.range(b"");
        let actual_keys = actual_keys
            .map(|(key, item)| (key.to_vec(), (item.value.to_vec(), item.version, item.mod_index)));
        assert_eq!(self.replayed_keys, actual_keys.collect());
        self.states.push(dump_keys(machine.machine.current_range(&KeyRange::all()).keys()));
    }

    fn replay_change(&mut self, change: &Change<'_>) {
        self.recorded_changes.push(describe_change(change));
        if let Some(KeyVersion { value, version, mod_index, .. }) = change.new_version {
            self.replayed_keys
                .insert(change.key.to_vec(), (value.bytes().to_vec(), version, mod_index));
        } else if change.kind.is_removal() {
            self.replayed_keys.remove(change.key);
        }
    }

    /// Checks that undoing the journal yields each earlier state, and that reading it yields each
    /// recorded change.
    fn check_journal(&self) {
        let store = &self.replica.machine.machine;
        let all_keys = [KeyRange::all()];
        let journaled = store.changes_in_ranges(&all_keys, Index::ZERO);
        let journaled: Vec<_> =
            journaled.map(|journaled| describe_change(&journaled.to_change())).collect();
        assert_eq!(journaled, self.recorded_changes);

        let keys: std::collections::BTreeSet<_> =
            self.states.iter().flat_map(KeyDump::keys).collect();
        let ranges = keys.into_iter().map(|key| KeyRange::key(key)).chain(all_keys.clone());
        for range in ranges {
            for (index, state) in self.states.iter().enumerate() {
                let mut expected = state.clone();
                expected.retain(|key, _| range.contains(key));
                let view = store.range_at(&range, Index(index as u64)).unwrap();
                assert_eq!(view.key_count, expected.len(), "{range:?} at {index}");
                assert_eq!(dump_keys(view.keys()), expected, "{range:?} at {index}");
            }
        }
    }
}

/// Derives the last entry's events using only the public interface.
fn derived_events(machine: &Machine, entry: EntryRef<'_>, response: &[u8]) -> Vec<String> {
    let expiry_event = |key| {
        let event = Event { index: entry.id().index, key, kind: EventKind::Expired };
        DetailedEvent { event, written: None }
    };
    let (expired_before, expired_after) = machine.expired();
    let mut events: Vec<_> = expired_before.map(expiry_event).collect();
    let mut creation_indexes = machine.creation_indexes().iter().copied();
    DetailedEvent::collect_from_entry(
        entry,
        response,
        &mut creation_indexes,
        &mut machine.range_deleted_keys(),
        &mut events,
    );
    events.extend(expired_after.map(expiry_event));
    events.iter().map(|event| format!("{event:?}")).collect()
}

fn arb_effect() -> impl Strategy<Value = (&'static [u8], Effect<'static>)> {
    const BYTE_STRINGS: [&[u8]; 3] = [b"a", b"b", &[b'c'; 500]];
    let arb_bytes = || prop::sample::select(&BYTE_STRINGS[..]);
    (arb_bytes(), arb_bytes(), 0..9).prop_map(|(key, operand, variant)| {
        let effect = match variant {
            0 | 1 => Effect::Put(operand),
            2 => Effect::Delete,
            3 => Effect::Expire,
            4 => Effect::SetExpiry(Some(LogTime(operand.len() as u64 * TICK))),
            5 => Effect::RemoveFields { first: operand, last: operand },
            6 => Effect::CopyMap(operand),
            7 => Effect::Patch { offset: 1, bytes: operand },
            _ => Effect::SetField { kind: MapKind::Set, field: operand, value: b"" },
        };
        (key, effect)
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn command_changes_are_recorded_and_can_be_undone(steps in arb_steps()) {
        let mut recorder = RecordingReplica::new();
        for step in steps {
            match step {
                TestStep::Command(command) => recorder.apply(EntryKind::COMMAND, &command),
                TestStep::Settings(settings) => recorder.apply(EntryKind::SETTINGS, &settings.encode()),
                TestStep::RaiseLevel(level) => {
                    let payload = encode_to_vec(|out| FeatureLevel { level, version: "0.3.0" }.encode(out));
                    recorder.apply(EntryKind::FEATURE_LEVEL, &payload);
                }
                TestStep::AdvanceTime(ticks) => recorder.replica.time += ticks * TICK,
                TestStep::Retry(_) => {}
            }
        }
        recorder.check_journal();
    }

    #[test]
    fn effect_changes_are_recorded_and_can_be_undone(
        entries in prop::collection::vec(prop::collection::vec(arb_effect(), 1..8), 1..12),
    ) {
        let mut recorder = RecordingReplica::new();
        let level = FeatureLevel { level: MAPS_LEVEL, version: "0.6.0" };
        recorder.apply(EntryKind::FEATURE_LEVEL, &encode_to_vec(|out| level.encode(out)));
        for effects in entries {
            let mut log = EffectLog::default();
            effects.into_iter().for_each(|(key, effect)| log.push(key, effect));
            recorder.apply(EntryKind::COMMAND, &ExecutedCommand::encode(None, b"", &log));
        }
        recorder.check_journal();
    }
}

#[test]
fn change_record_does_not_copy_entry_payload() {
    let record_size = |length| {
        let mut replica = TestReplica::default();
        replica.put(&vec![b'k'; length], &vec![b'v'; length]);
        let mut buffer = ChangeBuffer::default();
        buffer.append(&mut replica.machine.store_mut().changes);
        buffer.take_batch().memory_usage()
    };
    assert_eq!(record_size(4000), record_size(1));
}

#[test]
fn journal_of_loaded_store_covers_leased_keys() {
    let mut replica = TestReplica::at_time(SECOND);
    replica.raise_feature_level(FEATURE_LEVEL);
    let lease = [LEASE_PREFIX, b"0000000000000007"].concat();
    for (session, key) in [(&lease[..], b"/leased"), (b"other", b"session")] {
        let id = SessionId { name: session, opened_at: LogTime(SECOND) };
        replica.apply_command(&Command::OpenSession { id, timeout: Some(Duration::from_secs(60)) });
        replica
            .transact(|txn| _ = txn.then_do(&Action::PutWithSession { key, value: b"", session }));
    }
    assert_eq!(replica.machine.key_count(), 2);
    let loaded_at = replica.machine.applied().index;
    let store = replica.machine.store_mut();
    store.start_journal(loaded_at);
    store.journal.max_bytes = usize::MAX;
    // The journal covers all keys with the same first byte as a leased key.
    let has_history = [b"/new", b"some"].map(|key| {
        replica.put(key, b"");
        replica.machine.machine.range_at(&KeyRange::key(key), loaded_at).is_some()
    });
    assert_eq!(has_history, [true, false]);
}
