//! Tests of the single-key operations: put, delete, compare-and-swap and increment.

use super::*;

fn item(value: &[u8], version: u64, mod_index: u64) -> Item<'_> {
    Item { value, version, mod_index: Index(mod_index) }
}

#[test]
fn version_counts_writes_and_restarts_after_delete() {
    let mut replica = TestReplica::default();
    let put = Operation::Put { key: b"k", value: b"v" };
    let delete = Operation::Delete { key: b"k" };
    replica.assert_response(put, &Response::Put { version: 1 });
    replica.assert_response(put, &Response::Put { version: 2 });
    replica.assert_response(delete, &Response::Deleted { existed: true });
    replica.assert_response(delete, &Response::Deleted { existed: false });
    replica.assert_response(put, &Response::Put { version: 1 });
    assert_eq!(replica.machine.view().get(b"k"), Some(item(b"v", 1, 5)));
}

#[test]
fn compare_and_swap_succeeds_only_on_match() {
    let mut replica = TestReplica::default();
    let swap = |expected, value| Operation::CompareAndSwap { key: b"k", expected, value };
    let absent = Response::NotSwapped(PreviousState::Absent);
    replica.assert_response(swap(ExpectedState::Value(b""), b"x"), &absent);
    replica.assert_response(swap(ExpectedState::Version(0), b"x"), &absent);
    replica.assert_response(swap(ExpectedState::Absent, b"a"), &Response::Swapped { version: 1 });
    let found = Response::NotSwapped(PreviousState::Value(item(b"a", 1, 3)));
    replica.assert_response(swap(ExpectedState::Absent, b"x"), &found);
    replica.assert_response(swap(ExpectedState::Value(b"b"), b"x"), &found);
    replica.assert_response(swap(ExpectedState::Version(2), b"x"), &found);
    replica
        .assert_response(swap(ExpectedState::Value(b"a"), b"b"), &Response::Swapped { version: 2 });
    replica
        .assert_response(swap(ExpectedState::Version(2), b"c"), &Response::Swapped { version: 3 });
    assert_eq!(replica.machine.view().get(b"k"), Some(item(b"c", 3, 8)));
}

#[test]
fn failed_swap_returns_only_the_length_of_a_long_value() {
    let mut replica = TestReplica::default();
    let swap = Operation::CompareAndSwap { key: b"k", expected: ExpectedState::Absent, value: b"" };
    let longest_returned = vec![b'x'; MAX_RETURNED_VALUE_BYTES as usize];
    replica.put(b"k", &longest_returned);
    replica.assert_response(
        swap,
        &Response::NotSwapped(PreviousState::Value(item(&longest_returned, 1, 1))),
    );
    replica.put(b"k", &[&longest_returned[..], b"x"].concat());
    let length_only = PreviousState::Longer { length: 4097, version: 2, mod_index: Index(3) };
    replica.assert_response(swap, &Response::NotSwapped(length_only));
}

#[test]
fn increment_adds_to_decimal_value_and_treats_missing_key_as_zero() {
    let mut replica = TestReplica::default();
    let increment = |by| Operation::Increment { key: b"n", by };
    replica.assert_response(increment(0), &Response::Incremented { value: 0, version: 1 });
    replica.assert_response(increment(5), &Response::Incremented { value: 5, version: 2 });
    replica.assert_response(increment(-7), &Response::Incremented { value: -2, version: 3 });
    assert_eq!(replica.value(b"n").unwrap(), b"-2");
    replica.put(b"n", b"40");
    replica.assert_response(increment(2), &Response::Incremented { value: 42, version: 5 });
}

#[test]
fn increment_overflow_is_rejected_in_both_directions() {
    let mut replica = TestReplica::default();
    for (value, valid_delta, overflowing_delta) in
        [(i64::MAX, 0, 1), (i64::MIN, 0, -1), (1, i64::MAX - 1, i64::MAX)]
    {
        replica.put(b"n", value.to_string().as_bytes());
        let metadata_before =
            replica.machine.view().get(b"n").map(|item| (item.version, item.mod_index));
        let overflow = Response::Refused(CommandRejection::Overflow);
        replica
            .assert_response(Operation::Increment { key: b"n", by: overflowing_delta }, &overflow);
        let metadata_after =
            replica.machine.view().get(b"n").map(|item| (item.version, item.mod_index));
        assert_eq!(metadata_before, metadata_after);
        let response = replica.apply_operation(Operation::Increment { key: b"n", by: valid_delta });
        assert!(matches!(response, Response::Incremented { .. }));
    }
}

#[test]
fn increment_of_non_numeric_value_is_rejected() {
    let mut replica = TestReplica::default();
    let values: [&[u8]; 13] = [
        b"",
        b"-",
        b"+1",
        b"01",
        b"-0",
        b"00",
        b" 1",
        b"1 ",
        b"1\n",
        b"1.0",
        b"0x1",
        b"\xff",
        b"9223372036854775808",
    ];
    for value in values {
        replica.put(b"n", value);
        let rejected = Response::Refused(CommandRejection::NotANumber);
        replica.assert_response(Operation::Increment { key: b"n", by: 1 }, &rejected);
        assert_eq!(replica.value(b"n").unwrap(), value);
    }
}

#[test]
fn keys_and_bytes_are_counted() {
    let mut replica = TestReplica::default();
    let counts = |replica: &TestReplica| (replica.machine.key_count(), replica.machine.bytes());
    replica.put(b"key", b"12345");
    assert_eq!(counts(&replica), (1, 8));
    replica.put(b"key", b"1");
    replica.put(&[b'k'; 100], b"");
    assert_eq!(counts(&replica), (2, 104));
    replica.apply_operation(Operation::Delete { key: b"key" });
    assert_eq!(counts(&replica), (1, 100));
}

#[test]
fn view_is_immutable_and_can_move_to_another_thread() {
    raft_test_support::deadline::start();
    let mut replica = TestReplica::default();
    for number in 0..1000_u32 {
        replica.put(&number.to_be_bytes(), b"before");
    }
    let view = replica.machine.view();
    for number in 0..1000_u32 {
        match number % 3 {
            0 => replica.put(&number.to_be_bytes(), b"behind"),
            1 => replica.put(&number.to_be_bytes(), b"of another length"),
            _ => {
                let key = number.to_be_bytes();
                replica.assert_response(
                    Operation::Delete { key: &key },
                    &Response::Deleted { existed: true },
                );
            }
        }
    }
    replica.put(b"new", b"");
    let reader = std::thread::spawn(move || {
        let unchanged_count = view.range(b"").filter(|(_, item)| item.value == b"before").count();
        (unchanged_count, view.key_count(), view.applied().index, view.bytes())
    });
    assert_eq!(reader.join().unwrap(), (1000, 1000, Index(1000), 10_000));
    // 333 of the 1,000 keys were deleted, and one was added.
    assert_eq!(replica.machine.key_count(), 668);
}
