//! Tests the checker on short, fixed example histories of the key `k`.
//!
//! The builder's methods take the call and return times first, and the log index last:
//!
//! - `put(called_us, returned_us, value, version, index)`, and likewise `increment`
//! - `get(called_us, returned_us, item(value, version, mod_index), index)`
//! - `delete(called_us, returned_us, existed, index)`
//!
//! A call can also be split into `start_*(called_us, ..)` and
//! `finish_*(returned_us, index, response)`.

use raft_model::Index;
use raft_state::kv::{ExpectedState, Operation, PageItem, PreviousState, Response, Scan};

use super::builder::{item, new_history, swap};
use crate::check::{CheckKind, Freshness, Request};

#[test]
fn empty_history_is_legal() {
    new_history().assert_legal();
}

#[test]
fn read_after_write_sees_the_write() {
    new_history()
        .put(10, 20, "a", 1, 5)
        .get(30, 40, Some(item(b"a", 1, 5)), 5)
        .final_state(50, 5, Some(item(b"a", 1, 5)))
        .assert_legal();
}

#[test]
fn concurrent_read_may_or_may_not_see_write() {
    for (observed, index) in [(None, 4), (Some(item(b"a", 1, 5)), 5)] {
        new_history().put(10, 40, "a", 1, 5).get(20, 30, observed, index).assert_legal();
    }
}

#[test]
fn stale_read_is_legal_only_if_requested() {
    let history = |freshness| {
        new_history()
            .put(10, 20, "a", 1, 5)
            .put(30, 40, "b", 2, 6)
            .start_get(50, freshness)
            .finish_read(60, 5, Response::Values(vec![Some(item(b"a", 1, 5))]))
    };
    history(Freshness::Fresh).assert_violates_indexes_and_real_time();
    history(Freshness::Stale).assert_legal();
}

#[test]
fn detects_write_that_disappears_between_reads() {
    new_history()
        .put(10, 100, "a", 1, 5)
        .get(20, 30, Some(item(b"a", 1, 5)), 5)
        .get(40, 50, None, 4)
        .assert_violates_indexes_and_real_time();
}

#[test]
fn detects_lost_write() {
    new_history()
        .put(10, 20, "a", 1, 5)
        .get(30, 40, None, 6)
        .assert_violates_indexes_and_real_time();
    new_history()
        .put(10, 20, "a", 1, 5)
        .final_state(50, 9, None)
        .assert_violates(CheckKind::FinalState);
}

#[test]
fn detects_overwritten_value_that_reappears() {
    new_history()
        .put(10, 20, "a", 1, 5)
        .put(30, 40, "b", 2, 6)
        .get(50, 60, Some(item(b"a", 3, 7)), 7)
        .assert_violates_indexes_and_real_time();
}

#[test]
fn detects_value_that_was_never_written() {
    new_history()
        .put(10, 20, "a", 1, 5)
        .get(30, 40, Some(item(b"c", 2, 6)), 6)
        .assert_violates_indexes_and_real_time();
}

#[test]
fn rejected_write_must_have_no_effect() {
    new_history()
        .start_put(10, "a")
        .reject(20, None)
        .get(30, 40, Some(item(b"a", 1, 5)), 5)
        .assert_violates_indexes_and_real_time();
}

#[test]
fn version_restarts_only_after_delete() {
    new_history()
        .put(10, 20, "a", 1, 5)
        .delete(30, 40, true, 6)
        .put(50, 60, "b", 1, 7)
        .assert_legal();
    new_history()
        .put(10, 20, "a", 1, 5)
        .put(50, 60, "b", 1, 7)
        .assert_violates_indexes_and_real_time();
}

#[test]
fn delete_must_report_existing_key() {
    new_history()
        .put(10, 20, "a", 1, 5)
        .delete(30, 40, false, 6)
        .assert_violates_indexes_and_real_time();
}

#[test]
fn detects_increment_applied_twice() {
    let history = new_history().increment(10, 20, 1, 1, 5).increment(30, 40, 3, 3, 7).final_state(
        50,
        9,
        Some(item(b"3", 3, 7)),
    );
    history.assert_violates_indexes_and_real_time();
    history.assert_violates(CheckKind::Sums);
}

#[test]
fn detects_lost_increment() {
    let history = new_history().increment(10, 20, 1, 1, 5).increment(30, 40, 1, 1, 7).final_state(
        50,
        9,
        Some(item(b"1", 1, 7)),
    );
    history.assert_violates_indexes_and_real_time();
    history.assert_violates(CheckKind::Sums);
}

#[test]
fn swap_succeeds_only_if_condition_holds_and_otherwise_returns_current_value() {
    new_history()
        .put(10, 20, "a", 1, 5)
        .start_write(30, swap(ExpectedState::Value(b"a")))
        .finish_write(40, 6, Response::Swapped { version: 2 })
        .start_write(50, swap(ExpectedState::Value(b"a")))
        .finish_write(60, 7, Response::NotSwapped(PreviousState::Value(item(b"b", 2, 6))))
        .assert_legal();
    new_history()
        .put(10, 20, "c", 1, 5)
        .start_write(30, swap(ExpectedState::Value(b"a")))
        .finish_write(40, 6, Response::Swapped { version: 2 })
        .assert_violates_indexes_and_real_time();
}

#[test]
fn retry_must_get_same_response() {
    let operation = Operation::Increment { key: b"k", by: 1 };
    let incremented = |value| Response::Incremented { value, version: value as u64 };
    let with_retry = || {
        new_history()
            .start_session_write(10, operation)
            .finish_write(20, 5, incremented(1))
            .start_session_write(30, operation)
    };
    with_retry().finish_write(40, 5, incremented(1)).assert_legal();
    with_retry().finish_write(40, 6, incremented(2)).assert_violates(CheckKind::SequenceNumbers);
}

#[test]
fn detects_two_writes_at_one_index() {
    new_history().put(10, 20, "a", 1, 5).put(10, 20, "b", 2, 5).assert_violates(CheckKind::Indexes);
}

#[test]
fn detects_later_call_at_lower_index() {
    new_history()
        .put(10, 20, "a", 1, 7)
        .start_write(30, Operation::Put { key: b"other", value: b"x" })
        .finish_write(40, 5, Response::Put { version: 1 })
        .assert_violates(CheckKind::Indexes);
}

#[test]
fn scan_must_return_every_key_in_range_as_of_its_index() {
    let history = |items: Vec<PageItem<'static>>| {
        let scan = Scan { prefix: b"k", limit: 10, max_bytes: 1000, ..Scan::ALL };
        new_history()
            .start_write(10, Operation::Put { key: b"k1", value: b"v" })
            .finish_write(20, 5, Response::Put { version: 1 })
            .start_write(10, Operation::Put { key: b"k2", value: b"v" })
            .finish_write(20, 6, Response::Put { version: 1 })
            .start_call(30, Request::Scan { scan, freshness: Freshness::Fresh })
            .finish_read(40, 6, Response::Page { items, cursor: None })
    };
    let page_item = |key: &'static [u8], index| PageItem {
        key,
        value: Some(b"v"),
        version: 1,
        mod_index: Index(index),
    };
    history(vec![page_item(b"k1", 5), page_item(b"k2", 6)]).assert_legal();
    history(vec![page_item(b"k1", 5)]).assert_violates_indexes_and_real_time();
}

#[test]
fn detects_mismatched_response() {
    new_history()
        .start_put(10, "a")
        .finish_write(20, 5, Response::Deleted { existed: true })
        .assert_violates(CheckKind::ResponseShape);
}

#[test]
fn violation_report_names_key_and_conflicting_calls() {
    let history = new_history().put(10, 20, "a", 1, 5).get(30, 40, None, 6);
    let report = history.0.check().to_string();
    for part in ["key \"k\"", "client 1, 0.000010 s to 0.000020 s: put \"k\" \"a\"", "absent"] {
        assert!(report.contains(part), "{report}");
    }
}

#[test]
fn detects_decreasing_term() {
    new_history()
        .start_put(10, "a")
        .finish_write_in_term(3, 20, 5, Response::Put { version: 1 })
        .start_put(30, "b")
        .finish_write_in_term(2, 40, 6, Response::Put { version: 2 })
        .assert_violates(CheckKind::Indexes);
}

#[test]
fn writes_without_effect_still_occupy_an_entry() {
    new_history()
        .delete(10, 20, false, 5)
        .delete(10, 20, false, 5)
        .assert_violates(CheckKind::Indexes);
    new_history()
        .delete(10, 20, false, 5)
        .start_put(10, "a")
        .get(10, 20, Some(item(b"a", 1, 5)), 5)
        .assert_violates(CheckKind::Indexes);
}

#[test]
fn index_zero_has_no_entry() {
    new_history().put(10, 20, "a", 1, 0).assert_violates(CheckKind::Indexes);
    new_history()
        .start_put(10, "a")
        .get(10, 20, Some(item(b"a", 1, 0)), 5)
        .assert_violates(CheckKind::Indexes);
}

#[test]
fn later_calls_cannot_precede_index_of_stale_read() {
    let after_stale_read = || {
        new_history().start_get(10, Freshness::Stale).finish_read(
            20,
            6,
            Response::Values(vec![None]),
        )
    };
    after_stale_read().put(30, 40, "a", 1, 5).assert_violates(CheckKind::Indexes);
    after_stale_read().get(30, 40, None, 5).assert_violates(CheckKind::Indexes);
}

#[test]
fn swap_must_succeed_if_condition_holds() {
    new_history()
        .put(10, 20, "a", 1, 5)
        .start_write(30, swap(ExpectedState::Value(b"a")))
        .finish_write(40, 6, Response::NotSwapped(PreviousState::Value(item(b"a", 1, 5))))
        .assert_violates_indexes_and_real_time();
}

#[test]
fn detects_sequence_number_reused_for_different_write() {
    let (put, response) =
        (|value| Operation::Put { key: b"k", value }, || Response::Put { version: 1 });
    let history = new_history().start_session_write(10, put(b"a")).finish_write(20, 5, response());
    history
        .start_session_write(10, put(b"b"))
        .finish_write(20, 5, response())
        .assert_violates(CheckKind::SequenceNumbers);
}

#[test]
fn reported_length_of_number_must_match_its_decimal_text() {
    let history = |length| {
        let previous = PreviousState::Longer { length, version: 1, mod_index: Index(5) };
        new_history()
            .put(10, 20, "1234", 1, 5)
            .start_write(30, swap(ExpectedState::Absent))
            .finish_write(40, 6, Response::NotSwapped(previous))
    };
    history(4).assert_legal();
    history(3).assert_violates(CheckKind::Indexes);
}
