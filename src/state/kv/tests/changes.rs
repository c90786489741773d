//! The record of changes and the journal, compared with the states that the store has gone through.

use proptest::prelude::*;

use super::properties::{TICK, Turn, steps};
use super::*;
use crate::kv::changes::{Change, ChangeBuffer, ChangeId, KeyVersion};
use crate::kv::effect::EffectLog;

/// All that is known of each key, as text.
type Keys = BTreeMap<Vec<u8>, String>;

/// A store whose journal covers all keys, and what it was after each entry.
struct Observed {
    fed: Fed,
    /// By index, from 0 on.
    states: Vec<Keys>,
    /// The keys as one knows them from the record alone, without their expiry.
    followed: BTreeMap<Vec<u8>, (Vec<u8>, u64, Index)>,
    recorded: Vec<(ChangeId, String)>,
}

fn shown(key: KeyVersion<'_>) -> String {
    let KeyVersion { value, version, mod_index, created, end, .. } = key;
    format!("{:?} {version} {mod_index} {created} {end:?}", value.bytes())
}

fn keys_of<'a>(keys: impl Iterator<Item = KeyVersion<'a>>) -> Keys {
    keys.map(|key| (key.key.to_vec(), shown(key))).collect()
}

fn described(change: &Change<'_>) -> (ChangeId, String) {
    (change.id, format!("{:?} {:?} {:?}", change.key, change.kind, change.event()))
}

impl Observed {
    fn new() -> Observed {
        let mut fed = Fed::at(TICK);
        let store = fed.machine.store_mut();
        store.begin_journal(Index::ZERO);
        store.journal.max_bytes = usize::MAX;
        (0..=u8::MAX).for_each(|byte| store.journal.cover(&[byte]));
        Observed { fed, states: vec![Keys::new()], followed: BTreeMap::new(), recorded: Vec::new() }
    }

    fn apply(&mut self, kind: EntryKind, payload: &[u8]) {
        let (applied, answer) = self.fed.entry(kind, payload).unwrap();
        let machine = &mut self.fed.machine;
        let bytes = entry(kind, machine.applied(), machine.log_time(), payload);
        let entry = EntryRef::read(&bytes).unwrap();
        let is_repeated = matches!(applied, Applied::Answered { id } if id != entry.id());
        let derived = derived_events(machine, entry, if is_repeated { &[] } else { &answer });

        let is_executed = kind == EntryKind::COMMAND && Executed::is_kind_of(payload);
        assert!(!is_executed || machine.rewritten().is_empty());

        let mut buffer = ChangeBuffer::default();
        buffer.append(&mut machine.store_mut().changes);
        let batch = buffer.take();
        let changes: Vec<_> =
            batch.by_entry([entry].into_iter()).flat_map(|(_, all)| all).collect();
        if !is_executed {
            let events = changes.iter().filter_map(Change::event);
            assert_eq!(events.map(|event| format!("{event:?}")).collect::<Vec<_>>(), derived);
        }
        changes.iter().for_each(|change| self.follow(change));

        let machine = &self.fed.machine;
        let present = machine.range(b"");
        let present = present
            .map(|(key, item)| (key.to_vec(), (item.value.to_vec(), item.version, item.mod_index)));
        assert_eq!(self.followed, present.collect());
        self.states.push(keys_of(machine.machine.present(&KeyRange::all()).keys()));
    }

    fn follow(&mut self, change: &Change<'_>) {
        self.recorded.push(described(change));
        if let Some(KeyVersion { value, version, mod_index, .. }) = change.written {
            self.followed.insert(change.key.to_vec(), (value.bytes().to_vec(), version, mod_index));
        } else if change.kind.is_removal() {
            self.followed.remove(change.key);
        }
    }

    /// Undoing the journal gives each earlier state, and reading it gives each recorded change again.
    fn check_journal(&self) {
        let store = &self.fed.machine.machine;
        let all = [KeyRange::all()];
        let journaled = store.journaled_within(&all, Index::ZERO);
        let journaled: Vec<_> = journaled.map(|journaled| described(&journaled.change())).collect();
        assert_eq!(journaled, self.recorded);

        let names: std::collections::BTreeSet<_> =
            self.states.iter().flat_map(Keys::keys).collect();
        let ranges = names.into_iter().map(|key| KeyRange::key(key)).chain(all.clone());
        for range in ranges {
            for (index, state) in self.states.iter().enumerate() {
                let mut expected = state.clone();
                expected.retain(|key, _| range.contains(key));
                let past = store.past(&range, Index(index as u64)).unwrap();
                assert_eq!(past.count, expected.len(), "{range:?} at {index}");
                assert_eq!(keys_of(past.keys()), expected, "{range:?} at {index}");
            }
        }
    }
}

/// The events of the last entry, as a program derives them that has only the public interface.
fn derived_events(machine: &Machine, entry: EntryRef<'_>, answer: &[u8]) -> Vec<String> {
    let expired = |key| {
        let event = Event { index: entry.id().index, key, kind: EventKind::Expired };
        DetailedEvent { event, written: None }
    };
    let (before, after) = machine.expired();
    let mut events: Vec<_> = before.map(expired).collect();
    let mut rewritten = machine.rewritten().iter().copied();
    DetailedEvent::add(entry, answer, &mut rewritten, &mut machine.swept(), &mut events);
    events.extend(after.map(expired));
    events.iter().map(|event| format!("{event:?}")).collect()
}

fn effects() -> impl Strategy<Value = (&'static [u8], Effect<'static>)> {
    const NAMES: [&[u8]; 3] = [b"a", b"b", &[b'c'; 500]];
    let name = || prop::sample::select(&NAMES[..]);
    (name(), name(), 0..9).prop_map(|(key, other, kind)| {
        let effect = match kind {
            0 | 1 => Effect::Put(other),
            2 => Effect::Delete,
            3 => Effect::Expire,
            4 => Effect::SetEnd(Some(LogTime(other.len() as u64 * TICK))),
            5 => Effect::RemoveFields { first: other, last: other },
            6 => Effect::CopyMap(other),
            7 => Effect::Patch { offset: 1, bytes: other },
            _ => Effect::SetField { kind: MapKind::Set, field: other, value: b"" },
        };
        (key, effect)
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn each_change_of_a_command_is_recorded_and_can_be_undone(steps in steps()) {
        let mut observed = Observed::new();
        for step in steps {
            match step {
                Turn::Command(command) => observed.apply(EntryKind::COMMAND, &command),
                Turn::Settings(settings) => observed.apply(EntryKind::SETTINGS, &settings.encode()),
                Turn::Level(level) => {
                    let raised = written(|out| FeatureLevel { level, version: "0.3.0" }.encode(out));
                    observed.apply(EntryKind::FEATURE_LEVEL, &raised);
                }
                Turn::Wait(ticks) => observed.fed.time += ticks * TICK,
                Turn::Again(_) => {}
            }
        }
        observed.check_journal();
    }

    #[test]
    fn each_change_of_an_effect_is_recorded_and_can_be_undone(
        entries in prop::collection::vec(prop::collection::vec(effects(), 1..8), 1..12),
    ) {
        let mut observed = Observed::new();
        let level = FeatureLevel { level: MAPS_LEVEL, version: "0.6.0" };
        observed.apply(EntryKind::FEATURE_LEVEL, &written(|out| level.encode(out)));
        for effects in entries {
            let mut log = EffectLog::default();
            effects.into_iter().for_each(|(key, effect)| log.push(key, effect));
            observed.apply(EntryKind::COMMAND, &Executed::encode(None, b"", &log));
        }
        observed.check_journal();
    }
}

#[test]
fn a_change_copies_nothing_that_its_entry_has() {
    let bytes_of_record = |length| {
        let mut fed = Fed::default();
        fed.put(&vec![b'k'; length], &vec![b'v'; length]);
        let mut buffer = ChangeBuffer::default();
        buffer.append(&mut fed.machine.store_mut().changes);
        buffer.take().bytes()
    };
    assert_eq!(bytes_of_record(4000), bytes_of_record(1));
}

#[test]
fn a_loaded_store_covers_the_keys_of_leases() {
    let mut fed = Fed::at(SECOND);
    fed.raise(FEATURE_LEVEL);
    let lease = [LEASE_PREFIX, b"0000000000000007"].concat();
    for (session, key) in [(&lease[..], b"/leased"), (b"other", b"session")] {
        let id = SessionId { name: session, opened_at: LogTime(SECOND) };
        fed.command(&Command::OpenSession { id, timeout: Some(Duration::from_secs(60)) });
        fed.transact(|steps| {
            _ = steps.then_do(&Action::PutWithSession { key, value: b"", session })
        });
    }
    assert_eq!(fed.machine.keys(), 2);
    let loaded_at = fed.machine.applied().index;
    let store = fed.machine.store_mut();
    store.begin_journal(loaded_at);
    store.journal.max_bytes = usize::MAX;
    let has_history = [b"/new", b"some"].map(|key| {
        fed.put(key, b"");
        fed.machine.machine.past(&KeyRange::key(key), loaded_at).is_some()
    });
    assert_eq!(has_history, [true, false]);
}
