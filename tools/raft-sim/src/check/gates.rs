//! Checks the replies that Redis clients get from gates. A reply of Redis doesn't name its entry of the log,
//! so it can't be compared with a replay. Instead, clients use operations whose replies reveal their order:
//! counters only rise, and each job (an element of a queue) and each published message is a unique number.
//!
//! All clients report to one [`GateHistory`]:
//!
//! 1. [`GateHistory::begin`] when they send an [`Operation`]. From then on it may take effect.
//! 2. [`GateHistory::end`] when they have its replies, which are checked at once as far as possible. A client that
//!    leaves before that calls [`GateHistory::end_unknown`] or [`GateHistory::end_without_effect`] instead.
//!
//! When the world ends, [`GateHistory::check`] compares the history with what the cluster has, the [`Ending`].
//! The rules themselves are in [`counters`], [`queues`] and [`messages`].

mod counters;
mod messages;
mod queues;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use raft_commands::redis::{self, Batch, Call, Database, Environment, Reply};
use raft_model::EntryRef;
use raft_state::kv::{Effect, Executed, State};

use self::counters::Counts;
use self::messages::Messages;
pub(crate) use self::messages::SubscriptionId;
use self::queues::Queue;

// No other client uses keys that begin with "x".
pub(crate) const STRING: &str = "xs";
pub(crate) const HASH: &str = "xh";
pub(crate) const PAIR: [&str; 2] = ["xp0", "xp1"];
pub(crate) const QUEUES: [&str; 2] = ["xq0", "xq1"];
pub(crate) const CHANNEL: &str = "xc";

const NANOS_PER_MS: u64 = 1_000_000;

/// The counters. Each tests a different path through the gate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Counter {
    /// [`STRING`], which the gate increments by a transaction of the store.
    String,
    /// A field of [`HASH`], whose increments the leader executes.
    Hash,
    /// Both keys of [`PAIR`], between `MULTI` and `EXEC`.
    Pair,
}

impl Counter {
    pub(crate) const ALL: [Counter; 3] = [Counter::String, Counter::Hash, Counter::Pair];
}

/// What a client asks for, with one command or a few. A queue is a position in [`QUEUES`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Increment(Counter),
    Read(Counter),
    /// Watches [`Counter::Pair`], and reads it.
    Watch,
    /// Increments that counter, unless it has changed since the client has `seen` this count.
    IncrementWatched {
        seen: u64,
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
    /// The gate answers `ECHO` without the cluster, and must still keep the order of the replies.
    Echo(u64),
}

/// What the replies to an operation say.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OperationResult {
    /// The counter has this value, after the increment if it was one.
    Count(u64),
    /// This job was popped.
    Job(u64),
    /// The queue had no job.
    Empty,
    /// The operation was carried out, and has no result.
    Done,
    /// The operation wasn't carried out, and never will be.
    NoEffect,
    /// The operation may have been carried out, or may still be.
    Unknown,
}

impl Operation {
    /// Whether it may have changed something, given its outcome.
    pub(crate) const fn may_have_changed(self, outcome: OperationResult) -> bool {
        let is_change = !matches!(self, Operation::Read(_) | Operation::Watch | Operation::Echo(_));
        is_change && !matches!(outcome, OperationResult::NoEffect | OperationResult::Empty)
    }

    /// The counter that it increments, if it does.
    const fn incremented(self) -> Option<Counter> {
        match self {
            Operation::Increment(counter) => Some(counter),
            Operation::IncrementWatched { .. } => Some(Counter::Pair),
            _ => None,
        }
    }

    /// The counter that it increments or reads, if it does.
    const fn counter(self) -> Option<Counter> {
        match self {
            Operation::Read(counter) => Some(counter),
            Operation::Watch => Some(Counter::Pair),
            _ => self.incremented(),
        }
    }
}

/// An operation that was sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begun {
    pub(crate) operation: Operation,
    /// When it was sent, in nanoseconds.
    at: u64,
    /// The highest value of its counter that any client had been told by then.
    known_count: u64,
}

/// The last value of each counter that a connection was told. A connection's commands take effect in their
/// order, so its next reply must not show a lower value, even if both were in one pipeline.
#[derive(Debug, Default)]
pub(crate) struct Past([u64; Counter::ALL.len()]);

/// What is known of the push of a job, or of the publication of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Write {
    /// The write is in flight, or its outcome is unknown.
    Possible,
    /// The write has taken effect.
    Acknowledged,
    /// The write must never take effect.
    Refused,
}

/// The operations of all clients of all gates.
#[derive(Debug, Default)]
pub(crate) struct GateHistory {
    /// The last result of [`GateHistory::new_token`].
    last_token: u64,
    counters: [Counts; Counter::ALL.len()],
    queues: [Queue; QUEUES.len()],
    messages: Messages,
}

/// What the cluster has when a world ends.
#[derive(Debug, Default)]
pub(crate) struct Ending {
    /// The value of each counter, in the order of [`Counter::ALL`].
    counts: [u64; Counter::ALL.len()],
    /// The jobs that are left in each queue.
    jobs: [Vec<u64>; QUEUES.len()],
    /// The messages in the order of the log.
    published: Vec<u64>,
}

impl GateHistory {
    /// A number for a job, a message or an echo. It is higher than all earlier ones.
    pub(crate) const fn new_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }

    /// The highest value of a counter that any client was told.
    pub(crate) const fn highest_observed(&self, counter: Counter) -> u64 {
        self.counters[counter as usize].highest_observed
    }

    /// Records that a client sends an operation. The client keeps the result for [`GateHistory::end`].
    pub(crate) fn begin(&mut self, operation: Operation, now: u64) -> Begun {
        if let Some(counter) = operation.incremented() {
            self.counters[counter as usize].possible += 1;
        }
        if let Operation::BlockingPop { queue, .. } = operation {
            self.queues[queue].waiting += 1;
        }
        self.note_write(operation, Write::Possible);
        let known = |counter| self.highest_observed(counter);
        Begun { operation, at: now, known_count: operation.counter().map_or(0, known) }
    }

    /// Records the outcome of an operation. Fails if no correct server could have given it. `past` belongs to the
    /// client's connection.
    pub(crate) fn end(
        &mut self,
        begun: Begun,
        outcome: OperationResult,
        now: u64,
        past: &mut Past,
    ) -> Result<(), String> {
        let operation = begun.operation;
        match outcome {
            OperationResult::NoEffect => self.end_without_effect(operation),
            OperationResult::Unknown => self.end_unknown(operation),
            _ => {
                self.end_waiting(operation);
                self.note_write(operation, Write::Acknowledged);
            }
        }
        let checked = match (operation, outcome) {
            (_, OperationResult::Count(count)) => self.take_count(begun, count, past),
            (
                Operation::Pop { queue } | Operation::BlockingPop { queue, .. },
                OperationResult::Job(job),
            ) => self.queues[queue].pop(job),
            // `BLPOP` may return nothing only after its timeout, and never if it has none.
            (Operation::BlockingPop { timeout_ms, .. }, OperationResult::Empty) => {
                let waited_ms = (now - begun.at).div_ceil(NANOS_PER_MS);
                match timeout_ms {
                    Some(timeout_ms) if timeout_ms <= waited_ms => Ok(()),
                    _ => Err(format!("it has waited for only {waited_ms} ms")),
                }
            }
            _ => Ok(()),
        };
        checked.map_err(|why| format!("{operation:?} ends as {outcome:?}, but {why}"))
    }

    /// Records that an operation wasn't carried out, and never will be.
    pub(crate) fn end_without_effect(&mut self, operation: Operation) {
        self.end_waiting(operation);
        self.note_write(operation, Write::Refused);
        if let Some(counter) = operation.incremented() {
            self.counters[counter as usize].possible -= 1;
        }
    }

    /// Records that no client will learn whether an operation is carried out. A write stays possible.
    pub(crate) fn end_unknown(&mut self, operation: Operation) {
        self.end_waiting(operation);
        if let Operation::Pop { queue } | Operation::BlockingPop { queue, .. } = operation {
            self.queues[queue].unknown_pops += 1;
        }
    }

    fn end_waiting(&mut self, operation: Operation) {
        if let Operation::BlockingPop { queue, .. } = operation {
            self.queues[queue].waiting -= 1;
        }
    }

    fn note_write(&mut self, operation: Operation, write: Write) {
        match operation {
            Operation::Push { queue, job } => self.queues[queue].note_push(job, write),
            Operation::Publish { message } => self.messages.note_publication(message, write),
            _ => {}
        }
    }

    /// Checks the value that an operation has returned for its counter, and records it.
    fn take_count(&mut self, begun: Begun, count: u64, past: &mut Past) -> Result<(), String> {
        let counter = begun.operation.counter().ok_or("it has no counter")? as usize;
        if let Operation::IncrementWatched { seen } = begun.operation
            && count != seen + 1
        {
            return Err("the watched key had changed".to_owned());
        }
        // The counter had reached this value before the operation took effect.
        let known = begun.known_count.max(past.0[counter]);
        past.0[counter] = count;
        match begun.operation.incremented() {
            Some(_) => self.counters[counter].take_increment(count, known),
            None => self.counters[counter].take_read(count, known),
        }
    }

    /// A queue for which a client has sent `BLPOP` and has no reply, if there is one.
    pub(crate) fn awaited_queue(&self) -> Option<usize> {
        // The search begins at another queue after each token. A client may be blocked on one queue while
        // its `BLPOP` for the other is later in the pipeline, so always choosing the same could starve it.
        let first = self.last_token as usize;
        let mut queues = (first..first + QUEUES.len()).map(|queue| queue % QUEUES.len());
        queues.find(|queue| self.queues[*queue].waiting > 0)
    }

    /// Records that the gate has confirmed a subscription. The subscriber must get the messages that are sent
    /// from now on, which have higher tokens than all so far.
    pub(crate) fn subscribe(&mut self) -> SubscriptionId {
        self.messages.subscribe(self.last_token + 1)
    }

    /// Records that a subscriber has got a message.
    pub(crate) fn receive(&mut self, subscription: SubscriptionId, message: u64) {
        self.messages.receive(subscription, message);
    }

    /// An acknowledged message that is still to arrive for a subscription, if there is one.
    pub(crate) fn missing_message(&self, subscription: SubscriptionId) -> Option<u64> {
        self.messages.missing(subscription)
    }

    /// Describes the first difference between what the clients were told and what the cluster has.
    pub(crate) fn check(&self, ending: &Ending) -> Result<(), String> {
        for counter in Counter::ALL {
            let count = ending.counts[counter as usize];
            let counts = &self.counters[counter as usize];
            let checked = counts.check_bounds(count, counts.highest_observed);
            checked.map_err(|why| format!("the counter {counter:?} ends at {count}, but {why}"))?;
        }
        for (queue, key) in QUEUES.iter().enumerate() {
            let checked = self.queues[queue].check(&ending.jobs[queue]);
            checked.map_err(|why| format!("the queue {key}: {why}"))?;
        }
        self.messages.check(&ending.published)
    }
}

impl Ending {
    /// Reads the state that all nodes end with, and the committed entries.
    pub(crate) fn of<'a>(
        state: &State,
        log: impl Iterator<Item = EntryRef<'a>>,
    ) -> Result<Ending, String> {
        // The sum of at most one number: an absent counter is 0.
        let count = |words: &[&'static str]| Ok::<u64, String>(read(state, words)?.iter().sum());
        let pair = count(&["GET", PAIR[0]])?;
        if count(&["GET", PAIR[1]])? != pair {
            return Err("gates: a transaction has taken effect in part".to_owned());
        }
        let counts = [count(&["GET", STRING])?, count(&["HGET", HASH, "count"])?, pair];
        let mut ending = Ending { counts, ..Ending::default() };
        for (jobs, key) in ending.jobs.iter_mut().zip(QUEUES) {
            *jobs = read(state, &["LRANGE", key, "0", "-1"])?;
        }
        for (_, effect) in log.filter_map(Executed::of).flat_map(|executed| executed.effects()) {
            if let Effect::Publish(message) = effect {
                ending.published.push(number(message)?);
            }
        }
        Ok(ending)
    }
}

/// The numbers in the reply to a command that only reads. An absent key has none.
fn read(state: &State, words: &[&'static str]) -> Result<Vec<u64>, String> {
    let call = Call::one(Database::default(), words.iter().copied().map(Bytes::from).collect());
    let batch = Batch { calls: vec![call], ..Batch::default() };
    let answer = redis::read(state, state.log_time(), &batch, &Environment::default(), None)
        .map_err(|why| format!("the last state doesn't answer {words:?}: {why:?}"))?;
    let outcomes =
        redis::CallOutcome::decode_all(&answer.into()).map_err(|error| error.to_string())?;
    let replies = match &outcomes[..] {
        [redis::CallOutcome::Reply(Reply::Null)] => &[],
        [redis::CallOutcome::Reply(Reply::Array(replies))] => &replies[..],
        [redis::CallOutcome::Reply(reply)] => std::slice::from_ref(reply),
        _ => return Err(format!("the last state answers {words:?} with {outcomes:?}")),
    };
    let number_in = |reply: &Reply| match reply {
        Reply::Bulk(digits) => number(digits),
        _ => Err(format!("the last state answers {words:?} with {reply:?}")),
    };
    replies.iter().map(number_in).collect()
}

fn number(digits: &[u8]) -> Result<u64, String> {
    let text = String::from_utf8_lossy(digits);
    text.parse().map_err(|_| format!("gates: no client has written {text:?}"))
}
