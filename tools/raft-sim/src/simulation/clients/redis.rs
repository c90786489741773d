//! The Redis workload. A [worker](super::worker) sends *batches* of Redis commands, as a gate does.
//! A batch is a list of calls, each a single command or a `MULTI` transaction, which [`commands`]
//! generates.
//!
//! Most calls are random. Some follow up on a response, and are *planned* for the next write batch:
//!
//! | After | The worker plans |
//! |---|---|
//! | a batch that was executed only in part | the remaining calls |
//! | `RAFT.WATCH key` | a transaction that aborts if the key has changed |
//! | a `BLPOP` that has blocked, and the [wait](super::list_wait) | a pop from each of its keys |

mod commands;

use std::mem::take;

use raft_client::ClientRequest;
use raft_commands::redis::{Call, CallOutcome, Reply, WatchedKey};
use raft_model::{Index, LogTime};
use raft_state::kv::{Command, Operation, Response};
use raft_wire::{Consistency, ReplyBody};

use self::commands::NameGenerator;
pub(in crate::simulation) use self::commands::record_final_state;
use super::worker::{SequencedWrite, Worker, WorkerOp, WorkerProtocol};
use super::{CallPurpose, SimClient};
use crate::check::redis_batches::{RedisBatchHistory, RedisObservation, SHARED_COUNTER_KEY};
use crate::simulation::random::Random;
use crate::simulation::report::recorder;

/// The maximum number of random calls in a batch. A write batch also includes the planned calls.
const MAX_RANDOM_CALLS: u64 = 4;

/// The Redis-specific state of a worker.
#[derive(Debug)]
pub(super) struct RedisWorker {
    names: NameGenerator,
    /// The calls that go at the start of the next new write batch.
    planned_calls: Vec<Call>,
}

impl RedisWorker {
    pub(super) const fn new(client_index: usize) -> RedisWorker {
        RedisWorker { names: NameGenerator::new(client_index), planned_calls: Vec::new() }
    }
}

#[derive(Clone, Copy)]
enum RequestKind {
    NativeIncrement,
    Read(Consistency),
    Write,
}

impl RequestKind {
    const fn choose(rng: &mut Random) -> RequestKind {
        match rng.below(100) {
            0..15 => RequestKind::NativeIncrement,
            15..20 => RequestKind::Read(Consistency::Stale),
            20..25 => RequestKind::Read(Consistency::Lease),
            25..40 => RequestKind::Read(Consistency::Linearizable),
            _ => RequestKind::Write,
        }
    }
}

/// Request generation.
impl SimClient {
    fn redis_worker_and_rng(&mut self) -> (&mut RedisWorker, &mut Random) {
        let Worker { protocol: WorkerProtocol::Redis(redis), rng, .. } = self.worker_mut() else {
            unreachable!("the client is a Redis worker")
        };
        (redis, rng)
    }

    pub(super) fn next_redis_request(
        &mut self,
        session_name: Vec<u8>,
        history: &mut RedisBatchHistory,
    ) -> (ClientRequest, CallPurpose) {
        let rng = &mut self.worker_mut().rng;
        let call_count = rng.log_uniform(1, MAX_RANDOM_CALLS);
        let kind = RequestKind::choose(rng);
        // Only a stale read may reflect an older index than some worker has already observed.
        let min_index = match kind {
            RequestKind::Read(Consistency::Stale) => Index::ZERO,
            _ => history.last_observed_index(),
        };
        let (request, op) = match kind {
            RequestKind::NativeIncrement => (native_increment(), WorkerOp::Increment),
            RequestKind::Read(consistency) => random_read_batch(rng, call_count, consistency),
            RequestKind::Write => self.next_write_batch(session_name, call_count, history),
        };
        (request, CallPurpose::Worker { op, min_index })
    }

    /// Builds a batch from the planned calls and `call_count` random calls, and records it as sent.
    fn next_write_batch(
        &mut self,
        session_name: Vec<u8>,
        call_count: u64,
        history: &mut RedisBatchHistory,
    ) -> (ClientRequest, WorkerOp) {
        let (RedisWorker { names, planned_calls }, rng) = self.redis_worker_and_rng();
        let mut calls = take(planned_calls);
        for _ in 0..call_count {
            calls.push(commands::random_write(rng, names, &history.mailboxes));
        }
        let request = self
            .sequencer
            .execute(&commands::build_batch(&calls).encode())
            .expect("the request is small");
        let id = self.next_write_id(session_name);
        history.sent_batches.insert(id.clone(), calls);
        (request.clone(), WorkerOp::Write(SequencedWrite { request, id, is_retry: false }))
    }
}

fn random_read_batch(
    rng: &mut Random,
    call_count: u64,
    consistency: Consistency,
) -> (ClientRequest, WorkerOp) {
    let calls: Vec<Call> = (0..call_count).map(|_| commands::random_read(rng)).collect();
    let request = ClientRequest::execute_read(&commands::build_batch(&calls).encode(), consistency);
    (request.expect("the request is small"), WorkerOp::Read(calls))
}

/// Builds a native store command that increments the same key as the batches do. The leader's
/// executor thread, which runs the batches, must account for such a write although it doesn't
/// execute it.
fn native_increment() -> ClientRequest {
    let operation = Operation::Increment { key: SHARED_COUNTER_KEY.as_bytes(), by: 1 };
    ClientRequest::command(&Command::Change { session: None, operation })
        .expect("the request is small")
}

/// Response handling.
impl SimClient {
    /// Records a response and plans any follow-up calls. Returns the log index that the response
    /// reflects.
    pub(super) fn handle_redis_response(
        &mut self,
        now_nanos: u64,
        op: WorkerOp,
        body: ReplyBody,
        history: &mut RedisBatchHistory,
    ) -> Result<Index, String> {
        let decode = |response| {
            CallOutcome::decode_all(response)
                .map_err(|error| format!("malformed response: {error}"))
        };
        let (index, observation) = match (op, &body) {
            (WorkerOp::Write(write), ReplyBody::Done { at, answer: response }) => {
                let outcomes = decode(response)?;
                let id = write.id.clone();
                self.plan_after_write(now_nanos, write, at.index, &outcomes, history);
                (at.index, RedisObservation::Executed(id, outcomes))
            }
            (
                WorkerOp::Read(calls),
                ReplyBody::Answer { read_index, log_time, answer: response, .. },
            ) => {
                let outcomes = decode(response)?;
                self.plan_watched_transactions(&calls, &outcomes);
                (*read_index, RedisObservation::Read(calls, *log_time, outcomes))
            }
            (WorkerOp::Increment, ReplyBody::Done { at, answer: response }) => {
                match Response::decode(response) {
                    Ok(Response::Incremented { value, .. }) => {
                        (at.index, RedisObservation::Incremented(value))
                    }
                    other => return Err(format!("unexpected response to an increment: {other:?}")),
                }
            }
            _ => unreachable!("the client library only accepts a reply that matches the request"),
        };
        history.record(index, observation);
        Ok(index)
    }

    /// Plans the follow-up to a write batch that was executed at index `executed_at`.
    fn plan_after_write(
        &mut self,
        now_nanos: u64,
        write: SequencedWrite,
        executed_at: Index,
        outcomes: &[CallOutcome],
        history: &mut RedisBatchHistory,
    ) {
        if write.is_retry {
            recorder::mark("world", "a batch is repeated");
        }
        let sent_calls = &history.sent_batches[&write.id];
        let will_retry = self.worker_mut().maybe_retry_acked(write);
        if will_retry {
            // The worker pretends that this response was lost, and acts on the response to the
            // retry instead.
            return;
        }
        // A node may execute only a prefix of a batch. The remaining calls go into the next batch.
        let unexecuted = sent_calls.iter().skip(outcomes.len());
        self.plan_calls(unexecuted.cloned());
        self.wait_if_blocked(now_nanos, executed_at, outcomes, history);
    }

    /// For each `RAFT.WATCH key` in a completed batch, plans a transaction that aborts if the key
    /// has changed since. A gate translates a client's `WATCH` and `EXEC` into the same two steps.
    fn plan_watched_transactions(&mut self, calls: &[Call], outcomes: &[CallOutcome]) {
        for (call, outcome) in calls.iter().zip(outcomes) {
            // Of the commands that workers send, only `RAFT.WATCH` replies with an array of two integers.
            if let CallOutcome::Reply(Reply::Array(elements)) = outcome
                && let [Reply::Integer(mod_index), Reply::Integer(expires_at)] = elements[..]
            {
                let args = &call.commands[0];
                let watched = WatchedKey {
                    key: args[1].clone(),
                    mod_index: Index(mod_index as u64),
                    expires_at: LogTime(expires_at as u64),
                };
                let transaction = commands::random_move(&mut self.worker_mut().rng, vec![watched]);
                self.plan_calls([transaction]);
            }
        }
    }

    /// Adds calls to the next new write batch.
    pub(super) fn plan_calls(&mut self, calls: impl IntoIterator<Item = Call>) {
        let (redis, _) = self.redis_worker_and_rng();
        redis.planned_calls.extend(calls);
    }
}
