//! Tests the order in which an overloaded gate sends its write batches.

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

fn large_set(key: &str) -> Vec<u8> {
    encode_pipeline(&format!("SET {key} {}", "v".repeat(200_000)))
}

/// The number of commands in the next write batch, and whether it is a bulk batch.
fn poll(harness: &mut Harness, bulk_in_flight: Option<usize>) -> Option<(usize, bool)> {
    let in_flight = |batch: &Batch| if batch.is_bulk { bulk_in_flight } else { Some(0) };
    let Some(WorkItem::Batch(batch)) = harness.gate.poll_write(UserId::GATE, in_flight) else {
        return None;
    };
    Some((batch.command_count(), batch.is_bulk))
}

#[test]
fn small_writes_pass_large_ones_and_long_pipelines() {
    let mut harness = Harness::new();
    let long_pipeline = encode_pipeline("INCR n").repeat(60);
    let small = encode_pipeline("INCR n");
    for input in [&large_set("a"), &small, &large_set("b"), &long_pipeline, &small] {
        let client = harness.connect();
        harness.feed(client, input);
    }
    assert_eq!(poll(&mut harness, Some(1)), Some((2, false)));
    assert_eq!(poll(&mut harness, None), None);
    assert_eq!(poll(&mut harness, Some(1)), Some((1, true)));
}

#[test]
fn batch_with_little_time_left_goes_last_or_stays_unsent() {
    let mut harness = Harness::new();
    let timeout = harness.gate.env.timeout();
    let (early, late) = (harness.connect(), harness.connect());
    harness.feed(early, &large_set("a"));
    harness.advance_time(timeout * 3 / 4);
    harness.feed(late, &[large_set("b"), encode_pipeline("INCR n")].concat());
    assert_eq!(poll(&mut harness, Some(0)), Some((2, true)));
    harness.advance_time(timeout / 5);
    assert_eq!(poll(&mut harness, Some(0)), None);
}

#[test]
fn commands_pass_those_that_have_twice_been_slow() {
    static MILLIS: AtomicU64 = AtomicU64::new(0);
    let (mut harness, client) = Harness::with_client();
    harness.gate.env.on_reports_supported();
    check_replies(&mut harness, client, &[("CONFIG SET slowlog-log-slower-than -1", "+OK")]);
    harness.node.env.clock = || Duration::from_millis(MILLIS.fetch_add(100, Ordering::Relaxed));
    let send_both = |harness: &mut Harness, slow_count| {
        for command in std::iter::repeat_n("SORT a STORE b", slow_count).chain(["HSET h f v"]) {
            let client = harness.connect();
            harness.feed(client, &encode_pipeline(command));
        }
        harness.advance_time(Duration::from_millis(10));
    };
    let next_batch_len = |harness: &mut Harness, in_flight| match harness
        .gate
        .poll_write(UserId::GATE, |_| Some(in_flight))
    {
        Some(WorkItem::Batch(batch)) => batch.command_count(),
        _ => 0,
    };
    // The leader stops after two calls, and the rest of their batch is split.
    send_both(&mut harness, 5);
    harness.max_calls_per_batch = 2;
    harness.step();
    assert_eq!([2, 2, 1].map(|in_flight| next_batch_len(&mut harness, in_flight)), [1, 0, 3]);
    send_both(&mut harness, 4);
    assert_eq!([2, 2, 1].map(|in_flight| next_batch_len(&mut harness, in_flight)), [1, 0, 4]);

    harness.node.env.clock = || Duration::ZERO;
    check_replies(&mut harness, client, &[("SORT a STORE b", ":0"), ("SLOWLOG LEN", ":0")]);
    send_both(&mut harness, 4);
    assert_eq!(next_batch_len(&mut harness, 2), 5);
}

#[test]
fn new_command_does_not_join_a_batch_that_stays_unsent() {
    let mut harness = Harness::new();
    let command = encode_pipeline(&format!("SET k {}", "v".repeat(2000)));
    let (early, late) = (harness.connect(), harness.connect());
    harness.feed(early, &command);
    harness.advance_time(harness.gate.env.timeout() * 9 / 10);
    assert_eq!(harness.send(late, &command), "+OK\r\n");
}
