//! One connection of an import. It keeps many writes in flight, but only one for each key.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_client::{Failure, Pipeline, Received, Setup, Ticket};
use raft_commands::etcd::session_name;
use raft_commands::redis::{Batch, CallOutcome, Reply, elements};
use raft_state::kv::{Action, Lifetime, Operation, TransactionBuilder};

use super::lines::{Line, WrongLine};
use super::session::MAX_IDLE_TIME;
use super::source::{Life, Part, Record, Value};

/// What all workers together have achieved.
#[derive(Default)]
pub(super) struct Tally {
    lines_done: AtomicU64,
    value_bytes: AtomicU64,
    refused: Mutex<Vec<RefusedLine>>,
}

/// A line that the cluster has refused.
pub(super) struct RefusedLine {
    pub(super) key: Vec<u8>,
    pub(super) line: WrongLine,
}

impl Tally {
    pub(super) fn lines_done(&self) -> u64 {
        self.lines_done.load(Ordering::Relaxed)
    }

    /// The bytes of the values in the lines that are done.
    pub(super) fn value_bytes(&self) -> u64 {
        self.value_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn refused(&self) -> MutexGuard<'_, Vec<RefusedLine>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why a worker has ended before its lines were done.
pub(super) struct WorkerFailure {
    pub(super) failure: Failure,
    /// The first of its lines that isn't known to be done.
    pub(super) first_undone: Option<u64>,
    /// How many of its lines were in flight, and may be done.
    pub(super) unsure: u64,
}

/// One connection, with a session of its own.
pub(super) struct Worker {
    setup: Setup,
    session: String,
    pipeline: Pipeline,
    /// When the session was opened, or last got an answer.
    last_used: Instant,
    groups: Receiver<Vec<Line>>,
    tally: Arc<Tally>,
    /// The lines of the current group that aren't submitted yet.
    waiting: VecDeque<Job>,
    in_flight: HashMap<Ticket, Job>,
    /// Two lines with the same key are never in flight together, since they could take effect in the
    /// wrong order.
    keys_in_flight: HashSet<Vec<u8>>,
    /// The first lines of the collections of which a line was refused. Their later lines are refused, too,
    /// because they would leave a gap.
    broken_collections: HashSet<u64>,
}

/// A line that is being written. A string takes one request, and a part of a collection may take several.
struct Job {
    line: Line,
    /// The requests for a part that aren't done yet.
    batches: VecDeque<Batch>,
}

impl Job {
    fn new(line: Line) -> Job {
        let batches = match &line.record.value {
            Value::Part(part) => batches_of(&line.record, part).into(),
            Value::String(_) | Value::Absent => VecDeque::new(),
        };
        Job { line, batches }
    }

    /// Submits its next request. Returns `None` if the pipeline has no room.
    fn submit(&self, pipeline: &mut Pipeline) -> Option<Ticket> {
        let Record { key, value, life } = &self.line.record;
        let value = match value {
            Value::Part(_) => return pipeline.execute(&self.batches.front()?.encode()),
            Value::Absent => return pipeline.submit(&Operation::Delete { key }),
            Value::String(value) => value,
        };
        if let Life::Lease(id) = life {
            let mut builder = TransactionBuilder::default();
            builder.then_do(&Action::PutWithSession { key, value, session: &session_name(*id) });
            let transaction = builder.transaction().expect("the record has passed the check");
            return pipeline.transact(transaction);
        }
        let operation = match life.time_to_live() {
            None => Operation::Put { key, value },
            // The key has expired. The cluster may have an older value of it.
            Some(Duration::ZERO) => Operation::Delete { key },
            Some(time) => Operation::PutFor { key, value, lifetime: Lifetime::TimeToLive(time) },
        };
        pipeline.submit(&operation)
    }
}

/// The Redis commands that add a part to its collection. Each batch is one transaction.
fn batches_of(record: &Record, part: &Part) -> Vec<Batch> {
    let name = Bytes::copy_from_slice(part.database.name(&record.key));
    let target = elements::Target { database: part.database, name, kind: part.kind };
    let mut batches = target.restore(&part.elements, record.is_first());
    // Only the last part sets the time to live. If the collection expired between two parts, the later
    // parts would create it again.
    if record.is_last()
        && let Some(time) = record.life.time_to_live()
    {
        let expire = vec!["PEXPIRE".into(), target.name, time.as_millis().to_string().into()];
        let last_batch = batches.last_mut().expect("a part has at least one batch");
        last_batch.calls[0].commands.push(expire);
    }
    batches
}

impl Worker {
    pub(super) fn open(
        setup: Setup,
        session: &str,
        groups: Receiver<Vec<Line>>,
        tally: Arc<Tally>,
    ) -> Result<Worker, Failure> {
        Ok(Worker {
            pipeline: Pipeline::open_with(setup.clone(), session.as_bytes())?.without_reopening(),
            setup,
            session: session.to_owned(),
            last_used: Instant::now(),
            groups,
            tally,
            waiting: VecDeque::new(),
            in_flight: HashMap::new(),
            keys_in_flight: HashSet::new(),
            broken_collections: HashSet::new(),
        })
    }

    /// Writes lines until the channel is closed and all of them are answered.
    pub(super) fn run(mut self) -> Result<(), WorkerFailure> {
        loop {
            self.submit_lines().map_err(|failure| self.describe(failure))?;
            let answers =
                self.pipeline.receive_encoded().map_err(|failure| self.describe(failure))?;
            // Nothing was in flight. `submit_lines` allows that only after the last line.
            if answers.is_empty() {
                // A failure does no harm: a session that isn't closed expires.
                let _ = self.pipeline.close();
                return Ok(());
            }
            for answer in answers {
                self.handle_answer(answer);
            }
        }
    }

    /// Submits lines while there are any and the connection has room for them. If nothing is in
    /// flight, it waits for a line.
    fn submit_lines(&mut self) -> Result<(), Failure> {
        while self.pipeline.has_room() {
            if self.waiting.is_empty() {
                self.take_group();
            }
            let Some(job) = self.waiting.front() else { break };
            let line = &job.line;
            if self.keys_in_flight.contains(&line.record.key) {
                break;
            }
            if self.broken_collections.contains(&line.key_start) {
                self.refuse(line, "an earlier line of its collection was refused".to_owned());
                self.waiting.pop_front();
                continue;
            }
            if self.in_flight.is_empty() && self.last_used.elapsed() > MAX_IDLE_TIME {
                self.pipeline = Pipeline::open_with(self.setup.clone(), self.session.as_bytes())?
                    .without_reopening();
                self.last_used = Instant::now();
            }
            let Some(ticket) = job.submit(&mut self.pipeline) else { break };
            self.keys_in_flight.insert(line.record.key.clone());
            let job = self.waiting.pop_front().expect("it was just submitted");
            self.in_flight.insert(ticket, job);
        }
        Ok(())
    }

    /// Takes the next group from the channel. It blocks only if there are no answers to wait for.
    fn take_group(&mut self) {
        let group = match self.in_flight.is_empty() {
            true => self.groups.recv().ok(),
            false => self.groups.try_recv().ok(),
        };
        self.waiting = group.unwrap_or_default().into_iter().map(Job::new).collect();
    }

    fn handle_answer(&mut self, (ticket, result): Received<Vec<u8>>) {
        let Some(mut job) = self.in_flight.remove(&ticket) else { return };
        self.keys_in_flight.remove(&job.line.record.key);
        self.last_used = Instant::now();
        let answered_batch = job.batches.pop_front();
        let refusal = match result {
            // A batch counts as executed even if its commands fail.
            Ok(done) if answered_batch.is_some() => first_error(done.answer.into()),
            Ok(_) => None,
            Err(failure) => Some(failure.to_string()),
        };
        if let Some(reason) = refusal {
            self.broken_collections.insert(job.line.key_start);
            self.refuse(&job.line, reason);
        } else if job.batches.is_empty() {
            self.tally.lines_done.fetch_add(1, Ordering::Relaxed);
            self.tally.value_bytes.fetch_add(job.line.record.bytes(), Ordering::Relaxed);
        } else {
            // Its next batch must precede any later line with the same key.
            self.waiting.push_front(job);
        }
    }

    fn refuse(&self, line: &Line, reason: String) {
        let key = line.record.key.clone();
        let line = WrongLine { number: line.number, reason };
        self.tally.refused().push(RefusedLine { key, line });
    }

    /// Adds to a failure of the connection which lines it leaves undone.
    fn describe(&self, failure: Failure) -> WorkerFailure {
        let unsure = match failure {
            Failure::Unknown(_) => self.in_flight.len() as u64,
            // Every attempt was refused, so none of the lines in flight is done.
            Failure::Refused(_) => 0,
        };
        let taken = self.in_flight.values().chain(&self.waiting).map(|job| job.line.key_start);
        let still_queued = self.groups.try_iter().flatten().map(|line| line.key_start);
        WorkerFailure { failure, first_undone: taken.chain(still_queued).min(), unsure }
    }
}

/// The first error in the answer to a batch, which has one transaction.
fn first_error(answer: Bytes) -> Option<String> {
    let outcomes = CallOutcome::decode_all(&answer).unwrap_or_default();
    match &outcomes[..] {
        [CallOutcome::Reply(Reply::Array(replies))] => {
            replies.iter().find_map(|reply| match reply {
                Reply::Error(text) => Some(text.to_string()),
                _ => None,
            })
        }
        // The transaction as a whole was refused.
        [CallOutcome::Reply(Reply::Error(text))] => Some(text.to_string()),
        _ => Some("the answer can't be read".to_owned()),
    }
}
