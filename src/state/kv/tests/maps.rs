//! Tests of map values, which hold Redis collections: their effects, hashes and snapshots.

use bytes::BytesMut;
use proptest::prelude::*;
use raft_model::{EntryKind, LogId, LogTime, Term};

use super::TestReplica;
use crate::kv::effect::EffectLog;
use crate::kv::{Effect, ExecutedCommand, Loader, MAPS_LEVEL, Machine, MapKind, State, TypedValue};

fn replica_supporting_maps() -> TestReplica {
    let mut replica = TestReplica::default();
    replica.apply_entry(EntryKind::NOOP, b"").unwrap();
    replica.raise_feature_level(MAPS_LEVEL);
    replica
}

fn apply_effects(replica: &mut TestReplica, effects: &[(&[u8], Effect<'_>)]) {
    let mut log = EffectLog::default();
    effects.iter().for_each(|(key, effect)| log.push(key, *effect));
    replica.apply_entry(EntryKind::COMMAND, &ExecutedCommand::encode(None, b"", &log)).unwrap();
}

fn restore_from_snapshot(machine: &Machine) -> Machine {
    let (mut image, mut loader, mut content) = (machine.image(), Loader::new(), BytesMut::new());
    while image.next_chunk(&mut content, 10_000) {}
    assert!(image.is_intact());
    loader.feed(&content).expect("the snapshot is valid");
    loader.finish().expect("the snapshot is complete")
}

fn set_field<'a>(field: &'a [u8], value: &'a [u8]) -> Effect<'a> {
    Effect::SetField { kind: MapKind::Hash, field, value }
}

#[test]
fn large_map_and_its_expiry_survive_snapshot() {
    let mut replica = replica_supporting_maps();
    let fields: Vec<[u8; 4]> = (0..20_000_u32).map(u32::to_le_bytes).collect();
    let mut effects: Vec<_> =
        fields.iter().map(|field| (&b"m"[..], set_field(field, field))).collect();
    effects
        .extend([(&b"m"[..], Effect::SetExpiry(Some(LogTime(99)))), (b"n", Effect::CopyMap(b"m"))]);
    effects.push((b"z", Effect::Put(b"last")));
    apply_effects(&mut replica, &effects);
    let loaded = restore_from_snapshot(&replica.machine);
    assert_eq!((loaded.state_hash(), loaded.key_count()), (replica.machine.state_hash(), 3));
    assert_eq!(loaded.next_expiry(), Some(LogTime(99)));
    let Some((TypedValue::Map(map), _)) = loaded.machine.get_typed(b"n") else { panic!() };
    assert!(map.len() == fields.len() && fields.iter().all(|field| map.get(field) == Some(field)));
    assert_eq!(loaded.get(b"m").unwrap().value, b"", "older readers see an empty value");
}

#[test]
fn hash_distinguishes_fields_values_and_kinds() {
    let list = Effect::SetField { kind: MapKind::List, field: b"a", value: b"b" };
    let effects = [
        set_field(b"a", b"b"),
        set_field(b"ab", b""),
        set_field(b"", b"ab"),
        list,
        Effect::Put(b""),
    ];
    let hashes = effects.map(|effect| {
        let mut replica = replica_supporting_maps();
        apply_effects(&mut replica, &[(b"k", effect)]);
        replica.machine.state_hash()
    });
    assert_eq!(std::collections::BTreeSet::from(hashes).len(), effects.len());
}

#[test]
fn prepared_store_is_adopted_unless_values_were_relocated() {
    for was_relocated in [false, true] {
        let mut replica = replica_supporting_maps();
        let (mut executor_state, effect) = (replica.machine.view(), set_field(b"field", b"value"));
        let id = LogId::new(Term(3), executor_state.applied().index.next());
        let result = executor_state.execute((id, LogTime(0)), (None, None), |store, _, log, _| {
            log.push(b"k", effect);
            store.apply_effect(b"k", effect, id.index);
            (Vec::new(), false)
        });
        if was_relocated {
            replica.machine.relocate_values(b"", 1);
        }
        replica.machine.store_mut().prepared = result.prepared;
        replica.apply_entry(EntryKind::COMMAND, &result.command).unwrap();
        // An adopted store shares its memory with the executor's clone.
        let key_address = |state: &State| state.machine.nth_key(0).unwrap().as_ptr();
        assert_eq!(replica.machine.state_hash(), executor_state.state_hash());
        assert_eq!(key_address(&replica.machine) == key_address(&executor_state), !was_relocated);
    }
}

proptest! {
    /// A node applies whatever is committed, even effects that no command would produce in this
    /// order.
    #[test]
    fn state_after_arbitrary_effects_survives_snapshot(
        entries in prop::collection::vec(prop::collection::vec((0..10, 0..3_usize, 0..3_usize), 1..24), 1..8),
    ) {
        let (mut replica, names) = (replica_supporting_maps(), [&b"a"[..], b"b", &[b'c'; 1200]]);
        for entry in entries {
            let effects = entry.into_iter().map(|(kind, key, other)| {
                let (key, other) = (names[key], names[other]);
                (key, match kind {
                    0 => Effect::Put(other),
                    1 => Effect::Delete,
                    2 => Effect::Expire,
                    3 => Effect::SetExpiry(Some(LogTime(other.len() as u64))),
                    4 => Effect::RemoveFields { first: other, last: key },
                    5 => Effect::CopyMap(other),
                    6 => Effect::SetField { kind: MapKind::Set, field: other, value: key },
                    7 => Effect::Patch { offset: key.len() as u32, bytes: other },
                    _ => set_field(other, key),
                })
            });
            let (effects, mut executor_store) = (effects.collect::<Vec<_>>(), replica.machine.machine.clone());
            apply_effects(&mut replica, &effects);
            // The executor applies effects one at a time.
            effects.iter().for_each(|effect| executor_store.apply_effect(effect.0, effect.1, replica.machine.applied().index));
            prop_assert_eq!(executor_store.hash_sum(), replica.machine.machine.hash_sum());
            prop_assert_eq!(restore_from_snapshot(&replica.machine).state_hash(), replica.machine.state_hash());
        }
        apply_effects(&mut replica, &names.map(|key| (key, Effect::Delete)));
        prop_assert_eq!((replica.machine.bytes(), replica.machine.machine.hash_sum()), (0, 0));
    }
}
