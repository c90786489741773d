//! Tests that no write is duplicated when the cluster fails and clients retry whole pipelines, as
//! redis-py and go-redis do. They retry after `LOADING` and `NOAUTH`, but not after `NOTREADY`.

use raft_wire::{PERMISSION_DENIED, UNKNOWN_USER};

use super::*;

/// The building blocks of the pipelines. `N` is replaced with a counter key that is unique to the
/// part's position.
const PIPELINE_PARTS: &[&str] = &[
    "GET x",
    "EXISTS x",
    "SCAN 0",
    "PING",
    // This splits a pipeline into two batches.
    "UNWATCH",
    "INCR N",
    "APPEND N 1",
    "EVAL INCR,N 0",
    "MULTI; INCR N; EXEC",
    "WATCH x; MULTI; INCR N; EXEC",
];

/// The ways in which a request to the cluster can fail.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The request times out before it is sent.
    Expired,
    NoLeader,
    /// A node doesn't know the token.
    UnknownUser,
    Denied,
    MemoryFull,
    /// The request is executed, but the response is lost.
    ResponseLost,
}

const FAULTS: [Fault; 6] = [
    Fault::Expired,
    Fault::NoLeader,
    Fault::UnknownUser,
    Fault::Denied,
    Fault::MemoryFull,
    Fault::ResponseLost,
];

fn would_retry(replies: &str) -> bool {
    replies.lines().any(|line| line.starts_with("-LOADING ") || line.starts_with("-NOAUTH "))
}

impl Harness {
    /// Fails the next request to the cluster. Returns false if there is none.
    fn inject_fault(&mut self, fault: Fault) -> bool {
        self.serve_woken();
        let timeout = self.gate.timeout();
        if let Fault::Expired = fault {
            let has_pending_work = self.gate.next_deadline().is_some();
            self.advance_time(timeout);
            self.serve_woken();
            return has_pending_work;
        }
        let Some(work) = self.next_work() else { return false };
        let error = match fault {
            Fault::Expired | Fault::NoLeader => rejected_error(RejectionReason::TimedOut(timeout)),
            Fault::UnknownUser => denied_error(UNKNOWN_USER),
            Fault::Denied => denied_error(PERMISSION_DENIED),
            Fault::MemoryFull => memory_full_error(),
            Fault::ResponseLost => {
                self.execute(&work);
                unknown_outcome_error()
            }
        };
        self.gate.handle_response(work, Err(error), self.now);
        self.serve_woken();
        true
    }

    /// The first word of each line of the replies.
    fn reply_codes(&mut self, client: ClientId) -> String {
        let replies = self.run_and_read(client);
        replies.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
    }
}

/// Sends a pipeline, fails the cluster request with index `fault_index`, and retries the pipeline
/// if the replies call for it. Returns false if the pipeline makes too few requests to reach that
/// index.
fn check_retry(harness: &mut Harness, parts: [&str; 3], fault: Fault, fault_index: usize) -> bool {
    let parts = [0, 1, 2].map(|index| {
        parts[index].replace(" N", &format!(" n{index}")).replace(",N", &format!(",n{index}"))
    });
    let pipeline = encode_pipeline(&parts.join("; "));
    let (client, other) = (harness.connect(), harness.connect());
    harness.feed(client, &pipeline);
    let has_completed_earlier = (0..fault_index).all(|_| harness.step());
    let has_failed = has_completed_earlier && harness.inject_fault(fault);
    let replies = harness.run_and_read(client);
    let is_retried = would_retry(&replies);
    if is_retried {
        harness.feed(client, &pipeline);
        let retry_replies = harness.run_and_read(client);
        let has_error = retry_replies.lines().any(|line| line.starts_with('-'));
        assert!(!has_error, "{parts:?}, {fault:?} at {fault_index}: {retry_replies}");
    }
    // Each counter must be 1. It may be missing only after a failure that the client hasn't retried.
    for (index, part) in
        parts.iter().enumerate().filter(|(index, part)| part.contains(&format!("n{index}")))
    {
        let value = harness.call(other, &["GETDEL", &format!("n{index}")]);
        let may_be_missing = has_failed && !is_retried && value == "$-1\r\n";
        assert!(
            value == "$1\r\n1\r\n" || may_be_missing,
            "{part} of {parts:?}, {fault:?} at {fault_index}: {value:?} after {replies}"
        );
    }
    harness.gate.disconnect(client.slot);
    harness.gate.disconnect(other.slot);
    has_failed
}

#[test]
fn no_write_is_duplicated_for_any_fault_at_any_position() {
    let mut harness = Harness::new();
    harness.node.script_engine = Box::new(FakeScriptEngine);
    let count = PIPELINE_PARTS.len();
    for combination in 0..count.pow(3) {
        // The three digits of `combination` in base `count` choose the parts, so all combinations
        // occur.
        let parts = [1, count, count * count]
            .map(|place_value| PIPELINE_PARTS[combination / place_value % count]);
        // The leader may leave calls to the next batch.
        harness.max_calls_per_batch = 1 + combination % 2;
        for fault in FAULTS {
            let mut fault_index = 0;
            while check_retry(&mut harness, parts, fault, fault_index) {
                fault_index += 1;
            }
        }
    }
}

#[test]
fn pipeline_without_effect_may_be_retried() {
    for (pipeline, expected) in [
        ("INCR n", "-LOADING"),
        ("GET x; INCR n", "-LOADING -LOADING"),
        ("MULTI; INCR n; EXEC", "+OK +QUEUED -LOADING"),
        ("WATCH x; MULTI; INCR n; EXEC", "-LOADING +OK +QUEUED -LOADING"),
        ("INCR n; INCR n", "-NOTREADY -NOTREADY"),
    ] {
        let (mut harness, client) = Harness::with_client();
        // An earlier write that wasn't pipelined doesn't count.
        assert_eq!(harness.call(client, &["SET", "x", "1"]), "+OK\r\n");
        harness.feed(client, &encode_pipeline(pipeline));
        assert!(harness.inject_fault(Fault::Expired));
        assert_eq!(harness.reply_codes(client), expected, "{pipeline}");
        assert_eq!(harness.call(client, &["INCR", "n"]), ":1\r\n", "{pipeline}");
    }
}

#[test]
fn rest_of_pipeline_is_rejected_if_it_arrives_after_error() {
    let pipeline = encode_pipeline("GET x; MULTI; INCR n; EXEC; INCR n");
    let boundaries =
        ["GET x", "GET x; MULTI; INCR n; EXEC"].map(|sent| encode_pipeline(sent).len());
    // If the cut is between two commands, the rest is indistinguishable from a new pipeline.
    for cut in (boundaries[0]..pipeline.len()).filter(|cut| !boundaries.contains(cut)) {
        let (mut harness, client) = Harness::with_client();
        harness.feed(client, &pipeline[..cut]);
        assert!(harness.inject_fault(Fault::Expired));
        assert!(would_retry(&harness.run_and_read(client)));
        harness.send(client, &pipeline[cut..]);
        assert_eq!(harness.call(client, &["INCR", "n"]), ":1\r\n", "cut at {cut}");
    }
}

#[test]
fn client_still_sending_gets_non_retryable_error() {
    let (mut harness, client) = Harness::with_client();
    harness.feed(client, &encode_pipeline("GET x"));
    harness.advance_clock(harness.gate.timeout());
    harness.feed(client, &encode_pipeline("GET y; SCAN 0"));
    harness.gate.handle_timeouts(harness.now);
    assert_eq!(harness.reply_codes(client), "-NOTREADY -NOTREADY -NOTREADY");
}

#[test]
fn earlier_pipelined_write_makes_errors_non_retryable() {
    for first_pipeline in ["GET x; INCR n", "INCR n; GET x"] {
        let (mut harness, client) = Harness::with_client();
        harness.send(client, &encode_pipeline(first_pipeline));
        harness.feed(client, &encode_pipeline("GET y"));
        assert!(harness.inject_fault(Fault::Expired));
        assert_eq!(harness.reply_codes(client), "-NOTREADY", "{first_pipeline}");
    }
}

#[test]
fn command_arriving_before_write_reply_counts_as_pipelined() {
    let (mut harness, client) = Harness::with_client();
    harness.feed(client, &encode_pipeline("INCR n"));
    assert!(harness.step());
    harness.feed(client, &encode_pipeline("GET x"));
    assert!(harness.inject_fault(Fault::Expired));
    assert_eq!(harness.reply_codes(client), ":1 -NOTREADY");
}

#[test]
fn rest_of_pipeline_fails_fast_after_lost_response() {
    let (mut harness, client) = Harness::with_client();
    harness.feed(client, &encode_pipeline("INCR n"));
    harness.feed(client, &encode_pipeline("GET x; INCR n"));
    assert!(harness.inject_fault(Fault::ResponseLost));
    assert!(harness.next_work().is_none());
    assert_eq!(harness.reply_codes(client), "-UNKNOWN -NOTREADY -NOTREADY");
}

#[test]
fn only_blocked_sentinel_client_is_disconnected_after_lost_response() {
    // (client address, commands, expected reply codes). Only the host 127.0.0.1 has queried
    // Sentinel.
    let cases = [
        ("127.0.0.1:2", "BRPOP jobs 1", ""),
        ("127.0.0.1:2", "BLMOVE jobs taken LEFT LEFT 0", ""),
        ("127.0.0.2:2", "BRPOP jobs 1", "-UNKNOWN"),
        // After a lost connection, the client would repeat these writes.
        ("127.0.0.1:2", "LPUSH jobs a", "-UNKNOWN"),
        ("127.0.0.1:2", "LPUSH done a; BRPOP jobs 1", "-UNKNOWN -UNKNOWN"),
    ];
    for (address, commands, codes) in cases {
        let mut harness = Harness::new();
        let sentinel_client = harness.gate.connect("127.0.0.1:1".to_owned());
        harness.gate.clients[sentinel_client.slot].local_address = "127.0.0.1:6379".into();
        harness.send(sentinel_client, &encode_pipeline("SENTINEL MASTERS"));
        let client = harness.gate.connect(address.to_owned());
        harness.feed(client, &encode_pipeline(commands));
        assert!(harness.inject_fault(Fault::ResponseLost));
        assert_eq!(harness.reply_codes(client), codes, "{commands}");
        assert_eq!(harness.gate.clients[client.slot].is_closing, codes.is_empty(), "{commands}");
    }
}

#[test]
fn transaction_aborts_if_pipelined_watch_failed() {
    let mut harness = Harness::with_users();
    let client = harness.connect_as("bot");
    let too_long = format!("WATCH bot{0} bots{0}", "x".repeat(4 << 20));
    for (watch, code) in [("WATCH cat", "-NOPERM"), (&too_long, "-ERR")] {
        harness
            .feed(client, &encode_pipeline(&format!("{watch}; WATCH bot; MULTI; INCR bot; EXEC")));
        assert_eq!(harness.reply_codes(client), format!("{code} +OK +OK +QUEUED -EXECABORT"));
    }
    // A client that has already seen the error proceeds deliberately.
    harness.send(client, &encode_pipeline("WATCH cat"));
    harness.feed(client, &encode_pipeline("MULTI; INCR bot; EXEC"));
    assert_eq!(harness.reply_codes(client), "+OK +QUEUED *1 :1");
}

#[test]
fn small_pipeline_is_one_batch_of_the_fastest_kind_that_fits_all_commands() {
    for (pipeline, kind) in [
        ("LRANGE q 0 19; LTRIM q 20 -1", BatchKind::Executed),
        ("GET a; PING; GET b; DEL a", BatchKind::Executed),
        ("INCR a; GET a", BatchKind::Executed),
        ("SET a 1; SET a 2 GET", BatchKind::Executed),
        ("INCR a; EXPIRE a 9 NX", BatchKind::Executed),
        ("SET a 1; MULTI; SET a 2; EXEC", BatchKind::Executed),
        ("GET a; EVAL return 0", BatchKind::Executed),
        ("GET a; SELECT 1; llen q", BatchKind::Read),
        ("SET a 1; SET b get EX 9; INCR a; INCRBY a 2; PEXPIRE a 9; UNLINK a", BatchKind::Direct),
    ] {
        let inline = pipeline.replace("; ", "\n") + "\n";
        for bytes in [encode_pipeline(pipeline), inline.into_bytes()] {
            let (mut harness, client) = Harness::with_client();
            harness.feed(client, &bytes);
            assert_eq!(harness.run_batches(), [kind], "{pipeline}");
        }
    }
}
