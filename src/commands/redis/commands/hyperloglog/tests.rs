//! Unit tests for the HyperLogLog sketch, without a store. `tests/suites/redis` compares the
//! commands with a real Redis.

use proptest::collection::vec;
use proptest::prelude::*;

use super::estimator::{EMPTY_HISTOGRAM, estimate_cardinality};
use super::format::{DENSE_BYTES, Sketch, hyperloglog_registers};
use super::hash::{MAX_RANK, REGISTER_COUNT, index_and_rank};
use super::patches::changed_ranges;
use super::sparse::CorruptSketchError;

/// Prepends the header of a sparse sketch whose cached count is stale.
fn sparse_value(body: &[u8]) -> Vec<u8> {
    [b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80", body].concat()
}

fn add_element(sketch: &mut Sketch<'_>, element: &str) {
    let (index, rank) = index_and_rank(element.as_bytes());
    sketch.update_register(index, rank).unwrap();
}

#[test]
fn sparse_encoding_matches_redis() {
    let mut sketch = Sketch::empty();
    for element in ["", "a", "8 bytes.", "more than two whole words"] {
        add_element(&mut sketch, element);
    }
    assert_eq!(sketch.count(), Ok(4));
    assert_eq!(
        sketch.into_bytes(),
        sparse_value(b"\x56\x47\x80\x40\xe8\x84\x5a\x73\x84\x4d\x17\x84\x41\x3e")
    );
}

#[test]
fn adjacent_equal_registers_merge_into_runs_of_up_to_four() {
    let mut sketch = Sketch::empty();
    for index in [0, 2, 1, 3, 4] {
        sketch.update_register(index, 2).unwrap();
    }
    // Four registers with rank 2, one more with rank 2, and a two-byte run of 16,379 zeros.
    assert_eq!(sketch.into_bytes(), sparse_value(&[0x87, 0x84, 0x7f, 0xfa]));
}

#[test]
fn sketch_becomes_dense_above_3000_bytes_or_rank_32() {
    let mut large_sketch = Sketch::empty();
    // Each register adds two bytes to the 18 of an empty sketch.
    for index in (1..).step_by(2).take((3000 - 18) / 2) {
        large_sketch.update_register(index, 1).unwrap();
    }
    assert!(!large_sketch.is_dense());
    large_sketch.update_register(REGISTER_COUNT - 1, 1).unwrap();
    assert_eq!(large_sketch.into_bytes().len(), DENSE_BYTES);

    let mut high_rank_sketch = Sketch::empty();
    for (rank, is_dense) in [(32, false), (33, true)] {
        assert_eq!(high_rank_sketch.update_register(7, rank), Ok(true));
        assert_eq!(high_rank_sketch.is_dense(), is_dense);
    }
}

#[test]
fn estimate_is_within_three_percent() {
    let mut sketch = Sketch::empty();
    assert_eq!(sketch.count(), Ok(0));
    for count in 1..=1_u64 << 18 {
        add_element(&mut sketch, &count.to_string());
        if count.is_power_of_two() {
            let estimate = sketch.count().unwrap() as u64;
            assert!(
                estimate.abs_diff(count) <= count * 3 / 100,
                "estimated {estimate} for {count} elements"
            );
        }
    }
}

#[test]
fn estimate_saturates_at_i64_max() {
    // 63 is the highest rank that a 6-bit register can hold.
    for rank in [MAX_RANK, 63] {
        let mut histogram = EMPTY_HISTOGRAM;
        histogram[usize::from(rank)] = REGISTER_COUNT as u32;
        assert_eq!(estimate_cardinality(&histogram), i64::MAX);
    }
}

#[test]
fn runs_must_cover_exactly_all_registers() {
    // No runs, a truncated run, one register too few, and twice one register too many.
    for body in [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xfe\x81", b"\x7f\xff\0"] {
        let value = sparse_value(body);
        assert_eq!(Sketch::parse(&value).unwrap().count(), Err(CorruptSketchError), "{body:?}");
    }
}

/// Generates `(index, rank)` updates. Most use nearby registers and low ranks, so that runs are
/// split and merged.
fn register_updates() -> impl Strategy<Value = Vec<(usize, u8)>> {
    let index = prop_oneof![0..20_usize, 0..REGISTER_COUNT, REGISTER_COUNT - 20..REGISTER_COUNT];
    let rank = prop_oneof![50 => 1..4_u8, 1 => 1..=MAX_RANK];
    vec((index, rank), 0..150)
}

proptest! {
    #[test]
    fn both_encodings_keep_the_highest_ranks(updates in register_updates()) {
        let mut expected = vec![0; REGISTER_COUNT];
        let mut sketches = [Sketch::empty(), Sketch::empty()];
        sketches[1].make_dense().unwrap();
        for (index, rank) in updates {
            for sketch in &mut sketches {
                prop_assert_eq!(sketch.update_register(index, rank), Ok(rank > expected[index]));
            }
            expected[index] = rank.max(expected[index]);
        }
        prop_assert_eq!(sketches[0].count(), sketches[1].count());
        for sketch in sketches {
            let registers = hyperloglog_registers(&sketch.into_bytes());
            prop_assert_eq!(registers.as_ref(), Some(&expected));
        }
    }

    #[test]
    fn updates_neither_hide_corruption_nor_panic(body in vec(any::<u8>(), 0..40), updates in register_updates()) {
        let value = sparse_value(&body);
        let mut sketch = Sketch::parse(&value).unwrap();
        let is_corrupt = sketch.count().is_err();
        for (index, rank) in updates {
            prop_assert!(sketch.update_register(index, rank).is_ok() || is_corrupt);
        }
        prop_assert_eq!(sketch.count().is_err(), is_corrupt);
    }

    #[test]
    fn patches_rebuild_the_new_value(
        length in 1..DENSE_BYTES,
        growth in 0..3_usize,
        changed_offsets in vec(0..DENSE_BYTES, 0..9),
    ) {
        let mut value = vec![0; length];
        let mut new_value = vec![0; length + growth];
        changed_offsets.iter().for_each(|offset| new_value[offset % length] = 1);
        prop_assert_eq!(changed_ranges(&new_value, &value).is_none(), growth > 0);
        for range in changed_ranges(&value, &new_value).unwrap() {
            value.resize(value.len().max(range.end), 0);
            value[range.clone()].copy_from_slice(&new_value[range]);
        }
        prop_assert_eq!(value, new_value);
    }
}
