//! A client that sends batches of Redis commands, as a gate does. It pushes jobs to lists, pops and moves
//! them, and counts the moves in a hash.

use std::collections::BTreeSet;
use std::mem::take;

use bytes::Bytes;
use raft_node::client::{Ask, Failure, Reason};
use raft_node::kv::{Answer, Command, Operation, State};
use raft_node::model::{Index, LogTime};
use raft_node::redis::{self, Batch, Call, Database, Environment, Outcome, Reply, Watched};
use raft_node::wire::{Consistency, RefusalCode, ReplyBody};

use super::etcd::{Asked, EtcdClient};
use super::{Client, Purpose};
use crate::check::batches::{Batches, RequestId, SHARED, Told};
use crate::world::journal;
use crate::world::random::Random;
use crate::world::scenario::{Fault, Scenario};

const LISTS: [&str; 3] = ["w0", "w1", "w2"];

const HASH: &str = "wh";

/// The keys that get a time to live.
const EXPIRING: [&str; 2] = [LISTS[2], HASH];

/// A job that is too long for a short remembered answer.
const LONG_JOB_BYTES: usize = 7_400;

/// `EXISTS` with so many keys is too much work for the event loop, and ends its batch.
const MANY_KEYS: usize = 8_200;

/// What a worker's call asks for.
#[derive(Clone, Debug)]
pub(super) enum Work {
    /// `is_repeated`: an earlier call has had the same number.
    Write {
        ask: Ask,
        id: RequestId,
        is_repeated: bool,
    },
    Read(Vec<Call>),
    Increment,
    Etcd(Asked),
}

#[derive(Debug)]
pub(super) struct Worker {
    index: usize,
    pub(super) random: Random,
    /// How many jobs and mailboxes it has named.
    names: u64,
    /// The write that it sends once more.
    again: Option<Work>,
    /// What its next batch begins with.
    pub(super) next_calls: Vec<Call>,
    /// If this is set, the worker sends calls of etcd's API instead of batches.
    pub(super) etcd: Option<EtcdClient>,
}

impl Worker {
    pub(super) fn new(scenario: &Scenario, index: usize) -> Worker {
        let random = Random::stream(scenario.seed, &format!("worker {index}"));
        let is_etcd = index >= scenario.all_clients() - scenario.workers_of(Fault::Etcd);
        let etcd = is_etcd.then(|| EtcdClient::new(scenario, index));
        Worker { index, random, names: 0, again: None, next_calls: Vec::new(), etcd }
    }

    /// Now and then plans to send an answered write again, as if its reply had been lost.
    /// Returns whether it has planned that.
    pub(super) fn maybe_plan_repetition(&mut self, ask: Ask, id: &RequestId) -> bool {
        let again = Work::Write { ask, id: id.clone(), is_repeated: true };
        self.again = self.random.permille(50).then_some(again);
        self.again.is_some()
    }

    fn unique_name(&mut self) -> String {
        self.names += 1;
        format!("{}.{}", self.index, self.names)
    }

    fn one_of(&mut self, keys: &[&'static str]) -> &'static str {
        keys[self.random.below(keys.len() as u64) as usize]
    }

    fn draw_write(&mut self, mailboxes: &[Bytes]) -> Call {
        let list = self.one_of(&LISTS);
        match self.random.below(100) {
            0..30 => {
                let padding = if self.random.permille(60) { LONG_JOB_BYTES } else { 0 };
                let mut push = call(&["RPUSH", list, &(self.unique_name() + &"j".repeat(padding))]);
                // Half of the jobs go to a waiting worker instead, if there is one. Word 1 is the key.
                if let Some(mailbox) = self.random.pick(mailboxes)
                    && self.random.coin()
                {
                    push.commands[0][1] = mailbox.clone();
                }
                push
            }
            30..58 => call(&["LPOP", list]),
            // The second key is a new mailbox (see `waiting.rs`).
            58..66 => call(&["BLPOP", list, &format!("wm{}", self.unique_name()), "0"]),
            66..78 => self.draw_move(Vec::new()),
            78..86 => {
                let ms = self.random.spread(5, 2_000).to_string();
                call(&["PEXPIRE", self.one_of(&EXPIRING), &ms])
            }
            86..94 => call(&["INCR", SHARED]),
            _ => self.draw_read(),
        }
    }

    /// Draws a transaction that moves a job to the next list and counts the move.
    fn draw_move(&mut self, watched: Vec<Watched>) -> Call {
        let from = self.random.below(LISTS.len() as u64) as usize;
        let commands = vec![
            words(&["LMOVE", LISTS[from], LISTS[(from + 1) % LISTS.len()], "LEFT", "RIGHT"]),
            words(&["HINCRBY", HASH, "moves", "1"]),
        ];
        Call { is_transaction: true, watched, commands, ..Call::default() }
    }

    fn draw_read(&mut self) -> Call {
        let list = self.one_of(&LISTS);
        match self.random.below(100) {
            0..2 => call(&[&["EXISTS"], &vec![list; MANY_KEYS][..]].concat()),
            2..40 => call(&["LRANGE", list, "0", "-1"]),
            40..55 => call(&["HGET", HASH, "moves"]),
            55..70 => call(&["GET", SHARED]),
            _ => call(&["RAFT.WATCH", self.one_of(&[list, HASH])]),
        }
    }

    /// Plans a watched transaction for each reply to `RAFT.WATCH`, which is the only array of two integers:
    /// the key's `mod_index` and its expiry.
    fn watch(&mut self, calls: &[Call], outcomes: &[Outcome]) {
        for (call, outcome) in calls.iter().zip(outcomes) {
            if let Outcome::Reply(Reply::Array(numbers)) = outcome
                && let [Reply::Integer(written), Reply::Integer(end)] = numbers[..]
            {
                let key = call.commands[0][1].clone();
                let mod_index = Index(written as u64);
                let expires_at = LogTime(end as u64);
                let transaction = self.draw_move(vec![Watched { key, mod_index, expires_at }]);
                self.next_calls.push(transaction);
            }
        }
    }
}

impl Client {
    pub(super) fn worker(&mut self) -> &mut Worker {
        self.worker.as_mut().expect("it is a worker")
    }

    /// Draws the worker's next call. A planned repetition of a write comes first.
    pub(super) fn draw_work(&mut self, batches: &mut Batches) -> (Ask, Purpose) {
        let repetition = self.worker().again.take();
        if let Some(Work::Write { ask, id, is_repeated }) = repetition {
            let work = Work::Write { ask: ask.clone(), id, is_repeated };
            // The answer may be that of the first attempt, from an entry of any age.
            return (ask, Purpose::Work { work, since: Index::ZERO });
        }
        let Some((session, _)) = self.session.clone() else { return self.draw_opening() };
        if self.worker().etcd.is_some() {
            return self.draw_etcd(session, &mut batches.revisions);
        }
        let worker = self.worker();
        // Some worker has already seen this entry, so only a stale read may show an older one.
        let mut since = batches.latest();
        let count = worker.random.spread(1, 4);
        let (ask, work) = match worker.random.below(100) {
            0..15 => {
                let operation = Operation::Increment { key: SHARED.as_bytes(), by: 1 };
                let ask = Ask::command(&Command::Change { session: None, operation });
                (ask.expect("it is short"), Work::Increment)
            }
            kind @ 15..40 => {
                let consistency = match kind {
                    15..20 => Consistency::Stale,
                    20..25 => Consistency::Lease,
                    _ => Consistency::Linearizable,
                };
                if consistency == Consistency::Stale {
                    since = Index::ZERO;
                }
                let calls: Vec<Call> = (0..count).map(|_| worker.draw_read()).collect();
                let ask = Ask::execute_read(&batch(&calls).encode(), consistency);
                (ask.expect("it is short"), Work::Read(calls))
            }
            _ => {
                let mut calls = take(&mut worker.next_calls);
                calls.extend((0..count).map(|_| worker.draw_write(&batches.mailboxes)));
                let ask = self.numbering.execute(&batch(&calls).encode()).expect("it is short");
                let id = (session, self.number);
                self.number += 1;
                batches.sent.insert(id.clone(), calls);
                (ask.clone(), Work::Write { ask, id, is_repeated: false })
            }
        };
        (ask, Purpose::Work { work, since })
    }

    /// Takes an answer, which must not be from before the entry `since`.
    pub(super) fn told_of_work(
        &mut self,
        now: u64,
        (work, since): (Work, Index),
        body: ReplyBody,
        batches: &mut Batches,
    ) -> Result<(), String> {
        let now_us = now / 1000;
        self.is_answered(now_us);
        let index = match self.worker().etcd {
            Some(_) => self.told_of_etcd(work, body, &mut batches.revisions)?,
            None => self.told_of_batch(now, work, body, batches)?,
        };
        if index < since {
            return Err(format!(
                "a request is answered as of entry {index}, after one as of {since}"
            ));
        }
        Ok(())
    }

    /// Records an answer for the check at the end. Returns the index of the entry whose state it shows.
    fn told_of_batch(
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
            (Work::Write { ask, id, is_repeated }, ReplyBody::Done { at, answer }) => {
                let outcomes = decode(answer)?;
                let worker = self.worker();
                if is_repeated {
                    journal::mark("world", "a batch is repeated");
                }
                let will_repeat = worker.maybe_plan_repetition(ask, &id);
                if !will_repeat {
                    // A node may stop before the end of a batch. The rest goes into the next one.
                    let unexecuted = batches.sent[&id].iter().skip(outcomes.len());
                    worker.next_calls.extend(unexecuted.cloned());
                    self.begin_waiting(now, at.index, &outcomes, batches);
                }
                (at.index, Told::Executed(id, outcomes))
            }
            (Work::Read(calls), ReplyBody::Answer { read_index, log_time, answer, .. }) => {
                let outcomes = decode(answer)?;
                self.worker().watch(&calls, &outcomes);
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

    /// Takes the failure of a call. A write of unknown outcome is usually sent again, with the same number.
    pub(super) fn work_failed(&mut self, work: Work, failure: &Failure, batches: &mut Batches) {
        if let Failure::Refused(refused) = failure
            && let Reason::Node { code: RefusalCode::Unsupported | RefusalCode::BadRequest, text } =
                &refused.reason
        {
            match text.contains("needs feature level") {
                true => journal::mark("world", "a batch comes before its level"),
                false => self.wrong = Some(format!("a worker's request is refused: {text}")),
            }
        }
        let Work::Write { ask, id, is_repeated } = work else { return };
        if failure.is_by_end_of_session() {
            self.session = None;
        } else if matches!(failure, Failure::Refused(_)) && !is_repeated {
            // Only the refusal of a first attempt proves that the write has no effect.
            batches.refused.insert(id);
            self.end_session();
        } else if self.worker().random.permille(800) {
            self.worker().again = Some(Work::Write { ask, id, is_repeated: true });
        }
    }
}

/// Reads every key that a worker has written from a node's state, as if a worker had asked.
pub(in crate::world) fn read_all(state: &State, batches: &mut Batches) -> Result<(), String> {
    let commands = batches.sent.values().flatten().flat_map(|call| &call.commands);
    let pushed = commands.filter(|words| words[0] == "RPUSH").map(|words| &words[1][..]);
    let lists = BTreeSet::from_iter(pushed.chain(LISTS.map(str::as_bytes)));
    let mut calls = vec![call(&["HGET", HASH, "moves"]), call(&["GET", SHARED])];
    for list in lists {
        calls.push(call(&["LRANGE", &String::from_utf8_lossy(list), "0", "-1"]));
    }
    // Each call is a batch of its own, since a node may stop before the end of a longer one.
    for calls in calls.chunks(1) {
        let time = state.log_time();
        let answer = redis::read(state, time, &batch(calls), &Environment::default(), None)
            .map_err(|why| format!("the last state doesn't answer {calls:?}: {why:?}"))?;
        let outcomes = Outcome::decode_all(&answer.into()).map_err(|error| error.to_string())?;
        batches.tell(state.applied().index, Told::Read(calls.into(), time, outcomes));
    }
    Ok(())
}

fn batch(calls: &[Call]) -> Batch {
    Batch { calls: calls.into(), ..Batch::default() }
}

fn call(texts: &[&str]) -> Call {
    Call::one(Database::default(), words(texts))
}

fn words(texts: &[&str]) -> Vec<Bytes> {
    texts.iter().map(|text| Bytes::copy_from_slice(text.as_bytes())).collect()
}
