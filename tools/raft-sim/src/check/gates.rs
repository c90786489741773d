//! Checks the replies that Redis clients receive from gates. A Redis reply doesn't name its log
//! entry, so it can't be compared with a replay of the log. Instead, clients use operations whose
//! replies reveal their order: counters only increase, and each job (a queue element) and each
//! published message is a unique number.
//!
//! All clients report to one [`GateHistory`]:
//!
//! 1. They call [`GateHistory::start`] when they send a [`GateOperation`], which may take effect
//!    from then on.
//! 2. They call [`GateHistory::finish`] with its result, which is checked immediately as far as
//!    possible. A client that disconnects earlier calls [`GateHistory::finish_unknown`] or
//!    [`GateHistory::finish_without_effect`] instead.
//!
//! At the end of the simulation, [`GateHistory::check`] compares the history with the cluster's
//! [`FinalState`]. The rules are implemented in [`counters`], [`queues`] and [`messages`].

mod counters;
mod messages;
mod queues;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use raft_commands::redis::{self, Batch, Call, Database, ExecutionEnv, Reply};
use raft_model::EntryRef;
use raft_state::kv::{Effect, ExecutedCommand, State};

use self::counters::CounterHistory;
use self::messages::PubSubHistory;
pub(crate) use self::messages::SubscriptionId;
use self::queues::QueueHistory;

// No other client uses keys that start with "x".
pub(crate) const STRING_KEY: &str = "xs";
pub(crate) const HASH_KEY: &str = "xh";
pub(crate) const PAIR_KEYS: [&str; 2] = ["xp0", "xp1"];
pub(crate) const QUEUE_KEYS: [&str; 2] = ["xq0", "xq1"];
pub(crate) const CHANNEL: &str = "xc";

const NANOS_PER_MS: u64 = 1_000_000;

/// The counters that clients use. Each exercises a different path through the gate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CounterKind {
    /// [`STRING_KEY`], which the gate increments with a store transaction.
    String,
    /// A field of [`HASH_KEY`], whose increments the leader executes.
    Hash,
    /// Both [`PAIR_KEYS`], incremented between `MULTI` and `EXEC`.
    Pair,
}

impl CounterKind {
    pub(crate) const ALL: [CounterKind; 3] =
        [CounterKind::String, CounterKind::Hash, CounterKind::Pair];
}

/// A client operation, made of one or more Redis commands. Each `queue` is an index into
/// [`QUEUE_KEYS`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GateOperation {
    Increment(CounterKind),
    Read(CounterKind),
    /// Watches and reads [`CounterKind::Pair`].
    Watch,
    /// Increments the watched counter, unless it has changed since the client read the value
    /// `expected`.
    IncrementWatched {
        expected: u64,
    },
    Push {
        queue: usize,
        job: u64,
    },
    Pop {
        queue: usize,
    },
    BlockingPop {
        queue: usize,
        timeout_ms: Option<u64>,
    },
    Publish {
        message: u64,
    },
    Subscribe,
    Unsubscribe,
    /// The gate replies to `ECHO` without contacting the cluster, but must still keep the replies
    /// in order.
    Echo(u64),
}

/// The result of an operation, derived from its replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OperationResult {
    /// The value of the counter. For an increment, this is the new value.
    Count(u64),
    /// This job was popped.
    Job(u64),
    /// The queue had no job.
    Empty,
    /// The operation was executed and returns no value.
    Executed,
    /// The operation wasn't executed, and never will be.
    NoEffect,
    /// The operation may have been executed, or may still be.
    Unknown,
}

impl GateOperation {
    /// Whether the operation may have changed any state, given its outcome.
    pub(crate) const fn may_have_had_effect(self, outcome: OperationResult) -> bool {
        let is_write =
            !matches!(self, GateOperation::Read(_) | GateOperation::Watch | GateOperation::Echo(_));
        is_write && !matches!(outcome, OperationResult::NoEffect | OperationResult::Empty)
    }

    /// Returns the counter that the operation increments, if any.
    const fn incremented_counter(self) -> Option<CounterKind> {
        match self {
            GateOperation::Increment(counter) => Some(counter),
            GateOperation::IncrementWatched { .. } => Some(CounterKind::Pair),
            _ => None,
        }
    }

    /// Returns the counter that the operation increments or reads, if any.
    const fn counter(self) -> Option<CounterKind> {
        match self {
            GateOperation::Read(counter) => Some(counter),
            GateOperation::Watch => Some(CounterKind::Pair),
            _ => self.incremented_counter(),
        }
    }
}

/// An operation that was sent and is awaiting its replies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingOperation {
    pub(crate) operation: GateOperation,
    /// The send time, in nanoseconds.
    sent_at: u64,
    /// The highest value of the operation's counter that any client had observed at the send time.
    min_count: u64,
}

/// The last value of each counter that one connection observed. A connection's commands take effect
/// in order, so its next reply must not contain a lower value, even within one pipeline.
#[derive(Debug, Default)]
pub(crate) struct ConnectionCounters([u64; CounterKind::ALL.len()]);

/// What is known about the outcome of pushing a job or publishing a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WriteStatus {
    /// The write is in flight, or its outcome is unknown.
    Unknown,
    /// The write has taken effect.
    Acknowledged,
    /// The write must never take effect.
    Rejected,
}

/// The operations of all clients of all gates.
#[derive(Debug, Default)]
pub(crate) struct GateHistory {
    /// The last value that [`GateHistory::next_token`] returned.
    last_token: u64,
    counters: [CounterHistory; CounterKind::ALL.len()],
    queues: [QueueHistory; QUEUE_KEYS.len()],
    messages: PubSubHistory,
}

/// The cluster's data at the end of a simulation.
#[derive(Debug, Default)]
pub(crate) struct FinalState {
    /// The value of each counter, in the order of [`CounterKind::ALL`].
    counter_values: [u64; CounterKind::ALL.len()],
    /// The jobs remaining in each queue.
    jobs: [Vec<u64>; QUEUE_KEYS.len()],
    /// The published messages, in log order.
    published_messages: Vec<u64>,
}

impl GateHistory {
    /// Returns a unique, increasing number to use as a job, message or echo payload.
    pub(crate) const fn next_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }

    /// Returns the highest value of a counter that any client has observed.
    pub(crate) const fn highest_observed(&self, counter: CounterKind) -> u64 {
        self.counters[counter as usize].highest_observed
    }

    /// Records that a client sends an operation. The client passes the returned value to
    /// [`GateHistory::finish`].
    pub(crate) fn start(&mut self, operation: GateOperation, now: u64) -> PendingOperation {
        if let Some(counter) = operation.incremented_counter() {
            self.counters[counter as usize].max_possible += 1;
        }
        if let GateOperation::BlockingPop { queue, .. } = operation {
            self.queues[queue].blocked_pops += 1;
        }
        self.record_write(operation, WriteStatus::Unknown);
        let highest_observed = |counter| self.highest_observed(counter);
        PendingOperation {
            operation,
            sent_at: now,
            min_count: operation.counter().map_or(0, highest_observed),
        }
    }

    /// Records the outcome of an operation. Fails if no correct server could have produced that
    /// outcome. `connection_counters` belongs to the client's connection.
    pub(crate) fn finish(
        &mut self,
        pending: PendingOperation,
        outcome: OperationResult,
        now: u64,
        connection_counters: &mut ConnectionCounters,
    ) -> Result<(), String> {
        let operation = pending.operation;
        match outcome {
            OperationResult::NoEffect => self.finish_without_effect(operation),
            OperationResult::Unknown => self.finish_unknown(operation),
            _ => {
                self.finish_blocking_pop(operation);
                self.record_write(operation, WriteStatus::Acknowledged);
            }
        }
        let result = match (operation, outcome) {
            (_, OperationResult::Count(count)) => {
                self.record_count(pending, count, connection_counters)
            }
            (
                GateOperation::Pop { queue } | GateOperation::BlockingPop { queue, .. },
                OperationResult::Job(job),
            ) => self.queues[queue].record_pop(job),
            // `BLPOP` may return nothing only after its timeout, and never if it has none.
            (GateOperation::BlockingPop { timeout_ms, .. }, OperationResult::Empty) => {
                let waited_ms = (now - pending.sent_at).div_ceil(NANOS_PER_MS);
                match timeout_ms {
                    Some(timeout_ms) if timeout_ms <= waited_ms => Ok(()),
                    _ => Err(format!("it waited for only {waited_ms} ms")),
                }
            }
            _ => Ok(()),
        };
        result.map_err(|reason| format!("{operation:?} returned {outcome:?}, but {reason}"))
    }

    /// Records that an operation wasn't executed, and never will be.
    pub(crate) fn finish_without_effect(&mut self, operation: GateOperation) {
        self.finish_blocking_pop(operation);
        self.record_write(operation, WriteStatus::Rejected);
        if let Some(counter) = operation.incremented_counter() {
            self.counters[counter as usize].max_possible -= 1;
        }
    }

    /// Records that no client will learn the outcome of an operation. A write may still take
    /// effect.
    pub(crate) fn finish_unknown(&mut self, operation: GateOperation) {
        self.finish_blocking_pop(operation);
        if let GateOperation::Pop { queue } | GateOperation::BlockingPop { queue, .. } = operation {
            self.queues[queue].unknown_pops += 1;
        }
    }

    fn finish_blocking_pop(&mut self, operation: GateOperation) {
        if let GateOperation::BlockingPop { queue, .. } = operation {
            self.queues[queue].blocked_pops -= 1;
        }
    }

    fn record_write(&mut self, operation: GateOperation, status: WriteStatus) {
        match operation {
            GateOperation::Push { queue, job } => self.queues[queue].record_push(job, status),
            GateOperation::Publish { message } => self.messages.record_publication(message, status),
            _ => {}
        }
    }

    /// Checks and records the counter value that an operation returned.
    fn record_count(
        &mut self,
        pending: PendingOperation,
        count: u64,
        connection_counters: &mut ConnectionCounters,
    ) -> Result<(), String> {
        let counter = pending.operation.counter().ok_or("it has no counter")? as usize;
        if let GateOperation::IncrementWatched { expected } = pending.operation
            && count != expected + 1
        {
            return Err("the watched key had changed".to_owned());
        }
        // The counter had reached this value before the operation took effect.
        let min_count = pending.min_count.max(connection_counters.0[counter]);
        connection_counters.0[counter] = count;
        match pending.operation.incremented_counter() {
            Some(_) => self.counters[counter].record_increment(count, min_count),
            None => self.counters[counter].record_read(count, min_count),
        }
    }

    /// Returns a queue with an outstanding `BLPOP`, if any.
    pub(crate) fn queue_with_blocked_pop(&self) -> Option<usize> {
        // The search starts at a different queue after each token. A client may be blocked on one
        // queue while its `BLPOP` for the other is later in the pipeline, so always choosing the
        // same queue could starve the client.
        let first_queue = self.last_token as usize;
        let mut queues =
            (first_queue..first_queue + QUEUE_KEYS.len()).map(|queue| queue % QUEUE_KEYS.len());
        queues.find(|queue| self.queues[*queue].blocked_pops > 0)
    }

    /// Records that the gate confirmed a subscription. The subscriber must receive the messages
    /// sent from now on, whose tokens are higher than all tokens issued so far.
    pub(crate) fn record_subscription(&mut self) -> SubscriptionId {
        self.messages.record_subscription(self.last_token + 1)
    }

    /// Records that a subscriber received a message.
    pub(crate) fn record_delivery(&mut self, subscription: SubscriptionId, message: u64) {
        self.messages.record_delivery(subscription, message);
    }

    /// Returns an acknowledged message that the subscriber has yet to receive, if any.
    pub(crate) fn missing_message(&self, subscription: SubscriptionId) -> Option<u64> {
        self.messages.missing_message(subscription)
    }

    /// Compares the clients' observations with the final state. The error describes the first
    /// mismatch.
    pub(crate) fn check(&self, final_state: &FinalState) -> Result<(), String> {
        for counter in CounterKind::ALL {
            let count = final_state.counter_values[counter as usize];
            let history = &self.counters[counter as usize];
            let result = history.check_bounds(count, history.highest_observed);
            result.map_err(|reason| {
                format!("the final value of counter {counter:?} is {count}, but {reason}")
            })?;
        }
        for (queue, key) in QUEUE_KEYS.iter().enumerate() {
            let result = self.queues[queue].check(&final_state.jobs[queue]);
            result.map_err(|reason| format!("the queue {key}: {reason}"))?;
        }
        self.messages.check(&final_state.published_messages)
    }
}

impl FinalState {
    /// Extracts the data from the final state of the nodes and from the committed entries.
    pub(crate) fn from_state_and_log<'a>(
        state: &State,
        log: impl Iterator<Item = EntryRef<'a>>,
    ) -> Result<FinalState, String> {
        // This sums at most one number, so an absent counter is 0.
        let read_counter =
            |args: &[&'static str]| Ok::<u64, String>(read_numbers(state, args)?.iter().sum());
        let pair_count = read_counter(&["GET", PAIR_KEYS[0]])?;
        if read_counter(&["GET", PAIR_KEYS[1]])? != pair_count {
            return Err("gates: a transaction was partially applied".to_owned());
        }
        let counter_values = [
            read_counter(&["GET", STRING_KEY])?,
            read_counter(&["HGET", HASH_KEY, "count"])?,
            pair_count,
        ];
        let mut final_state = FinalState { counter_values, ..FinalState::default() };
        for (jobs, key) in final_state.jobs.iter_mut().zip(QUEUE_KEYS) {
            *jobs = read_numbers(state, &["LRANGE", key, "0", "-1"])?;
        }
        for (_, effect) in
            log.filter_map(ExecutedCommand::from_entry).flat_map(|executed| executed.effects())
        {
            if let Effect::Publish(message) = effect {
                final_state.published_messages.push(parse_number(message)?);
            }
        }
        Ok(final_state)
    }
}

/// Runs a read-only command and returns the numbers in its reply. An absent key yields none.
fn read_numbers(state: &State, args: &[&'static str]) -> Result<Vec<u64>, String> {
    let call = Call::single(Database::default(), args.iter().copied().map(Bytes::from).collect());
    let batch = Batch { calls: vec![call], ..Batch::default() };
    let response = redis::read(state, state.log_time(), &batch, &ExecutionEnv::default(), None)
        .map_err(|reason| format!("{args:?} failed on the final state: {reason:?}"))?;
    let outcomes =
        redis::CallOutcome::decode_all(&response.into()).map_err(|error| error.to_string())?;
    let replies = match &outcomes[..] {
        [redis::CallOutcome::Reply(Reply::Null)] => &[],
        [redis::CallOutcome::Reply(Reply::Array(replies))] => &replies[..],
        [redis::CallOutcome::Reply(reply)] => std::slice::from_ref(reply),
        _ => return Err(format!("{args:?} returned {outcomes:?} on the final state")),
    };
    let parse_reply = |reply: &Reply| match reply {
        Reply::Bulk(digits) => parse_number(digits),
        _ => Err(format!("{args:?} returned {reply:?} on the final state")),
    };
    replies.iter().map(parse_reply).collect()
}

fn parse_number(digits: &[u8]) -> Result<u64, String> {
    let text = String::from_utf8_lossy(digits);
    text.parse().map_err(|_| format!("gates: no client has written {text:?}"))
}
