//! A worker that writes imported lines over one connection. It keeps many writes in flight, but at
//! most one per key.
//!
//! A *line* is one record of the input: a string, a deletion, or one *part* of a Redis collection
//! that may span several lines.
//!
//! Without `--overwrite`, a write first expects its key to be absent. Only if that fails does the
//! worker look the key up, to find out whether it is the import's own, equal, or a conflict.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use raft_client::{Client, ClientError, ClientSetup, Pipeline, PipelineResponse, Ticket};
use raft_model::Index;

use super::conflicts::{self, Verdict};
use super::differences::{Differences, MismatchKind};
use super::guard::{KeyState, WriteGuard};
use super::key_comparison::ActualKey;
use super::line_write::{LineWrite, Step, StepOutcome};
use super::lines::{ImportLine, LineError};
use super::lookup::MAX_KEYS_PER_LOOKUP;
use super::probe::READ_PERMISSION_HINT;
use super::session::MAX_IDLE_TIME;

/// How often a line is retried if a client keeps creating and deleting its key.
const MAX_RETRIES: u32 = 20;

/// The maximum size of [`ImportWorker::recent_writes`].
const MAX_RECENT_WRITES: usize = 1024;

/// Progress shared by all workers.
#[derive(Default)]
pub(super) struct ImportStats {
    lines_done: AtomicU64,
    lines_expired: AtomicU64,
    keys_equal: AtomicU64,
    value_bytes: AtomicU64,
    rejected_lines: Mutex<Vec<RejectedLine>>,
    conflicts: Mutex<Differences>,
}

/// A line that the cluster rejected.
pub(super) struct RejectedLine {
    pub(super) key: Vec<u8>,
    pub(super) error: LineError,
}

impl ImportStats {
    /// How many lines were written, or skipped because their key exists.
    pub(super) fn lines_done(&self) -> u64 {
        self.lines_done.load(Ordering::Acquire)
    }

    /// How many of those lines had expired.
    pub(super) fn lines_expired(&self) -> u64 {
        self.lines_expired.load(Ordering::Relaxed)
    }

    /// How many keys the cluster had already, just as in the source.
    pub(super) fn keys_equal(&self) -> u64 {
        self.keys_equal.load(Ordering::Relaxed)
    }

    /// The total size of the values of the lines that are done, without expired ones.
    pub(super) fn value_bytes(&self) -> u64 {
        self.value_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn rejected_lines(&self) -> MutexGuard<'_, Vec<RejectedLine>> {
        self.rejected_lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The existing keys that differ from the source, and were left unchanged.
    pub(super) fn conflicts(&self) -> MutexGuard<'_, Differences> {
        self.conflicts.lock().unwrap_or_else(PoisonError::into_inner)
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

/// Why the remaining lines of a collection aren't staged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SkipReason {
    /// The key exists, so the collection is only compared with it.
    Exists,
    /// A line was rejected, so the later ones would leave a gap.
    Rejected,
}

/// One connection with a session of its own, and another one for lookups.
pub(super) struct ImportWorker {
    setup: ClientSetup,
    session_name: String,
    pipeline: Pipeline,
    lookup_client: Client,
    /// When the session was opened, or last received a response.
    last_used: Instant,
    line_rx: Receiver<Vec<ImportLine>>,
    guard: Arc<WriteGuard>,
    stats: Arc<ImportStats>,
    /// Lines that were received but not submitted yet.
    pending: VecDeque<LineWrite>,
    in_flight: HashMap<Ticket, LineWrite>,
    /// Lines whose key must be looked up before anything else is submitted.
    unresolved: VecDeque<LineWrite>,
    /// Two lines with the same key are never in flight together, since they could take effect in the
    /// wrong order.
    keys_in_flight: HashSet<Vec<u8>>,
    /// The entries that wrote the latest keys. A key that changes often then needs no lookups.
    recent_writes: HashMap<Vec<u8>, Index>,
    /// If the last line received has left a collection incomplete: the write that discards it.
    open_collection: Option<LineWrite>,
    /// Collections are identified by the number of their first line.
    skipped_collections: HashMap<u64, SkipReason>,
}

impl ImportWorker {
    pub(super) fn open(
        setup: ClientSetup,
        session_name: &str,
        line_rx: Receiver<Vec<ImportLine>>,
        guard: Arc<WriteGuard>,
        stats: Arc<ImportStats>,
    ) -> Result<ImportWorker, ClientError> {
        Ok(ImportWorker {
            pipeline: Pipeline::open_with(setup.clone(), session_name.as_bytes())?
                .without_reopening(),
            lookup_client: Client::from_setup(setup.clone()),
            setup,
            session_name: session_name.to_owned(),
            last_used: Instant::now(),
            line_rx,
            guard,
            stats,
            pending: VecDeque::new(),
            in_flight: HashMap::new(),
            unresolved: VecDeque::new(),
            keys_in_flight: HashSet::new(),
            recent_writes: HashMap::new(),
            open_collection: None,
            skipped_collections: HashMap::new(),
        })
    }

    /// Writes lines until the channel is closed and every line has a response.
    pub(super) fn run(mut self) -> Result<(), WorkerError> {
        loop {
            self.submit_lines().map_err(|cause| self.worker_error(cause, true))?;
            let responses = self.pipeline.receive_encoded().map_err(|cause| {
                // After a refusal, every attempt was rejected, so no in-flight line was written.
                let is_uncertain = matches!(cause, ClientError::Unknown(_));
                self.worker_error(cause, is_uncertain)
            })?;
            // Nothing was in flight. `submit_lines` allows that only after the last line.
            if responses.is_empty() {
                // A failure is harmless, since an unclosed session expires.
                let _ = self.pipeline.close();
                return Ok(());
            }
            self.last_used = Instant::now();
            for response in responses {
                self.handle_response(response);
            }
        }
    }

    /// Submits lines until none is available or the pipeline is full. If nothing is in flight, it
    /// waits for a line.
    fn submit_lines(&mut self) -> Result<(), ClientError> {
        loop {
            self.resolve_keys()?;
            if !self.pipeline.has_capacity() {
                return Ok(());
            }
            if self.pending.is_empty() {
                self.receive_lines();
            }
            let Some(next) = self.pending.front() else { return Ok(()) };
            if self.keys_in_flight.contains(&next.line.record.key) {
                return Ok(());
            }
            // The cluster may remove an idle session, so open it again.
            if self.in_flight.is_empty() && self.last_used.elapsed() > MAX_IDLE_TIME {
                self.pipeline =
                    Pipeline::open_with(self.setup.clone(), self.session_name.as_bytes())?
                        .without_reopening();
                self.last_used = Instant::now();
            }
            let write = self.pending.pop_front().expect("there is a next write");
            self.submit(write);
        }
    }

    fn submit(&mut self, mut write: LineWrite) {
        match (write.step, self.skip_reason(&write)) {
            (Step::Stage, Some(SkipReason::Rejected)) => {
                return self
                    .reject(&write, "an earlier line of its collection was rejected".into());
            }
            (Step::Stage, Some(SkipReason::Exists)) => return self.advance(write),
            (Step::Commit, Some(SkipReason::Exists)) => return self.unresolved.push_back(write),
            _ => {}
        }
        let key = &write.line.record.key;
        if !self.guard.overwrites && write.expected_state.is_none() {
            let written_at = self.recent_writes.get(key).copied();
            write.expected_state = Some(written_at.map_or(KeyState::ABSENT, KeyState::without_ttl));
        }
        match write.submit(&mut self.pipeline) {
            Ok(ticket) => {
                self.keys_in_flight.insert(key.clone());
                self.in_flight.insert(ticket, write);
            }
            Err(reason) => self.reject(&write, reason),
        }
    }

    fn skip_reason(&self, write: &LineWrite) -> Option<SkipReason> {
        self.skipped_collections.get(&write.line.key_start_line).copied()
    }

    /// Receives the next lines from the channel. It blocks only if no responses are outstanding.
    fn receive_lines(&mut self) {
        let lines = if self.in_flight.is_empty() {
            let lines = self.line_rx.recv();
            // The input has ended, perhaps within a collection.
            self.pending.extend(self.open_collection.take_if(|_| lines.is_err()));
            lines.ok()
        } else {
            self.line_rx.try_recv().ok()
        };
        for line in lines.unwrap_or_default() {
            let mut staging = None;
            match self.open_collection.take() {
                Some(open) if open.line.key_start_line == line.key_start_line => {
                    staging = open.staging;
                }
                abandoned => self.pending.extend(abandoned),
            }
            let write = LineWrite::new(line, staging);
            if !write.line.record.is_last_of_key() {
                self.open_collection = Some(write.to_discard(Index::ZERO));
            }
            self.pending.push_back(write);
        }
    }

    fn handle_response(&mut self, (ticket, result): PipelineResponse<Vec<u8>>) {
        let Some(write) = self.in_flight.remove(&ticket) else { return };
        let key = self.keys_in_flight.take(&write.line.record.key);
        if write.step == Step::Discard {
            // A failure is harmless, since a temporary key expires.
            self.skipped_collections.remove(&write.line.key_start_line);
            return;
        }
        let (index, outcome) = match result {
            Ok(response) => (response.id.index, write.decode_response(response.answer)),
            Err(cause) if cause.is_permission_denied() && !self.guard.overwrites => {
                return self.reject(&write, format!("{cause}; {READ_PERMISSION_HINT}"));
            }
            Err(cause) => return self.reject(&write, cause.to_string()),
        };
        match outcome {
            StepOutcome::Done => {
                if write.step == Step::Commit {
                    self.guard.add_entry(index);
                    if self.recent_writes.len() == MAX_RECENT_WRITES {
                        self.recent_writes.clear();
                    }
                    self.recent_writes.extend(key.map(|key| (key, index)));
                }
                self.advance(write);
            }
            StepOutcome::Unexpected => self.unresolved.push_back(write),
            StepOutcome::Rejected(reason) => {
                // The other commands of the transaction may have created a fragment.
                if write.staging.is_none() && write.step == Step::Commit {
                    self.pending.push_front(write.to_discard(index));
                }
                self.reject(&write, reason);
            }
        }
    }

    /// Continues a write whose step is complete.
    fn advance(&mut self, mut write: LineWrite) {
        if write.advance() {
            // The next step must precede any later line with the same key.
            self.pending.push_front(write);
        } else {
            self.finish(&write, None);
        }
    }

    /// Looks up the keys that weren't in the expected state, and continues or ends their writes.
    fn resolve_keys(&mut self) -> Result<(), ClientError> {
        while !self.unresolved.is_empty() {
            let writes = self.unresolved.iter().take(MAX_KEYS_PER_LOOKUP);
            let keys = writes.map(|write| &write.line.record.key[..]);
            for actual in ActualKey::look_up(&mut self.lookup_client, keys)? {
                // After an error, the write must still be in the queue.
                let Some(write) = self.unresolved.front() else { break };
                let verdict = if write.step == Step::Begin {
                    None
                } else {
                    let (client, expected) = (&mut self.lookup_client, write.to_expected_key());
                    Some(conflicts::judge(client, &self.guard, &expected, actual.as_ref())?)
                };
                let write = self.unresolved.pop_front().expect("the write is at the front");
                if let Some(verdict) = verdict {
                    self.apply_verdict(write, verdict);
                    continue;
                }
                if actual.is_some_and(|actual| !self.guard.owns(&actual.key)) {
                    self.skipped_collections.insert(write.line.key_start_line, SkipReason::Exists);
                }
                self.advance(write);
            }
        }
        Ok(())
    }

    fn apply_verdict(&mut self, write: LineWrite, verdict: Verdict) {
        let was_skipped = self.skip_reason(&write).is_some();
        let may_retry = write.retry_count < MAX_RETRIES;
        let mismatch = match verdict {
            Verdict::Writable(state) if may_retry && !was_skipped => {
                return self.retry(write, Step::Commit, state);
            }
            Verdict::Postponed(state) if may_retry => {
                return self.retry(write, Step::SetTtl, state);
            }
            Verdict::Writable(_) if write.line.record.expiry.is_expired() => None,
            // A client has deleted the key while it was being compared.
            Verdict::Writable(_) => Some(MismatchKind::Missing),
            Verdict::Postponed(_) => Some(MismatchKind::Ttl),
            Verdict::Conflict(mismatch) => Some(mismatch),
            Verdict::Equal => {
                self.stats.keys_equal.fetch_add(1, Ordering::Relaxed);
                None
            }
        };
        self.finish(&write, mismatch);
        if write.staging.is_some() && !was_skipped {
            self.pending.push_front(write.to_discard(Index::ZERO));
        }
    }

    fn retry(&mut self, mut write: LineWrite, step: Step, state: KeyState) {
        write.step = step;
        write.expected_state = Some(state);
        write.retry_count += 1;
        self.pending.push_front(write);
    }

    /// Counts a line as done. `mismatch` is set if it is a conflict.
    fn finish(&mut self, write: &LineWrite, mismatch: Option<MismatchKind>) {
        let ImportLine { number, key_start_line, record, .. } = &write.line;
        if record.is_last_of_key() {
            self.skipped_collections.remove(key_start_line);
            match mismatch {
                Some(mismatch) => self.stats.conflicts().add(&record.key, *number, mismatch),
                None => self.stats.conflicts().remove_earlier(&record.key, *number),
            }
        }
        if record.expiry.is_expired() {
            self.stats.lines_expired.fetch_add(1, Ordering::Relaxed);
        } else {
            self.stats.value_bytes.fetch_add(record.value_bytes(), Ordering::Relaxed);
        }
        self.stats.lines_done.fetch_add(1, Ordering::Release);
    }

    fn reject(&mut self, write: &LineWrite, reason: String) {
        let ImportLine { number, key_start_line, record, .. } = &write.line;
        if !record.is_last_of_key() {
            self.skipped_collections.insert(*key_start_line, SkipReason::Rejected);
        } else if write.staging.is_some() {
            self.pending.push_front(write.to_discard(Index::ZERO));
        }
        let error = LineError { number: *number, reason };
        self.stats.rejected_lines().push(RejectedLine { key: record.key.clone(), error });
    }

    /// Wraps a connection error, and adds which lines it leaves unwritten. `is_uncertain` says
    /// whether the lines in flight may have been written.
    fn worker_error(&self, cause: ClientError, is_uncertain: bool) -> WorkerError {
        let uncertain_lines = if is_uncertain { self.in_flight.len() as u64 } else { 0 };
        let writes = self.in_flight.values().chain(&self.pending).chain(&self.unresolved);
        let received = writes.chain(&self.open_collection).map(|write| write.line.key_start_line);
        let still_queued = self.line_rx.try_iter().flatten().map(|line| line.key_start_line);
        WorkerError { cause, resume_line: received.chain(still_queued).min(), uncertain_lines }
    }
}
