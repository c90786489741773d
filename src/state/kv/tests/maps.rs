//! Values that are maps: their effects, hashes and snapshots.

use bytes::BytesMut;
use proptest::prelude::*;
use raft_model::{EntryKind, LogId, LogTime, Term};

use super::Fed;
use crate::kv::effect::EffectLog;
use crate::kv::{Effect, Executed, Loader, MAPS_LEVEL, Machine, MapKind, State, Typed};

fn with_maps() -> Fed {
    let mut fed = Fed::default();
    fed.entry(EntryKind::NOOP, b"").unwrap();
    fed.raise(MAPS_LEVEL);
    fed
}

fn apply(fed: &mut Fed, effects: &[(&[u8], Effect<'_>)]) {
    let mut log = EffectLog::default();
    effects.iter().for_each(|(key, effect)| log.push(key, *effect));
    fed.entry(EntryKind::COMMAND, &Executed::encode(None, b"", &log)).unwrap();
}

fn reloaded(machine: &Machine) -> Machine {
    let (mut image, mut loader, mut chunk) = (machine.image(), Loader::new(), BytesMut::new());
    while image.next(&mut chunk, 10_000) {}
    assert!(image.is_sound());
    loader.take(&chunk).expect("it is a snapshot");
    loader.finish().expect("it is whole")
}

fn set<'a>(field: &'a [u8], value: &'a [u8]) -> Effect<'a> {
    Effect::SetField { kind: MapKind::Hash, field, value }
}

#[test]
fn a_map_of_many_chunks_comes_back_from_its_snapshot_with_its_end() {
    let mut fed = with_maps();
    let fields: Vec<[u8; 4]> = (0..20_000_u32).map(u32::to_le_bytes).collect();
    let mut effects: Vec<_> = fields.iter().map(|it| (&b"m"[..], set(it, it))).collect();
    effects.extend([(&b"m"[..], Effect::SetEnd(Some(LogTime(99)))), (b"n", Effect::CopyMap(b"m"))]);
    effects.push((b"z", Effect::Put(b"last")));
    apply(&mut fed, &effects);
    let loaded = reloaded(&fed.machine);
    assert_eq!((loaded.state_hash(), loaded.keys()), (fed.machine.state_hash(), 3));
    assert_eq!(loaded.next_expiry(), Some(LogTime(99)));
    let Some((Typed::Map(map), _)) = loaded.machine.typed(b"n") else { panic!() };
    assert!(map.len() == fields.len() && fields.iter().all(|it| map.get(it) == Some(it)));
    assert_eq!(loaded.get(b"m").unwrap().value, b"", "older readers see an empty value");
}

#[test]
fn the_hash_tells_fields_values_and_kinds_apart() {
    let list = Effect::SetField { kind: MapKind::List, field: b"a", value: b"b" };
    let effects = [set(b"a", b"b"), set(b"ab", b""), set(b"", b"ab"), list, Effect::Put(b"")];
    let hashes = effects.map(|effect| {
        let mut fed = with_maps();
        apply(&mut fed, &[(b"k", effect)]);
        fed.machine.state_hash()
    });
    assert_eq!(std::collections::BTreeSet::from(hashes).len(), effects.len());
}

#[test]
fn a_prepared_store_is_adopted_unless_values_have_moved_since() {
    for has_moved in [false, true] {
        let mut fed = with_maps();
        let (mut state, effect) = (fed.machine.view(), set(b"field", b"value"));
        let id = LogId::new(Term(3), state.applied().index.next());
        let done = state.execute((id, LogTime(0)), (None, None), |store, _, log, _| {
            log.push(b"k", effect);
            store.apply_effect(b"k", effect, id.index);
            (Vec::new(), false)
        });
        if has_moved {
            fed.machine.relocate_values(b"", 1);
        }
        fed.machine.store_mut().prepared = done.prepared;
        fed.entry(EntryKind::COMMAND, &done.command).unwrap();
        let place = |state: &State| state.machine.nth(0).unwrap().as_ptr();
        assert_eq!(fed.machine.state_hash(), state.state_hash());
        assert_eq!(place(&fed.machine) == place(&state), !has_moved);
    }
}

proptest! {
    /// A node applies whatever is committed, also effects that no command would make in this order.
    #[test]
    fn any_effects_leave_a_state_that_its_snapshot_gives_back(
        entries in prop::collection::vec(prop::collection::vec((0..10, 0..3_usize, 0..3_usize), 1..24), 1..8),
    ) {
        let (mut fed, names) = (with_maps(), [&b"a"[..], b"b", &[b'c'; 1200]]);
        for entry in entries {
            let effects = entry.into_iter().map(|(kind, key, other)| {
                let (key, other) = (names[key], names[other]);
                (key, match kind {
                    0 => Effect::Put(other),
                    1 => Effect::Delete,
                    2 => Effect::Expire,
                    3 => Effect::SetEnd(Some(LogTime(other.len() as u64))),
                    4 => Effect::RemoveFields { first: other, last: key },
                    5 => Effect::CopyMap(other),
                    6 => Effect::SetField { kind: MapKind::Set, field: other, value: key },
                    7 => Effect::Patch { offset: key.len() as u32, bytes: other },
                    _ => set(other, key),
                })
            });
            let (effects, mut single) = (effects.collect::<Vec<_>>(), fed.machine.machine.clone());
            apply(&mut fed, &effects);
            // An executor applies them one by one.
            effects.iter().for_each(|it| single.apply_effect(it.0, it.1, fed.machine.applied().index));
            prop_assert_eq!(single.sum(), fed.machine.machine.sum());
            prop_assert_eq!(reloaded(&fed.machine).state_hash(), fed.machine.state_hash());
        }
        apply(&mut fed, &names.map(|key| (key, Effect::Delete)));
        prop_assert_eq!((fed.machine.bytes(), fed.machine.machine.sum()), (0, 0));
    }
}
