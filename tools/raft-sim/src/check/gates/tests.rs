//! Each rule finds a history that breaks it, and lets the nearest correct one pass.

use super::*;

const INCREMENT: Operation = Operation::Increment(Counter::String);
const READ: Operation = Operation::Read(Counter::String);
const PUSH: Operation = Operation::Push { queue: 0, job: 1 };
const POP: Operation = Operation::Pop { queue: 0 };

/// Runs operations one after the other, each on a connection of its own and for 10 ms.
fn run(steps: &[(Operation, OperationResult)]) -> Result<GateHistory, String> {
    let mut history = GateHistory::default();
    for (operation, outcome) in steps {
        let begun = history.begin(*operation, 0);
        history.end(begun, *outcome, 10 * NANOS_PER_MS, &mut Past::default())?;
    }
    Ok(history)
}

#[track_caller]
fn finds<T: std::fmt::Debug>(text: &str, result: Result<T, String>) {
    let finding = result.unwrap_err();
    assert!(finding.contains(text), "{finding}");
}

#[test]
fn a_counter_follows_real_time_and_counts_each_increment_once() {
    let first = (INCREMENT, OperationResult::Count(1));
    finds("at least 1", run(&[first, (READ, OperationResult::Count(0))]));
    finds("returned that, too", run(&[first, first]));
    finds(
        "only 0 increments",
        run(&[(INCREMENT, OperationResult::NoEffect), (READ, OperationResult::Count(1))]),
    );
    let history = run(&[first, (INCREMENT, OperationResult::Unknown)]).unwrap();
    let ending_at = |count| history.check(&Ending { counts: [count, 0, 0], ..Ending::default() });
    assert_eq!([0, 1, 2, 3].map(|count| ending_at(count).is_ok()), [false, true, true, false]);
}

#[test]
fn the_commands_of_a_pipeline_take_effect_in_their_order() {
    let mut history = GateHistory::default();
    let mut past = Past::default();
    let [first, second] = [INCREMENT; 2].map(|operation| history.begin(operation, 0));
    history.end(first, OperationResult::Count(2), 1, &mut past).unwrap();
    finds("at least 3", history.end(second, OperationResult::Count(1), 1, &mut past));
}

#[test]
fn a_transaction_does_not_run_after_its_watched_key_has_changed() {
    let other = (Operation::Increment(Counter::Pair), OperationResult::Count(1));
    let watched = |seen| (Operation::IncrementWatched { seen }, OperationResult::Count(2));
    run(&[other, watched(1)]).unwrap();
    finds("had changed", run(&[other, watched(0)]));
}

#[test]
fn a_job_is_popped_once_or_stays() {
    let check = |steps: &[(Operation, OperationResult)], left: &[u64]| {
        run(steps)?.check(&Ending { jobs: [left.to_vec(), Vec::new()], ..Ending::default() })
    };
    let pushed = (PUSH, OperationResult::Done);
    let popped = (POP, OperationResult::Job(1));
    check(&[pushed], &[1]).unwrap();
    check(&[pushed, popped], &[]).unwrap();
    check(&[pushed, (POP, OperationResult::Unknown)], &[]).unwrap();
    finds("are lost", check(&[pushed, (POP, OperationResult::NoEffect)], &[]));
    finds("popped before", check(&[pushed, popped, popped], &[]));
    finds("pushed twice", check(&[pushed, popped], &[1]));
    finds("was refused", check(&[(PUSH, OperationResult::NoEffect)], &[1]));
}

#[test]
fn a_pop_waits_for_its_whole_timeout() {
    let pop = |timeout_ms| {
        run(&[(Operation::BlockingPop { queue: 0, timeout_ms }, OperationResult::Empty)])
    };
    pop(Some(10)).unwrap();
    finds("only 10 ms", pop(Some(11)));
    finds("only 10 ms", pop(None));
}

#[test]
fn a_subscriber_gets_each_message_after_its_confirmation_once() {
    // The subscription is confirmed between the messages 1 and 2.
    let check = |received: &[u64], published: &[u64]| {
        let mut messages = Messages::default();
        (1..=4).for_each(|message| messages.note_publication(message, Write::Acknowledged));
        let subscription = messages.subscribe(2);
        received.iter().for_each(|message| messages.receive(subscription, *message));
        messages.check(published).map(|()| messages.missing(subscription))
    };
    let log = [1, 2, 3, 4];
    assert_eq!(check(&[1, 2, 3, 4], &log), Ok(None));
    assert_eq!(check(&[2, 3], &log), Ok(Some(4)));
    finds("missed message 2", check(&[3, 4], &log));
    finds("4 in place of Some(3)", check(&[2, 4], &log));
    finds("2 in place of Some(3)", check(&[2, 2], &log));
    finds("published twice", check(&[], &[1, 2, 2, 3, 4]));
    finds("isn't in the log", check(&[], &[1, 2, 3]));
}
