//! Tests histories that contain writes with an unknown outcome ("unknown writes"). Such a write is
//! a `start_*(called_us, ..)` without a `finish_write(returned_us, index, response)`.
//!
//! Complete calls take their call and return times first, and the log index last:
//!
//! - `put(called_us, returned_us, value, version, index)`, and likewise `increment`
//! - `get(called_us, returned_us, item(value, version, mod_index), index)`
//! - `delete(called_us, returned_us, existed, index)`

use raft_state::kv::{ExpectedState, Operation, PreviousState, Response};

use super::builder::{item, new_history, swap};
use crate::check::{CheckKind, Freshness};

#[test]
fn unknown_write_follows_calls_that_returned_before_it_started() {
    new_history()
        .start_write(10, Operation::Put { key: b"other", value: b"x" })
        .finish_write(20, 7, Response::Put { version: 1 })
        .start_put(30, "a")
        .get(25, 50, Some(item(b"a", 1, 5)), 8)
        .assert_violates(CheckKind::Indexes);
}

#[test]
fn observed_unknown_write_cannot_be_undone() {
    for (freshness, index) in [(Freshness::Fresh, 6), (Freshness::Stale, 5)] {
        new_history()
            .put(10, 20, "a", 1, 4)
            .start_put(10, "b")
            .get(30, 40, Some(item(b"b", 2, 5)), 5)
            .start_get(50, freshness)
            .finish_read(60, index, Response::Values(vec![Some(item(b"a", 1, 4))]))
            .assert_violates(CheckKind::Indexes);
    }
}

#[test]
fn unknown_write_explains_at_most_one_change() {
    let history = new_history()
        .start_write(10, Operation::Delete { key: b"k" })
        .put(10, 20, "a", 1, 5)
        .get(30, 40, None, 6)
        .put(50, 60, "b", 1, 7);
    history.assert_legal();
    history.get(70, 80, None, 8).assert_violates(CheckKind::Indexes);
    new_history()
        .start_put(10, "x")
        .put(10, 20, "a", 2, 5)
        .put(30, 40, "b", 4, 7)
        .assert_violates(CheckKind::Indexes);
}

#[test]
fn unknown_delete_does_not_create_key() {
    new_history()
        .start_write(10, Operation::Delete { key: b"k" })
        .delete(20, 30, true, 5)
        .assert_violates(CheckKind::Indexes);
}

#[test]
fn unknown_write_needs_free_entry() {
    let history =
        |index| new_history().put(10, 20, "a", 1, 5).start_put(10, "x").put(30, 40, "b", 3, index);
    history(7).assert_legal();
    history(6).assert_violates(CheckKind::Indexes);
}

#[test]
fn two_keys_cannot_share_one_free_entry() {
    let history = |index| {
        [(b"k1", 2), (b"k2", index)].into_iter().fold(new_history(), |builder, (key, index)| {
            builder
                .start_write(10, Operation::Put { key, value: b"x" })
                .start_write(10, Operation::Put { key, value: b"y" })
                .finish_write(20, index, Response::Put { version: 2 })
        })
    };
    history(4).assert_legal();
    history(3).assert_violates(CheckKind::Indexes);
}

#[test]
fn unknown_swap_applies_only_if_condition_holds() {
    let history = |expected: &'static [u8]| {
        new_history()
            .start_write(10, swap(ExpectedState::Value(expected)))
            .put(10, 20, "a", 1, 5)
            .put(30, 40, "c", 3, 7)
    };
    history(b"a").assert_legal();
    history(b"x").assert_violates(CheckKind::Indexes);
}

#[test]
fn counter_value_must_match_unknown_increments() {
    let history = |value| {
        new_history()
            .increment(10, 20, 1, 1, 5)
            .start_write(10, Operation::Increment { key: b"k", by: 5 })
            .increment(30, 40, value, 3, 7)
    };
    history(7).assert_legal();
    history(6).assert_violates(CheckKind::Indexes);
}

#[test]
fn unknown_write_may_appear_late_or_never_but_not_before_its_call() {
    new_history()
        .start_put(10, "a")
        .get(20, 30, None, 4)
        .get(40, 50, Some(item(b"a", 1, 5)), 5)
        .assert_legal();
    new_history().start_put(10, "a").final_state(60, 4, None).assert_legal();
    new_history()
        .get(20, 30, Some(item(b"a", 1, 5)), 5)
        .start_put(40, "a")
        .assert_violates_indexes_and_real_time();
}

#[test]
fn detects_unknown_write_applied_twice() {
    new_history()
        .start_put(10, "a")
        .get(20, 30, Some(item(b"a", 1, 5)), 5)
        .put(40, 50, "b", 3, 7)
        .assert_violates(CheckKind::RealTime);
}

#[test]
fn failed_swap_counts_as_observation_of_unknown_write() {
    new_history()
        .start_put(10, "a")
        .start_write(30, swap(ExpectedState::Absent))
        .finish_write(40, 6, Response::NotSwapped(PreviousState::Value(item(b"a", 1, 5))))
        .assert_legal();
}
