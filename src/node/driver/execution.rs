//! Schedules the *jobs* of the executor thread, one at a time: writes that the leader executes
//! before they become entries, and reads that are too long for a turn of the event loop.
//! [`executor`](super::executor) has the interface. [`own_machine`] has the jobs of a program's own machine.
//!
//! A job of writes runs on a clone of the applied state with the uncommitted entries on top. Its
//! results count only once its own entries are committed, whoever leads then. These entries must
//! directly follow those that the job has seen. So other writes wait meanwhile, and if the log has
//! changed all the same, the requests are executed again.
//!
//! The life of a write that needs execution:
//!
//! 1. [`Driver::queue_write`] puts it into `writes`.
//! 2. [`Driver::begin_job`] moves it into a job. While that runs, it *holds the log*: all writes that
//!    arrive wait in `held_writes`.
//! 3. [`Driver::job_done`] proposes its entry, and keeps its reply in `replies`. Then the held writes
//!    are handled as if they had just arrived.
//! 4. When the entry is applied, [`Execution::take_reply`] gives the reply to the client.

mod own_machine;
mod timeouts;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use self::own_machine::MachineJob;
use super::clients::ClientRead;
use super::executor::{
    Answered, Executed, Executor, Job, JobReport, Read, ReadReply, Submitted, Unread, Writes,
};
use super::held_replies::{HeldReplies, HeldReply};
use super::proposals::{Proposal, Waiter};
use super::refusal::RequestRefusal;
use super::reply_memory::Allowance;
use super::slow_jobs::SlowJobs;
use super::{ClientId, Driver, DriverOutput};
use crate::model::{Batch, Index, LogId, LogTime, Span, Time};
use crate::raft::Refusal;
use crate::wire::Consistency;

/// The most bytes of requests that wait for a job, or for its end. A single request may be longer.
const MAX_WAITING_BYTES: usize = 64 << 20;

/// No job of writes begins while replies of this many bytes wait for their commit.
const MAX_REPLY_BYTES: usize = 16 << 20;

/// What a waiting request takes beside its own bytes.
const REQUEST_OVERHEAD_BYTES: usize = 256;

const MAX_JOB_REQUESTS: usize = 64;

/// Each job may have to apply the uncommitted entries again. So while the entries of this many jobs
/// are uncommitted, the next one begins only if they have at most `FEW_UNCOMMITTED_BYTES`.
const MAX_UNCOMMITTED_JOBS: usize = 2;
const FEW_UNCOMMITTED_BYTES: usize = 16 << 10;

/// The event loop counts its work on reads in bytes of replies. An attempt that ends without an
/// answer may have done the most work that is allowed there, which counts as this much. An answered
/// read counts as a quarter, plus its reply.
const UNANSWERED_READ_BYTES: usize = 256 << 10;
const ANSWERED_READ_BYTES: usize = UNANSWERED_READ_BYTES / 4;

#[derive(Debug, Default)]
pub(super) struct Execution {
    /// The job that the executor thread is working on.
    running: Option<RunningJob>,
    /// The memory that this job may take; 0 without one.
    job_bytes: usize,
    /// Which write of this job the executor thread is working on.
    position_in_job: Arc<AtomicUsize>,
    /// The writes and reads that wait for a job.
    writes: VecDeque<ClientWrite>,
    reads: VecDeque<ClientRead>,
    /// Writes of any kind that have arrived during a job of writes, and wait for its end.
    held_writes: VecDeque<ClientWrite>,
    /// The memory of these three queues. It is 0 exactly if all are empty.
    waiting_bytes: usize,
    /// No waiting request has an earlier deadline. The request that had this one may be gone.
    earliest_deadline: Option<Time>,
    /// Reads and writes take turns.
    last_job_was_read: bool,
    /// The last entry of each job that isn't applied yet.
    uncommitted_job_ends: VecDeque<Index>,
    /// The replies for entries that aren't applied yet.
    replies: HeldReplies,
    slow_jobs: SlowJobs,
    /// A program's stalled machine isn't reported again before this.
    next_stall_report: Time,
    /// Whether the last tick has found the running job in that machine's `hash`.
    is_hashing: bool,
}

#[derive(Debug)]
struct ClientWrite {
    waiter: Waiter,
    command: Bytes,
}

#[derive(Debug)]
enum RunningJob {
    Read(ClientRead),
    Writes(WriteJob),
    HeavyEntry(LogId),
    Machine(MachineJob),
}

#[derive(Debug)]
struct WriteJob {
    /// The last entry that the job has seen. Its own must follow that one.
    follows: LogId,
    log_time: LogTime,
    began: Time,
    writes: Vec<ClientWrite>,
}

impl Execution {
    /// Whether a job relies on the end of the log, so that no other write may be proposed.
    pub(super) const fn holds_log(&self) -> bool {
        matches!(self.running, Some(RunningJob::Writes(_)))
    }

    /// For how long the present job has kept all other writes waiting.
    pub(super) const fn holds_log_for(&self, now: Time) -> Duration {
        match &self.running {
            Some(RunningJob::Writes(job)) => now.since(job.began),
            _ => Duration::ZERO,
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.running.is_none() && self.waiting_bytes == 0
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.earliest_deadline
    }

    /// Takes the reply for an entry that was just applied, if a job has made one.
    pub(super) fn take_reply(&mut self, id: LogId) -> Option<BytesMut> {
        self.replies.take(id)
    }

    /// The memory that executed writes keep until their entries, which follow `applied`, are applied.
    pub(super) fn uncommitted_bytes(&self, applied: LogId) -> usize {
        self.replies.memory_bytes_after(applied)
    }

    /// Counts the time of the running job from now.
    pub(super) const fn restart_clock(&mut self, now: Time) {
        self.slow_jobs.begin(now);
    }

    pub(super) const fn job_bytes(&self) -> usize {
        self.job_bytes
    }

    /// The request that is being executed, with its client.
    pub(super) fn running_request(&self) -> Option<(ClientId, u64)> {
        match self.running.as_ref()? {
            RunningJob::Read(read) => Some((read.client, read.request)),
            RunningJob::Writes(job) => {
                let write = job.writes.get(self.position_in_job.load(Ordering::Relaxed))?;
                Some((write.waiter.client, write.waiter.request))
            }
            RunningJob::HeavyEntry(_) | RunningJob::Machine(_) => None,
        }
    }

    const fn has_room_for(&self, request: &[u8]) -> bool {
        self.waiting_bytes == 0 || self.waiting_bytes + request.len() <= MAX_WAITING_BYTES
    }

    /// Accounts for a request that joins one of the queues.
    fn count_in(&mut self, request: &[u8], deadline: Time) {
        self.waiting_bytes += request.len() + REQUEST_OVERHEAD_BYTES;
        self.note_deadline(deadline);
    }

    /// Accounts for a request that leaves its queue.
    const fn count_out(&mut self, request: &[u8]) {
        self.waiting_bytes -= request.len() + REQUEST_OVERHEAD_BYTES;
    }

    fn note_deadline(&mut self, deadline: Time) {
        let earliest = self.earliest_deadline.map_or(deadline, |earliest| earliest.min(deadline));
        self.earliest_deadline = Some(earliest);
    }

    fn pop_write(&mut self) -> Option<ClientWrite> {
        let write = self.writes.pop_front()?;
        self.count_out(&write.command);
        if self.writes.is_empty() && self.reads.is_empty() {
            // Writes are taken only between two jobs, so none is held either.
            self.earliest_deadline = None;
        }
        Some(write)
    }
}

/// Taking requests.
impl Driver {
    /// Whether the machine executes this command or query, instead of applying or answering it directly.
    pub(super) fn is_executed(&self, request: &[u8]) -> bool {
        self.replica.machine.executor().is_some_and(|executor| executor.executes(request))
    }

    /// Whether [`Driver::execute_read`] answers a query.
    pub(super) fn is_executed_read(&self, query: &[u8]) -> bool {
        self.replica
            .machine
            .executor()
            .is_some_and(|executor| executor.executes(query) || executor.is_slow(query))
    }

    fn executor(&self) -> &dyn Executor {
        self.replica.machine.executor().expect("only a machine with an executor has such requests")
    }

    /// Lets a write wait until the job has ended. It is checked only then, against the log as it is then.
    pub(super) fn hold_write(&mut self, waiter: Waiter, command: Bytes) {
        if !self.execution.has_room_for(&command) {
            return self.refuse(waiter.client, waiter.request, Refusal::Busy);
        }
        self.execution.count_in(&command, waiter.deadline);
        self.execution.held_writes.push_back(ClientWrite { waiter, command });
    }

    /// Lets a write wait for a job that executes it.
    pub(super) fn queue_write(&mut self, waiter: Waiter, command: Bytes) {
        if !self.execution.has_room_for(&command) {
            return self.refuse(waiter.client, waiter.request, Refusal::Busy);
        }
        self.execution.count_in(&command, waiter.deadline);
        self.execution.writes.push_back(ClientWrite { waiter, command });
    }

    /// Answers an executed read from the present state, unless it has to wait. Returns how much work that
    /// was, in bytes of a reply.
    pub(super) fn execute_read(&mut self, read: ClientRead) -> usize {
        let allowance = self.allowance_on_event_loop(read.client);
        match self.executor().read(&self.read_for_executor(&read, allowance)) {
            Ok(answered) => return ANSWERED_READ_BYTES + self.answer_read(&read, answered),
            Err(Unread::Expired) => self.hold_read(read),
            Err(Unread::Slow) => self.queue_read(read),
        }
        UNANSWERED_READ_BYTES
    }

    /// Lets a read wait for a job that answers it.
    pub(super) fn queue_read(&mut self, read: ClientRead) {
        if !self.execution.has_room_for(&read.query) {
            return self.refuse(read.client, read.request, Refusal::Busy);
        }
        self.execution.count_in(&read.query, read.deadline);
        self.execution.reads.push_back(read);
    }

    fn submitted(&self, client: ClientId, id: u64, bytes: &Bytes) -> Submitted {
        let identity = (!self.access.is_ignored).then(|| self.clients.identity(client));
        Submitted { id, bytes: bytes.clone(), identity }
    }

    fn read_for_executor(&self, read: &ClientRead, allowance: Allowance) -> Read {
        let mut log_time = read.log_time.expect("the read is being answered");
        // A stale read doesn't wait for an entry that deletes expired keys. It reads as of just
        // before the first expiry.
        if read.consistency == Consistency::Stale
            && let Some(expiry) = self.replica.machine.next_expiry()
        {
            log_time = log_time.min(LogTime(expiry.0.saturating_sub(1)));
        }
        Read {
            request: self.submitted(read.client, read.request, &read.query),
            log_time,
            heard_ago: self.heard_ago(),
            max_script_time: self.requests.limits.max_script_time,
            allowance,
            memory_gauge: self.memory_gauge(),
        }
    }

    /// Returns how many bytes of the reply are encoded so far.
    fn answer_read(&mut self, read: &ClientRead, Answered { reply, denial }: Answered) -> usize {
        match denial {
            Some(denial) => self.clients.note_denial(read.client, denial),
            None => self.note_read(read),
        }
        self.figures.reads.record(self.now.since(read.since));
        match reply {
            ReadReply::Frames(frames) => {
                let length = frames.len();
                self.clients.reply_with(read.client, frames);
                length
            }
            ReadReply::InParts(answer) => {
                self.begin_long_answer(read, answer);
                0
            }
        }
    }
}

/// Beginning a job. These return whether they have made progress, which may also be a refusal.
impl Driver {
    /// Gives the executor thread its next job, if it is idle.
    pub(super) fn begin_job(&mut self) -> bool {
        if self.runs_own_machine() {
            return self.begin_machine_job();
        }
        let has_work = self.execution.waiting_bytes > 0 || self.unprepared_entry().is_some();
        if self.execution.running.is_some() || !has_work {
            return false;
        }
        self.execution.slow_jobs.begin(self.now);
        if let Some(entry) = self.unprepared_entry() {
            let job = self.executor().entry_job(entry.clone());
            self.start_job(job, RunningJob::HeavyEntry(entry.first()), self.allowance_for_job());
            return true;
        }
        // Reads and writes take turns.
        if self.execution.last_job_was_read {
            return self.begin_writes() || self.begin_read();
        }
        self.begin_read() || self.begin_writes()
    }

    fn begin_read(&mut self) -> bool {
        let Some(read) = self.execution.reads.pop_front() else { return false };
        self.execution.count_out(&read.query);
        // The read has waited. Meanwhile its client may have fallen behind with its replies, and
        // keys may have expired.
        let Some(read) = self.clients.admit(read) else { return true };
        if self.is_loading_in_place() {
            self.clients.refuse(read.client, read.request, &RequestRefusal::LoadingSnapshot);
            return true;
        }
        let allowance = self.allowance_for_job();
        let request = self.read_for_executor(&read, allowance);
        if self.replica.machine.next_expiry().is_some_and(|expiry| expiry <= request.log_time) {
            self.hold_read(read);
            return true;
        }
        let job = self.executor().read_job(request);
        self.start_job(job, RunningJob::Read(read), allowance);
        true
    }

    fn start_job(&mut self, job: Job, running: RunningJob, allowance: Allowance) {
        self.outputs.push_back(DriverOutput::Execute(job));
        self.execution.last_job_was_read = matches!(running, RunningJob::Read(_));
        self.execution.running = Some(running);
        self.execution.job_bytes = allowance.bytes;
        self.execution.position_in_job.store(0, Ordering::Relaxed);
        self.suspects.begin_job(self.now);
    }

    fn begin_writes(&mut self) -> bool {
        let Some(first) = self.execution.writes.front() else { return false };
        let Waiter { client, request, .. } = first.waiter;
        let Some(term) = self.raft.leads() else {
            self.execution.pop_write();
            self.refuse(client, request, Refusal::NotLeader(None));
            return true;
        };
        if self.stopping.is_stopping() {
            self.execution.pop_write();
            self.refuse_stopping(client, request);
            return true;
        }
        // Replies can be far longer than their requests, so a client that doesn't read them gets no
        // more.
        if self.clients.has_unread(client) {
            self.execution.pop_write();
            self.refuse(client, request, Refusal::Busy);
            return true;
        }
        if self.execution.replies.frame_bytes() >= MAX_REPLY_BYTES
            || self.awaits_memory_of_uncommitted()
        {
            return false;
        }
        let Some(uncommitted) = self.uncommitted_entries() else { return false };
        // A new leader first applies an entry of its own term, and with it all earlier ones.
        if self.state().applied().term != term {
            return false;
        }

        let writes = self.take_writes_for_job();
        let follows = self.raft.last();
        let log_time = self.raft.log_time();
        let allowance = self.allowance_for_job();
        let submitted = |write: &ClientWrite| {
            self.submitted(write.waiter.client, write.waiter.request, &write.command)
        };
        let job = self.executor().write_job(Writes {
            uncommitted,
            first: LogId::new(term, follows.index.next()),
            time: log_time,
            requests: writes.iter().map(submitted).collect(),
            max_value_bytes: self.requests.limits.max_value_bytes,
            max_script_time: self.requests.limits.max_script_time,
            spare_bytes: self.spare_bytes(),
            allowance,
            position: Arc::clone(&self.execution.position_in_job),
        });
        let running = RunningJob::Writes(WriteJob { follows, log_time, began: self.now, writes });
        self.start_job(job, running, allowance);
        true
    }

    /// The next writes, up to the first whose client has unread replies.
    fn take_writes_for_job(&mut self) -> Vec<ClientWrite> {
        let mut writes = Vec::new();
        while writes.len() < MAX_JOB_REQUESTS
            && let Some(next) = self.execution.writes.front()
            && !self.clients.has_unread(next.waiter.client)
        {
            writes.extend(self.execution.pop_write());
        }
        writes
    }

    /// The entries that aren't applied yet. `None` if a job should wait until they are fewer.
    fn uncommitted_entries(&mut self) -> Option<Vec<Batch>> {
        let span =
            Span { first: self.state().applied().index.next(), last: self.raft.last().index };
        self.execution.uncommitted_job_ends.retain(|end| *end >= span.first);
        if span.first > span.last {
            return Some(Vec::new());
        }
        // They must all be in memory.
        if !self.recent.holds(span.first) {
            return None;
        }
        let batches: Vec<Batch> = self.recent.slices(span).collect();
        let are_few = batches.iter().map(Batch::bytes_len).sum::<usize>() <= FEW_UNCOMMITTED_BYTES;
        let has_few_jobs = self.execution.uncommitted_job_ends.len() < MAX_UNCOMMITTED_JOBS;
        (are_few || has_few_jobs).then_some(batches)
    }
}

/// Ending a job.
impl Driver {
    /// Takes the results of the running job from the executor thread.
    pub(super) fn job_done(&mut self, JobReport(results): JobReport) {
        if !self.runs_own_machine() {
            // The report needs the job, so it comes before the job is taken.
            self.report_slow_job();
            self.clear_suspects();
            self.execution.job_bytes = 0;
            self.memory.interpreter_bytes = self.executor().interpreter_bytes();
        }
        match self.execution.running.take().expect("a job was given") {
            RunningJob::Writes(job) => {
                self.propose_executed(job, results);
                for ClientWrite { waiter, command } in mem::take(&mut self.execution.held_writes) {
                    self.execution.count_out(&command);
                    self.write(waiter, command);
                }
            }
            // The data was dropped during the job. A long answer would keep it in memory during the load.
            RunningJob::Read(read) if self.is_loading_in_place() => {
                self.files.free(Box::new(results));
                self.clients.refuse(read.client, read.request, &RequestRefusal::LoadingSnapshot);
            }
            RunningJob::Read(read) => match results.into_iter().next() {
                Some(Executed::Answered(answered)) => {
                    self.answer_read(&read, answered);
                }
                other => unreachable!("{other:?} doesn't answer a read"),
            },
            RunningJob::HeavyEntry(id) => self.entry_prepared(id, results),
            RunningJob::Machine(job) => self.machine_job_done(job, results),
        }
    }

    /// Tells the operator if the job that has just ended has kept writes waiting.
    fn report_slow_job(&mut self) {
        let script = self.executor().take_slowest_script();
        let Execution { running, writes, held_writes, slow_jobs, .. } = &mut self.execution;
        let first_of_job = match running {
            Some(RunningJob::Writes(job)) => job.writes.first(),
            _ => None,
        };
        let first_writes =
            [first_of_job, writes.front(), held_writes.front()].into_iter().flatten();
        let oldest_write = first_writes.map(|write| write.waiter.since).min();
        if let Some(report) = slow_jobs.end(self.now, script, oldest_write) {
            self.notice(report);
        }
    }

    /// Proposes the entries of a job, as long as each directly follows the one that the job has
    /// seen before it. The writes that are left go back to the front of the queue.
    fn propose_executed(&mut self, job: WriteJob, results: Vec<Executed>) {
        // The entry that the next result must directly follow.
        let mut last = job.follows;
        let mut writes = VecDeque::from(job.writes);
        let mut results = results.into_iter();
        while let Some(result) = results.next() {
            let is_next = self.raft.last() == last && self.raft.leads() == Some(last.term);
            if !is_next || self.stopping.is_stopping() {
                // The results may hold the last references to a large state, so another thread
                // drops them.
                self.files.free(Box::new((result, results)));
                break;
            }
            let waiter = writes.pop_front().expect("each result has its write").waiter;
            match result {
                Executed::Entry { kind, payload, reply, denial, prepared, copied_bytes } => {
                    if let Some(denial) = denial {
                        self.clients.note_denial(waiter.client, denial);
                    }
                    last.index = last.index.next();
                    self.propose(
                        kind,
                        Proposal { waiter: Some(waiter), payload, time: Some(job.log_time) },
                    );
                    // If the core has refused the entry, the next round ends the loop.
                    if self.raft.last() != last {
                        continue;
                    }
                    if let Some(frames) = reply {
                        self.execution.replies.push(HeldReply {
                            entry: last,
                            frames,
                            copied_bytes,
                        });
                    }
                    if let Some(prepared) = prepared {
                        self.replica.machine.prepare(last, prepared);
                    }
                }
                Executed::Refused(refusal) => {
                    self.clients.refuse(waiter.client, waiter.request, &refusal);
                }
                other => unreachable!("{other:?} isn't the result of a write"),
            }
        }
        self.execution.uncommitted_job_ends.push_back(self.raft.last().index);
        for write in writes.into_iter().rev() {
            self.execution.count_in(&write.command, write.waiter.deadline);
            self.execution.writes.push_front(write);
        }
    }
}
