//! Distributes lines over several connections to the cluster, each with its own [`ImportWorker`]
//! thread. All lines of a key go to the same worker, which keeps them in order.
//!
//! An [`ImportLine`] is a numbered record to write, whether or not it comes from a file. Lines are
//! buffered in one batch per worker, which is sent through the worker's channel when it is full.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_client::{ClientError, ClientSetup};

use super::guard::WriteGuard;
use super::lines::ImportLine;
use super::session;
use super::source::{ImportRecord, RecordValue};
use super::worker::{ImportStats, ImportWorker, WorkerError};

/// Lines are sent to a worker in batches of this size, to amortize the cost of the channel.
const LINES_PER_BATCH: usize = 64;

/// A record with more bytes or elements than this ends its batch, which bounds a batch's memory.
const LARGE_RECORD_BYTES: u64 = 16 << 10;
const LARGE_RECORD_ELEMENTS: usize = 64;

/// How many batches may be queued for a worker before the sender blocks.
const MAX_QUEUED_BATCHES: usize = 8;

/// How often a thread polls the workers while it waits for them.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct WorkerPool {
    /// The counts of lines, the rejected lines and the conflicts. Shared by all workers.
    pub(super) stats: Arc<ImportStats>,
    /// A queue for each worker.
    queues: Vec<WorkerQueue>,
    threads: Vec<JoinHandle<Result<(), WorkerError>>>,
    /// The first line that was dropped because its worker had exited. If that line continues a
    /// collection, this is the collection's first line, where an import can resume.
    pub(super) first_unsent_line: Option<u64>,
}

struct WorkerQueue {
    sender: SyncSender<Vec<ImportLine>>,
    /// The batch being filled.
    batch: Vec<ImportLine>,
}

/// A worker has exited, and accepts no more lines. [`WorkerPool::finish`] returns the cause.
pub(super) struct WorkerExitedError;

impl WorkerPool {
    pub(super) fn start(
        setup: &ClientSetup,
        connection_count: u16,
        guard: &Arc<WriteGuard>,
    ) -> Result<WorkerPool, ClientError> {
        let mut pool = WorkerPool::default();
        let session_prefix = session::random_name();
        for i in 0..connection_count {
            let (sender, receiver) = sync_channel(MAX_QUEUED_BATCHES);
            let session_name = format!("{session_prefix}-{i}");
            let worker = ImportWorker::open(
                setup.clone(),
                &session_name,
                receiver,
                Arc::clone(guard),
                Arc::clone(&pool.stats),
            )?;
            pool.queues.push(WorkerQueue { sender, batch: Vec::with_capacity(LINES_PER_BATCH) });
            pool.threads.push(thread::spawn(move || worker.run()));
        }
        Ok(pool)
    }

    /// Queues a line for the worker of its key.
    pub(super) fn enqueue(&mut self, line: ImportLine) -> Result<(), WorkerExitedError> {
        let worker_index = self.worker_for_key(&line.record.key);
        let ends_batch = is_large(&line.record);
        let batch = &mut self.queues[worker_index].batch;
        batch.push(line);
        if ends_batch || batch.len() >= LINES_PER_BATCH {
            self.send_batch(worker_index)?;
        }
        Ok(())
    }

    fn worker_for_key(&self, key: &[u8]) -> usize {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        (hasher.finish() % self.queues.len() as u64) as usize
    }

    fn send_batch(&mut self, worker_index: usize) -> Result<(), WorkerExitedError> {
        let queue = &mut self.queues[worker_index];
        let batch = mem::replace(&mut queue.batch, Vec::with_capacity(LINES_PER_BATCH));
        let Some(first_line) = batch.first().map(|line| line.key_start_line) else { return Ok(()) };
        let result = queue.sender.send(batch);
        if result.is_err() {
            let earliest =
                self.first_unsent_line.map_or(first_line, |previous| previous.min(first_line));
            self.first_unsent_line = Some(earliest);
            return Err(WorkerExitedError);
        }
        Ok(())
    }

    /// Sends all batches, including partial ones.
    pub(super) fn flush_batches(&mut self) {
        for worker_index in 0..self.queues.len() {
            // If one worker has exited, the other workers still get their lines.
            let _ = self.send_batch(worker_index);
        }
    }

    /// Before [`WorkerPool::finish`], a worker exits only if it fails.
    pub(super) fn has_exited_worker(&self) -> bool {
        self.threads.iter().any(JoinHandle::is_finished)
    }

    /// Sends the remaining lines, waits for all workers to exit, and returns their errors. Errors
    /// with an unknown outcome come first, since they matter most to the operator.
    pub(super) fn finish(&mut self, mut on_progress: impl FnMut()) -> Vec<WorkerError> {
        self.flush_batches();
        // A worker exits when its channel is closed and empty.
        self.queues.clear();
        while !self.threads.iter().all(JoinHandle::is_finished) {
            thread::sleep(POLL_INTERVAL);
            on_progress();
        }
        let mut errors = Vec::new();
        for thread in self.threads.drain(..) {
            let result = thread.join().expect("a worker doesn't panic");
            errors.extend(result.err());
        }
        // `false` sorts first, so rejections come last.
        errors.sort_by_key(|error| matches!(error.cause, ClientError::Refused(_)));
        errors
    }
}

fn is_large(record: &ImportRecord) -> bool {
    let has_many_elements = matches!(&record.value, RecordValue::Part(part) if part.elements.len() > LARGE_RECORD_ELEMENTS);
    record.value_bytes() > LARGE_RECORD_BYTES || has_many_elements
}
