//! A simulated gate that serves etcd's watches to a few [`WatchClient`]s. It runs the real [`Feed`] of
//! `raft-gate`, which has the rules for watches, but no sockets or clocks.
//!
//! The gate has no connection either. It belongs to a *worker*, a simulated client that carries its questions
//! to the nodes, one per call. Each question is a [`Task`], and moves through three fields:
//!
//! 1. `unasked`: the feed or a client needs an answer from the cluster.
//! 2. `in_flight`: [`WatchGate::next_call`] has chosen the task at random, and given it to the worker.
//! 3. `answered`: [`WatchGate::handle_answer`] has got the answer, or the call has failed.
//!
//! Some later random step hands the result to the feed. So the feed sees its jobs overlap and overtake each
//! other, as they do on a real gate's connections, although the worker makes only one call at a time.

use std::fmt;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use prost::Message;
use raft_client::Ask;
use raft_commands::etcd::messages::ResponseHeader;
use raft_commands::etcd::problem::{NO_LEADER, Problem, TIMED_OUT};
use raft_commands::etcd::{Answer, Changes, Span};
use raft_gate::simulation::watch::{
    Backlog, Feed, Job, JobResult, Question, Quota, Serial, access_check,
};
use raft_model::{Index, Time};
use raft_wire::{Consistency, ReplyBody};

use super::watch_client::WatchClient;
use crate::check::revisions::{EtcdObservation, Revisions};
use crate::world::random::Random;
use crate::world::scenario::Scenario;

/// How many of a thousand calls of the worker are for the gate, while that has questions.
const CALL_PERMILLE: u64 = 850;

/// How many of a thousand answers the gate loses, as if its connection had broken.
const LOSS_PERMILLE: u64 = 20;

/// The most steps of the gate and its clients before each call of the worker.
const MAX_STEPS: u64 = 16;

const MAX_CLIENTS: u64 = 3;

/// The bounds of the size of an outbox, in which a stream's messages wait for its client. Outboxes are small,
/// so that slow clients fall behind.
const OUTBOX_BYTES: (u64, u64) = (128, 16 << 10);

/// The bounds of how far the feed's clock advances for each call, in milliseconds. That clock only spaces
/// notifications. It runs faster than the world's, so that a short run reaches their long pauses.
const STEP_MS: (u64, u64) = (5, 5_000);

/// Something for which the gate must ask the cluster.
enum Task {
    /// A job of the feed: a poll for changes, or a new check of the access to watched keys.
    Job(Job),
    /// The client of this stream wants to watch these keys. The gate must check its access first.
    Create(Serial, Span),
    /// The client of this stream asks for progress. The gate needs the cluster's revision for that.
    Progress(Serial),
}

/// What the cluster has answered to a task.
enum Reply {
    /// The answer to a poll.
    Changes(Changes),
    /// The answer to any other task. These are all access checks, whose header tells the revision.
    Header(ResponseHeader),
}

pub(super) struct WatchGate {
    random: Random,
    /// The feed's own clock: see [`STEP_MS`].
    now: Time,
    /// A restart of the gate replaces the feed.
    feed: Feed,
    /// The gate's limit on the number of watches. It is never reached here.
    quota: Arc<Quota>,
    /// Counts and limits the bytes in all outboxes.
    backlog: Arc<Backlog>,
    clients: Vec<WatchClient>,
    unasked: Vec<Task>,
    /// The task of the last call, until its answer arrives or the next call begins.
    in_flight: Option<Task>,
    /// How many calls the worker has made for the gate. That is also the number of the last one.
    calls: u64,
    /// The tasks whose result the feed hasn't got yet.
    answered: Vec<(Task, Result<Reply, Problem>)>,
}

impl WatchGate {
    /// The gate of the client with this index. Only the last worker has one.
    pub(super) fn of(scenario: &Scenario, index: usize) -> Option<WatchGate> {
        if index + 1 != scenario.all_clients() {
            return None;
        }
        let mut random = Random::stream(scenario.seed, "watches of etcd");
        let outbox_bytes = random.spread(OUTBOX_BYTES.0, OUTBOX_BYTES.1) as usize;
        let backlog_bytes = outbox_bytes * random.spread(1, 16) as usize;
        let backlog = Arc::new(Backlog::new(backlog_bytes, outbox_bytes));
        let mut feed = Feed::new(Arc::clone(&backlog));
        let mut clients = Vec::new();
        for _ in 0..random.between(1, MAX_CLIENTS) {
            let mut client = WatchClient::connect(&mut feed, &mut random);
            client.add_watch(&mut random, Index::ZERO);
            clients.push(client);
        }
        Some(WatchGate {
            random,
            now: Time::ZERO,
            feed,
            quota: Quota::new(usize::MAX),
            backlog,
            clients,
            unasked: Vec::new(),
            in_flight: None,
            calls: 0,
            answered: Vec::new(),
        })
    }

    /// Lets the gate and its clients act. Returns the worker's next call with its number, unless the worker
    /// is free for one of its own.
    pub(super) fn next_call(&mut self, revisions: &mut Revisions) -> Option<(Ask, u64)> {
        // The worker reports no failures. If a task is still in flight, its call has failed.
        if let Some(task) = self.in_flight.take() {
            self.answered.push((task, Err(TIMED_OUT)));
        }
        self.now = self.now + Duration::from_millis(self.random.spread(STEP_MS.0, STEP_MS.1));
        for _ in 0..self.random.between(1, MAX_STEPS) {
            self.step(revisions);
            self.collect_tasks();
        }
        if !self.random.permille(CALL_PERMILLE) {
            return None;
        }
        let task = take_any(&mut self.unasked, &mut self.random)?;
        let ask = task.ask();
        self.in_flight = Some(task);
        self.calls += 1;
        Some((ask, self.calls))
    }

    /// Takes the answer to the call with this number. Returns the index of the entry whose state it shows.
    pub(super) fn handle_answer(
        &mut self,
        call: u64,
        body: ReplyBody,
        revisions: &mut Revisions,
    ) -> Result<Index, String> {
        let ReplyBody::Answer { read_index, answer, .. } = body else {
            return Err(format!("a question of a gate is answered with {body:?}"));
        };
        // An answer to an earlier call is ignored: its task has already counted as timed out.
        let Some(task) = self.in_flight.take_if(|_| call == self.calls) else {
            return Ok(read_index);
        };
        let reply = if let Task::Job(Job { question: Question::Poll(poll), .. }) = &task {
            let changes = Changes::decode(answer).map_err(|error| error.to_string())?;
            revisions.record(read_index, EtcdObservation::Polled(poll.clone(), changes.clone()));
            Reply::Changes(changes)
        } else {
            let header = Answer::read(answer).and_then(|answer| answer.checked().ok()?.header);
            Reply::Header(header.ok_or("an access check of a gate fails")?)
        };
        let is_lost = self.random.permille(LOSS_PERMILLE);
        self.answered.push((task, if is_lost { Err(TIMED_OUT) } else { Ok(reply) }));
        Ok(read_index)
    }

    /// Makes one random thing happen. Actions that cause tasks are rare, because each call of the worker
    /// carries only one task, and they would pile up.
    fn step(&mut self, revisions: &mut Revisions) {
        let WatchGate { feed, random, clients, .. } = self;
        let chosen = random.below(clients.len() as u64) as usize;
        let client = &mut clients[chosen];
        match random.below(1000) {
            0..20 => client.add_watch(random, revisions.latest()),
            20..26 => client.cancel_any(feed, random),
            26..36 => self.unasked.push(Task::Progress(client.stream)),
            // The client's connection breaks.
            36..39 => {
                feed.close(client.stream);
                client.resume(feed);
            }
            // The client leaves for good, and another one comes.
            39 => {
                feed.close(client.stream);
                *client = WatchClient::connect(feed, random);
            }
            40 => self.restart(revisions),
            41..500 => self.finish_any_task(),
            _ => {
                if client.wants_to_read(random) {
                    client.read(feed, revisions);
                }
            }
        }
    }

    /// The gate is stopped or killed, and its clients resume at a new one.
    fn restart(&mut self, revisions: &mut Revisions) {
        let is_clean_stop = self.random.coin();
        if is_clean_stop {
            // Unlike a kill, a clean stop lets the clients read their last messages.
            for client in &mut self.clients {
                // Clients resume after any error, so it needn't be that of a real stop.
                self.feed.end_stream(client.stream, NO_LEADER);
                client.read(&mut self.feed, revisions);
            }
        }
        self.feed = Feed::new(Arc::clone(&self.backlog));
        self.unasked.clear();
        self.answered.clear();
        for client in &mut self.clients {
            client.resume(&mut self.feed);
        }
    }

    /// Adds the new questions of the feed and of the clients to `unasked`.
    fn collect_tasks(&mut self) {
        while let Some(job) = self.feed.next_job(Waker::noop()) {
            self.unasked.push(Task::Job(job));
        }
        for client in &mut self.clients {
            if let Some(watch) = client.begin_check() {
                let span = Span { key: watch.key.clone(), range_end: watch.range_end.clone() };
                self.unasked.push(Task::Create(client.stream, span));
            }
        }
    }

    /// Hands the result of a random answered task to the feed.
    fn finish_any_task(&mut self) {
        let Some(answered) = take_any(&mut self.answered, &mut self.random) else { return };
        match answered {
            (Task::Job(job), reply) => {
                let outcome = outcome_of(&job.question, reply);
                self.feed.finish(job, outcome, self.now);
            }
            (Task::Create(stream, _), Ok(Reply::Header(header))) => {
                self.feed.note_header(&header);
                // The stream may have ended meanwhile.
                let client = self.clients.iter_mut().find(|client| client.stream == stream);
                if let Some(client) = client {
                    let revision = header.revision.cast_unsigned();
                    client.create(&mut self.feed, revision, self.quota.take());
                }
            }
            (Task::Progress(stream), Ok(Reply::Header(header))) => {
                self.feed.note_header(&header);
                self.feed.request_progress(stream, header.revision.cast_unsigned());
            }
            // The check for a client's request has failed. The gate repeats it until it succeeds.
            (task, _) => self.unasked.push(task),
        }
    }
}

impl fmt::Debug for WatchGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchGate").field("calls", &self.calls).finish_non_exhaustive()
    }
}

impl Task {
    /// The request to the cluster: a poll, or else an access check.
    fn ask(&self) -> Ask {
        let span = match self {
            Task::Job(job) => match &job.question {
                Question::Poll(poll) => return Ask::poll(poll),
                // The worker may read all keys, so one check stands for all.
                Question::Check(spans) => spans.first().cloned(),
            },
            Task::Create(_, span) => Some(span.clone()),
            Task::Progress(_) => None,
        };
        Ask::etcd_read(&access_check(span), Consistency::Linearizable).expect("it is short")
    }
}

/// Puts the result of a job into the form that the feed takes. One access check counts for all its spans.
fn outcome_of(question: &Question, reply: Result<Reply, Problem>) -> JobResult {
    match (question, reply) {
        (Question::Poll(_), Ok(Reply::Changes(changes))) => JobResult::Polled(Ok(changes)),
        (Question::Poll(_), Err(problem)) => JobResult::Polled(Err(problem)),
        (Question::Check(spans), Ok(Reply::Header(header))) => {
            JobResult::Checked(vec![Ok(header); spans.len()])
        }
        (Question::Check(spans), Err(problem)) => {
            JobResult::Checked(vec![Err(problem); spans.len()])
        }
        (_, Ok(_)) => unreachable!("a reply is decoded by its question"),
    }
}

/// Removes a random item.
fn take_any<T>(items: &mut Vec<T>, random: &mut Random) -> Option<T> {
    // The number is drawn even if there are no items. Skipping that would change the world of each seed.
    let chosen = random.below(items.len() as u64) as usize;
    (!items.is_empty()).then(|| items.swap_remove(chosen))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::world::{Choices, Fault, run};

    #[test]
    fn watches_get_events_and_progress_resume_and_are_compacted_in_repeatable_worlds() {
        let mut missing = BTreeSet::from([
            "sends a watch of etcd events",
            "notifies a watch of etcd",
            "tells a stream of watches its progress",
            "resumes a watch of etcd",
            "ends a watch of etcd as compacted",
        ]);
        let faults = Some(vec![Fault::Etcd, Fault::Crashes]);
        let choices = Choices { faults, time: Some(Duration::from_secs(4)), ..Choices::default() };
        let scenarios = (0..300).map(|seed| Scenario::draw(seed, &choices));
        for scenario in scenarios.filter(|scenario| scenario.has(Fault::Etcd)) {
            let outcome = run(&scenario, false);
            assert_eq!(outcome.finding, None, "seed {}", scenario.seed);
            missing.retain(|marker| !outcome.markers.contains_key(marker));
            if missing.is_empty() {
                // The feed has hash maps, whose order differs from run to run.
                let again = run(&scenario, false);
                assert_eq!((again.hash, again.markers), (outcome.hash, outcome.markers));
                return;
            }
        }
        panic!("no world has reached {missing:?}");
    }
}
