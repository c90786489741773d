//! Compares the records with the standard library's `BTreeMap`.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::kv::{MAX_KEY_BYTES, MapKind};

/// A record as data that can be compared.
#[derive(Clone, PartialEq, Debug)]
struct PlainRecord {
    numbers: [u64; 3],
    bytes: Vec<u8>,
    map_kind: Option<MapKind>,
    fields: Vec<(Vec<u8>, Vec<u8>)>,
}

type Model = BTreeMap<Vec<u8>, PlainRecord>;

fn plain(record: RecordRef<'_>) -> PlainRecord {
    let map = record.value.map();
    let fields = map.into_iter().flat_map(|map| map.iter());
    PlainRecord {
        numbers: [record.version, record.mod_index.0, record.created.0],
        bytes: record.value.bytes().to_vec(),
        map_kind: map.map(|map| map.kind()),
        fields: fields.map(|(field, value)| (field.to_vec(), value.to_vec())).collect(),
    }
}

fn assert_same(records: &Records, model: &Model) {
    let owned = |(key, record): (&[u8], RecordRef<'_>)| (key.to_vec(), plain(record));
    assert_eq!(records.len(), model.len());
    assert!(records.from(Bound::Unbounded).map(owned).eq(model.clone()));
    assert!(records.before(None).map(owned).eq(model.clone().into_iter().rev()));
    assert_eq!(records.nth(model.len()), None);
    let keys: Vec<&[u8]> = model.keys().map(Vec::as_slice).collect();
    for (rank, &key) in keys.iter().enumerate() {
        assert_eq!(records.get(key).map(plain).as_ref(), model.get(key));
        assert_eq!(records.rank(key), rank);
        assert_eq!(records.nth(rank), Some(key));
        assert_same_neighbours(records, &keys, key);
        // A prefix of a key is often the lower bound of a page.
        assert_same_neighbours(records, &keys, &key[..key.len() - 1]);
    }
}

/// Checks the rank of `sought`, and the first keys of each iterator that begins there.
fn assert_same_neighbours(records: &Records, keys: &[&[u8]], sought: &[u8]) {
    const COMPARED: usize = 3;
    let rank = keys.partition_point(|key| *key < sought);
    assert_eq!(records.rank(sought), rank);

    let (before, from) = keys.split_at(rank);
    let after = from.iter().filter(|key| **key != sought);
    let keys_from = |bound| records.from(bound).map(|(key, _)| key).take(COMPARED);
    assert!(keys_from(Bound::Included(sought)).eq(from.iter().take(COMPARED).copied()));
    assert!(keys_from(Bound::Excluded(sought)).eq(after.take(COMPARED).copied()));
    let keys_before = records.before(Some(sought)).map(|(key, _)| key).take(COMPARED);
    assert!(keys_before.eq(before.iter().rev().take(COMPARED).copied()));
}

/// The generators choose among the first `variety` entries of their tables, so this has them all.
const MAX_VARIETY: usize = 6;

fn random_record(random: &mut StdRng, variety: usize) -> Record<Value> {
    // Around the longest inline value, and around the greatest number of 5 bytes.
    const LENGTHS: [usize; MAX_VARIETY] = [20, 0, 21, 400, 401, 3000];
    const NUMBERS: [u64; 4] = [1, (1 << 40) - 1, 1 << 40, u64::MAX];
    let length = LENGTHS[random.random_range(0..variety)];
    let bytes = vec![random.random(); length];
    let value = match random.random_range(0..variety) {
        3 => Value::Empty.with_field(MapKind::Hash, b"f", &bytes),
        5 => (0..3)
            .fold(Value::Empty, |map, field| map.with_field(MapKind::Stream, &[field], &bytes)),
        _ => Value::new(&bytes),
    };
    let mut number = || NUMBERS[random.random_range(0..variety.min(NUMBERS.len()))];
    Record { value, version: number(), mod_index: Index(number()), created: Index(number()) }
}

/// A common prefix, followed by two random bytes.
fn random_key(random: &mut StdRng, variety: usize) -> Vec<u8> {
    const PREFIX_LENGTHS: [usize; MAX_VARIETY] = [0, 0, 14, 30, 30, MAX_KEY_BYTES as usize - 2];
    let mut key = vec![7; PREFIX_LENGTHS[random.random_range(0..variety)]];
    key.extend(random.random_range(0..3000 / variety as u16).to_be_bytes());
    key
}

#[test]
fn random_changes_give_what_a_sorted_map_gives_and_leave_clones_alone() {
    for variety in 1..=MAX_VARIETY {
        let mut random = StdRng::seed_from_u64(variety as u64);
        let mut records = Records::default();
        let mut model = Model::new();
        let mut earlier_records = records.clone();
        let mut earlier_model = model.clone();
        for step in 0..12_000 {
            let key = random_key(&mut random, variety);
            // The store grows, shrinks to a few keys, and grows again.
            let removal_percent = if (3000..9000).contains(&step) { 99 } else { 10 };
            if random.random_ratio(removal_percent, 100) {
                let removed = records.take(&key).map(|record| plain(record.as_ref()));
                assert_eq!(removed, model.remove(&key));
            } else {
                let record = random_record(&mut random, variety);
                let expected_old = model.insert(key.clone(), plain(record.as_ref()));
                records.alter(&key, |mut slot| {
                    if let Some(without_value) = slot.record().map(|old| old.with(())) {
                        let old = without_value.with(slot.take_value());
                        assert_eq!(Some(plain(old.as_ref())), expected_old);
                    }
                    slot.set(record.as_ref());
                });
            }
            if step % 1500 == 0 {
                assert_same(&records, &model);
                assert_same(&earlier_records, &earlier_model);
                earlier_records = records.clone();
                earlier_model = model.clone();
            }
        }

        let mut builder = Builder::default();
        for (key, record) in records.from(Bound::Unbounded) {
            builder.push(key, record);
        }
        assert_same(&builder.finish(), &model);

        let last_relocated = records.relocate_some(b"", usize::MAX);
        assert_eq!(last_relocated, model.keys().next_back().map(|key| Key::new(key)));
        assert_same(&records, &model);
    }
}

/// Records in which all these keys have this value.
fn filled(keys: impl Iterator<Item = Vec<u8>>, value: &[u8]) -> Records {
    let record = Record {
        value: ValueRef::Plain(value),
        version: 1,
        mod_index: Index(1),
        created: Index(1),
    };
    let mut records = Records::default();
    for key in keys {
        records.alter(&key, |slot| slot.set(record));
    }
    records
}

#[test]
fn pages_that_lose_most_keys_are_merged() {
    let key = |number: u32| number.to_be_bytes().to_vec();
    let mut records = filled((0..10_000).map(key), b"value");
    for number in (0..10_000).filter(|number| number % 20 != 0) {
        records.take(&key(number)).unwrap();
    }
    // 500 keys are left, and each page but the first has at least 4.
    assert!(records.pages.iter().count() <= 500 / 4 + 1);
}

#[test]
fn the_longest_keys_fit_between_the_shortest_in_any_order() {
    let long_key = |byte: u8| [&[9][..], &[byte; MAX_KEY_BYTES as usize - 1]].concat();
    let ascending: Vec<u8> = (0..200).collect();
    let descending: Vec<u8> = (0..200).rev().collect();
    for order in [ascending, descending] {
        let short_keys = (1..=32).map(|byte| vec![byte]);
        let records = filled(short_keys.chain(order.into_iter().map(long_key)), &[0; 400]);
        assert_eq!(records.from(Bound::Unbounded).count(), 32 + 200);
    }
}

#[test]
fn a_value_of_the_same_length_is_written_in_place_unless_a_clone_has_it() {
    fn value(records: &Records) -> &[u8] {
        records.get(b"key").unwrap().value.bytes()
    }
    // One value is inline, and the other outside.
    for length in [20, 3000] {
        let mut records = filled([b"key".to_vec()].into_iter(), &vec![0; length]);
        let fill_value = |records: &mut Records, byte| {
            let without_value = records.get(b"key").unwrap().with(());
            let bytes = vec![byte; length];
            records.alter(b"key", |slot| slot.set(without_value.with(ValueRef::Plain(&bytes))));
        };
        let address = value(&records).as_ptr();
        fill_value(&mut records, 1);
        assert_eq!(value(&records).as_ptr(), address);

        let clone = records.clone();
        fill_value(&mut records, 2);
        assert_eq!(value(&clone), vec![1; length]);
        assert_eq!(value(&records), vec![2; length]);
    }
}

#[test]
fn a_page_moves_only_when_it_needs_a_block_of_another_size() {
    let mut records = filled((0..20).map(|byte| vec![1, byte]), &[0; 50]);
    let without_value = records.get(&[1, 0]).unwrap().with(());
    let mut count_moves = |lengths: &mut dyn Iterator<Item = usize>| {
        let moves = lengths.filter(|length| {
            let address = records.nth(0).unwrap().as_ptr();
            let value = vec![1; *length];
            records.alter(&[1, 7], |slot| slot.set(without_value.with(ValueRef::Plain(&value))));
            records.nth(0).unwrap().as_ptr() != address
        });
        moves.count()
    };
    // The page needs 1,481 to 1,831 bytes. Blocks have 1,536, 1,792 or 2,048.
    assert_eq!(count_moves(&mut (50..=400)), 2);
    assert_eq!(count_moves(&mut (50..=400).rev()), 2);
}
