//! Tests the order in which an overloaded gate sends its batches.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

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
fn late_large_batch_is_sent_only_while_no_other_is_in_flight() {
    let (mut harness, client) = Harness::with_client();
    harness.feed(client, &large_set("a"));
    harness.advance_time(harness.gate.env.timeout() * 4 / 5);
    assert_eq!(poll(&mut harness, Some(1)), None);
    assert_eq!(poll(&mut harness, Some(0)), Some((1, true)));
}

#[test]
fn commands_pass_those_that_have_twice_been_slow() {
    static MILLIS: AtomicU64 = AtomicU64::new(0);
    let (mut harness, client) = Harness::with_client();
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

/// A harness whose keys `small` and `large` have values, and the replies to a `GET` of each.
fn harness_with_values() -> (Harness, [String; 2]) {
    let (mut harness, client) = Harness::with_client();
    let replies = [("small", 1), ("large", 200_000)].map(|(key, bytes)| {
        let value = "v".repeat(bytes);
        assert_eq!(harness.call(client, &["SET", key, &value]), "+OK\r\n");
        format!("${bytes}\r\n{value}\r\n")
    });
    (harness, replies)
}

#[test]
fn small_read_that_has_waited_passes_large_replies() {
    let (mut harness, [small, large]) = harness_with_values();
    let clients = ["large", "large", "small", "large"].map(|key| {
        let client = harness.connect();
        harness.feed(client, &encode_pipeline(&format!("GET {key}")));
        client
    });
    assert!(harness.gate.poll_express_read(UserId::GATE).is_none());
    let due_at = harness.gate.next_deadline().unwrap();
    harness.advance_time(due_at.since(harness.now.time));
    let express = harness.gate.poll_express_read(UserId::GATE).unwrap();
    harness.complete(express);
    assert_eq!(clients.map(|client| harness.read_replies(client)), ["", "", &small, ""]);
    assert!(harness.gate.poll_express_read(UserId::GATE).is_none(), "a call is skipped once");
    assert!(clients.map(|client| harness.run_and_read(client)) == [&large, &large, "", &large]);
}

#[test]
fn large_read_that_times_out_in_the_queue_says_why() {
    let (mut harness, _) = harness_with_values();
    let client = harness.connect();
    harness.feed(client, &encode_pipeline("GET large"));
    harness.advance_time(Duration::from_millis(50));
    let express = harness.gate.poll_express_read(UserId::GATE).unwrap();
    harness.complete(express);
    harness.advance_time(harness.gate.env.timeout());
    let reply = harness.read_replies(client);
    assert_eq!(reply, "-LOADING timed out behind large or slow reads; nothing was done\r\n");
}

#[test]
fn express_batches_keep_the_order_of_each_client() {
    for seed in 0..100 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut harness, [small, large]) = harness_with_values();
        let commands = [("GET small", &*small), ("GET large", &large), ("PING", "+PONG\r\n")];
        let clients = [(); 5].map(|()| {
            let (client, count) = (harness.connect(), rng.random_range(1..8));
            let pipeline = Vec::from_iter((0..count).map(|_| commands[rng.random_range(0..3)]));
            let input = pipeline.iter().flat_map(|(command, _)| encode_pipeline(command));
            harness.feed(client, &Vec::from_iter(input));
            (client, String::from_iter(pipeline.iter().map(|(_, reply)| *reply)))
        });
        harness.advance_time(Duration::from_millis(50));
        let mut received = [(); 5].map(|()| String::new());
        for _ in 0..100 {
            harness.max_calls_per_batch = rng.random_range(1..10);
            let gate = &mut harness.gate;
            let express = rng.random_bool(0.7).then(|| gate.poll_express_read(UserId::GATE));
            if let Some(work) = express.flatten().or_else(|| gate.poll_read(UserId::GATE)) {
                harness.complete(work);
            }
            for ((client, _), replies) in clients.iter().zip(&mut received) {
                *replies += &harness.read_replies(*client);
                harness.gate.serve(client.slot, harness.now);
            }
        }
        assert!(received == clients.map(|(_, expected)| expected), "seed {seed}");
    }
}
