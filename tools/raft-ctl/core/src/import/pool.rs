//! Distributes lines over several connections to the cluster. Each connection has a thread, its
//! [`Worker`]. All lines of one key go to the same worker, which keeps them in order.
//!
//! A [`Line`] is a numbered record to write, whether or not it comes from a file. It first waits in
//! its worker's *group*, which is sent through the worker's channel when it is full.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_client::{Failure, Setup};

use super::lines::Line;
use super::session;
use super::source::{Record, Value};
use super::worker::{Tally, Worker, WorkerFailure};

/// Lines go to a worker in groups of this size, which makes the channel cheap.
const GROUP_LINES: usize = 64;

/// A line with more bytes or elements than this ends its group, so that a group's memory is bounded.
const LONG_LINE_BYTES: u64 = 16 << 10;
const LONG_LINE_ELEMENTS: usize = 64;

/// How many groups may wait for a worker. Beyond that, the sender blocks.
const QUEUED_GROUPS: usize = 8;

/// How often a thread that waits for the workers checks them.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct Pool {
    /// The counts of written lines, and the refused ones. All workers add to it.
    pub(super) tally: Arc<Tally>,
    /// A queue for each worker.
    queues: Vec<Queue>,
    threads: Vec<JoinHandle<Result<(), WorkerFailure>>>,
    /// The number of the first line that was lost because its worker had ended. For a line that
    /// continues a collection, it is that of the collection's first line, where an import can
    /// resume.
    pub(super) first_unsent: Option<u64>,
}

struct Queue {
    sender: SyncSender<Vec<Line>>,
    /// The group that is being filled.
    group: Vec<Line>,
}

/// A worker has ended, and takes no more lines. [`Pool::finish`] says why.
pub(super) struct WorkerEnded;

impl Pool {
    pub(super) fn start(setup: &Setup, connections: u16) -> Result<Pool, Failure> {
        let mut pool = Pool::default();
        let common_name = session::random_name();
        for number in 0..connections {
            let (sender, receiver) = sync_channel(QUEUED_GROUPS);
            let session = format!("{common_name}-{number}");
            let worker = Worker::open(setup.clone(), &session, receiver, Arc::clone(&pool.tally))?;
            pool.queues.push(Queue { sender, group: Vec::with_capacity(GROUP_LINES) });
            pool.threads.push(thread::spawn(move || worker.run()));
        }
        Ok(pool)
    }

    /// Queues a line for the worker of its key.
    pub(super) fn add(&mut self, line: Line) -> Result<(), WorkerEnded> {
        let worker = self.worker_of(&line.record.key);
        let ends_group = is_long(&line.record);
        let group = &mut self.queues[worker].group;
        group.push(line);
        if ends_group || group.len() >= GROUP_LINES {
            self.send_group(worker)?;
        }
        Ok(())
    }

    fn worker_of(&self, key: &[u8]) -> usize {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        (hasher.finish() % self.queues.len() as u64) as usize
    }

    fn send_group(&mut self, worker: usize) -> Result<(), WorkerEnded> {
        let queue = &mut self.queues[worker];
        let group = mem::replace(&mut queue.group, Vec::with_capacity(GROUP_LINES));
        let Some(first_line) = group.first().map(|line| line.key_start) else { return Ok(()) };
        let sent = queue.sender.send(group);
        if sent.is_err() {
            let earliest = self.first_unsent.map_or(first_line, |known| known.min(first_line));
            self.first_unsent = Some(earliest);
            return Err(WorkerEnded);
        }
        Ok(())
    }

    /// Sends all groups, also those that aren't full.
    pub(super) fn send_all_groups(&mut self) {
        for worker in 0..self.queues.len() {
            // If one worker has ended, the others still get their lines.
            let _ = self.send_group(worker);
        }
    }

    /// Before [`Pool::finish`], a worker ends only if it fails.
    pub(super) fn has_ended_worker(&self) -> bool {
        self.threads.iter().any(JoinHandle::is_finished)
    }

    /// Sends the remaining lines, and waits until all workers have ended. Returns their failures. Those
    /// with an unknown outcome come first, since they matter most to the operator.
    pub(super) fn finish(&mut self, mut show_progress: impl FnMut()) -> Vec<WorkerFailure> {
        self.send_all_groups();
        // A worker ends when its channel is closed and empty.
        self.queues.clear();
        while !self.threads.iter().all(JoinHandle::is_finished) {
            thread::sleep(POLL_INTERVAL);
            show_progress();
        }
        let mut failures = Vec::new();
        for thread in self.threads.drain(..) {
            let result = thread.join().expect("a worker doesn't panic");
            failures.extend(result.err());
        }
        // `false` sorts first, so the refusals come last.
        failures.sort_by_key(|failed| matches!(failed.failure, Failure::Refused(_)));
        failures
    }
}

fn is_long(record: &Record) -> bool {
    let has_many_elements =
        matches!(&record.value, Value::Part(part) if part.elements.len() > LONG_LINE_ELEMENTS);
    record.bytes() > LONG_LINE_BYTES || has_many_elements
}
