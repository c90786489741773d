//! A [worker](super::worker) that sends *batches* of Redis commands, as a gate does. A batch is a list of calls,
//! each a command or a `MULTI` transaction, which [`commands`] draws.
//!
//! Most calls are random. Some follow from an answer, and are *planned* for the next batch of writes:
//!
//! | After | The worker plans |
//! |---|---|
//! | a batch that was executed only in part | the remaining calls |
//! | `RAFT.WATCH key` | a transaction that aborts if the key has changed |
//! | a `BLPOP` that has blocked, and the [wait](super::waiting) | a pop from each of its keys |

mod commands;

use std::mem::take;

use raft_client::Ask;
use raft_commands::redis::{Call, CallOutcome, Reply, Watched};
use raft_model::{Index, LogTime};
use raft_state::kv::{Answer, Command, Operation};
use raft_wire::{Consistency, ReplyBody};

use self::commands::Names;
pub(in crate::world) use self::commands::read_all;
use super::worker::{NumberedWrite, Protocol, Work, Worker};
use super::{Client, Purpose};
use crate::check::batches::{Batches, RedisObservation, SHARED};
use crate::world::journal;
use crate::world::random::Random;

/// The most calls that are drawn for one batch. A batch of writes also gets the planned calls.
const MAX_DRAWN_CALLS: u64 = 4;

/// The state that only a worker of Redis has.
#[derive(Debug)]
pub(super) struct RedisWorker {
    names: Names,
    /// The calls with which the next new batch of writes begins.
    planned_calls: Vec<Call>,
}

impl RedisWorker {
    pub(super) const fn new(index: usize) -> RedisWorker {
        RedisWorker { names: Names::new(index), planned_calls: Vec::new() }
    }
}

#[derive(Clone, Copy)]
enum RequestKind {
    PlainIncrement,
    Read(Consistency),
    Write,
}

impl RequestKind {
    const fn draw(random: &mut Random) -> RequestKind {
        match random.below(100) {
            0..15 => RequestKind::PlainIncrement,
            15..20 => RequestKind::Read(Consistency::Stale),
            20..25 => RequestKind::Read(Consistency::Lease),
            25..40 => RequestKind::Read(Consistency::Linearizable),
            _ => RequestKind::Write,
        }
    }
}

/// Drawing requests.
impl Client {
    fn redis(&mut self) -> (&mut RedisWorker, &mut Random) {
        let Worker { protocol: Protocol::Redis(redis), random, .. } = self.worker() else {
            unreachable!("it is a worker of Redis")
        };
        (redis, random)
    }

    pub(super) fn draw_redis(
        &mut self,
        session_name: Vec<u8>,
        batches: &mut Batches,
    ) -> (Ask, Purpose) {
        let random = &mut self.worker().random;
        let call_count = random.spread(1, MAX_DRAWN_CALLS);
        let kind = RequestKind::draw(random);
        // Only a stale read may show an older entry than some worker has already seen.
        let min_index = match kind {
            RequestKind::Read(Consistency::Stale) => Index::ZERO,
            _ => batches.latest(),
        };
        let (ask, work) = match kind {
            RequestKind::PlainIncrement => (plain_increment(), Work::Increment),
            RequestKind::Read(consistency) => draw_read_batch(random, call_count, consistency),
            RequestKind::Write => self.draw_write_batch(session_name, call_count, batches),
        };
        (ask, Purpose::Work { work, min_index })
    }

    /// Makes a batch of the planned calls and `call_count` new ones, and records it as sent.
    fn draw_write_batch(
        &mut self,
        session_name: Vec<u8>,
        call_count: u64,
        batches: &mut Batches,
    ) -> (Ask, Work) {
        let (RedisWorker { names, planned_calls }, random) = self.redis();
        let mut calls = take(planned_calls);
        for _ in 0..call_count {
            calls.push(commands::draw_write(random, names, &batches.mailboxes));
        }
        let ask = self.numbering.execute(&commands::batch(&calls).encode()).expect("it is short");
        let id = self.take_request_id(session_name);
        batches.sent.insert(id.clone(), calls);
        (ask.clone(), Work::Write(NumberedWrite { ask, id, is_retry: false }))
    }
}

fn draw_read_batch(random: &mut Random, call_count: u64, consistency: Consistency) -> (Ask, Work) {
    let calls: Vec<Call> = (0..call_count).map(|_| commands::draw_read(random)).collect();
    let ask = Ask::execute_read(&commands::batch(&calls).encode(), consistency);
    (ask.expect("it is short"), Work::Read(calls))
}

/// Increments the key that batches also increment. The executor must take such a write into account, although
/// it doesn't run it.
fn plain_increment() -> Ask {
    let operation = Operation::Increment { key: SHARED.as_bytes(), by: 1 };
    Ask::command(&Command::Change { session: None, operation }).expect("it is short")
}

/// Handling answers.
impl Client {
    /// Records an answer to a worker of Redis, and plans what follows from it. Returns the index of the entry
    /// whose state the answer shows.
    pub(super) fn handle_redis_answer(
        &mut self,
        now_nanos: u64,
        work: Work,
        body: ReplyBody,
        batches: &mut Batches,
    ) -> Result<Index, String> {
        let decode = |answer| {
            CallOutcome::decode_all(answer)
                .map_err(|error| format!("an answer is malformed: {error}"))
        };
        let (index, observation) = match (work, &body) {
            (Work::Write(write), ReplyBody::Done { at, answer }) => {
                let outcomes = decode(answer)?;
                let id = write.id.clone();
                self.plan_after_write(now_nanos, write, at.index, &outcomes, batches);
                (at.index, RedisObservation::Executed(id, outcomes))
            }
            (Work::Read(calls), ReplyBody::Answer { read_index, log_time, answer, .. }) => {
                let outcomes = decode(answer)?;
                self.plan_watched_transactions(&calls, &outcomes);
                (*read_index, RedisObservation::Read(calls, *log_time, outcomes))
            }
            (Work::Increment, ReplyBody::Done { at, answer }) => match Answer::decode(answer) {
                Ok(Answer::Incremented { value, .. }) => {
                    (at.index, RedisObservation::Incremented(value))
                }
                other => return Err(format!("an increment is answered with {other:?}")),
            },
            _ => unreachable!("the client's rules take only an answer of the right kind"),
        };
        batches.record(index, observation);
        Ok(index)
    }

    /// Plans what follows a batch of writes that the entry `executed_at` has executed with these outcomes.
    fn plan_after_write(
        &mut self,
        now_nanos: u64,
        write: NumberedWrite,
        executed_at: Index,
        outcomes: &[CallOutcome],
        batches: &mut Batches,
    ) {
        if write.is_retry {
            journal::mark("world", "a batch is repeated");
        }
        let sent_calls = &batches.sent[&write.id];
        let will_retry = self.worker().maybe_retry_answered(write);
        if will_retry {
            // The worker pretends that it hasn't got this answer. It acts on that of the retry.
            return;
        }
        // A node may execute only the beginning of a batch. The calls without an outcome go into the next one.
        let unexecuted = sent_calls.iter().skip(outcomes.len());
        self.plan_calls(unexecuted.cloned());
        self.wait_if_blocked(now_nanos, executed_at, outcomes, batches);
    }

    /// For each `RAFT.WATCH key` in an answered batch, plans a transaction that aborts if the key has changed
    /// since. A gate turns a client's `WATCH` and `EXEC` into the same two steps.
    fn plan_watched_transactions(&mut self, calls: &[Call], outcomes: &[CallOutcome]) {
        for (call, outcome) in calls.iter().zip(outcomes) {
            // Of the commands that workers send, only `RAFT.WATCH` replies with an array of two integers.
            if let CallOutcome::Reply(Reply::Array(numbers)) = outcome
                && let [Reply::Integer(mod_index), Reply::Integer(expires_at)] = numbers[..]
            {
                let words = &call.commands[0];
                let watched = Watched {
                    key: words[1].clone(),
                    mod_index: Index(mod_index as u64),
                    expires_at: LogTime(expires_at as u64),
                };
                let transaction = commands::draw_move(&mut self.worker().random, vec![watched]);
                self.plan_calls([transaction]);
            }
        }
    }

    /// Adds calls to the next new batch of writes.
    pub(super) fn plan_calls(&mut self, calls: impl IntoIterator<Item = Call>) {
        let (redis, _) = self.redis();
        redis.planned_calls.extend(calls);
    }
}
