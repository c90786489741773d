//! What the simulated clients of a gate ask for. An [`Operation`] is one Redis command or a few, such as a
//! transaction. This file draws operations, turns each into its commands, and turns the replies into an
//! [`OperationResult`] for the checks in `check/gates.rs`. Each job, message and echo is a unique number, a *token*.

use super::resp::Value;
use crate::check::gates::{
    CHANNEL, Counter, GateHistory, HASH, Operation, OperationResult, PAIR, QUEUES, STRING,
};
use crate::world::random::Random;

/// The bounds of the timeout of `BLPOP`, in milliseconds.
const POP_TIMEOUT_MS: (u64, u64) = (5, 2_000);

/// How many of a thousand `BLPOP`s have no timeout, if their client may wait for ever.
const ENDLESS_PERMILLE: u64 = 300;

/// The codes of the gate's errors which say that nothing was done. `UNKNOWN` says that the gate can't tell.
pub(super) const REFUSALS: [&str; 2] = ["LOADING", "NOTREADY"];

/// Draws an operation that can be anywhere in a pipeline. `may_wait` says whether the client may block.
pub(super) fn draw(random: &mut Random, may_wait: bool, history: &mut GateHistory) -> Operation {
    let counter = *random.pick(&Counter::ALL).expect("there are counters");
    let queue = random.below(QUEUES.len() as u64) as usize;
    match random.below(100) {
        0..30 => Operation::Increment(counter),
        30..45 => Operation::Read(counter),
        // There are fewer jobs than pops, so that clients have to wait.
        45..60 => Operation::Push { queue, job: history.new_token() },
        60..75 if may_wait => {
            let is_endless = random.permille(ENDLESS_PERMILLE);
            let timeout_ms = random.spread(POP_TIMEOUT_MS.0, POP_TIMEOUT_MS.1);
            Operation::BlockingPop { queue, timeout_ms: (!is_endless).then_some(timeout_ms) }
        }
        // A client that may not wait pops without blocking instead, so the ranges overlap.
        60..78 => Operation::Pop { queue },
        78..95 => Operation::Publish { message: history.new_token() },
        _ => Operation::Echo(history.new_token()),
    }
}

/// The commands of an operation. Each gets one reply.
pub(super) fn commands(operation: Operation) -> Vec<String> {
    let transaction = |command: &str| {
        let [first, second] = PAIR.map(|key| format!("{command} {key}"));
        vec!["MULTI".to_owned(), first, second, "EXEC".to_owned()]
    };
    match operation {
        Operation::Increment(Counter::String) => vec![format!("INCR {STRING}")],
        Operation::Increment(Counter::Hash) => vec![format!("HINCRBY {HASH} count 1")],
        Operation::Increment(Counter::Pair) | Operation::IncrementWatched { .. } => {
            transaction("INCR")
        }
        Operation::Read(Counter::String) => vec![format!("GET {STRING}")],
        Operation::Read(Counter::Hash) => vec![format!("HGET {HASH} count")],
        Operation::Read(Counter::Pair) => transaction("GET"),
        Operation::Watch => vec![format!("WATCH {}", PAIR[0]), format!("GET {}", PAIR[0])],
        Operation::Push { queue, job } => vec![format!("RPUSH {} {job}", QUEUES[queue])],
        Operation::Pop { queue } => vec![format!("LPOP {}", QUEUES[queue])],
        Operation::BlockingPop { queue, timeout_ms } => {
            // Redis takes the timeout in seconds, and 0 means none.
            let ms = timeout_ms.unwrap_or(0);
            vec![format!("BLPOP {} {}.{:03}", QUEUES[queue], ms / 1000, ms % 1000)]
        }
        Operation::Publish { message } => vec![format!("PUBLISH {CHANNEL} {message}")],
        Operation::Subscribe => vec![format!("SUBSCRIBE {CHANNEL}")],
        Operation::Unsubscribe => vec![format!("UNSUBSCRIBE {CHANNEL}")],
        Operation::Echo(token) => vec![format!("ECHO {token}")],
    }
}

/// What the replies to the commands of an operation mean. `None` if no correct server could give them.
pub(super) fn outcome(operation: Operation, replies: &[Value]) -> Option<OperationResult> {
    if let Some(code) = replies.iter().find_map(Value::error_code) {
        return match code {
            "UNKNOWN" => Some(OperationResult::Unknown),
            _ => REFUSALS.contains(&code).then_some(OperationResult::NoEffect),
        };
    }
    let (last, earlier) = replies.split_last()?;
    // Only the last reply has a result. The others acknowledge `MULTI`, `WATCH` or a queued command.
    if !earlier.iter().all(|reply| reply.is("OK") || reply.is("QUEUED")) {
        return None;
    }
    match (operation, last) {
        // `EXEC` has aborted, because the watched key has changed.
        (Operation::IncrementWatched { .. }, Value::Nil) => Some(OperationResult::NoEffect),
        // The keys of the pair only change together, so a transaction must show them with equal values.
        (
            Operation::Increment(Counter::Pair) | Operation::IncrementWatched { .. },
            Value::Array(pair),
        ) => match pair[..] {
            [Value::Integer(first), Value::Integer(second)] if first == second => {
                Some(OperationResult::Count(first))
            }
            _ => None,
        },
        (Operation::Read(Counter::Pair), Value::Array(pair)) => match &pair[..] {
            [first, second] if first == second => count_in(first),
            _ => None,
        },
        (Operation::Increment(_), Value::Integer(count)) => Some(OperationResult::Count(*count)),
        (Operation::Read(_) | Operation::Watch, value) => count_in(value),
        (Operation::Push { .. } | Operation::Publish { .. }, Value::Integer(_)) => {
            Some(OperationResult::Done)
        }
        (Operation::Pop { .. } | Operation::BlockingPop { .. }, Value::Nil) => {
            Some(OperationResult::Empty)
        }
        (Operation::Pop { .. }, job) => job.digits().map(OperationResult::Job),
        (Operation::BlockingPop { queue, .. }, Value::Array(pair)) => match &pair[..] {
            [key, job] if key.is(QUEUES[queue]) => job.digits().map(OperationResult::Job),
            _ => None,
        },
        (Operation::Subscribe, value) => {
            about_channel(value, "subscribe").map(|_| OperationResult::Done)
        }
        (Operation::Unsubscribe, value) => {
            about_channel(value, "unsubscribe").map(|_| OperationResult::Done)
        }
        (Operation::Echo(token), echo) => {
            (echo.digits() == Some(token)).then_some(OperationResult::Done)
        }
        _ => None,
    }
}

/// The published message that this value delivers. `None` if the value is a reply to a command.
pub(super) fn message_in(value: &Value) -> Option<u64> {
    about_channel(value, "message")?.digits()
}

/// Subscribers get arrays `[kind, channel, content]`. Returns the content, if kind and channel match.
fn about_channel<'a>(value: &'a Value, expected_kind: &str) -> Option<&'a Value> {
    let Value::Array(parts) = value else { return None };
    let [kind, channel, content] = &parts[..] else { return None };
    (kind.is(expected_kind) && channel.is(CHANNEL)).then_some(content)
}

/// The count in the reply to a read. A counter that nobody has incremented is absent, which counts as 0.
fn count_in(value: &Value) -> Option<OperationResult> {
    let count = if *value == Value::Nil { 0 } else { value.digits()? };
    Some(OperationResult::Count(count))
}
