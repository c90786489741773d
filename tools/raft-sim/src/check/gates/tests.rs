//! Tests that each rule of the checker for gates rejects a history that violates it, and accepts
//! the closest correct history.

use super::*;

const INCREMENT: GateOperation = GateOperation::Increment(CounterKind::String);
const READ: GateOperation = GateOperation::Read(CounterKind::String);
const PUSH: GateOperation = GateOperation::Push { queue: 0, job: 1 };
const POP: GateOperation = GateOperation::Pop { queue: 0 };

/// Runs the operations sequentially. Each uses its own connection and takes 10 ms.
fn record_operations(steps: &[(GateOperation, OperationResult)]) -> Result<GateHistory, String> {
    let mut history = GateHistory::default();
    for (operation, outcome) in steps {
        let pending = history.start(*operation, 0);
        history.finish(pending, *outcome, 10 * NANOS_PER_MS, &mut ConnectionCounters::default())?;
    }
    Ok(history)
}

#[track_caller]
fn assert_violation<T: std::fmt::Debug>(expected: &str, result: Result<T, String>) {
    let violation = result.unwrap_err();
    assert!(violation.contains(expected), "{violation}");
}

#[test]
fn counter_respects_real_time_and_counts_each_increment_once() {
    let first_increment = (INCREMENT, OperationResult::Count(1));
    assert_violation(
        "at least 1",
        record_operations(&[first_increment, (READ, OperationResult::Count(0))]),
    );
    assert_violation(
        "returned the same value",
        record_operations(&[first_increment, first_increment]),
    );
    assert_violation(
        "only 0 increments",
        record_operations(&[
            (INCREMENT, OperationResult::NoEffect),
            (READ, OperationResult::Count(1)),
        ]),
    );
    let history =
        record_operations(&[first_increment, (INCREMENT, OperationResult::Unknown)]).unwrap();
    let check_final_count = |count| {
        history.check(&FinalState { counter_values: [count, 0, 0], ..FinalState::default() })
    };
    assert_eq!(
        [0, 1, 2, 3].map(|count| check_final_count(count).is_ok()),
        [false, true, true, false]
    );
}

#[test]
fn pipelined_commands_take_effect_in_order() {
    let mut history = GateHistory::default();
    let mut connection_counters = ConnectionCounters::default();
    let [first, second] = [INCREMENT; 2].map(|operation| history.start(operation, 0));
    history.finish(first, OperationResult::Count(2), 1, &mut connection_counters).unwrap();
    assert_violation(
        "at least 3",
        history.finish(second, OperationResult::Count(1), 1, &mut connection_counters),
    );
}

#[test]
fn transaction_does_not_run_after_watched_key_changes() {
    let increment = (GateOperation::Increment(CounterKind::Pair), OperationResult::Count(1));
    let watched_increment =
        |expected| (GateOperation::IncrementWatched { expected }, OperationResult::Count(2));
    record_operations(&[increment, watched_increment(1)]).unwrap();
    assert_violation("had changed", record_operations(&[increment, watched_increment(0)]));
}

#[test]
fn job_is_popped_once_or_stays_queued() {
    let check = |steps: &[(GateOperation, OperationResult)], remaining: &[u64]| {
        record_operations(steps)?
            .check(&FinalState { jobs: [remaining.to_vec(), Vec::new()], ..FinalState::default() })
    };
    let pushed = (PUSH, OperationResult::Executed);
    let popped = (POP, OperationResult::Job(1));
    check(&[pushed], &[1]).unwrap();
    check(&[pushed, popped], &[]).unwrap();
    check(&[pushed, (POP, OperationResult::Unknown)], &[]).unwrap();
    assert_violation("are lost", check(&[pushed, (POP, OperationResult::NoEffect)], &[]));
    assert_violation("popped before", check(&[pushed, popped, popped], &[]));
    assert_violation("pushed twice", check(&[pushed, popped], &[1]));
    assert_violation("was rejected", check(&[(PUSH, OperationResult::NoEffect)], &[1]));
}

#[test]
fn blocking_pop_waits_for_full_timeout() {
    let pop = |timeout_ms| {
        record_operations(&[(
            GateOperation::BlockingPop { queue: 0, timeout_ms },
            OperationResult::Empty,
        )])
    };
    pop(Some(10)).unwrap();
    assert_violation("only 10 ms", pop(Some(11)));
    assert_violation("only 10 ms", pop(None));
}

#[test]
fn subscriber_receives_each_message_once_after_confirmation() {
    // The subscription is confirmed between messages 1 and 2.
    let check = |received: &[u64], published: &[u64]| {
        let mut messages = PubSubHistory::default();
        (1..=4).for_each(|message| messages.record_publication(message, WriteStatus::Acknowledged));
        let subscription = messages.record_subscription(2);
        received.iter().for_each(|message| messages.record_delivery(subscription, *message));
        messages.check(published).map(|()| messages.missing_message(subscription))
    };
    let log = [1, 2, 3, 4];
    assert_eq!(check(&[1, 2, 3, 4], &log), Ok(None));
    assert_eq!(check(&[2, 3], &log), Ok(Some(4)));
    assert_violation("missed message 2", check(&[3, 4], &log));
    assert_violation("4 in place of Some(3)", check(&[2, 4], &log));
    assert_violation("2 in place of Some(3)", check(&[2, 2], &log));
    assert_violation("published twice", check(&[], &[1, 2, 2, 3, 4]));
    assert_violation("isn't in the log", check(&[], &[1, 2, 3]));
}
