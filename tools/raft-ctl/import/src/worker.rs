//! A worker that writes imported lines over one connection. It keeps many writes in flight, but at
//! most one per key.
//!
//! A *line* is one record of the input: a string, a deletion, or one *part* of a Redis collection
//! that may span several lines.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_client::{ClientError, ClientSetup, Pipeline, PipelineResponse, Ticket};
use raft_commands::etcd::lease_session_name;
use raft_commands::redis::{Batch, CallOutcome, Reply, elements};
use raft_state::kv::{Action, ExpiryPolicy, Operation, TransactionBuilder};

use super::lines::{ImportLine, LineError};
use super::session::MAX_IDLE_TIME;
use super::source::{CollectionPart, ImportRecord, RecordExpiry, RecordValue};

/// Progress shared by all workers.
#[derive(Default)]
pub(super) struct ImportStats {
    lines_written: AtomicU64,
    lines_expired: AtomicU64,
    value_bytes: AtomicU64,
    rejected_lines: Mutex<Vec<RejectedLine>>,
}

/// A line that the cluster rejected.
pub(super) struct RejectedLine {
    pub(super) key: Vec<u8>,
    pub(super) error: LineError,
}

impl ImportStats {
    pub(super) fn lines_written(&self) -> u64 {
        self.lines_written.load(Ordering::Relaxed)
    }

    /// How many of the written lines had expired, and so left their key deleted.
    pub(super) fn lines_expired(&self) -> u64 {
        self.lines_expired.load(Ordering::Relaxed)
    }

    /// The total size of the values written, without expired ones.
    pub(super) fn value_bytes(&self) -> u64 {
        self.value_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn rejected_lines(&self) -> MutexGuard<'_, Vec<RejectedLine>> {
        self.rejected_lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why a worker exited before writing all its lines.
pub(super) struct WorkerError {
    pub(super) cause: ClientError,
    /// The worker's first line that isn't known to be written.
    pub(super) resume_line: Option<u64>,
    /// How many lines were in flight, and so may or may not have been written.
    pub(super) uncertain_lines: u64,
}

/// One connection, with a session of its own.
pub(super) struct ImportWorker {
    setup: ClientSetup,
    session_name: String,
    pipeline: Pipeline,
    /// When the session was opened, or last received a response.
    last_used: Instant,
    line_rx: Receiver<Vec<ImportLine>>,
    stats: Arc<ImportStats>,
    /// Lines that were received but not submitted yet.
    pending: VecDeque<LineWrite>,
    in_flight: HashMap<Ticket, LineWrite>,
    /// Two lines with the same key are never in flight together, since they could take effect in the
    /// wrong order.
    keys_in_flight: HashSet<Vec<u8>>,
    /// The first line numbers of collections that had a line rejected. Their later lines are
    /// rejected too, because they would leave a gap.
    failed_collections: HashSet<u64>,
}

/// A line that is being written. A string takes one request, and a part of a collection may take several.
struct LineWrite {
    line: ImportLine,
    /// The remaining requests for a collection part.
    batches: VecDeque<Batch>,
}

impl LineWrite {
    fn new(line: ImportLine) -> LineWrite {
        let batches = match &line.record.value {
            RecordValue::Part(part) => build_batches(&line.record, part).into(),
            RecordValue::String(_) | RecordValue::Absent => VecDeque::new(),
        };
        LineWrite { line, batches }
    }

    /// Submits the next request of this write. Returns `None` if the pipeline is full.
    fn submit(&self, pipeline: &mut Pipeline) -> Option<Ticket> {
        let ImportRecord { key, value, expiry } = &self.line.record;
        let value = match value {
            RecordValue::Part(_) => return pipeline.execute(&self.batches.front()?.encode()),
            RecordValue::Absent => return pipeline.submit(&Operation::Delete { key }),
            RecordValue::String(value) => value,
        };
        if let RecordExpiry::Lease(id) = expiry {
            let mut builder = TransactionBuilder::default();
            builder.then_do(&Action::PutWithSession {
                key,
                value,
                session: &lease_session_name(*id),
            });
            let transaction = builder.transaction().expect("the record has passed the check");
            return pipeline.transact(transaction);
        }
        let operation = match expiry.ttl() {
            None => Operation::Put { key, value },
            // The key has expired, so delete any older value that the cluster has.
            Some(Duration::ZERO) => Operation::Delete { key },
            Some(ttl) => Operation::PutFor { key, value, lifetime: ExpiryPolicy::TimeToLive(ttl) },
        };
        pipeline.submit(&operation)
    }
}

/// Builds the Redis commands that add a part to its collection. Each batch is one transaction.
fn build_batches(record: &ImportRecord, part: &CollectionPart) -> Vec<Batch> {
    let name = Bytes::copy_from_slice(part.database.strip_prefix(&record.key));
    let target = elements::RestoreTarget { database: part.database, name, kind: part.kind };
    let mut batches = target.build_batches(&part.elements, record.is_first_of_key());
    // Only the last part sets the TTL. If the collection expired between two parts, the later parts
    // would recreate it.
    if record.is_last_of_key()
        && let Some(ttl) = record.expiry.ttl()
    {
        let expire = vec!["PEXPIRE".into(), target.name, ttl.as_millis().to_string().into()];
        let last_batch = batches.last_mut().expect("a part has at least one batch");
        last_batch.calls[0].commands.push(expire);
    }
    batches
}

impl ImportWorker {
    pub(super) fn open(
        setup: ClientSetup,
        session_name: &str,
        line_rx: Receiver<Vec<ImportLine>>,
        stats: Arc<ImportStats>,
    ) -> Result<ImportWorker, ClientError> {
        Ok(ImportWorker {
            pipeline: Pipeline::open_with(setup.clone(), session_name.as_bytes())?
                .without_reopening(),
            setup,
            session_name: session_name.to_owned(),
            last_used: Instant::now(),
            line_rx,
            stats,
            pending: VecDeque::new(),
            in_flight: HashMap::new(),
            keys_in_flight: HashSet::new(),
            failed_collections: HashSet::new(),
        })
    }

    /// Writes lines until the channel is closed and every line has a response.
    pub(super) fn run(mut self) -> Result<(), WorkerError> {
        loop {
            self.submit_lines().map_err(|cause| self.worker_error(cause))?;
            let responses =
                self.pipeline.receive_encoded().map_err(|cause| self.worker_error(cause))?;
            // Nothing was in flight. `submit_lines` allows that only after the last line.
            if responses.is_empty() {
                // A failure is harmless, since an unclosed session expires.
                let _ = self.pipeline.close();
                return Ok(());
            }
            for response in responses {
                self.handle_response(response);
            }
        }
    }

    /// Submits lines until none is available or the pipeline is full. If nothing is in flight, it
    /// waits for a line.
    fn submit_lines(&mut self) -> Result<(), ClientError> {
        while self.pipeline.has_capacity() {
            if self.pending.is_empty() {
                self.receive_lines();
            }
            let Some(write) = self.pending.front() else { break };
            let line = &write.line;
            if self.keys_in_flight.contains(&line.record.key) {
                break;
            }
            if self.failed_collections.contains(&line.key_start_line) {
                self.record_rejection(
                    line,
                    "an earlier line of its collection was rejected".to_owned(),
                );
                self.pending.pop_front();
                continue;
            }
            // The cluster may remove an idle session, so open it again.
            if self.in_flight.is_empty() && self.last_used.elapsed() > MAX_IDLE_TIME {
                self.pipeline =
                    Pipeline::open_with(self.setup.clone(), self.session_name.as_bytes())?
                        .without_reopening();
                self.last_used = Instant::now();
            }
            let Some(ticket) = write.submit(&mut self.pipeline) else { break };
            self.keys_in_flight.insert(line.record.key.clone());
            let write = self.pending.pop_front().expect("the submitted write is at the front");
            self.in_flight.insert(ticket, write);
        }
        Ok(())
    }

    /// Receives the next lines from the channel. It blocks only if no responses are outstanding.
    fn receive_lines(&mut self) {
        let lines = if self.in_flight.is_empty() {
            self.line_rx.recv().ok()
        } else {
            self.line_rx.try_recv().ok()
        };
        self.pending = lines.unwrap_or_default().into_iter().map(LineWrite::new).collect();
    }

    fn handle_response(&mut self, (ticket, result): PipelineResponse<Vec<u8>>) {
        let Some(mut write) = self.in_flight.remove(&ticket) else { return };
        self.keys_in_flight.remove(&write.line.record.key);
        self.last_used = Instant::now();
        let completed_batch = write.batches.pop_front();
        let rejection = match result {
            // A batch counts as executed even if its commands fail.
            Ok(response) if completed_batch.is_some() => first_error(response.answer.into()),
            Ok(_) => None,
            Err(cause) => Some(cause.to_string()),
        };
        if let Some(reason) = rejection {
            self.failed_collections.insert(write.line.key_start_line);
            self.record_rejection(&write.line, reason);
        } else if write.batches.is_empty() {
            self.stats.lines_written.fetch_add(1, Ordering::Relaxed);
            let record = &write.line.record;
            if record.expiry.is_expired() {
                self.stats.lines_expired.fetch_add(1, Ordering::Relaxed);
            } else {
                self.stats.value_bytes.fetch_add(record.value_bytes(), Ordering::Relaxed);
            }
        } else {
            // The next batch of this write must precede any later line with the same key.
            self.pending.push_front(write);
        }
    }

    fn record_rejection(&self, line: &ImportLine, reason: String) {
        let key = line.record.key.clone();
        let error = LineError { number: line.number, reason };
        self.stats.rejected_lines().push(RejectedLine { key, error });
    }

    /// Wraps a connection error, and adds which lines it leaves unwritten.
    fn worker_error(&self, cause: ClientError) -> WorkerError {
        let uncertain_lines = match cause {
            ClientError::Unknown(_) => self.in_flight.len() as u64,
            // Every attempt was rejected, so no in-flight line was written.
            ClientError::Refused(_) => 0,
        };
        let received =
            self.in_flight.values().chain(&self.pending).map(|write| write.line.key_start_line);
        let still_queued = self.line_rx.try_iter().flatten().map(|line| line.key_start_line);
        WorkerError { cause, resume_line: received.chain(still_queued).min(), uncertain_lines }
    }
}

/// Returns the first error in the response to a single-transaction batch.
fn first_error(response: Bytes) -> Option<String> {
    let outcomes = CallOutcome::decode_all(&response).unwrap_or_default();
    match &outcomes[..] {
        [CallOutcome::Reply(Reply::Array(replies))] => {
            replies.iter().find_map(|reply| match reply {
                Reply::Error(text) => Some(text.to_string()),
                _ => None,
            })
        }
        // The whole transaction was rejected.
        [CallOutcome::Reply(Reply::Error(text))] => Some(text.to_string()),
        _ => Some("the response can't be decoded".to_owned()),
    }
}
