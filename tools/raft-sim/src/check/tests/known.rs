//! Histories written by hand.

use raft_model::Index;
use raft_state::kv::{Answer, Expected, Found, Operation, PageItem, Scan};

use super::story::{item, story, swap};
use crate::check::{Check, Freshness, Request};

#[test]
fn nothing_is_legal() {
    story().is_legal();
}

#[test]
fn a_read_after_a_write_sees_it() {
    story()
        .put(10, 20, "a", 1, 5)
        .get(30, 40, Some(item(b"a", 1, 5)), 5)
        .contents(50, 5, Some(item(b"a", 1, 5)))
        .is_legal();
}

#[test]
fn a_read_beside_a_write_may_see_it_or_not() {
    for (seen, index) in [(None, 4), (Some(item(b"a", 1, 5)), 5)] {
        story().put(10, 40, "a", 1, 5).get(20, 30, seen, index).is_legal();
    }
}

#[test]
fn a_stale_read_is_found_unless_it_was_asked_for() {
    let history = |freshness| {
        story().put(10, 20, "a", 1, 5).put(30, 40, "b", 2, 6).asks(50, freshness).seen(
            60,
            5,
            Answer::Values(vec![Some(item(b"a", 1, 5))]),
        )
    };
    history(Freshness::Fresh).is_found_twice();
    history(Freshness::Stale).is_legal();
}

#[test]
fn two_reads_that_see_a_write_come_and_go_are_found() {
    story()
        .put(10, 100, "a", 1, 5)
        .get(20, 30, Some(item(b"a", 1, 5)), 5)
        .get(40, 50, None, 4)
        .is_found_twice();
}

#[test]
fn a_lost_write_is_found() {
    story().put(10, 20, "a", 1, 5).get(30, 40, None, 6).is_found_twice();
    story().put(10, 20, "a", 1, 5).contents(50, 9, None).is_found_by(Check::Contents);
}

#[test]
fn a_write_that_comes_back_after_it_was_replaced_is_found() {
    story()
        .put(10, 20, "a", 1, 5)
        .put(30, 40, "b", 2, 6)
        .get(50, 60, Some(item(b"a", 3, 7)), 7)
        .is_found_twice();
}

#[test]
fn a_value_that_nobody_wrote_is_found() {
    story().put(10, 20, "a", 1, 5).get(30, 40, Some(item(b"c", 2, 6)), 6).is_found_twice();
}

#[test]
fn a_refused_write_has_no_effect() {
    story()
        .perhaps(10, "a")
        .refused(20, None)
        .get(30, 40, Some(item(b"a", 1, 5)), 5)
        .is_found_twice();
}

#[test]
fn a_version_begins_anew_only_where_the_key_was_removed() {
    story().put(10, 20, "a", 1, 5).delete(30, 40, true, 6).put(50, 60, "b", 1, 7).is_legal();
    story().put(10, 20, "a", 1, 5).put(50, 60, "b", 1, 7).is_found_twice();
}

#[test]
fn a_removal_of_what_is_there_says_so() {
    story().put(10, 20, "a", 1, 5).delete(30, 40, false, 6).is_found_twice();
}

#[test]
fn an_addition_that_is_done_twice_is_found() {
    let first = story().increment(10, 20, 1, 1, 5).increment(30, 40, 3, 3, 7).contents(
        50,
        9,
        Some(item(b"3", 3, 7)),
    );
    first.is_found_twice();
    first.is_found_by(Check::Sums);
}

#[test]
fn an_addition_that_is_lost_is_found() {
    let first = story().increment(10, 20, 1, 1, 5).increment(30, 40, 1, 1, 7).contents(
        50,
        9,
        Some(item(b"1", 1, 7)),
    );
    first.is_found_twice();
    first.is_found_by(Check::Sums);
}

#[test]
fn a_swap_tells_what_it_found_and_happens_only_where_that_was_expected() {
    story()
        .put(10, 20, "a", 1, 5)
        .change(30, swap(Expected::Value(b"a")))
        .done(40, 6, Answer::Swapped { version: 2 })
        .change(50, swap(Expected::Value(b"a")))
        .done(60, 7, Answer::NotSwapped(Found::Value(item(b"b", 2, 6))))
        .is_legal();
    story()
        .put(10, 20, "c", 1, 5)
        .change(30, swap(Expected::Value(b"a")))
        .done(40, 6, Answer::Swapped { version: 2 })
        .is_found_twice();
}

#[test]
fn one_number_has_one_answer() {
    let operation = Operation::Increment { key: b"k", by: 1 };
    let sum = |value| Answer::Incremented { value, version: value as u64 };
    let twice = || story().numbered(10, operation).done(20, 5, sum(1)).numbered(30, operation);
    twice().done(40, 5, sum(1)).is_legal();
    twice().done(40, 6, sum(2)).is_found_by(Check::Numbers);
}

#[test]
fn two_changes_at_one_index_are_found() {
    story().put(10, 20, "a", 1, 5).put(10, 20, "b", 2, 5).is_found_by(Check::Indexes);
}

#[test]
fn a_later_call_at_a_lower_index_is_found() {
    story()
        .put(10, 20, "a", 1, 7)
        .change(30, Operation::Put { key: b"other", value: b"x" })
        .done(40, 5, Answer::Put { version: 1 })
        .is_found_by(Check::Indexes);
}

#[test]
fn a_scan_shows_every_key_of_its_range_as_of_one_index() {
    let history = |items: Vec<PageItem<'static>>| {
        let scan = Scan { prefix: b"k", limit: 10, max_bytes: 1000, ..Scan::ALL };
        story()
            .change(10, Operation::Put { key: b"k1", value: b"v" })
            .done(20, 5, Answer::Put { version: 1 })
            .change(10, Operation::Put { key: b"k2", value: b"v" })
            .done(20, 6, Answer::Put { version: 1 })
            .call(30, Request::Scan { scan, freshness: Freshness::Fresh })
            .seen(40, 6, Answer::Page { items, cursor: None })
    };
    let shown = |key: &'static [u8], index| PageItem {
        key,
        value: Some(b"v"),
        version: 1,
        mod_index: Index(index),
    };
    history(vec![shown(b"k1", 5), shown(b"k2", 6)]).is_legal();
    history(vec![shown(b"k1", 5)]).is_found_twice();
}

#[test]
fn an_answer_to_something_else_is_found() {
    story()
        .perhaps(10, "a")
        .done(20, 5, Answer::Deleted { existed: true })
        .is_found_by(Check::Form);
}

#[test]
fn a_finding_tells_a_person_what_can_not_be() {
    let story = story().put(10, 20, "a", 1, 5).get(30, 40, None, 6);
    let text = story.0.check().to_string();
    for part in ["key \"k\"", "client 1, 0.000010 s to 0.000020 s: put \"k\" \"a\"", "absent"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn an_entry_of_an_earlier_term_after_one_of_a_later_is_found() {
    story()
        .perhaps(10, "a")
        .done_in(3, 20, 5, Answer::Put { version: 1 })
        .perhaps(30, "b")
        .done_in(2, 40, 6, Answer::Put { version: 2 })
        .is_found_by(Check::Indexes);
}

#[test]
fn changes_without_effect_have_entries_of_their_own() {
    story().delete(10, 20, false, 5).delete(10, 20, false, 5).is_found_by(Check::Indexes);
    story()
        .delete(10, 20, false, 5)
        .perhaps(10, "a")
        .get(10, 20, Some(item(b"a", 1, 5)), 5)
        .is_found_by(Check::Indexes);
}

#[test]
fn index_zero_is_no_entry() {
    story().put(10, 20, "a", 1, 0).is_found_by(Check::Indexes);
    story().perhaps(10, "a").get(10, 20, Some(item(b"a", 1, 0)), 5).is_found_by(Check::Indexes);
}

#[test]
fn what_a_stale_read_has_shown_is_there_for_all_that_is_called_later() {
    let stale = || story().asks(10, Freshness::Stale).seen(20, 6, Answer::Values(vec![None]));
    stale().put(30, 40, "a", 1, 5).is_found_by(Check::Indexes);
    stale().get(30, 40, None, 5).is_found_by(Check::Indexes);
}

#[test]
fn a_swap_that_found_what_it_expected_happens() {
    story()
        .put(10, 20, "a", 1, 5)
        .change(30, swap(Expected::Value(b"a")))
        .done(40, 6, Answer::NotSwapped(Found::Value(item(b"a", 1, 5))))
        .is_found_twice();
}

#[test]
fn a_number_is_for_one_change() {
    let (put, done) = (|value| Operation::Put { key: b"k", value }, || Answer::Put { version: 1 });
    let first = story().numbered(10, put(b"a")).done(20, 5, done());
    first.numbered(10, put(b"b")).done(20, 5, done()).is_found_by(Check::Numbers);
}

#[test]
fn a_number_too_long_to_be_told_has_the_length_of_its_text() {
    let history = |length| {
        let found = Found::Longer { length, version: 1, mod_index: Index(5) };
        story().put(10, 20, "1234", 1, 5).change(30, swap(Expected::Absent)).done(
            40,
            6,
            Answer::NotSwapped(found),
        )
    };
    history(4).is_legal();
    history(3).is_found_by(Check::Indexes);
}
