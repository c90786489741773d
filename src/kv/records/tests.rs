//! Compares the records with the standard library's map.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::kv::{MAX_KEY_BYTES, MapKind};

/// A record as plain data: its numbers, its value, and the fields of its map.
type Plain = ([u64; 3], Vec<u8>, Option<(MapKind, Vec<(Vec<u8>, Vec<u8>)>)>);
type Model = BTreeMap<Vec<u8>, Plain>;

fn plain(record: RecordRef<'_>) -> Plain {
    let map = record.value.map().map(|map| {
        (map.kind(), map.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect())
    });
    ([record.version, record.mod_index.0, record.created.0], record.value.bytes().to_vec(), map)
}

fn assert_same(records: &Records, model: &Model) {
    let owned = |(key, record): (&[u8], RecordRef<'_>)| (key.to_vec(), plain(record));
    assert_eq!(records.len(), model.len());
    assert!(records.from(Bound::Unbounded).map(owned).eq(model.clone()));
    assert!(records.before(None).map(owned).eq(model.clone().into_iter().rev()));
    assert_eq!(records.nth(model.len()), None);
    let keys: Vec<&[u8]> = model.keys().map(Vec::as_slice).collect();
    records.prefetch(&keys);
    for (rank, &key) in keys.iter().enumerate() {
        assert_eq!(records.get(key).map(plain).as_ref(), model.get(key));
        assert_eq!((records.rank(key), records.nth(rank)), (rank, Some(key)));
        // The beginning of a key is often that of a page.
        for sought in [key, &key[..key.len() - 1]] {
            let rank = keys.partition_point(|other| *other < sought);
            let (before, from) = keys.split_at(rank);
            let after = from.iter().filter(|other| **other != sought);
            assert_eq!(records.rank(sought), rank);
            let some = |bound| records.from(bound).map(|(key, _)| key).take(3);
            assert!(some(Bound::Included(sought)).eq(from.iter().take(3).copied()));
            assert!(some(Bound::Excluded(sought)).eq(after.take(3).copied()));
            let some = records.before(Some(sought)).map(|(key, _)| key).take(3);
            assert!(some.eq(before.iter().rev().take(3).copied()));
        }
    }
}

fn random_record(random: &mut StdRng, kinds: usize) -> Record<Value> {
    let length = [20, 0, 21, 400, 401, 3000][random.random_range(0..kinds)];
    let bytes = vec![random.random(); length];
    let value = match random.random_range(0..kinds) {
        3 => Value::Empty.with_field(MapKind::Hash, b"f", &bytes),
        5 => (0..3).fold(Value::Empty, |map, it| map.with_field(MapKind::Stream, &[it], &bytes)),
        _ => Value::new(&bytes),
    };
    let mut number = || [1, (1 << 40) - 1, 1 << 40, u64::MAX][random.random_range(0..kinds.min(4))];
    Record { value, version: number(), mod_index: Index(number()), created: Index(number()) }
}

fn random_key(random: &mut StdRng, kinds: usize) -> Vec<u8> {
    let longest = MAX_KEY_BYTES as usize - 2;
    let mut key = vec![7; [0, 0, 14, 30, 30, longest][random.random_range(0..kinds)]];
    key.extend(random.random_range(0..3000 / kinds as u16).to_be_bytes());
    key
}

#[test]
fn random_changes_give_what_a_sorted_map_gives_and_leave_clones_alone() {
    for kinds in 1..=6 {
        let mut random = StdRng::seed_from_u64(kinds as u64);
        let (mut records, mut model) = (Records::default(), Model::new());
        let mut earlier = (records.clone(), model.clone());
        for step in 0..12_000 {
            let key = random_key(&mut random, kinds);
            // It grows, shrinks to a few keys, and grows again.
            if random.random_ratio(if (3000..9000).contains(&step) { 99 } else { 10 }, 100) {
                assert_eq!(records.take(&key).map(|it| plain(it.as_ref())), model.remove(&key));
            } else {
                let record = random_record(&mut random, kinds);
                let old = model.insert(key.clone(), plain(record.as_ref()));
                records.alter(&key, |mut slot| {
                    if let Some(numbers) = slot.record().map(|it| it.with(())) {
                        assert_eq!(Some(plain(numbers.with(slot.take_value()).as_ref())), old);
                    }
                    slot.set(record.as_ref());
                });
            }
            if step % 1500 == 0 {
                assert_same(&records, &model);
                assert_same(&earlier.0, &earlier.1);
                earlier = (records.clone(), model.clone());
            }
        }
        let mut builder = Builder::default();
        records.from(Bound::Unbounded).for_each(|(key, record)| builder.push(key, record));
        assert_same(&builder.finish(), &model);
        let last = records.relocate_some(b"", usize::MAX);
        assert_eq!(last, model.keys().next_back().map(|key| Key::new(key)));
        assert_same(&records, &model);
    }
}

fn filled(keys: impl Iterator<Item = Vec<u8>>, value: &[u8]) -> Records {
    let record = Record {
        value: ValueRef::Plain(value),
        version: 1,
        mod_index: Index(1),
        created: Index(1),
    };
    let mut records = Records::default();
    keys.for_each(|key| records.alter(&key, |slot| slot.set(record)));
    records
}

#[test]
fn pages_that_lose_most_keys_are_merged() {
    let key = |number: u32| number.to_be_bytes().to_vec();
    let mut records = filled((0..10_000).map(key), b"value");
    for number in (0..10_000).filter(|number| number % 20 != 0) {
        records.take(&key(number)).unwrap();
    }
    assert!(records.pages.iter().count() <= 500 / 4 + 1);
}

#[test]
fn the_longest_keys_fit_between_the_shortest_in_any_order() {
    let long = |number: u8| [&[9][..], &[number; MAX_KEY_BYTES as usize - 1]].concat();
    for order in [(0..200).collect::<Vec<_>>(), (0..200).rev().collect()] {
        let keys = (1..=32).map(|byte| vec![byte]).chain(order.into_iter().map(long));
        assert_eq!(filled(keys, &[0; 400]).from(Bound::Unbounded).count(), 232);
    }
}

#[test]
fn a_value_of_the_same_length_is_written_in_place_unless_a_clone_has_it() {
    for length in [20, 3000] {
        let mut records = filled([b"key".to_vec()].into_iter(), &vec![0; length]);
        let place = |records: &Records| records.get(b"key").unwrap().value.bytes().as_ptr();
        let set = |records: &mut Records, byte| {
            let numbers = records.get(b"key").unwrap().with(());
            records.alter(b"key", |it| it.set(numbers.with(ValueRef::Plain(&vec![byte; length]))));
        };
        let first = place(&records);
        set(&mut records, 1);
        assert_eq!(place(&records), first);
        let clone = records.clone();
        set(&mut records, 2);
        assert_eq!([&clone, &records].map(|it| it.get(b"key").unwrap().value.bytes()[9]), [1, 2]);
    }
}
