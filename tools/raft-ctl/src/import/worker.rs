//! One connection of an import.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_node::client::{Failure, Pipeline, Received, Setup, Ticket};
use raft_node::etcd::session_name;
use raft_node::kv::{Action, Lifetime, Operation, TransactionBuilder};
use raft_node::redis::{Batch, Outcome, Reply, elements};

use super::lines::{Line, WrongLine};
use super::source::{Life, Record, Value};

/// State that the workers share.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) done: AtomicU64,
    pub(super) value_bytes: AtomicU64,
    /// The lines that the cluster has refused, with their keys.
    refused: Mutex<Vec<(Vec<u8>, WrongLine)>>,
}

impl Shared {
    pub(super) fn refused(&self) -> MutexGuard<'_, Vec<(Vec<u8>, WrongLine)>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A cluster may remove a session after an hour without requests. A session that was idle for
/// longer than this is opened again.
const MAX_IDLE_TIME: Duration = Duration::from_secs(600);

/// A worker that ended before its lines were done.
pub(super) struct Failed {
    pub(super) failure: Failure,
    /// The first of its lines that isn't known to be done.
    pub(super) first_undone: Option<u64>,
    /// How many of its lines were in flight.
    pub(super) unsure: u64,
}

/// One connection, with a session of its own.
pub(super) struct Worker {
    setup: Setup,
    session: String,
    pipeline: Pipeline,
    /// When the last line was settled.
    used: Instant,
    groups: Receiver<Vec<Line>>,
    shared: Arc<Shared>,
    /// Lines that are taken from a group and not submitted yet.
    waiting: VecDeque<Job>,
    /// The requests in flight.
    under_way: HashMap<Ticket, Job>,
    /// Their keys: two lines with the same key are never in flight together, since they could take
    /// effect in the wrong order.
    keys: HashSet<Vec<u8>>,
    /// The first lines of the collections of which a line was refused. The rest would leave a gap.
    broken: HashSet<u64>,
}

/// A line, and for a collection the batches that aren't done yet, the next one last.
struct Job {
    line: Line,
    batches: Vec<Batch>,
}

impl Job {
    fn new(line: Line) -> Job {
        let Value::Part(part) = &line.record.value else {
            return Job { line, batches: Vec::new() };
        };
        let name = Bytes::copy_from_slice(part.database.name(&line.record.key));
        let target = elements::Target { database: part.database, name, kind: part.kind };
        let mut batches = target.restore(&part.elements, part.offset == 0);
        // With its time before the last part, the collection could expire and begin again.
        if let Some(left) = line.record.life.left().filter(|_| !part.more) {
            let expire = vec!["PEXPIRE".into(), target.name, left.as_millis().to_string().into()];
            batches.last_mut().expect("there is always one").calls[0].commands.push(expire);
        }
        batches.reverse();
        Job { line, batches }
    }

    /// Submits its next request, if the pipeline has room.
    fn submit(&self, pipeline: &mut Pipeline) -> Option<Ticket> {
        let Record { key, value, life } = &self.line.record;
        match (value, life, life.left()) {
            (Value::Part(_), ..) => pipeline.execute(&self.batches.last()?.encode()),
            (Value::Absent, ..) | (_, _, Some(Duration::ZERO)) => {
                pipeline.submit(&Operation::Delete { key })
            }
            (Value::String(value), _, Some(left)) => {
                let lifetime = Lifetime::TimeToLive(left);
                pipeline.submit(&Operation::PutFor { key, value, lifetime })
            }
            (Value::String(value), Life::Lease(lease), _) => {
                let mut builder = TransactionBuilder::default();
                let session = &session_name(*lease);
                builder.then_do(&Action::PutWithSession { key, value, session });
                pipeline.transact(builder.transaction().expect("the record has passed the check"))
            }
            (Value::String(value), ..) => pipeline.submit(&Operation::Put { key, value }),
        }
    }
}

impl Worker {
    pub(super) fn open(
        setup: Setup,
        session: &str,
        groups: Receiver<Vec<Line>>,
        shared: Arc<Shared>,
    ) -> Result<Worker, Failure> {
        Ok(Worker {
            pipeline: Pipeline::open_with(setup.clone(), session.as_bytes())?,
            setup,
            session: session.to_owned(),
            used: Instant::now(),
            groups,
            shared,
            waiting: VecDeque::new(),
            under_way: HashMap::new(),
            keys: HashSet::new(),
            broken: HashSet::new(),
        })
    }

    pub(super) fn run(mut self) -> Result<(), Failed> {
        loop {
            self.submit().map_err(|failure| self.stop(failure))?;
            let received = self.pipeline.receive_encoded().map_err(|failure| self.stop(failure))?;
            if received.is_empty() {
                // A session that isn't closed expires; the lines are done.
                let _ = self.pipeline.close();
                return Ok(());
            }
            received.into_iter().for_each(|received| self.settle(received));
        }
    }

    /// Submits lines while there are any and the connection has room for them. If nothing is in
    /// flight, waits for a line.
    fn submit(&mut self) -> Result<(), Failure> {
        while self.pipeline.has_room() {
            if self.waiting.is_empty() {
                let group = match self.under_way.is_empty() {
                    true => self.groups.recv().ok(),
                    false => self.groups.try_recv().ok(),
                };
                self.waiting = group.into_iter().flatten().map(Job::new).collect();
            }
            let next = self.waiting.front().filter(|job| !self.keys.contains(&job.line.record.key));
            let Some(job @ Job { line, .. }) = next else { break };
            if self.broken.contains(&line.start) {
                self.refuse(line, "an earlier line of its collection was refused".to_owned());
                self.waiting.pop_front();
                continue;
            }
            if self.under_way.is_empty() && self.used.elapsed() > MAX_IDLE_TIME {
                self.pipeline = Pipeline::open_with(self.setup.clone(), self.session.as_bytes())?;
                self.used = Instant::now();
            }
            let Some(ticket) = job.submit(&mut self.pipeline) else { break };
            self.keys.insert(line.record.key.clone());
            self.under_way.extend(self.waiting.pop_front().map(|job| (ticket, job)));
        }
        Ok(())
    }

    fn settle(&mut self, (ticket, result): Received<Vec<u8>>) {
        let Some(mut job) = self.under_way.remove(&ticket) else { return };
        self.keys.remove(&job.line.record.key);
        self.used = Instant::now();
        let refusal = match result {
            Ok(done) => job.batches.pop().and_then(|_| first_error(done.answer.into())),
            Err(failure) => Some(failure.to_string()),
        };
        if let Some(reason) = refusal {
            self.broken.insert(job.line.start);
            self.refuse(&job.line, reason);
        } else if job.batches.is_empty() {
            self.shared.done.fetch_add(1, Ordering::Relaxed);
            self.shared.value_bytes.fetch_add(job.line.record.bytes(), Ordering::Relaxed);
        } else {
            self.waiting.push_front(job);
        }
    }

    fn refuse(&self, line: &Line, reason: String) {
        let wrong = WrongLine { number: line.number, reason };
        self.shared.refused().push((line.record.key.clone(), wrong));
    }

    fn stop(&self, failure: Failure) -> Failed {
        // Lines that were refused every time aren't done.
        let unsure = match failure {
            Failure::Unknown(_) => self.under_way.len() as u64,
            Failure::Refused(_) => 0,
        };
        // Nor are lines that never left the queue.
        let taken = self.under_way.values().chain(&self.waiting).map(|job| job.line.start);
        let queued = self.groups.try_iter().flatten().map(|line| line.start);
        Failed { failure, first_undone: taken.chain(queued).min(), unsure }
    }
}

/// The first error in the answer to a batch, which has one transaction.
fn first_error(answer: Bytes) -> Option<String> {
    let outcomes = Outcome::decode_all(&answer).unwrap_or_default();
    let replies = match &outcomes[..] {
        [Outcome::Reply(Reply::Array(replies))] => replies,
        [Outcome::Reply(error @ Reply::Error(_))] => std::slice::from_ref(error),
        _ => return Some("the answer can't be read".to_owned()),
    };
    replies
        .iter()
        .find_map(|it| if let Reply::Error(text) = it { Some(text.to_string()) } else { None })
}
