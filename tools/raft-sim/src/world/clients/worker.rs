//! A *worker* is a simulated client that sends the nodes what a gate would: requests that the leader's
//! executor runs. Most of this file is about workers of Redis, which send *batches*. A batch is a list of
//! `Call`s, each a Redis command or a `MULTI` transaction, which [`commands`] draws. Workers of etcd share only
//! the handling of repetitions and failures, and have the rest in `etcd.rs`.
//!
//! A worker has one request in flight at a time. `clients.rs` carries it to the cluster, and calls this file:
//!
//! 1. [`Client::draw_work`] chooses the request. A write gets the next number of the worker's session.
//! 2. [`Client::told_of_work`] takes the answer, or [`Client::work_failed`] the failure.
//! 3. Either may plan a *repetition*: the next request is then the same write with the same number. The
//!    cluster must not execute it twice.
//!
//! All workers record their requests and answers in one [`Batches`]. When the world ends, that record is
//! compared with a replay of the committed log.

mod commands;

use std::mem::take;

use raft_node::client::{Ask, Failure, Reason};
use raft_node::kv::{Answer, Command, Operation};
use raft_node::model::{Index, LogTime};
use raft_node::redis::{Call, Outcome, Reply, Watched};
use raft_node::wire::{Consistency, RefusalCode, ReplyBody};

use self::commands::Names;
pub(in crate::world) use self::commands::read_all;
use super::etcd::{Asked, EtcdClient};
use super::{Client, Purpose};
use crate::check::batches::{Batches, RequestId, SHARED, Told};
use crate::world::journal;
use crate::world::random::Random;
use crate::world::scenario::{Fault, Scenario};

/// The most calls that are drawn for one batch. A batch of writes also gets the planned calls.
const MAX_DRAWN_CALLS: u64 = 4;

/// Of a thousand answered writes, how many are repeated as if the answer had been lost.
const REPEAT_ANSWERED_PERMILLE: u64 = 50;

/// Of a thousand writes of unknown outcome, how many are repeated. The worker abandons the others.
const REPEAT_UNKNOWN_PERMILLE: u64 = 800;

const NANOS_PER_MICROSECOND: u64 = 1000;

/// What the request in flight asks for. The worker gets this back together with the answer.
#[derive(Clone, Debug)]
pub(super) enum Work {
    /// A batch of Redis commands that may write, or a write of etcd's API.
    Write(NumberedWrite),
    /// A batch of these Redis commands, which only read.
    Read(Vec<Call>),
    /// An increment of the key [`SHARED`] by a plain command of the store, which bypasses the executor.
    Increment,
    /// Any other request of a worker of etcd.
    Etcd(Asked),
}

/// A write with a number in the worker's session, which lets the cluster recognise a repetition.
#[derive(Clone, Debug)]
pub(super) struct NumberedWrite {
    /// The encoded request, which a repetition sends again.
    pub(super) ask: Ask,
    pub(super) id: RequestId,
    /// Whether the worker has sent this write before, so that it may already have taken effect.
    pub(super) is_repeated: bool,
}

/// The state that a [`Client`] has only if it is a worker.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) random: Random,
    names: Names,
    /// The write to send again. It is set when a write ends, and the next request takes it.
    repetition: Option<NumberedWrite>,
    /// The calls with which the next new batch of writes begins. They follow from earlier requests: the
    /// unexecuted rest of a batch, a transaction after `RAFT.WATCH`, or the pops after a wait.
    pub(super) planned_calls: Vec<Call>,
    /// If this is set, the worker sends requests of etcd's API instead of batches.
    pub(super) etcd: Option<EtcdClient>,
}

impl Worker {
    /// Creates the worker of the client with this index.
    pub(super) fn new(scenario: &Scenario, index: usize) -> Worker {
        // The workers of etcd are the last of all clients.
        let first_of_etcd = scenario.all_clients() - scenario.workers_of(Fault::Etcd);
        Worker {
            random: Random::stream(scenario.seed, &format!("worker {index}")),
            names: Names::new(index),
            repetition: None,
            planned_calls: Vec::new(),
            etcd: (index >= first_of_etcd).then(|| EtcdClient::new(scenario, index)),
        }
    }

    /// Now and then plans to send an answered write again, as if its answer had been lost.
    /// Returns whether it has planned that.
    pub(super) fn maybe_repeat_answered(&mut self, write: NumberedWrite) -> bool {
        let will_repeat = self.random.permille(REPEAT_ANSWERED_PERMILLE);
        if will_repeat {
            self.plan_repetition(write);
        }
        will_repeat
    }

    fn plan_repetition(&mut self, mut write: NumberedWrite) {
        write.is_repeated = true;
        self.repetition = Some(write);
    }

    fn draw_read_batch(&mut self, call_count: u64, consistency: Consistency) -> (Ask, Work) {
        let calls: Vec<Call> =
            (0..call_count).map(|_| commands::draw_read(&mut self.random)).collect();
        let ask = Ask::execute_read(&commands::batch(&calls).encode(), consistency);
        (ask.expect("it is short"), Work::Read(calls))
    }

    /// For each `RAFT.WATCH key` in an answered batch, plans a transaction that aborts if the key has changed
    /// since. A gate turns a client's `WATCH` and `EXEC` into the same two steps.
    fn plan_watched_transactions(&mut self, calls: &[Call], outcomes: &[Outcome]) {
        for (call, outcome) in calls.iter().zip(outcomes) {
            // Of the commands that workers send, only `RAFT.WATCH` replies with an array of two integers.
            if let Outcome::Reply(Reply::Array(numbers)) = outcome
                && let [Reply::Integer(mod_index), Reply::Integer(expires_at)] = numbers[..]
            {
                let words = &call.commands[0];
                let watched = Watched {
                    key: words[1].clone(),
                    mod_index: Index(mod_index as u64),
                    expires_at: LogTime(expires_at as u64),
                };
                let transaction = commands::draw_move(&mut self.random, vec![watched]);
                self.planned_calls.push(transaction);
            }
        }
    }
}

impl Client {
    pub(super) fn worker(&mut self) -> &mut Worker {
        self.worker.as_mut().expect("it is a worker")
    }

    /// Draws the worker's next request. In the returned purpose, `since` is the oldest entry whose state the
    /// answer may show.
    pub(super) fn draw_work(&mut self, batches: &mut Batches) -> (Ask, Purpose) {
        if let Some(write) = self.worker().repetition.take() {
            let ask = write.ask.clone();
            // The answer may be that of the first attempt, from an entry of any age.
            return (ask, Purpose::Work { work: Work::Write(write), since: Index::ZERO });
        }
        let Some((session_name, _)) = self.session.clone() else {
            // The worker has no session, so this request begins one.
            return self.draw_opening();
        };
        if self.worker().etcd.is_some() {
            return self.draw_etcd(session_name, &mut batches.revisions);
        }

        // Some worker has already seen this entry, so only a stale read may show an older one.
        let mut since = batches.latest();
        let call_count = self.worker().random.spread(1, MAX_DRAWN_CALLS);
        let percentile = self.worker().random.below(100);
        let (ask, work) = match percentile {
            0..15 => (plain_increment(), Work::Increment),
            15..20 => {
                since = Index::ZERO;
                self.worker().draw_read_batch(call_count, Consistency::Stale)
            }
            20..25 => self.worker().draw_read_batch(call_count, Consistency::Lease),
            25..40 => self.worker().draw_read_batch(call_count, Consistency::Linearizable),
            _ => self.draw_write_batch(session_name, call_count, batches),
        };
        (ask, Purpose::Work { work, since })
    }

    /// Makes a batch of the planned calls and `call_count` new ones, and records it as sent.
    fn draw_write_batch(
        &mut self,
        session_name: Vec<u8>,
        call_count: u64,
        batches: &mut Batches,
    ) -> (Ask, Work) {
        let Worker { random, names, planned_calls, .. } = self.worker();
        let mut calls = take(planned_calls);
        for _ in 0..call_count {
            calls.push(commands::draw_write(random, names, &batches.mailboxes));
        }
        let ask = self.numbering.execute(&commands::batch(&calls).encode()).expect("it is short");
        let id = self.take_request_id(session_name);
        batches.sent.insert(id.clone(), calls);
        (ask.clone(), Work::Write(NumberedWrite { ask, id, is_repeated: false }))
    }

    /// Returns the id of the write that the client library (`self.numbering`) has just numbered. The library
    /// keeps its counter to itself, so `self.number` counts along. Call this once for each such write.
    pub(super) fn take_request_id(&mut self, session_name: Vec<u8>) -> RequestId {
        let number = self.number;
        self.number += 1;
        (session_name, number)
    }

    /// Takes the answer to a request. Fails if it is malformed, or shows a state from before the entry `since`.
    /// `now` is in nanoseconds.
    pub(super) fn told_of_work(
        &mut self,
        now: u64,
        (work, since): (Work, Index),
        body: ReplyBody,
        batches: &mut Batches,
    ) -> Result<(), String> {
        self.count_answer(now / NANOS_PER_MICROSECOND);
        let index = match self.worker().etcd {
            Some(_) => self.told_of_etcd(work, body, &mut batches.revisions)?,
            None => self.told_of_redis(now, work, body, batches)?,
        };
        if index < since {
            return Err(format!(
                "a request is answered as of entry {index}, after one as of {since}"
            ));
        }
        Ok(())
    }

    /// Records an answer to a worker of Redis, and plans what follows from it. Returns the index of the entry
    /// whose state the answer shows.
    fn told_of_redis(
        &mut self,
        now: u64,
        work: Work,
        body: ReplyBody,
        batches: &mut Batches,
    ) -> Result<Index, String> {
        let decode = |answer| {
            Outcome::decode_all(answer).map_err(|error| format!("an answer is malformed: {error}"))
        };
        let (index, told) = match (work, &body) {
            (Work::Write(write), ReplyBody::Done { at, answer }) => {
                let outcomes = decode(answer)?;
                let id = write.id.clone();
                self.plan_after_write(now, write, at.index, &outcomes, batches);
                (at.index, Told::Executed(id, outcomes))
            }
            (Work::Read(calls), ReplyBody::Answer { read_index, log_time, answer, .. }) => {
                let outcomes = decode(answer)?;
                self.worker().plan_watched_transactions(&calls, &outcomes);
                (*read_index, Told::Read(calls, *log_time, outcomes))
            }
            (Work::Increment, ReplyBody::Done { at, answer }) => match Answer::decode(answer) {
                Ok(Answer::Incremented { value, .. }) => (at.index, Told::Incremented(value)),
                other => return Err(format!("an increment is answered with {other:?}")),
            },
            _ => unreachable!("the client's rules take only an answer of the right kind"),
        };
        batches.tell(index, told);
        Ok(index)
    }

    /// Plans what follows a batch of writes that the entry `executed_at` has executed with these outcomes.
    fn plan_after_write(
        &mut self,
        now: u64,
        write: NumberedWrite,
        executed_at: Index,
        outcomes: &[Outcome],
        batches: &mut Batches,
    ) {
        if write.is_repeated {
            journal::mark("world", "a batch is repeated");
        }
        let sent_calls = &batches.sent[&write.id];
        let will_repeat = self.worker().maybe_repeat_answered(write);
        if will_repeat {
            // The worker pretends that it hasn't got this answer. It acts on that of the repetition.
            return;
        }
        // A node may execute only the beginning of a batch. The calls without an outcome go into the next one.
        let unexecuted = sent_calls.iter().skip(outcomes.len());
        self.worker().planned_calls.extend(unexecuted.cloned());
        self.wait_if_blocked(now, executed_at, outcomes, batches);
    }

    /// Takes the failure of a request. A write of unknown outcome is usually repeated, unless the feature level
    /// forbids it. Any other request is dropped.
    pub(super) fn work_failed(&mut self, work: Work, failure: &Failure, batches: &mut Batches) {
        self.check_refusal(failure);
        let Work::Write(write) = work else { return };
        // The refusal of a repetition proves nothing, since an earlier attempt may have taken effect.
        let has_no_effect = matches!(failure, Failure::Refused(_)) && !write.is_repeated;
        if failure.is_by_end_of_session() {
            // The write can't be repeated without its session. The next request begins a new one.
            self.session = None;
        } else if has_no_effect {
            batches.refused.insert(write.id);
            self.maybe_end_session();
        } else if is_before_its_level(failure) {
            // The level may never rise. A worker that kept repeating would never be served.
        } else if self.worker().random.permille(REPEAT_UNKNOWN_PERMILLE) {
            self.worker().plan_repetition(write);
        }
    }

    /// Workers send only valid requests, so a node that calls one bad or unsupported is a finding. The
    /// exception is a cluster that hasn't reached the request's feature level yet.
    fn check_refusal(&mut self, failure: &Failure) {
        if let Failure::Refused(refused) = failure
            && let Reason::Node { code: RefusalCode::Unsupported | RefusalCode::BadRequest, text } =
                &refused.reason
            && !failure.may_have_ended_node()
        {
            if is_before_its_level(failure) {
                journal::mark("world", "a batch comes before its level");
            } else {
                self.wrong = Some(format!("a worker's request is refused: {text}"));
            }
        }
    }
}

/// Whether a request was refused because the cluster hasn't reached its feature level.
fn is_before_its_level(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    // Other refusals have the same codes on the wire.
    matches!(&refused.reason, Reason::Node { text, .. } if text.contains("needs feature level"))
}

/// Increments the key that batches also increment. The executor must take such a write into account, although
/// it doesn't run it.
fn plain_increment() -> Ask {
    let operation = Operation::Increment { key: SHARED.as_bytes(), by: 1 };
    Ask::command(&Command::Change { session: None, operation }).expect("it is short")
}
