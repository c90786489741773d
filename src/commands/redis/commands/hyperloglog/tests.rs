//! Tests of the sketch without a store. `tests/suites/redis` compares the commands with a real Redis.

use proptest::collection::vec;
use proptest::prelude::*;

use super::estimator::{EMPTY_HISTOGRAM, estimate};
use super::format::{DENSE_BYTES, Sketch, hyperloglog_registers};
use super::hash::{MAX_RANK, REGISTERS, index_and_rank};
use super::patches::changed_ranges;
use super::sparse::Corrupt;

fn sparse_value(body: &[u8]) -> Vec<u8> {
    [b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80", body].concat()
}

fn add(sketch: &mut Sketch<'_>, element: &str) {
    let (index, rank) = index_and_rank(element.as_bytes());
    sketch.raise(index, rank).unwrap();
}

#[test]
fn a_few_elements_give_the_bytes_of_redis() {
    let mut sketch = Sketch::empty();
    for element in ["", "a", "8 bytes.", "more than two whole words"] {
        add(&mut sketch, element);
    }
    assert_eq!(sketch.count(), Ok(4));
    assert_eq!(
        sketch.into_changed_value(),
        sparse_value(b"\x56\x47\x80\x40\xe8\x84\x5a\x73\x84\x4d\x17\x84\x41\x3e")
    );
}

#[test]
fn neighbours_of_one_rank_are_joined_up_to_four() {
    let mut sketch = Sketch::empty();
    for index in [0, 2, 1, 3, 4] {
        sketch.raise(index, 2).unwrap();
    }
    assert_eq!(sketch.into_changed_value(), sparse_value(&[0x87, 0x84, 0x7f, 0xfa]));
}

#[test]
fn a_sketch_becomes_dense_above_3000_bytes_or_rank_32() {
    let mut long = Sketch::empty();
    // Each register adds two bytes to the 18 of an empty sketch.
    for index in (1..).step_by(2).take((3000 - 18) / 2) {
        long.raise(index, 1).unwrap();
    }
    assert!(!long.is_dense());
    long.raise(REGISTERS - 1, 1).unwrap();
    assert_eq!(long.into_changed_value().len(), DENSE_BYTES);

    let mut high = Sketch::empty();
    for (rank, is_dense) in [(32, false), (33, true)] {
        assert_eq!(high.raise(7, rank), Ok(true));
        assert_eq!(high.is_dense(), is_dense);
    }
}

#[test]
fn the_estimate_is_within_three_percent() {
    let mut sketch = Sketch::empty();
    assert_eq!(sketch.count(), Ok(0));
    for count in 1..=1_u64 << 18 {
        add(&mut sketch, &count.to_string());
        if count.is_power_of_two() {
            let estimated = sketch.count().unwrap() as u64;
            assert!(estimated.abs_diff(count) <= count * 3 / 100, "{estimated} for {count}");
        }
    }
}

#[test]
fn the_estimate_saturates() {
    for rank in [MAX_RANK, 63] {
        let mut histogram = EMPTY_HISTOGRAM;
        histogram[usize::from(rank)] = REGISTERS as u32;
        assert_eq!(estimate(&histogram), i64::MAX);
    }
}

#[test]
fn runs_must_cover_exactly_all_registers() {
    for body in [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xfe\x81", b"\x7f\xff\0"] {
        let value = sparse_value(body);
        assert_eq!(Sketch::parse(&value).unwrap().count(), Err(Corrupt), "{body:?}");
    }
}

/// Mostly close registers and low ranks, so that runs are split and joined.
fn raises() -> impl Strategy<Value = Vec<(usize, u8)>> {
    let index = prop_oneof![0..20_usize, 0..REGISTERS, REGISTERS - 20..REGISTERS];
    let rank = prop_oneof![50 => 1..4_u8, 1 => 1..=MAX_RANK];
    vec((index, rank), 0..150)
}

proptest! {
    #[test]
    fn both_encodings_keep_the_highest_ranks(raises in raises()) {
        let mut expected = vec![0; REGISTERS];
        let mut sketches = [Sketch::empty(), Sketch::empty()];
        sketches[1].make_dense().unwrap();
        for (index, rank) in raises {
            for sketch in &mut sketches {
                prop_assert_eq!(sketch.raise(index, rank), Ok(rank > expected[index]));
            }
            expected[index] = rank.max(expected[index]);
        }
        prop_assert_eq!(sketches[0].count(), sketches[1].count());
        for sketch in sketches {
            let registers = hyperloglog_registers(&sketch.into_changed_value());
            prop_assert_eq!(registers.as_ref(), Some(&expected));
        }
    }

    #[test]
    fn changes_neither_hide_damage_nor_panic(body in vec(any::<u8>(), 0..40), raises in raises()) {
        let value = sparse_value(&body);
        let mut sketch = Sketch::parse(&value).unwrap();
        let is_corrupt = sketch.count().is_err();
        for (index, rank) in raises {
            prop_assert!(sketch.raise(index, rank).is_ok() || is_corrupt);
        }
        prop_assert_eq!(sketch.count().is_err(), is_corrupt);
    }

    #[test]
    fn patches_rebuild_the_new_value(
        length in 1..DENSE_BYTES,
        growth in 0..3_usize,
        changes in vec(0..DENSE_BYTES, 0..9),
    ) {
        let mut value = vec![0; length];
        let mut new = vec![0; length + growth];
        changes.iter().for_each(|offset| new[offset % length] = 1);
        prop_assert_eq!(changed_ranges(&new, &value).is_none(), growth > 0);
        for range in changed_ranges(&value, &new).unwrap() {
            value.resize(value.len().max(range.end), 0);
            value[range.clone()].copy_from_slice(&new[range]);
        }
        prop_assert_eq!(value, new);
    }
}
