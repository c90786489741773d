//! Tests of the store's record map, with the standard library's `BTreeMap` as the reference model.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::kv::{MAX_KEY_BYTES, MapKind};
use crate::machine::tree::GROUP_SIZE;

/// An owned copy of a record that supports equality checks.
#[derive(Clone, PartialEq, Debug)]
struct ModelRecord {
    /// The version, the modification index and the creation index.
    metadata: [u64; 3],
    bytes: Vec<u8>,
    map_kind: Option<MapKind>,
    fields: Vec<(Vec<u8>, Vec<u8>)>,
}

type Model = BTreeMap<Vec<u8>, ModelRecord>;

fn to_model_record(record: RecordRef<'_>) -> ModelRecord {
    let map = record.value.as_map();
    let fields = map.into_iter().flat_map(|map| map.iter());
    ModelRecord {
        metadata: [record.version, record.mod_index.0, record.create_index.0],
        bytes: record.value.bytes().to_vec(),
        map_kind: map.map(|map| map.kind()),
        fields: fields.map(|(field, value)| (field.to_vec(), value.to_vec())).collect(),
    }
}

fn assert_matches_model(records: &RecordMap, model: &Model) {
    let to_model_entry =
        |(key, record): (&[u8], RecordRef<'_>)| (key.to_vec(), to_model_record(record));
    assert_eq!(records.len(), model.len());
    assert!(records.iter_from(Bound::Unbounded).map(to_model_entry).eq(model.clone()));
    assert!(records.iter_before(None).map(to_model_entry).eq(model.clone().into_iter().rev()));
    assert_eq!(records.nth(model.len()), None);
    let keys: Vec<&[u8]> = model.keys().map(Vec::as_slice).collect();
    for (rank, &key) in keys.iter().enumerate() {
        assert_eq!(records.get(key).map(to_model_record).as_ref(), model.get(key));
        assert_eq!(records.rank(key), rank);
        assert_eq!(records.nth(rank), Some(key));
        assert_seek_matches_model(records, &keys, key);
        // A prefix of a key is often the lower bound of a page.
        assert_seek_matches_model(records, &keys, &key[..key.len() - 1]);
    }
}

/// Checks the rank of `target`, and the first few keys of each iterator that starts there.
fn assert_seek_matches_model(records: &RecordMap, keys: &[&[u8]], target: &[u8]) {
    const KEYS_TO_COMPARE: usize = 3;
    let rank = keys.partition_point(|key| *key < target);
    assert_eq!(records.rank(target), rank);

    let (before, from) = keys.split_at(rank);
    let after = from.iter().filter(|key| **key != target);
    let keys_from = |bound| records.iter_from(bound).map(|(key, _)| key).take(KEYS_TO_COMPARE);
    assert!(keys_from(Bound::Included(target)).eq(from.iter().take(KEYS_TO_COMPARE).copied()));
    assert!(keys_from(Bound::Excluded(target)).eq(after.take(KEYS_TO_COMPARE).copied()));
    let keys_before = records.iter_before(Some(target)).map(|(key, _)| key).take(KEYS_TO_COMPARE);
    assert!(keys_before.eq(before.iter().rev().take(KEYS_TO_COMPARE).copied()));
}

/// The generators choose among the first `variant_count` entries of their tables. This value
/// enables all entries.
const MAX_VARIANTS: usize = 6;

fn random_record(rng: &mut StdRng, variant_count: usize) -> Record<Value> {
    // Boundary cases: the maximum inline value size, and the largest 5-byte integer.
    const LENGTHS: [usize; MAX_VARIANTS] = [20, 0, 21, 400, 401, 3000];
    const METADATA_VALUES: [u64; 4] = [1, (1 << 40) - 1, 1 << 40, u64::MAX];
    let length = LENGTHS[rng.random_range(0..variant_count)];
    let bytes = vec![rng.random(); length];
    // Variant 3 is a map with one field, variant 5 a map with three, and the rest are plain values.
    let value = match rng.random_range(0..variant_count) {
        3 => Value::Empty.with_field(MapKind::Hash, b"f", &bytes),
        5 => (0..3)
            .fold(Value::Empty, |map, field| map.with_field(MapKind::Stream, &[field], &bytes)),
        _ => Value::new(&bytes),
    };
    let mut random_metadata =
        || METADATA_VALUES[rng.random_range(0..variant_count.min(METADATA_VALUES.len()))];
    Record {
        value,
        version: random_metadata(),
        mod_index: Index(random_metadata()),
        create_index: Index(random_metadata()),
    }
}

/// A common prefix, followed by two random bytes.
fn random_key(rng: &mut StdRng, variant_count: usize) -> Vec<u8> {
    const PREFIX_LENGTHS: [usize; MAX_VARIANTS] = [0, 0, 14, 30, 30, MAX_KEY_BYTES as usize - 2];
    let mut key = vec![7; PREFIX_LENGTHS[rng.random_range(0..variant_count)]];
    key.extend(rng.random_range(0..3000 / variant_count as u16).to_be_bytes());
    key
}

#[test]
fn random_operations_match_model_and_preserve_clones() {
    for variant_count in 1..=MAX_VARIANTS {
        let mut rng = StdRng::seed_from_u64(variant_count as u64);
        let mut records = RecordMap::default();
        let mut model = Model::new();
        let mut earlier_records = records.clone();
        let mut earlier_model = model.clone();
        for step in 0..12_000 {
            let key = random_key(&mut rng, variant_count);
            // The store grows, shrinks to a few keys, and grows again.
            let removal_percent = if (3000..9000).contains(&step) { 99 } else { 10 };
            if rng.random_ratio(removal_percent, 100) {
                let removed = records.remove(&key).map(|record| to_model_record(record.as_ref()));
                assert_eq!(removed, model.remove(&key));
            } else {
                let record = random_record(&mut rng, variant_count);
                let expected_old = model.insert(key.clone(), to_model_record(record.as_ref()));
                records.update(&key, |mut slot| {
                    if let Some(metadata) = slot.record().map(|old| old.with_value(())) {
                        let old = metadata.with_value(slot.take_value());
                        assert_eq!(Some(to_model_record(old.as_ref())), expected_old);
                    }
                    slot.set(record.as_ref());
                });
            }
            if step % 1500 == 0 {
                assert_matches_model(&records, &model);
                assert_matches_model(&earlier_records, &earlier_model);
                earlier_records = records.clone();
                earlier_model = model.clone();
            }
        }

        let mut builder = RecordMapBuilder::default();
        for (key, record) in records.iter_from(Bound::Unbounded) {
            builder.push(key, record);
        }
        assert_matches_model(&builder.finish(), &model);

        let last_relocated = records.relocate_after(b"", usize::MAX);
        assert_eq!(last_relocated, model.keys().next_back().map(Vec::as_slice));
        assert_matches_model(&records, &model);
    }
}

/// Builds a record map in which each of `keys` has `value`.
fn build_records(keys: impl Iterator<Item = Vec<u8>>, value: &[u8]) -> RecordMap {
    let record = Record {
        value: ValueRef::Plain(value),
        version: 1,
        mod_index: Index(1),
        create_index: Index(1),
    };
    let mut records = RecordMap::default();
    for key in keys {
        records.update(&key, |slot| slot.set(record));
    }
    records
}

#[test]
fn sparse_pages_are_merged() {
    let key = |number: u32| number.to_be_bytes().to_vec();
    let mut records = build_records((0..10_000).map(key), b"value");
    for number in (0..10_000).filter(|number| number % 20 != 0) {
        records.remove(&key(number)).unwrap();
    }
    // 500 keys remain, and every page except the first has at least 4.
    assert!(records.pages.iter().count() <= 500 / 4 + 1);
}

#[test]
fn max_length_keys_can_be_inserted_between_short_keys() {
    let long_key = |byte: u8| [&[9][..], &[byte; MAX_KEY_BYTES as usize - 1]].concat();
    let ascending: Vec<u8> = (0..200).collect();
    let descending: Vec<u8> = (0..200).rev().collect();
    for order in [ascending, descending] {
        let short_keys = (1..=32).map(|byte| vec![byte]);
        let records = build_records(short_keys.chain(order.into_iter().map(long_key)), &[0; 400]);
        assert_eq!(records.iter_from(Bound::Unbounded).count(), 32 + 200);
    }
}

#[test]
fn same_length_value_is_overwritten_in_place_unless_shared() {
    fn value(records: &RecordMap) -> &[u8] {
        records.get(b"key").unwrap().value.bytes()
    }
    // The first length is stored inline, and the second externally.
    for length in [20, 3000] {
        let mut records = build_records([b"key".to_vec()].into_iter(), &vec![0; length]);
        let fill_value = |records: &mut RecordMap, byte| {
            let metadata = records.get(b"key").unwrap().with_value(());
            let bytes = vec![byte; length];
            records.update(b"key", |slot| slot.set(metadata.with_value(ValueRef::Plain(&bytes))));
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
fn page_is_reallocated_only_when_its_size_class_changes() {
    let mut records = build_records((0..20).map(|byte| vec![1, byte]), &[0; 50]);
    let metadata = records.get(&[1, 0]).unwrap().with_value(());
    let mut count_reallocations = |lengths: &mut dyn Iterator<Item = usize>| {
        let reallocations = lengths.filter(|length| {
            let address = records.nth(0).unwrap().as_ptr();
            let value = vec![1; *length];
            records.update(&[1, 7], |slot| slot.set(metadata.with_value(ValueRef::Plain(&value))));
            records.nth(0).unwrap().as_ptr() != address
        });
        reallocations.count()
    };
    // The page needs 1,481 to 1,831 bytes. The size classes are 1,536, 1,792 and 2,048 bytes.
    assert_eq!(count_reallocations(&mut (50..=400)), 2);
    assert_eq!(count_reallocations(&mut (50..=400).rev()), 2);
}

#[test]
fn fresh_hints_lead_to_every_existing_key() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut keys: Vec<_> = (0..20_000).map(|_| random_key(&mut rng, MAX_VARIANTS)).collect();
    // These keys are equal when they are padded with zeros.
    keys.splice(0..0, (1..=2 * GROUP_SIZE).rev().map(|length| vec![0; length]));
    let mut records = build_records(keys.iter().cloned(), &[1; 300]);
    for group in keys.chunks_exact(GROUP_SIZE) {
        records.look_ahead(group.iter().map(Vec::as_slice));
        // Every third command writes nothing.
        for (_, key) in group.iter().enumerate().filter(|(index, _)| index % 3 != 1) {
            assert!(records.follow_hint(key).is_some(), "{key:?}");
        }
    }
}

#[test]
fn outdated_hints_change_neither_results_nor_clones() {
    for variant_count in 1..=MAX_VARIANTS {
        let mut rng = StdRng::seed_from_u64(variant_count as u64);
        let (mut records, mut model) = (RecordMap::default(), Model::new());
        let mut earlier = (records.clone(), model.clone());
        for round in 0..600 {
            let keys: Vec<_> =
                (0..GROUP_SIZE).map(|_| random_key(&mut rng, variant_count)).collect();
            records.look_ahead(keys.iter().map(Vec::as_slice));
            if round % 100 == 99 {
                assert_matches_model(&earlier.0, &earlier.1);
                earlier = (records.clone(), model.clone());
            }
            for key in &keys {
                if rng.random_ratio(if (200..400).contains(&round) { 9 } else { 1 }, 10) {
                    assert_eq!(records.remove(key).is_some(), model.remove(key).is_some());
                    continue;
                }
                let record = random_record(&mut rng, variant_count);
                let expected = model.insert(key.clone(), to_model_record(record.as_ref()));
                records.update(key, |slot| {
                    assert_eq!(slot.record().map(to_model_record), expected);
                    slot.set(record.as_ref());
                });
            }
        }
        assert_matches_model(&records, &model);
    }
}

#[test]
fn page_that_grows_through_hints_is_split() {
    let keys: Vec<_> = (0..GROUP_SIZE as u8).rev().map(|byte| vec![byte]).collect();
    let mut records = build_records(keys.iter().cloned(), b"");
    records.look_ahead(keys.iter().map(Vec::as_slice));
    for key in &keys {
        records.update(key, |slot| {
            let record = slot.record().unwrap().with_value(ValueRef::Plain(&[1; 400]));
            slot.set(record);
        });
    }
    assert!(records.pages.iter().count() > 2);
}
