//! The workload of the simulated clients of a gate. A [`GateOperation`] consists of one or more
//! Redis commands, such as a transaction. This module generates operations, converts them to
//! commands, and parses the replies into an [`OperationResult`] for the checks in `check/gates.rs`.
//! Each job (list element), message and echo is a unique number, called a *token*.

use super::resp::RespValue;
use crate::check::gates::{
    CHANNEL, CounterKind, GateHistory, GateOperation, HASH_KEY, OperationResult, PAIR_KEYS,
    QUEUE_KEYS, STRING_KEY,
};
use crate::simulation::random::Random;

/// The range of `BLPOP` timeouts.
const POP_TIMEOUT_MS: (u64, u64) = (5, 2_000);

/// The share of `BLPOP` commands that have no timeout.
const NO_TIMEOUT_PERMILLE: u64 = 300;

/// The gate's error codes that guarantee that a command had no effect. In contrast, `UNKNOWN`
/// leaves the outcome open.
pub(super) const REJECTION_CODES: [&str; 2] = ["LOADING", "NOTREADY"];

/// Generates an operation that is valid at any position in a pipeline.
pub(super) fn random_operation(
    rng: &mut Random,
    may_block: bool,
    history: &mut GateHistory,
) -> GateOperation {
    let counter = *rng.pick(&CounterKind::ALL).expect("the array isn't empty");
    let queue = rng.below(QUEUE_KEYS.len() as u64) as usize;
    match rng.below(100) {
        0..30 => GateOperation::Increment(counter),
        30..45 => GateOperation::Read(counter),
        // Pushes are rarer than pops, so that clients have to wait.
        45..60 => GateOperation::Push { queue, job: history.next_token() },
        60..75 if may_block => {
            let blocks_forever = rng.permille(NO_TIMEOUT_PERMILLE);
            let timeout_ms = rng.log_uniform(POP_TIMEOUT_MS.0, POP_TIMEOUT_MS.1);
            GateOperation::BlockingPop {
                queue,
                timeout_ms: (!blocks_forever).then_some(timeout_ms),
            }
        }
        // The ranges overlap on purpose: a client that must not block uses a non-blocking pop
        // instead.
        60..78 => GateOperation::Pop { queue },
        78..95 => GateOperation::Publish { message: history.next_token() },
        _ => GateOperation::Echo(history.next_token()),
    }
}

/// Returns the commands that make up an operation. Each gets one reply.
pub(super) fn to_commands(operation: GateOperation) -> Vec<String> {
    let transaction = |command: &str| {
        let [first, second] = PAIR_KEYS.map(|key| format!("{command} {key}"));
        vec!["MULTI".to_owned(), first, second, "EXEC".to_owned()]
    };
    match operation {
        GateOperation::Increment(CounterKind::String) => vec![format!("INCR {STRING_KEY}")],
        GateOperation::Increment(CounterKind::Hash) => vec![format!("HINCRBY {HASH_KEY} count 1")],
        GateOperation::Increment(CounterKind::Pair) | GateOperation::IncrementWatched { .. } => {
            transaction("INCR")
        }
        GateOperation::Read(CounterKind::String) => vec![format!("GET {STRING_KEY}")],
        GateOperation::Read(CounterKind::Hash) => vec![format!("HGET {HASH_KEY} count")],
        GateOperation::Read(CounterKind::Pair) => transaction("GET"),
        GateOperation::Watch => {
            vec![format!("WATCH {}", PAIR_KEYS[0]), format!("GET {}", PAIR_KEYS[0])]
        }
        GateOperation::Push { queue, job } => vec![format!("RPUSH {} {job}", QUEUE_KEYS[queue])],
        GateOperation::Pop { queue } => vec![format!("LPOP {}", QUEUE_KEYS[queue])],
        GateOperation::BlockingPop { queue, timeout_ms } => {
            // Redis takes the timeout in seconds, and 0 means none.
            let ms = timeout_ms.unwrap_or(0);
            vec![format!("BLPOP {} {}.{:03}", QUEUE_KEYS[queue], ms / 1000, ms % 1000)]
        }
        GateOperation::Publish { message } => vec![format!("PUBLISH {CHANNEL} {message}")],
        GateOperation::Subscribe => vec![format!("SUBSCRIBE {CHANNEL}")],
        GateOperation::Unsubscribe => vec![format!("UNSUBSCRIBE {CHANNEL}")],
        GateOperation::Echo(token) => vec![format!("ECHO {token}")],
    }
}

/// Interprets the replies to an operation's commands. Returns `None` if no correct server could
/// have sent them.
pub(super) fn parse_outcome(
    operation: GateOperation,
    replies: &[RespValue],
) -> Option<OperationResult> {
    if let Some(code) = replies.iter().find_map(RespValue::error_code) {
        return match code {
            "UNKNOWN" => Some(OperationResult::Unknown),
            _ => REJECTION_CODES.contains(&code).then_some(OperationResult::NoEffect),
        };
    }
    let (last_reply, acks) = replies.split_last()?;
    // Only the last reply has a result. The others acknowledge `MULTI`, `WATCH` or a queued command.
    if !acks.iter().all(|reply| reply.eq_str("OK") || reply.eq_str("QUEUED")) {
        return None;
    }
    match (operation, last_reply) {
        // `EXEC` has aborted, because the watched key has changed.
        (GateOperation::IncrementWatched { .. }, RespValue::Nil) => Some(OperationResult::NoEffect),
        // The keys of the pair only change together, so a transaction must show them with equal values.
        (
            GateOperation::Increment(CounterKind::Pair) | GateOperation::IncrementWatched { .. },
            RespValue::Array(pair),
        ) => match pair[..] {
            [RespValue::Integer(first), RespValue::Integer(second)] if first == second => {
                Some(OperationResult::Count(first))
            }
            _ => None,
        },
        (GateOperation::Read(CounterKind::Pair), RespValue::Array(pair)) => match &pair[..] {
            [first, second] if first == second => parse_count(first),
            _ => None,
        },
        (GateOperation::Increment(_), RespValue::Integer(count)) => {
            Some(OperationResult::Count(*count))
        }
        (GateOperation::Read(_) | GateOperation::Watch, value) => parse_count(value),
        (GateOperation::Push { .. } | GateOperation::Publish { .. }, RespValue::Integer(_)) => {
            Some(OperationResult::Executed)
        }
        (GateOperation::Pop { .. } | GateOperation::BlockingPop { .. }, RespValue::Nil) => {
            Some(OperationResult::Empty)
        }
        (GateOperation::Pop { .. }, job) => job.parse_u64().map(OperationResult::Job),
        (GateOperation::BlockingPop { queue, .. }, RespValue::Array(pair)) => match &pair[..] {
            [key, job] if key.eq_str(QUEUE_KEYS[queue]) => {
                job.parse_u64().map(OperationResult::Job)
            }
            _ => None,
        },
        (GateOperation::Subscribe, value) => {
            pubsub_payload(value, "subscribe").map(|_| OperationResult::Executed)
        }
        (GateOperation::Unsubscribe, value) => {
            pubsub_payload(value, "unsubscribe").map(|_| OperationResult::Executed)
        }
        (GateOperation::Echo(token), echo) => {
            (echo.parse_u64() == Some(token)).then_some(OperationResult::Executed)
        }
        _ => None,
    }
}

/// Returns the token of a published message, or `None` if the value is a reply to a command.
pub(super) fn parse_message(value: &RespValue) -> Option<u64> {
    pubsub_payload(value, "message")?.parse_u64()
}

/// Subscribers receive arrays of the form `[kind, channel, payload]`. Returns the payload if the
/// kind and channel match.
fn pubsub_payload<'a>(value: &'a RespValue, expected_kind: &str) -> Option<&'a RespValue> {
    let RespValue::Array(parts) = value else { return None };
    let [kind, channel, payload] = &parts[..] else { return None };
    (kind.eq_str(expected_kind) && channel.eq_str(CHANNEL)).then_some(payload)
}

/// Parses the reply to a counter read. A counter that was never incremented is absent, which counts
/// as 0.
fn parse_count(value: &RespValue) -> Option<OperationResult> {
    let count = if *value == RespValue::Nil { 0 } else { value.parse_u64()? };
    Some(OperationResult::Count(count))
}
