//! Tests of defragmentation, with the allocator of `raft`.

use std::{env, process};

use mimalloc::MiMalloc;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::snapshots::snapshot_bytes;
use super::*;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// The parts of the state that can hold most of its memory.
#[derive(Clone, Copy, Debug)]
enum Shape {
    Strings,
    SmallMaps,
    LargeMaps,
    OneMap,
    KeysWithTtls,
    KeysOfOneSession,
    Journal,
    Leases,
}

const SHAPES: [Shape; 8] = [
    Shape::Strings,
    Shape::SmallMaps,
    Shape::LargeMaps,
    Shape::OneMap,
    Shape::KeysWithTtls,
    Shape::KeysOfOneSession,
    Shape::Journal,
    Shape::Leases,
];

/// Numbered items of one shape and size.
#[derive(Clone, Copy, Debug)]
struct Items {
    shape: Shape,
    kind: MapKind,
    name_len: usize,
    value_len: usize,
}

impl Items {
    fn random(shape: Shape, rng: &mut StdRng) -> Items {
        let max_value_bits = match shape {
            Shape::Strings | Shape::OneMap | Shape::Journal => 15.0,
            Shape::SmallMaps | Shape::LargeMaps => 9.5,
            Shape::KeysWithTtls | Shape::KeysOfOneSession | Shape::Leases => 6.5,
        };
        let value_len = f64::exp2(rng.random_range(6.0..max_value_bits)) as usize;
        let kind = MapKind::ALL[rng.random_range(0..MapKind::ALL.len())];
        Items { shape, kind, name_len: rng.random_range(18..=48), value_len }
    }

    /// How many items take about `bytes`.
    fn count_for(self, bytes: usize) -> usize {
        let item_bytes = match self.shape {
            Shape::LargeMaps => 16 * (self.name_len + self.value_len),
            Shape::Leases => 500,
            _ => self.name_len + self.value_len + 100,
        };
        bytes / item_bytes
    }

    fn name(self, number: usize) -> String {
        format!("etcd-lease-{number:00$}", self.name_len - LEASE_PREFIX.len())
    }

    fn add(self, replica: &mut TestReplica, number: usize) {
        let (name, value) = (self.name(number), &vec![number as u8; self.value_len][..]);
        let key = name.as_bytes();
        let set = |field| Effect::SetField { kind: self.kind, field, value };
        match self.shape {
            Shape::Strings => apply(replica, key, Effect::Put(value)),
            Shape::SmallMaps => apply(replica, key, set(b"field")),
            Shape::LargeMaps => {
                for field in (0..16).map(|field| self.name(field)) {
                    let field = field.as_bytes();
                    apply(replica, key, Effect::SetField { kind: self.kind, field, value });
                }
            }
            Shape::OneMap => apply(replica, b"map", set(key)),
            Shape::KeysWithTtls | Shape::KeysOfOneSession => {
                let expiry = match self.shape {
                    Shape::KeysWithTtls => Expiry::At(LogTime(u64::MAX / 2 - number as u64)),
                    _ => Expiry::WithSession(OWNER.as_bytes()),
                };
                replica.machine.store_mut().put(key, value, Some(expiry), Index(2));
                end_entry(replica);
            }
            Shape::Journal => {
                apply(replica, key, Effect::JournaledPut { value, expiry: Expiry::Never });
            }
            Shape::Leases => {
                let (id, timeout) = (session(&name, 1), Some(Duration::from_secs(60)));
                assert_eq!(replica.execute(&Command::OpenSession { id, timeout }), OPENED);
            }
        }
    }

    fn remove(self, replica: &mut TestReplica, number: usize) {
        let name = self.name(number);
        let key = name.as_bytes();
        match self.shape {
            Shape::OneMap => apply(replica, b"map", Effect::RemoveFields { first: key, last: key }),
            Shape::Journal => apply(replica, key, Effect::JournaledDelete),
            Shape::Leases => _ = replica.apply_command(&Command::CloseSession(session(&name, 1))),
            _ => apply(replica, key, Effect::Delete),
        }
    }
}

const OWNER: &str = "the session that owns the keys";
const OPENED: Response<'_> = Response::SessionOpened;

fn new_replica(journal_bytes: usize) -> TestReplica {
    let mut replica = TestReplica::at_time(SECOND);
    replica.raise_feature_level(FEATURE_LEVEL);
    // This limits the closed sessions too, which the estimate leaves to its base.
    replica.apply_settings(Settings { max_sessions: 2000, ..Settings::default() });
    replica.execute(&Command::OpenSession { id: session(OWNER, 1), timeout: None });
    replica.machine.store_mut().start_journal(Index(2));
    replica.machine.store_mut().journal.max_bytes = journal_bytes;
    replica
}

fn apply(replica: &mut TestReplica, key: &[u8], effect: Effect<'_>) {
    let index = replica.machine.applied().index;
    replica.machine.store_mut().apply_effect(key, effect, index);
    end_entry(replica);
}

/// Lets the store forget the changes and the garbage of direct modifications.
fn end_entry(replica: &mut TestReplica) {
    replica.machine.store_mut().record_effects();
    replica.machine.store_mut().garbage.clear();
    replica.apply_entry(EntryKind::NOOP, &[]).unwrap();
}

/// Runs a pass, and returns its number of steps.
fn defragment(replica: &mut TestReplica, step_bytes: usize) -> usize {
    let mut defragmenter = Defragmenter::default();
    (1..).find(|_| defragmenter.step(&mut replica.machine, step_bytes).is_continue()).unwrap()
}

fn process_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    raft_ops::proc_memory::parse_proc_size(&status, "RssAnon:").unwrap()
}

/// What the manual's estimate allows for the state.
fn estimated_bytes(replica: &TestReplica) -> u64 {
    let (state, store) = (&replica.machine, &replica.machine.machine);
    let session_bytes = state.cached_response_bytes() + state.pinned_session_bytes();
    (store.memory_usage() + store.journal.memory_usage() as u64 + session_bytes) * 5 / 4
}

fn env_number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|number| number.parse().unwrap())
}

/// Adds items in random order, removes most of them, and checks the size of the process after one
/// pass.
fn check_history(seed: u64) {
    const DATA_BYTES: usize = 12 << 20;
    /// For the heap pages that the allocator is still filling, one of each size.
    const SLACK_BYTES: u64 = 2 << 20;
    let rng = &mut StdRng::seed_from_u64(seed);
    let items = Items::random(SHAPES[seed as usize % SHAPES.len()], rng);
    let mut numbers = Vec::from_iter(0..items.count_for(DATA_BYTES));
    let mut replica = new_replica(DATA_BYTES / 4);
    let base_bytes = process_bytes();
    numbers.shuffle(rng);
    numbers.iter().for_each(|number| items.add(&mut replica, *number));
    numbers.shuffle(rng);
    let removed = &numbers[numbers.len() * rng.random_range(5..50) / 100..];
    removed.iter().for_each(|number| items.remove(&mut replica, *number));

    let before = process_bytes() - base_bytes;
    defragment(&mut replica, 100_000);
    let (after, estimate) = (process_bytes().saturating_sub(base_bytes), estimated_bytes(&replica));
    println!("FUZZ_SEED={seed} {items:?}: {before} bytes, then {after}, estimated {estimate}");
    assert!(after <= estimate + SLACK_BYTES);
}

/// `FUZZ_SEED` and `FUZZ_RUNS` choose other histories, and more of them.
#[test]
fn one_pass_shrinks_process_to_estimate_after_any_history() {
    if let Some(seed) = env_number("HISTORY_OF_CHILD") {
        return check_history(seed);
    }
    let first_seed = env_number("FUZZ_SEED").unwrap_or(0);
    for seed in (first_seed..).take(env_number("FUZZ_RUNS").map_or(SHAPES.len(), |n| n as usize)) {
        // Each history needs a process of its own, whose size follows its heap pages at once.
        let output = process::Command::new(env::current_exe().unwrap())
            .args([std::thread::current().name().unwrap(), "--exact", "--nocapture"])
            .env("HISTORY_OF_CHILD", seed.to_string())
            .envs([("MIMALLOC_PURGE_DELAY", "0"), ("MIMALLOC_ALLOW_THP", "0")])
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
    }
}

#[test]
fn passes_between_writes_change_neither_state_nor_its_clones() {
    for (seed, shape) in (0..).zip(SHAPES) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let items = Items::random(shape, rng);
        let [mut replica, mut expected] = [(); 2].map(|()| new_replica(50_000));
        let (mut defragmenter, mut pass_count) = (Defragmenter::default(), 0);
        let mut present = Vec::new();
        let mut views = (replica.machine.view(), expected.machine.view());
        for round in 0..1000 {
            present.push(round);
            let (write, number): (fn(Items, &mut TestReplica, usize), _) =
                if round < 500 || rng.random_bool(0.2) {
                    (Items::add, round)
                } else {
                    present.pop();
                    (Items::remove, present.swap_remove(rng.random_range(0..present.len())))
                };
            write(items, &mut replica, number);
            write(items, &mut expected, number);
            let flow = defragmenter.step(&mut replica.machine, rng.random_range(0..50_000));
            pass_count += usize::from(flow.is_continue());
            if round % 200 == 199 {
                assert!(snapshot_bytes(&views.0) == snapshot_bytes(&views.1), "{items:?}");
                views = (replica.machine.view(), expected.machine.view());
            }
        }
        assert!(pass_count > 1, "{items:?}");
        assert_eq!(replica.machine.state_hash(), expected.machine.state_hash(), "{items:?}");
        assert!(snapshot_bytes(&views.0) == snapshot_bytes(&views.1), "{items:?}");
    }
}

#[test]
fn step_is_bounded_even_within_one_collection_or_session() {
    const ITEM_COUNT: usize = 2000;
    for shape in [Shape::OneMap, Shape::KeysOfOneSession] {
        // Each field fills a leaf.
        let items = Items { shape, kind: MapKind::List, name_len: 20, value_len: 900 };
        let mut replica = new_replica(0);
        (0..ITEM_COUNT).for_each(|number| items.add(&mut replica, number));
        // A key of a session is in three trees.
        let item_count = if let Shape::OneMap = shape { ITEM_COUNT } else { 3 * ITEM_COUNT };
        let step_count = defragment(&mut replica, 0);
        assert!((item_count..2 * item_count).contains(&step_count), "{shape:?}: {step_count}");
    }
}

#[test]
fn copies_count_as_duplicated_while_an_older_clone_exists() {
    let (mut machine, mut defragmenter) = (Machine::new(), Defragmenter::default());
    _ = defragmenter.step(&mut machine, 1);
    let older = machine.view();
    assert_eq!(defragmenter.duplicated_bytes(), 0);
    _ = defragmenter.step(&mut machine, 20);
    _ = defragmenter.step(&mut machine, 300);
    let newer = machine.view();
    _ = defragmenter.step(&mut machine, 4000);
    assert_eq!(defragmenter.duplicated_bytes(), 4320);
    drop(older);
    assert_eq!(defragmenter.duplicated_bytes(), 4000);
    drop(newer);
    assert_eq!(defragmenter.duplicated_bytes(), 0);
}

#[test]
fn relocate_values_reaches_last_key_in_several_steps() {
    let items =
        Items { shape: Shape::LargeMaps, kind: MapKind::Hash, name_len: 20, value_len: 200 };
    let mut replica = new_replica(0);
    (0..100).for_each(|number| items.add(&mut replica, number));
    for max_bytes in [0, 20_000] {
        let (mut last_key, mut step_count) = (Vec::new(), 0);
        while let Some(key) = replica.machine.relocate_values(&last_key, max_bytes) {
            assert!(key > last_key);
            (last_key, step_count) = (key, step_count + 1);
        }
        assert_eq!(last_key, items.name(99).as_bytes());
        assert!(step_count > 5, "{step_count}");
    }
}
