//! Schedules the *jobs* of the executor thread, one at a time: writes that the leader executes
//! before they become log entries, and reads that are too slow for one event loop iteration.
//! [`Executor`] is the interface to the state machine. [`custom_machine`] schedules the jobs of a
//! custom state machine.
//!
//! This module ensures that executed writes are serializable. A write job runs on a clone of the
//! applied state with the uncommitted entries applied on top. Its results take effect only once its
//! own entries are committed, under whichever leader. These entries must directly follow the
//! entries that the job has seen. Other writes therefore wait while the job runs, and if the log
//! changes anyway, the requests are executed again.
//!
//! The life cycle of a write that needs execution:
//!
//! 1. [`JobScheduler::queue_write`] adds it to `writes`.
//! 2. [`JobScheduler::start_next_job`] moves it into a job. The job *blocks proposals* while it
//!    runs: all new writes wait in the queue of the `flow` component.
//! 3. [`JobScheduler::on_job_done`] proposes its entry and stores its reply in `replies`.
//! 4. When the entry is applied, [`JobScheduler::take_reply`] returns the reply for the client.

mod custom_machine;
mod machine_jobs;
mod pending_replies;
mod reads;
mod slow_jobs;
mod streaming_responses;
mod suspects;
mod timeouts;
mod writes;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::events::HealthCode;
use raft_model::{Index, LogId, LogTime, Time};

use self::custom_machine::MachineJob;
pub(crate) use self::custom_machine::MachineResult;
use self::pending_replies::PendingReplies;
pub(crate) use self::reads::to_executor_read;
use self::slow_jobs::SlowJobDetector;
use self::streaming_responses::StreamingResponses;
use self::suspects::SuspectTracker;
use super::access::AccessControl;
use super::clients::{ClientRead, Clients, RequestError};
use super::consensus::{
    ClientId, DriverOutput, HealthProblem, Job, JobReport, Outbox, RaftHandle, Waiter, earliest,
};
use super::flow::{FlowControl, Lane, Quota};
use super::log::{COMMIT_STALL_TIMEOUT, Log};
use super::replica::Replica;
use super::service::{Executor, ExecutorRequest, LocalReads, MemoryBudget, WriteHeadroom};

/// The maximum total size of the queued reads. A single read may exceed it.
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// The memory overhead of a queued request, in addition to its payload.
const REQUEST_OVERHEAD_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct JobScheduler {
    /// The job that the executor thread is working on.
    running: Option<RunningJob>,
    /// The memory budget of the running job, or 0 if there is none.
    job_bytes: usize,
    /// The position in the running job of the write that is being executed.
    position_in_job: Arc<AtomicUsize>,
    /// The writes and reads that are waiting for a job. The writes are those of at most one job.
    writes: VecDeque<ClientWrite>,
    reads: VecDeque<ClientRead>,
    /// The memory used by the two queues above. It is 0 if and only if both are empty.
    queued_bytes: usize,
    /// The embedding application's reads, if the next query job should serve them.
    local_reads: Option<Arc<dyn LocalReads>>,
    /// A lower bound on the deadlines of the queued requests. The request that set it may have left
    /// its queue.
    earliest_deadline: Option<Time>,
    /// Used to alternate between read jobs and write jobs.
    last_job_was_read: bool,
    /// The last entry of each of the latest write jobs, newest first.
    latest_job_ends: [Index; writes::MAX_UNCOMMITTED_JOBS],
    /// The replies for entries that aren't applied yet.
    replies: PendingReplies,
    /// The read responses that aren't fully encoded yet.
    streaming_responses: StreamingResponses,
    /// Tracks a long-running request, which is suspected as the cause if the node crashes.
    suspects: SuspectTracker,
    slow_jobs: SlowJobDetector,
    /// The earliest time at which a stalled custom state machine is reported again.
    next_stall_report_at: Time,
    /// Whether the running job was in the custom state machine's `hash` method at the last tick.
    is_hashing: bool,
}

/// The resources that the next job may use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobBudget {
    pub(crate) memory_budget: MemoryBudget,
    /// How many bytes each kind of write may still add to the data.
    pub(crate) headroom: WriteHeadroom,
    /// The estimated memory usage and its limit in bytes, as reported to monitoring.
    pub(crate) memory_gauge: (u64, Option<u64>),
    /// Whether writes should wait until earlier writes commit and free their memory.
    pub(crate) must_wait_for_commit: bool,
}

#[derive(Debug)]
struct ClientWrite {
    waiter: Waiter,
    command: Bytes,
    quota: Quota,
}

#[derive(Debug)]
enum RunningJob {
    Read(ClientRead),
    Writes(WriteJob),
    /// Applies an entry that has too many effects for the event loop.
    HeavyEntry(LogId),
    /// A job of a custom state machine.
    Machine(MachineJob),
}

#[derive(Debug)]
struct WriteJob {
    /// The last entry that the job has seen. The job's entries must directly follow it.
    prev_entry: LogId,
    log_time: LogTime,
    started_at: Time,
    writes: Vec<ClientWrite>,
}

impl JobScheduler {
    /// Whether a running job depends on the current end of the log, so that no other write may be
    /// proposed.
    pub(crate) const fn blocks_proposals(&self) -> bool {
        matches!(self.running, Some(RunningJob::Writes(_)))
    }

    /// How long the running job has been blocking all other writes.
    pub(crate) const fn proposals_blocked_for(&self, now: Time) -> Duration {
        match &self.running {
            Some(RunningJob::Writes(job)) => now.since(job.started_at),
            _ => Duration::ZERO,
        }
    }

    pub(crate) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.running.is_none() && self.queued_bytes == 0
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        earliest([self.earliest_deadline, self.suspects.deadline()])
    }

    /// Takes the reply for an entry that was just applied, if a job produced one.
    pub(crate) fn take_reply(&mut self, id: LogId) -> Option<BytesMut> {
        self.replies.take(id)
    }

    /// The memory that executed writes retain until their entries, which follow `applied`, are
    /// applied.
    pub(crate) fn uncommitted_bytes(&self, applied: LogId) -> usize {
        self.replies.memory_bytes_after(applied)
    }

    /// `uncommitted_bytes` plus the memory of the streaming responses that aren't fully encoded
    /// yet.
    pub(crate) fn retained_bytes(&self, applied: LogId) -> usize {
        self.streaming_responses.owned_bytes() + self.uncommitted_bytes(applied)
    }

    /// Returns a health problem if this leader's executor has been blocking all writes for too
    /// long.
    pub(crate) fn health_problem(&self, consensus: &RaftHandle) -> Option<HealthProblem> {
        let blocked_for = self.proposals_blocked_for(consensus.now());
        if blocked_for >= COMMIT_STALL_TIMEOUT {
            let message =
                format!("a script or command has blocked all writes for {blocked_for:.1?}");
            return Some((HealthCode::WritesBlocked, message));
        }
        consensus.raft().leadership_term()?;
        let (method, busy_for) = self.machine_stall(consensus, COMMIT_STALL_TIMEOUT)?;
        let message = format!("the state machine has been busy with `{method}` for {busy_for:.1?}");
        Some((HealthCode::WritesBlocked, message))
    }

    /// Measures the running job's duration from `now`.
    pub(crate) const fn reset_job_timer(&mut self, now: Time) {
        self.slow_jobs.start_job(now);
    }

    pub(crate) const fn busy_time(&self) -> Duration {
        self.slow_jobs.busy_time
    }

    pub(crate) const fn job_bytes(&self) -> usize {
        self.job_bytes
    }

    /// The client id and request id of the request that is being executed.
    fn running_request(&self) -> Option<(ClientId, u64)> {
        match self.running.as_ref()? {
            RunningJob::Read(read) => Some((read.client, read.request_id)),
            RunningJob::Writes(job) => {
                let write = job.writes.get(self.position_in_job.load(Ordering::Relaxed))?;
                Some((write.waiter.client, write.waiter.request_id))
            }
            RunningJob::HeavyEntry(_) | RunningJob::Machine(_) => None,
        }
    }

    /// Accounts for a new request, or rejects it if the queues are full.
    fn admit(
        &mut self,
        consensus: &RaftHandle,
        request: &[u8],
        deadline: Time,
    ) -> Result<(), RequestError> {
        if self.queued_bytes > 0 && self.queued_bytes + request.len() > MAX_QUEUED_BYTES {
            return Err(RequestError::busy(consensus));
        }
        self.track_request(request, deadline);
        Ok(())
    }

    /// Accounts for a request that joins one of the queues.
    fn track_request(&mut self, request: &[u8], deadline: Time) {
        self.queued_bytes += request.len() + REQUEST_OVERHEAD_BYTES;
        self.track_deadline(deadline);
    }

    /// Accounts for a request that leaves its queue.
    const fn untrack_request(&mut self, request: &[u8]) {
        self.queued_bytes -= request.len() + REQUEST_OVERHEAD_BYTES;
    }

    fn track_deadline(&mut self, deadline: Time) {
        let earliest = self.earliest_deadline.map_or(deadline, |earliest| earliest.min(deadline));
        self.earliest_deadline = Some(earliest);
    }

    fn pop_write(&mut self) -> Option<ClientWrite> {
        let write = self.writes.pop_front()?;
        self.untrack_request(&write.command);
        if self.writes.is_empty() && self.reads.is_empty() {
            self.earliest_deadline = None;
        }
        Some(write)
    }
}

/// Jobs for the key-value store.
impl JobScheduler {
    /// Whether the executor thread is idle and has work waiting.
    pub(crate) fn can_start_job(&self, replica: &Replica) -> bool {
        self.running.is_none() && (self.queued_bytes > 0 || replica.unprepared_entry().is_some())
    }

    /// Submits the next job to the idle executor thread. Returns whether it made progress, which
    /// includes rejecting a request.
    pub(crate) fn start_next_job(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        log: &Log,
        replica: &mut Replica,
        access: &AccessControl,
        budget: JobBudget,
    ) -> bool {
        self.slow_jobs.start_job(consensus.now());
        // A heavy entry comes first, because nothing is applied until its job has finished.
        if let Some(entry) = replica.unprepared_entry() {
            let job = executor(replica).heavy_entry_job(entry.clone());
            self.submit_job(
                consensus.outbox(),
                job,
                RunningJob::HeavyEntry(entry.first()),
                budget.memory_budget,
            );
            return true;
        }
        // Alternate between reads and writes.
        if self.last_job_was_read {
            return self.start_write_job(consensus, clients, log, replica, access, budget)
                || self.start_read_job(consensus, clients, replica, access, budget);
        }
        self.start_read_job(consensus, clients, replica, access, budget)
            || self.start_write_job(consensus, clients, log, replica, access, budget)
    }

    fn submit_job(
        &mut self,
        outbox: &mut Outbox,
        job: Job,
        running: RunningJob,
        memory_budget: MemoryBudget,
    ) {
        outbox.push_output(DriverOutput::Execute(job));
        self.last_job_was_read = matches!(running, RunningJob::Read(_));
        self.running = Some(running);
        self.job_bytes = memory_budget.bytes;
        self.position_in_job.store(0, Ordering::Relaxed);
        self.suspects.start_job(outbox.now());
    }

    /// Handles the results of the job that the executor thread has finished.
    pub(crate) fn on_job_done(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        log: &mut Log,
        replica: &mut Replica,
        flow: &mut FlowControl,
        report: JobReport,
    ) {
        // This reads `self.running`, so it must come before the job is taken.
        self.report_slow_job(consensus.outbox(), replica, flow);
        self.clear_suspect(clients, replica);
        self.job_bytes = 0;
        let results = report.downcast();
        match self.running.take().expect("a job is running") {
            RunningJob::Writes(job) => {
                self.propose_job_results(consensus, clients, log, replica, flow, (job, results))
            }
            RunningJob::Read(read) => {
                self.on_read_job_done(consensus, clients, replica, &read, results)
            }
            RunningJob::HeavyEntry(id) => {
                replica.on_entry_prepared(consensus.outbox(), id, results)
            }
            RunningJob::Machine(job) => unreachable!("{job:?} isn't a key-value store job"),
        }
    }

    /// Emits an event if the job that just finished delayed writes.
    fn report_slow_job(&mut self, outbox: &mut Outbox, replica: &Replica, flow: &FlowControl) {
        let slowest_script = executor(replica).take_slowest_script();
        let JobScheduler { running, writes, slow_jobs, .. } = self;
        let first_in_job = match running {
            Some(RunningJob::Writes(job)) => job.writes.first(),
            _ => None,
        };
        let waiters =
            [first_in_job, writes.front()].into_iter().flatten().map(|write| write.waiter);
        let waiting = flow.next_waiting(Lane::ALL).map(|(_, write)| write.waiter);
        let oldest_write_at = waiters.chain(waiting).map(|waiter| waiter.received_at).min();
        if let Some(event) =
            slow_jobs.finish_store_job(outbox.now(), slowest_script, oldest_write_at)
        {
            outbox.emit_event(event);
        }
    }
}

fn executor(replica: &Replica) -> &dyn Executor {
    replica
        .machine()
        .executor()
        .expect("only a state machine with an executor has executed requests")
}

fn executor_request(
    clients: &Clients,
    access: &AccessControl,
    client: ClientId,
    id: u64,
    bytes: &Bytes,
) -> ExecutorRequest {
    let identity = (!access.is_bypassed()).then(|| clients.identity(client));
    ExecutorRequest { id, bytes: bytes.clone(), identity }
}
