//! Changes with unknown outcome.

use raft_state::kv::{Answer, Expected, Found, Operation};

use super::story::{item, story, swap};
use crate::check::{Check, Freshness};

#[test]
fn a_write_with_unknown_outcome_comes_after_what_had_returned_before_its_call() {
    story()
        .change(10, Operation::Put { key: b"other", value: b"x" })
        .done(20, 7, Answer::Put { version: 1 })
        .perhaps(30, "a")
        .get(25, 50, Some(item(b"a", 1, 5)), 8)
        .is_found_by(Check::Indexes);
}

#[test]
fn what_was_seen_of_a_write_in_doubt_stays() {
    for (freshness, index) in [(Freshness::Fresh, 6), (Freshness::Stale, 5)] {
        story()
            .put(10, 20, "a", 1, 4)
            .perhaps(10, "b")
            .get(30, 40, Some(item(b"b", 2, 5)), 5)
            .asks(50, freshness)
            .seen(60, index, Answer::Values(vec![Some(item(b"a", 1, 4))]))
            .is_found_by(Check::Indexes);
    }
}

#[test]
fn one_change_in_doubt_explains_one_thing() {
    let first = story()
        .change(10, Operation::Delete { key: b"k" })
        .put(10, 20, "a", 1, 5)
        .get(30, 40, None, 6)
        .put(50, 60, "b", 1, 7);
    first.is_legal();
    first.get(70, 80, None, 8).is_found_by(Check::Indexes);
    story()
        .perhaps(10, "x")
        .put(10, 20, "a", 2, 5)
        .put(30, 40, "b", 4, 7)
        .is_found_by(Check::Indexes);
}

#[test]
fn a_removal_in_doubt_writes_nothing_that_can_be_removed() {
    story()
        .change(10, Operation::Delete { key: b"k" })
        .delete(20, 30, true, 5)
        .is_found_by(Check::Indexes);
}

#[test]
fn changes_in_doubt_need_entries_that_are_free() {
    let history =
        |index| story().put(10, 20, "a", 1, 5).perhaps(10, "x").put(30, 40, "b", 3, index);
    history(7).is_legal();
    history(6).is_found_by(Check::Indexes);
}

#[test]
fn one_free_entry_is_not_for_two_keys() {
    let history = |index| {
        [(b"k1", 2), (b"k2", index)].into_iter().fold(story(), |story, (key, index)| {
            story
                .change(10, Operation::Put { key, value: b"x" })
                .change(10, Operation::Put { key, value: b"y" })
                .done(20, index, Answer::Put { version: 2 })
        })
    };
    history(4).is_legal();
    history(3).is_found_by(Check::Indexes);
}

#[test]
fn a_swap_in_doubt_happens_only_where_it_found_what_it_expected() {
    let history = |expected: &'static [u8]| {
        story()
            .change(10, swap(Expected::Value(expected)))
            .put(10, 20, "a", 1, 5)
            .put(30, 40, "c", 3, 7)
    };
    history(b"a").is_legal();
    history(b"x").is_found_by(Check::Indexes);
}

#[test]
fn a_sum_with_additions_in_doubt_is_one_of_them() {
    let history = |value| {
        story()
            .increment(10, 20, 1, 1, 5)
            .change(10, Operation::Increment { key: b"k", by: 5 })
            .increment(30, 40, value, 3, 7)
    };
    history(7).is_legal();
    history(6).is_found_by(Check::Indexes);
}

#[test]
fn a_write_in_doubt_may_be_seen_late_or_never_but_not_before_it_was_asked_for() {
    story().perhaps(10, "a").get(20, 30, None, 4).get(40, 50, Some(item(b"a", 1, 5)), 5).is_legal();
    story().perhaps(10, "a").contents(60, 4, None).is_legal();
    story().get(20, 30, Some(item(b"a", 1, 5)), 5).perhaps(40, "a").is_found_twice();
}

#[test]
fn a_write_in_doubt_that_is_done_twice_is_found() {
    story()
        .perhaps(10, "a")
        .get(20, 30, Some(item(b"a", 1, 5)), 5)
        .put(40, 50, "b", 3, 7)
        .is_found_by(Check::RealTime);
}

#[test]
fn a_write_that_only_a_failed_swap_saw_counts_as_seen() {
    story()
        .perhaps(10, "a")
        .change(30, swap(Expected::Absent))
        .done(40, 6, Answer::NotSwapped(Found::Value(item(b"a", 1, 5))))
        .is_legal();
}
