//! Tests the order in which an overloaded gate sends its write batches.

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
