//! Requests that the leader executes before they become entries, and reads that are too long for a turn.
//!
//! A job runs on the executor thread, on a clone of the applied state with the uncommitted entries on top.
//! What it has made of that clone counts only once its own entries are committed, whoever leads then.
//! These entries must directly follow those that the job has seen: other writes wait meanwhile, and if the
//! log has changed all the same, the requests are executed again.

use std::any::Any;
use std::collections::VecDeque;
use std::fmt;
use std::mem::take;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::access::Denied;
use super::authorize::Identity;
use super::clients::ClientRead;
use super::proposals::{Proposal, Waiter};
use super::slow_jobs::SlowJobs;
use super::{Driver, DriverOutput};
use crate::model::{Batch, EntryKind, Index, LogId, LogTime, Span, Time};
use crate::raft::Refusal;
use crate::wire::{Consistency, RefusalCode};

/// The most bytes of requests that wait for a job, or for its end. A single request may be longer.
const WAITING_BYTES: usize = 64 << 20;

/// No job begins while replies of so many bytes wait for their commit.
const REPLY_BYTES: usize = 16 << 20;

/// What a waiting request takes beside its own bytes.
const REQUEST_BYTES: usize = 256;

/// The most requests of one job.
const JOB_REQUESTS: usize = 64;

/// Each job may have to apply the uncommitted entries again. While the entries of so many jobs are uncommitted, the
/// next one begins only if that is little work.
const UNCOMMITTED_JOBS: usize = 2;
const FEW_BYTES: usize = 16 << 10;

/// Why a read that has waited for the executor is refused.
pub(super) const EXECUTOR_BUSY: &str =
    "timed out behind slow scripts or commands; nothing was done";

/// A machine that executes some requests.
pub(crate) trait Executor {
    /// Whether a command or query is of that kind.
    fn executes(&self, request: &[u8]) -> bool;

    /// Whether a query of another kind is too much work for the event loop at present.
    fn is_slow(&self, query: &[u8]) -> bool;

    /// Answers a read at once, if that is little work.
    fn read(&self, read: &Read) -> Result<Answered, Unread>;

    /// The job that answers a long read from the present state, in which no key has expired.
    fn read_job(&self, read: Read) -> Job;

    fn write_job(&self, writes: Writes) -> Job;

    /// The digest of the script with the longest run since the last call, and the time of that run. No job
    /// is running.
    fn take_slowest_script(&self) -> Option<(String, Duration)> {
        None
    }
}

/// A read that may be answered from the present state.
pub(crate) struct Read {
    pub(crate) request: Submitted,
    pub(crate) log_time: LogTime,
    pub(crate) heard_ago: Option<Duration>,
    pub(crate) max_script_time: Duration,
}

/// The reply to a read.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) frames: BytesMut,
    /// Why the read or a part of it was denied, if it was.
    pub(crate) denial: Option<String>,
}

/// Why a read has no answer yet.
pub(crate) enum Unread {
    Expired,
    Slow,
}

/// A client's request.
pub(crate) struct Submitted {
    /// The client's number for it.
    pub(crate) id: u64,
    pub(crate) bytes: Bytes,
    /// `None` if the node ignores permissions.
    pub(crate) identity: Option<Identity>,
}

/// Requests that are to become the entries from `first` on.
pub(crate) struct Writes {
    /// The entries between the present state and `first`.
    pub(crate) uncommitted: Vec<Batch>,
    pub(crate) first: LogId,
    pub(crate) time: LogTime,
    pub(crate) requests: Vec<Submitted>,
    pub(crate) max_value_bytes: u64,
    pub(crate) max_script_time: Duration,
    pub(crate) spare_bytes: super::memory::SpareBytes,
}

/// Work for the executor thread.
pub struct Job(pub(crate) Box<dyn FnOnce() -> Vec<Executed> + Send>);

/// What a job has made of its first requests. It may leave the others to the next one.
#[derive(Debug)]
pub struct JobReport(Vec<Executed>);

#[derive(Debug)]
pub(crate) enum Executed {
    /// The next entry. Once it is applied, the client gets `reply`, or else the state machine's answer.
    Entry {
        kind: EntryKind,
        payload: Bytes,
        reply: Option<BytesMut>,
        /// Why a part of the request was denied, if one was.
        denial: Option<String>,
        /// What spares the machine the work of applying it.
        prepared: Option<Box<dyn Any + Send>>,
    },
    Answered(Answered),
    Refused(Denied),
}

impl Job {
    #[must_use]
    pub fn run(self) -> JobReport {
        JobReport(self.0())
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

#[derive(Debug, Default)]
pub(super) struct Execution {
    running: Option<Running>,
    /// Writes and reads that wait for a job.
    writes: VecDeque<(Waiter, Bytes)>,
    reads: VecDeque<ClientRead>,
    /// Other writes, which wait for the end of the present one.
    held: VecDeque<(Waiter, Bytes)>,
    /// What all of these take.
    bytes: usize,
    /// No request that waits for a job has an earlier deadline.
    earliest: Option<Time>,
    /// Whether the last job was a read. Reads and writes take turns.
    has_read: bool,
    /// The last entry of each job that isn't applied yet.
    ends: VecDeque<Index>,
    /// The replies for entries that aren't applied yet.
    replies: VecDeque<(LogId, BytesMut)>,
    slow_jobs: SlowJobs,
}

#[derive(Debug)]
enum Running {
    Read(ClientRead),
    /// `last` is the entry that the job's own must follow.
    Writes {
        last: LogId,
        time: LogTime,
        since: Time,
        requests: Vec<(Waiter, Bytes)>,
    },
}

impl Execution {
    /// Whether a job relies on the end of the log.
    pub(super) const fn holds_log(&self) -> bool {
        matches!(self.running, Some(Running::Writes { .. }))
    }

    /// For how long the present job has kept all other writes waiting.
    pub(super) const fn holds_log_for(&self, now: Time) -> Duration {
        match self.running {
            Some(Running::Writes { since, .. }) => now.since(since),
            _ => Duration::ZERO,
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.running.is_none() && self.bytes == 0
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.earliest
    }

    /// Takes the reply for an entry that was just applied, if a job has made one.
    pub(super) fn take_reply(&mut self, id: LogId) -> Option<BytesMut> {
        let at = self.replies.iter().position(|(own, _)| *own == id)?;
        self.replies.remove(at).map(|(_, reply)| reply)
    }

    /// Counts a request that is to wait, if there is room.
    fn admit(&mut self, request: &[u8]) -> bool {
        let has_room = self.bytes == 0 || self.bytes + request.len() <= WAITING_BYTES;
        self.bytes += if has_room { weight(request) } else { 0 };
        has_room
    }

    fn note_deadline(&mut self, deadline: Time) {
        self.earliest = Some(self.earliest.map_or(deadline, |at| at.min(deadline)));
    }
}

const fn weight(request: &[u8]) -> usize {
    request.len() + REQUEST_BYTES
}

impl Driver {
    pub(super) fn is_executed(&self, request: &[u8]) -> bool {
        self.replica.machine.executor().is_some_and(|executor| executor.executes(request))
    }

    /// Whether [`Driver::execute_read`] answers a query.
    pub(super) fn is_executed_read(&self, query: &[u8]) -> bool {
        self.replica.machine.executor().is_some_and(|it| it.executes(query) || it.is_slow(query))
    }

    fn executor(&self) -> &dyn Executor {
        self.replica.machine.executor().expect("it has taken a request")
    }

    /// Lets a write wait until the job has ended. It is checked only then, against the log as it is then.
    pub(super) fn hold_write(&mut self, waiter: Waiter, command: Bytes) {
        if !self.execution.admit(&command) {
            return self.refuse(waiter.client, waiter.request, Refusal::Busy);
        }
        self.execution.note_deadline(waiter.deadline);
        self.execution.held.push_back((waiter, command));
    }

    pub(super) fn queue_write(&mut self, waiter: Waiter, command: Bytes) {
        if !self.execution.admit(&command) {
            return self.refuse(waiter.client, waiter.request, Refusal::Busy);
        }
        self.execution.note_deadline(waiter.deadline);
        self.execution.writes.push_back((waiter, command));
    }

    fn asked(&self, client: super::ClientId, id: u64, bytes: &Bytes) -> Submitted {
        let identity = (!self.access.is_ignored).then(|| self.clients.identity(client));
        Submitted { id, bytes: bytes.clone(), identity }
    }

    fn read_of(&self, read: &ClientRead) -> Read {
        let mut log_time = read.log_time.expect("the read is being answered");
        // A stale read doesn't wait for an entry that ends what has expired.
        if let (Consistency::Stale, Some(due)) =
            (read.consistency, self.replica.machine.next_expiry())
        {
            log_time = log_time.min(LogTime(due.0.saturating_sub(1)));
        }
        let (request, heard_ago) =
            (self.asked(read.client, read.request, &read.query), self.heard_ago());
        Read { request, log_time, heard_ago, max_script_time: self.requests.limits.max_script_time }
    }

    /// Answers an executed read from the present state, unless it has to wait. Returns how much work that
    /// was, in bytes of a reply.
    pub(super) fn execute_read(&mut self, read: ClientRead) -> usize {
        /// What the most work counts for that a read may be on the event loop.
        const QUICK_BYTES: usize = 256 << 10;
        match self.executor().read(&self.read_of(&read)) {
            Ok(answered) => {
                let bytes = answered.frames.len();
                self.answer_read(&read, answered);
                return bytes + QUICK_BYTES / 4;
            }
            Err(Unread::Expired) => self.hold_read(read),
            Err(Unread::Slow) if self.execution.admit(&read.query) => {
                self.execution.note_deadline(read.deadline);
                self.execution.reads.push_back(read);
            }
            Err(Unread::Slow) => self.refuse(read.client, read.request, Refusal::Busy),
        }
        QUICK_BYTES
    }

    fn answer_read(&mut self, read: &ClientRead, Answered { frames, denial }: Answered) {
        match denial {
            Some(text) => self.clients.note_denial(read.client, &text),
            None => self.note_read(read),
        }
        self.figures.reads.record(self.now.since(read.since));
        self.clients.reply_with(read.client, frames);
    }

    /// Gives the executor thread its next job, if it is idle. Returns whether anything was done.
    pub(super) fn begin_job(&mut self) -> bool {
        let execution = &mut self.execution;
        if execution.running.is_some() || execution.bytes == 0 {
            return false;
        }
        execution.slow_jobs.begin(self.now);
        match execution.has_read {
            true => self.begin_writes() || self.begin_read(),
            false => self.begin_read() || self.begin_writes(),
        }
    }

    fn begin_read(&mut self) -> bool {
        let Some(read) = self.execution.reads.pop_front() else { return false };
        self.execution.bytes -= weight(&read.query);
        // The state has gone on, and the client may have unread replies by now.
        let Some(read) = self.clients.admit(read) else { return true };
        let asked = self.read_of(&read);
        if self.replica.machine.next_expiry().is_some_and(|at| at <= asked.log_time) {
            self.hold_read(read);
        } else {
            self.outputs.push_back(DriverOutput::Execute(self.executor().read_job(asked)));
            (self.execution.running, self.execution.has_read) = (Some(Running::Read(read)), true);
        }
        true
    }

    fn begin_writes(&mut self) -> bool {
        let Some(&(Waiter { client, request, .. }, _)) = self.execution.writes.front() else {
            return false;
        };
        let Some(term) = self.raft.leads() else {
            return self.refuse_next(Refusal::NotLeader(None));
        };
        if self.stopping.is_stopping() {
            self.next_write();
            self.refuse_stopping(client, request);
            return true;
        }
        // Replies can be far longer than their requests.
        if self.clients.has_unread(client) {
            return self.refuse_next(Refusal::Busy);
        }
        if self.execution.replies.iter().map(|(_, it)| it.len()).sum::<usize>() >= REPLY_BYTES {
            return false;
        }
        let Some(uncommitted) = self.uncommitted().filter(|_| self.state().applied().term == term)
        else {
            return false;
        };
        let mut requests = Vec::new();
        while requests.len() < JOB_REQUESTS
            && self
                .execution
                .writes
                .front()
                .is_some_and(|(it, _)| !self.clients.has_unread(it.client))
        {
            requests.extend(self.next_write());
        }
        let (last, time) = (self.raft.last(), self.raft.log_time());
        let asked =
            |(waiter, bytes): &(Waiter, Bytes)| self.asked(waiter.client, waiter.request, bytes);
        let job = self.executor().write_job(Writes {
            uncommitted,
            first: LogId::new(term, last.index.next()),
            time,
            requests: requests.iter().map(asked).collect(),
            max_value_bytes: self.requests.limits.max_value_bytes,
            max_script_time: self.requests.limits.max_script_time,
            spare_bytes: self.spare_memory(),
        });
        self.outputs.push_back(DriverOutput::Execute(job));
        self.execution.running = Some(Running::Writes { last, time, since: self.now, requests });
        self.execution.has_read = false;
        true
    }

    /// The entries that aren't applied yet. `None` if a job should wait until they are fewer.
    fn uncommitted(&mut self) -> Option<Vec<Batch>> {
        let span =
            Span { first: self.state().applied().index.next(), last: self.raft.last().index };
        self.execution.ends.retain(|end| *end >= span.first);
        if span.first > span.last {
            return Some(Vec::new());
        }
        let batches: Vec<Batch> =
            self.recent.holds(span.first).then(|| self.recent.slices(span))?.collect();
        let is_few = batches.iter().map(Batch::bytes_len).sum::<usize>() <= FEW_BYTES;
        (is_few || self.execution.ends.len() < UNCOMMITTED_JOBS).then_some(batches)
    }

    fn next_write(&mut self) -> Option<(Waiter, Bytes)> {
        let execution = &mut self.execution;
        let (waiter, command) = execution.writes.pop_front()?;
        execution.bytes -= weight(&command);
        execution.earliest.take_if(|_| execution.writes.is_empty() && execution.reads.is_empty());
        Some((waiter, command))
    }

    fn refuse_next(&mut self, reason: Refusal) -> bool {
        self.next_write().map(|(it, _)| self.refuse(it.client, it.request, reason)).is_some()
    }

    pub(super) fn job_done(&mut self, JobReport(results): JobReport) {
        self.report_slow_job();
        match self.execution.running.take().expect("a job was given") {
            Running::Writes { last, time, requests, .. } => {
                self.propose_executed(last, time, requests, results);
                for (waiter, command) in take(&mut self.execution.held) {
                    self.execution.bytes -= weight(&command);
                    self.write(waiter, command);
                }
            }
            Running::Read(read) => match results.into_iter().next() {
                Some(Executed::Answered(answered)) => self.answer_read(&read, answered),
                other => unreachable!("{other:?} doesn't answer a read"),
            },
        }
    }

    /// Tells the operator if the job that has just ended has kept writes waiting.
    fn report_slow_job(&mut self) {
        let script = self.executor().take_slowest_script();
        let Execution { running, writes, held, slow_jobs, .. } = &mut self.execution;
        let own = match running {
            Some(Running::Writes { requests, .. }) => requests.first(),
            _ => None,
        };
        let oldest = [own, writes.front(), held.front()].into_iter().flatten();
        let oldest_write = oldest.map(|(waiter, _)| waiter.since).min();
        if let Some(report) = slow_jobs.end(self.now, script, oldest_write) {
            self.notice(report);
        }
    }

    /// Proposes the entries of a job, as far as each follows the one that the job has seen before it.
    fn propose_executed(
        &mut self,
        mut last: LogId,
        time: LogTime,
        requests: Vec<(Waiter, Bytes)>,
        results: Vec<Executed>,
    ) {
        let (mut requests, mut results) = (VecDeque::from(requests), results.into_iter());
        while let Some(result) = results.next() {
            let is_next = self.raft.last() == last && self.raft.leads() == Some(last.term);
            if !is_next || self.stopping.is_stopping() {
                // They may be all that is left of an earlier state.
                self.files.free(Box::new((result, results)));
                break;
            }
            let (waiter, _) = requests.pop_front().expect("each result has its request");
            match result {
                Executed::Entry { kind, payload, reply, denial, prepared } => {
                    denial.inspect(|text| self.clients.note_denial(waiter.client, text));
                    last.index = last.index.next();
                    self.propose(
                        kind,
                        Proposal { waiter: Some(waiter), payload, time: Some(time) },
                    );
                    if self.raft.last() == last {
                        self.execution.replies.extend(reply.map(|it| (last, it)));
                        prepared.into_iter().for_each(|it| self.replica.machine.prepare(last, it));
                    }
                }
                Executed::Refused((code, text)) => {
                    self.clients.refuse(waiter.client, waiter.request, code, &text);
                }
                Executed::Answered(_) => unreachable!("a write isn't answered before its commit"),
            }
        }
        let execution = &mut self.execution;
        execution.ends.push_back(self.raft.last().index);
        for (waiter, command) in requests.into_iter().rev() {
            execution.bytes += weight(&command);
            execution.note_deadline(waiter.deadline);
            execution.writes.push_front((waiter, command));
        }
    }

    /// Refuses the requests whose deadline has passed before their job, and drops replies that nobody took.
    pub(super) fn expire_executions(&mut self) {
        let (applied, now) = (self.replica.applying.applied(), self.now);
        self.execution.replies.retain(|(id, _)| id.index > applied);
        if self.execution.earliest.take_if(|at| *at <= now).is_none() {
            return;
        }
        for read in take(&mut self.execution.reads) {
            if read.deadline > now {
                self.execution.note_deadline(read.deadline);
                self.execution.reads.push_back(read);
            } else {
                self.execution.bytes -= weight(&read.query);
                self.clients.refuse(
                    read.client,
                    read.request,
                    RefusalCode::TimedOut,
                    EXECUTOR_BUSY,
                );
            }
        }
        let queued = take(&mut self.execution.writes);
        self.execution.writes = self.expire_writes(queued);
        let held = take(&mut self.execution.held);
        self.execution.held = self.expire_writes(held);
    }

    /// Refuses the writes whose deadline has passed, and returns the others.
    fn expire_writes(
        &mut self,
        mut writes: VecDeque<(Waiter, Bytes)>,
    ) -> VecDeque<(Waiter, Bytes)> {
        writes.retain(|(waiter, command)| {
            let has_time = waiter.deadline > self.now;
            if has_time {
                self.execution.note_deadline(waiter.deadline);
            } else {
                self.execution.bytes -= weight(command);
                let text = "timed out before the leader executed it; nothing was done";
                self.clients.refuse(waiter.client, waiter.request, RefusalCode::TimedOut, text);
            }
            has_time
        });
        writes
    }
}
