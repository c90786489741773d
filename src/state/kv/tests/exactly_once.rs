//! Table-driven tests of exactly-once semantics. Each case is a list of log entries with their
//! expected results.
//!
//! Times are in seconds of log time. Each case starts at time 10, and sessions time out after 60
//! seconds.
//!
//! A session is identified by its name and its open time. It accepts a *window* of sequence numbers
//! (seqs) that starts at the lowest unacknowledged one. The *eviction watermark* is the latest open
//! time of any evicted or expired session.

use super::*;

/// One step of a test case.
#[derive(Clone, Copy, Debug)]
enum TestStep {
    /// Sets log time.
    SetTime(u64),
    /// Increments a counter: `Incr(session name, open time, seq, lowest unacknowledged seq,
    /// expected)`.
    Incr(&'static str, u64, u64, u64, ExpectedResult),
    /// Opens a session: `Open(session name, open time, expected)`.
    Open(&'static str, u64, ExpectedResult),
    /// Closes a session: `Close(session name, open time, expected)`.
    Close(&'static str, u64, ExpectedResult),
    /// Sets the maximum number of sessions.
    SetMaxSessions(u32),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExpectedResult {
    /// The command is executed, and the counter then has this value.
    Executes(i64),
    /// The command isn't executed again. It gets the cached response, which has this value.
    Cached(i64),
    /// The session was opened or closed.
    Succeeds,
    Fails(CommandRejection),
}

use ExpectedResult::{Cached, Executes, Fails, Succeeds};
use TestStep::{Close, Incr, Open, SetMaxSessions, SetTime};

const UNKNOWN_SESSION: ExpectedResult = Fails(CommandRejection::SessionForgotten);

const fn below_window(lowest: u64) -> ExpectedResult {
    Fails(CommandRejection::NumberForgotten { lowest })
}

const fn above_window(lowest: u64) -> ExpectedResult {
    Fails(CommandRejection::AboveWindow { lowest })
}

const fn in_use(opened_at_secs: u64) -> ExpectedResult {
    Fails(CommandRejection::SessionInUse { opened_at: LogTime(opened_at_secs * SECOND) })
}

const fn opens_in_future(now_secs: u64) -> ExpectedResult {
    Fails(CommandRejection::OpeningAhead { now: LogTime(now_secs * SECOND) })
}

const SEQUENCE_CASES: &[(&str, &[TestStep])] = &[
    (
        "a retry gets the cached response and isn't executed",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("s", 5, 1, 1, Cached(1)),
            Incr("s", 5, 1, 1, Cached(1)),
        ],
    ),
    (
        "commands can be executed and retried in any order",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("s", 5, 4, 1, Executes(2)),
            Incr("s", 5, 2, 1, Executes(3)),
            Incr("s", 5, 2, 1, Cached(3)),
            Incr("s", 5, 4, 1, Cached(2)),
            Incr("s", 5, 3, 1, Executes(4)),
            Incr("s", 5, 1, 1, Cached(1)),
        ],
    ),
    (
        "seqs below the lowest seq are rejected, executed or not, but the lowest seq is accepted",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("s", 5, 4, 3, Executes(2)),
            Incr("s", 5, 1, 1, below_window(3)),
            Incr("s", 5, 2, 1, below_window(3)),
            Incr("s", 5, 3, 1, Executes(3)),
        ],
    ),
    (
        "a late retry doesn't move the lowest seq back",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("s", 5, 5, 5, Executes(2)),
            Incr("s", 5, 6, 1, Executes(3)),
            Incr("s", 5, 4, 1, below_window(5)),
        ],
    ),
    (
        "a retry may raise the lowest seq",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("s", 5, 2, 1, Executes(2)),
            Incr("s", 5, 2, 2, Cached(2)),
            Incr("s", 5, 1, 1, below_window(2)),
        ],
    ),
    (
        "the window spans 1,024 seqs from the lowest seq",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("s", 5, 1024, 1, Executes(2)),
            Incr("s", 5, 1025, 1, above_window(1)),
            Incr("s", 5, 1025, 2, Executes(3)),
            Incr("s", 5, 1, 1, below_window(2)),
        ],
    ),
    (
        "a seq above the window leaves the lowest seq unchanged",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("s", 5, 5000, 3, above_window(3)),
            Incr("s", 5, 1, 1, Cached(1)),
            Incr("s", 5, 2, 1, Executes(2)),
        ],
    ),
    (
        "a much higher seq executes if all lower seqs are acknowledged",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("s", 5, 1 << 60, 1 << 60, Executes(2)),
            Incr("s", 5, u64::MAX - 1, u64::MAX - 1, Executes(3)),
            Incr("s", 5, u64::MAX - 1, 1, Cached(3)),
            Incr("s", 5, 1, 1, below_window(u64::MAX - 1)),
        ],
    ),
];

const OPEN_CASES: &[(&str, &[TestStep])] = &[
    (
        "only seq 1 or an explicit open starts a session",
        &[
            Incr("s", 5, 2, 1, UNKNOWN_SESSION),
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("s", 5, 2, 1, Executes(2)),
            Open("t", 5, Succeeds),
            Incr("t", 5, 3, 1, Executes(3)),
            Incr("t", 5, 1, 1, Executes(4)),
            Incr("t", 5, 1, 1, Cached(4)),
        ],
    ),
    (
        "a repeated open preserves the session's state",
        &[
            Open("s", 5, Succeeds),
            Incr("s", 5, 2, 2, Executes(1)),
            Open("s", 5, Succeeds),
            Incr("s", 5, 2, 1, Cached(1)),
            Incr("s", 5, 1, 1, below_window(2)),
        ],
    ),
    (
        "a future open time is rejected until log time reaches it",
        &[
            Incr("s", 11, 1, 1, opens_in_future(10)),
            Open("s", 11, opens_in_future(10)),
            Close("s", 11, opens_in_future(10)),
            Incr("s", 11, 2, 1, UNKNOWN_SESSION),
            SetTime(11),
            Incr("s", 11, 1, 1, Executes(1)),
        ],
    ),
    (
        "an explicit open replaces a live session of the same name, but seq 1 doesn't",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("s", 6, 1, 1, in_use(5)),
            Incr("s", 6, 2, 1, UNKNOWN_SESSION),
            Incr("s", 5, 1, 1, Cached(1)),
            Open("s", 6, Succeeds),
            Incr("s", 6, 1, 1, Executes(2)),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Incr("s", 5, 2, 1, UNKNOWN_SESSION),
            Open("s", 5, UNKNOWN_SESSION),
            Incr("s", 6, 1, 1, Cached(2)),
        ],
    ),
    (
        "a replaced session stays rejected after its replacement expires",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Open("s", 6, Succeeds),
            SetTime(66),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            SetTime(70),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Incr("s", 6, 1, 1, UNKNOWN_SESSION),
            Incr("s", 7, 1, 1, Executes(2)),
        ],
    ),
    (
        "replacing a session doesn't prevent other sessions from opening",
        &[
            Incr("s", 8, 1, 1, Executes(1)),
            Open("s", 9, Succeeds),
            Incr("t", 8, 1, 1, Executes(2)),
            Incr("u", 7, 1, 1, Executes(3)),
        ],
    ),
];

const CLOSE_CASES: &[(&str, &[TestStep])] = &[
    (
        "commands of a closed session have no effect",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Close("s", 5, Succeeds),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Incr("s", 5, 2, 2, UNKNOWN_SESSION),
            Open("s", 5, UNKNOWN_SESSION),
            Close("s", 5, Succeeds),
        ],
    ),
    (
        "a close that arrives before the open wins",
        &[
            Close("s", 5, Succeeds),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Open("s", 5, UNKNOWN_SESSION),
        ],
    ),
    (
        "seq 1 can reuse a closed session's name with a later open time",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Close("s", 5, Succeeds),
            Incr("s", 6, 1, 1, Executes(2)),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Close("s", 5, Succeeds),
            Incr("s", 6, 1, 1, Cached(2)),
        ],
    ),
    (
        "a close doesn't block other sessions with earlier open times",
        &[
            Incr("s", 8, 1, 1, Executes(1)),
            Close("s", 8, Succeeds),
            Incr("t", 7, 1, 1, Executes(2)),
            Incr("u", 8, 1, 1, Executes(3)),
        ],
    ),
    (
        "a close with a different open time doesn't affect the live session",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Close("s", 6, in_use(5)),
            Close("s", 4, Succeeds),
            Incr("s", 5, 1, 1, Cached(1)),
        ],
    ),
];

const EVICTION_CASES: &[(&str, &[TestStep])] = &[
    (
        "seq 1 of an evicted session isn't executed again",
        &[
            SetMaxSessions(1),
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("t", 6, 1, 1, Executes(2)),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Incr("s", 5, 2, 1, UNKNOWN_SESSION),
            Open("s", 5, UNKNOWN_SESSION),
            Incr("t", 6, 1, 1, Cached(2)),
        ],
    ),
    (
        "an open time at or below the eviction watermark is rejected for any name",
        &[
            SetMaxSessions(1),
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("t", 6, 1, 1, Executes(2)),
            Incr("u", 5, 1, 1, UNKNOWN_SESSION),
            Incr("u", 4, 1, 1, UNKNOWN_SESSION),
            Open("u", 5, UNKNOWN_SESSION),
            Close("u", 5, Succeeds),
            Incr("u", 6, 1, 1, Executes(3)),
            Incr("v", 6, 1, 1, UNKNOWN_SESSION),
            Incr("v", 7, 1, 1, Executes(4)),
        ],
    ),
    (
        "a session opened again at a later time is a new one",
        &[
            SetMaxSessions(1),
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("t", 6, 1, 1, Executes(2)),
            Incr("s", 7, 1, 1, Executes(3)),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Incr("s", 7, 1, 1, Cached(3)),
            Incr("t", 6, 1, 1, UNKNOWN_SESSION),
        ],
    ),
    (
        "the least recently active session is evicted first, and a retry counts as activity",
        &[
            SetMaxSessions(2),
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("t", 6, 1, 1, Executes(2)),
            Incr("s", 5, 1, 1, Cached(1)),
            Incr("u", 7, 1, 1, Executes(3)),
            Incr("t", 6, 1, 1, UNKNOWN_SESSION),
            Incr("s", 5, 1, 1, Cached(1)),
            Incr("u", 7, 1, 1, Cached(3)),
        ],
    ),
    (
        "a rejection doesn't count as activity",
        &[
            SetMaxSessions(2),
            Incr("s", 5, 2, 1, UNKNOWN_SESSION),
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("t", 6, 1, 1, Executes(2)),
            Incr("s", 5, 2000, 1, above_window(1)),
            Incr("u", 7, 1, 1, Executes(3)),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Incr("t", 6, 1, 1, Cached(2)),
        ],
    ),
    (
        "a live session may have an open time below the eviction watermark",
        &[
            SetMaxSessions(2),
            Incr("s", 9, 1, 1, Executes(1)),
            Incr("t", 5, 1, 1, Executes(2)),
            Incr("u", 10, 1, 1, Executes(3)),
            Incr("t", 5, 1, 1, Cached(2)),
            Incr("t", 5, 2, 2, Executes(4)),
            Incr("s", 9, 1, 1, UNKNOWN_SESSION),
        ],
    ),
    (
        "lowering the session limit evicts the excess immediately",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Incr("t", 6, 1, 1, Executes(2)),
            Incr("u", 7, 1, 1, Executes(3)),
            SetMaxSessions(1),
            Incr("t", 6, 1, 1, UNKNOWN_SESSION),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Incr("u", 7, 1, 1, Cached(3)),
        ],
    ),
];

const EXPIRY_CASES: &[(&str, &[TestStep])] = &[
    (
        "a session expires exactly one timeout after its last command",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            SetTime(69),
            Incr("s", 5, 1, 1, Cached(1)),
            SetTime(128),
            Incr("s", 5, 2, 1, Executes(2)),
            SetTime(188),
            Incr("s", 5, 2, 1, UNKNOWN_SESSION),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Incr("s", 6, 1, 1, Executes(3)),
        ],
    ),
    (
        "a repeated explicit open keeps a session alive",
        &[
            Open("s", 5, Succeeds),
            SetTime(60),
            Open("s", 5, Succeeds),
            SetTime(110),
            Incr("s", 5, 1, 1, Executes(1)),
        ],
    ),
    (
        "a closed session expires like any other, and still can't be reopened",
        &[
            Incr("s", 5, 1, 1, Executes(1)),
            Close("s", 5, Succeeds),
            SetTime(100),
            Incr("s", 5, 1, 1, UNKNOWN_SESSION),
            Open("s", 5, UNKNOWN_SESSION),
            Incr("t", 5, 1, 1, UNKNOWN_SESSION),
            Incr("t", 6, 1, 1, Executes(2)),
        ],
    ),
];

#[test]
fn all_cases_give_expected_results() {
    [SEQUENCE_CASES, OPEN_CASES, CLOSE_CASES, EVICTION_CASES, EXPIRY_CASES]
        .concat()
        .iter()
        .for_each(run_case);
}

fn run_case((case, steps): &(&str, &[TestStep])) {
    let mut replica = TestReplica::at_time(10 * SECOND);
    let mut settings = Settings { session_timeout: Duration::from_secs(60), ..Settings::default() };
    replica.apply_settings(settings);
    // For each counter value, the index of the entry that produced it.
    let mut executed_at = vec![Index(0)];
    for (step_index, step) in steps.iter().enumerate() {
        let counter_before = replica.value(b"counter");
        let (command, expected) = match *step {
            SetTime(seconds) => {
                replica.time = seconds * SECOND;
                continue;
            }
            SetMaxSessions(max_sessions) => {
                settings.max_sessions = max_sessions;
                replica.apply_settings(settings);
                continue;
            }
            Incr(name, opened_at, seq, lowest, expected) => {
                let header = SessionHeader { id: session(name, opened_at), number: seq, lowest };
                let operation = Operation::Increment { key: b"counter", by: 1 };
                (Command::Change { session: Some(header), operation }, expected)
            }
            Open(name, opened_at, expected) => {
                (Command::OpenSession { id: session(name, opened_at), timeout: None }, expected)
            }
            Close(name, opened_at, expected) => {
                (Command::CloseSession(session(name, opened_at)), expected)
            }
        };
        let (index, response) = replica.apply_command(&command);
        let response = Response::decode(&response).unwrap();
        let current_index = replica.machine.applied().index;
        let context = format!("{case}: step {step_index}, {step:?}");
        let (expected_index, expected_response) = match expected {
            Executes(value) => {
                executed_at.push(current_index);
                (current_index, Response::Incremented { value, version: value as u64 })
            }
            Cached(value) => (
                executed_at[value as usize],
                Response::Incremented { value, version: value as u64 },
            ),
            Succeeds if matches!(command, Command::OpenSession { .. }) => {
                (current_index, Response::SessionOpened)
            }
            Succeeds => (current_index, Response::SessionClosed),
            Fails(rejection) => (current_index, Response::Refused(rejection)),
        };
        assert_eq!((index, response), (expected_index, expected_response), "{context}");
        let was_executed = matches!(expected, Executes(_));
        assert_eq!(replica.value(b"counter") != counter_before, was_executed, "{context}");
    }
}

#[test]
fn data_dependent_rejection_is_cached() {
    let mut replica = TestReplica::at_time(10 * SECOND);
    replica.put(b"counter", b"9223372036854775807");
    let operation = Operation::Increment { key: b"counter", by: 1 };
    let increment = |seq| session_write(session("s", 5), seq, operation);
    let (first_index, response) = replica.apply_command(&increment(1));
    assert_eq!(Response::decode(&response), Ok(Response::Refused(CommandRejection::Overflow)));
    replica.put(b"counter", b"1");
    assert_eq!(replica.apply_command(&increment(1)), (first_index, response));
    assert_eq!(replica.value(b"counter").unwrap(), b"1");
    assert_eq!(replica.execute(&increment(2)), Response::Incremented { value: 2, version: 3 });
}

/// Returns a replica that caches 8 MiB of responses, or about 2,000 responses to
/// [`send_failing_swap`].
fn replica_with_small_cache() -> TestReplica {
    let mut replica = TestReplica::at_time(10 * SECOND);
    replica.apply_settings(Settings { max_answer_bytes: 8 << 20, ..Settings::default() });
    replica.put(b"k", &[b'x'; MAX_RETURNED_VALUE_BYTES as usize]);
    replica
}

/// Sends or retries a compare-and-swap that fails with a large response. Returns the index of the
/// entry that executed it, or `None` if the response was evicted.
fn send_failing_swap(
    replica: &mut TestReplica,
    id: SessionId<'_>,
    seq: u64,
    lowest: u64,
) -> Option<Index> {
    let header = SessionHeader { id, number: seq, lowest };
    let operation =
        Operation::CompareAndSwap { key: b"k", expected: ExpectedState::Absent, value: b"" };
    let (index, response) =
        replica.apply_command(&Command::Change { session: Some(header), operation });
    match Response::decode(&response).unwrap() {
        Response::Refused(CommandRejection::NumberForgotten { .. }) => None,
        Response::NotSwapped(_) => Some(index),
        other => panic!("{other:?}"),
    }
}

#[test]
fn session_over_cache_limit_evicts_only_its_own_responses() {
    let mut replica = replica_with_small_cache();
    let (quiet, busy) = (session("quiet", 5), [session("s", 5), session("t", 5)]);
    let first_index = send_failing_swap(&mut replica, quiet, 1, 1);
    for seq in 1..=1024 {
        for id in busy {
            send_failing_swap(&mut replica, id, seq, 1).unwrap();
        }
    }
    assert_eq!(replica.machine.session_count(), 3);
    assert_eq!(
        send_failing_swap(&mut replica, quiet, 1, 1),
        first_index,
        "the quiet session keeps its cached response"
    );
    let cached_counts = busy.map(|id| replica.machine.session(id.name).unwrap().answers);
    assert!((1900..2010).contains(&cached_counts.iter().sum::<u32>()), "{cached_counts:?}");
    for id in busy {
        assert_eq!(
            send_failing_swap(&mut replica, id, 1, 1),
            None,
            "the lowest seq is evicted first"
        );
        assert!(
            send_failing_swap(&mut replica, id, 1024, 1) < Some(replica.machine.applied().index)
        );
    }
}

#[test]
fn latest_response_stays_cached_when_cache_is_full() {
    let mut replica = replica_with_small_cache();
    for seq in 1..=1024 {
        for name in ["s", "t"] {
            send_failing_swap(&mut replica, session(name, 5), seq, 1);
        }
    }
    let late = session("late", 5);
    for seq in 1..10 {
        let first_index = send_failing_swap(&mut replica, late, seq, 1);
        assert_eq!(send_failing_swap(&mut replica, late, seq, 1), first_index);
        assert_eq!(replica.machine.session(b"late").unwrap().answers, 1);
    }
}

#[test]
fn acknowledged_responses_do_not_count_toward_cache_limit() {
    let mut replica = replica_with_small_cache();
    // Each command acknowledges all but the previous 900 responses, so up to 901 stay cached.
    let cached_count_after =
        |replica: &mut TestReplica, id: SessionId<'_>, seqs: std::ops::Range<u64>| {
            for seq in seqs {
                send_failing_swap(replica, id, seq, seq.saturating_sub(900).max(1)).unwrap();
            }
            replica.machine.session(id.name).unwrap().answers
        };
    assert_eq!(
        cached_count_after(&mut replica, session("s", 5), 1..5000),
        901,
        "older responses were acknowledged"
    );
    replica.apply_command(&Command::CloseSession(session("s", 5)));
    assert_eq!(
        cached_count_after(&mut replica, session("t", 5), 1..1000),
        901,
        "a closed session frees its responses"
    );
    replica.apply_command(&Command::OpenSession { id: session("t", 6), timeout: None });
    assert_eq!(
        cached_count_after(&mut replica, session("t", 6), 1..1000),
        901,
        "a replaced session frees its responses"
    );
    assert_eq!(cached_count_after(&mut replica, session("u", 5), 1..1000), 901);
    assert!(
        cached_count_after(&mut replica, session("v", 5), 1..1000) < 300,
        "3 * 901 responses exceed the limit"
    );
}
