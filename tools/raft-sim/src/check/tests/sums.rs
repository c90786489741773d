//! Refused sums, whose answers name no entry.

use raft_state::kv::{Answer, Expected, Operation, Refusal};

use super::story::{Story, story};
use crate::check::Check;

impl Story {
    /// An increment that is refused because the value isn't a number.
    fn no_number(self, from: u64, to: u64, key: &[u8]) -> Story {
        self.change(from, Operation::Increment { key, by: 1 })
            .refused(to, Some(Refusal::NotANumber))
    }
}

#[test]
fn a_sum_is_refused_only_while_no_number_is_there() {
    let history = |from, to| {
        story()
            .put(10, 20, "1", 1, 5)
            .put(30, 60, "text", 2, 7)
            .put(30, 80, "2", 3, 9)
            .no_number(from, to, b"k")
    };
    history(40, 50).is_legal();
    history(10, 20).is_found_twice();
    history(90, 95).is_found_twice();
}

#[test]
fn what_made_a_sum_be_refused_may_be_in_doubt() {
    let history = |from| {
        story()
            .put(10, 20, "1", 1, 5)
            .perhaps(from, "text")
            .no_number(30, 40, b"k")
            .put(50, 60, "2", 3, 9)
    };
    history(35).is_legal();
    history(45).is_found_twice();
}

#[test]
fn a_refused_sum_needs_an_entry_of_its_own() {
    let history = |index| {
        story().put(10, 90, "text", 1, 5).no_number(10, 90, b"k").put(10, 90, "2", 2, index)
    };
    history(7).is_legal();
    history(6).is_found_by(Check::Indexes);
}

#[test]
fn a_sum_that_was_refused_before_another_was_requested_comes_before_it() {
    let history = |from| {
        story()
            .change(1, Operation::Put { key: b"other", value: b"text" })
            .done(5, 1, Answer::Put { version: 1 })
            .change(1, Operation::Put { key: b"other", value: b"0" })
            .done(100, 3, Answer::Put { version: 2 })
            .put(1, 100, "text", 1, 5)
            .no_number(10, 20, b"k")
            .no_number(from, 40, b"other")
    };
    history(20).is_legal();
    history(30).is_found_by(Check::Indexes);
}

#[test]
fn what_a_refused_sum_stood_on_may_be_any_text() {
    let expected = Expected::Value(b"b");
    story()
        .put(10, 20, "a", 1, 1)
        .perhaps(10, "b")
        .change(30, Operation::Increment { key: b"k", by: 1 })
        .done(40, 4, Answer::Refused(Refusal::NotANumber))
        .change(50, Operation::CompareAndSwap { key: b"k", expected, value: b"c" })
        .done(60, 5, Answer::Swapped { version: 3 })
        .is_legal();
}
