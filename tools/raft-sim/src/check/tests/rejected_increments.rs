//! Tests histories with rejected increments, whose responses name no log entry.
//!
//! The arguments are `put(called_us, returned_us, value, version, index)`, `start_*(called_us, ..)`
//! and `finish_write(returned_us, index, response)`. A write that is never finished has an unknown
//! outcome.

use raft_state::kv::{CommandRejection, ExpectedState, Operation, Response};

use super::builder::{HistoryBuilder, new_history};
use crate::check::CheckKind;

impl HistoryBuilder {
    /// Adds an increment that is rejected because the value isn't a number.
    fn rejected_increment(self, called_us: u64, returned_us: u64, key: &[u8]) -> HistoryBuilder {
        self.start_write(called_us, Operation::Increment { key, by: 1 })
            .reject(returned_us, Some(CommandRejection::NotANumber))
    }
}

#[test]
fn increment_is_rejected_only_while_value_is_not_numeric() {
    let history = |called_us, returned_us| {
        new_history()
            .put(10, 20, "1", 1, 5)
            .put(30, 60, "text", 2, 7)
            .put(30, 80, "2", 3, 9)
            .rejected_increment(called_us, returned_us, b"k")
    };
    history(40, 50).assert_legal();
    history(10, 20).assert_violates_indexes_and_real_time();
    history(90, 95).assert_violates_indexes_and_real_time();
}

#[test]
fn unknown_write_can_explain_rejected_increment() {
    let history = |called_us| {
        new_history()
            .put(10, 20, "1", 1, 5)
            .start_put(called_us, "text")
            .rejected_increment(30, 40, b"k")
            .put(50, 60, "2", 3, 9)
    };
    history(35).assert_legal();
    history(45).assert_violates_indexes_and_real_time();
}

#[test]
fn rejected_increment_needs_its_own_entry() {
    let history = |index| {
        new_history()
            .put(10, 90, "text", 1, 5)
            .rejected_increment(10, 90, b"k")
            .put(10, 90, "2", 2, index)
    };
    history(7).assert_legal();
    history(6).assert_violates(CheckKind::Indexes);
}

#[test]
fn rejected_increments_respect_real_time_order() {
    // The increment of `other` fits only index 2, and that of `k` only an index after 5. So the
    // former must not be called after the latter has returned.
    let history = |called_us| {
        new_history()
            .start_write(1, Operation::Put { key: b"other", value: b"text" })
            .finish_write(5, 1, Response::Put { version: 1 })
            .start_write(1, Operation::Put { key: b"other", value: b"0" })
            .finish_write(100, 3, Response::Put { version: 2 })
            .put(1, 100, "text", 1, 5)
            .rejected_increment(10, 20, b"k")
            .rejected_increment(called_us, 40, b"other")
    };
    history(20).assert_legal();
    history(30).assert_violates(CheckKind::Indexes);
}

#[test]
fn rejected_increment_does_not_determine_the_text_value() {
    let expected = ExpectedState::Value(b"b");
    new_history()
        .put(10, 20, "a", 1, 1)
        .start_put(10, "b")
        .start_write(30, Operation::Increment { key: b"k", by: 1 })
        .finish_write(40, 4, Response::Refused(CommandRejection::NotANumber))
        .start_write(50, Operation::CompareAndSwap { key: b"k", expected, value: b"c" })
        .finish_write(60, 5, Response::Swapped { version: 3 })
        .assert_legal();
}
