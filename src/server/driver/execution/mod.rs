//! Schedules the *jobs* of the executor thread, one at a time: writes that the leader executes
//! before they become entries, and reads that are too long for a turn of the event loop.
//! [`Executor`] has the interface. [`own_machine`] has the jobs of a program's own machine.
//!
//! It guards that executed writes are serializable.
//! A job of writes runs on a clone of the applied state with the uncommitted entries on top. Its
//! results count only once its own entries are committed, whoever leads then. These entries must
//! directly follow those that the job has seen. So other writes wait meanwhile, and if the log has
//! changed all the same, the requests are executed again.
//!
//! The life of a write that needs execution:
//!
//! 1. [`Execution::queue_write`] puts it into `writes`.
//! 2. [`Execution::begin_job`] moves it into a job. While that runs, it *holds the log*: all writes that
//!    arrive wait in `held_writes`.
//! 3. [`Execution::job_done`] proposes its entry, and keeps its reply in `replies`. Then the held writes
//!    are handled as if they had just arrived.
//! 4. When the entry is applied, [`Execution::take_reply`] gives the reply to the client.

mod held_replies;
mod long_answers;
mod machine_jobs;
mod own_machine;
mod reads;
mod slow_jobs;
mod suspects;
mod timeouts;
mod writes;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::{Index, LogId, LogTime, Time};

use self::held_replies::HeldReplies;
use self::long_answers::LongAnswers;
pub(crate) use self::machine_jobs::AppliedEntry;
use self::own_machine::MachineJob;
pub(crate) use self::own_machine::{MachineResult, is_machine_overloaded};
pub(crate) use self::reads::read_for_executor;
use self::slow_jobs::SlowJobs;
use self::suspects::Suspects;
use super::access::Access;
use super::clients::{ClientRead, Clients, RequestRefusal};
use super::core::{
    ClientId, Core, DriverOutput, Job, JobReport, Outbox, Problem, Waiter, earliest,
};
use super::log::{Log, STALLED_COMMIT};
use super::replica::Replica;
use super::service::{Allowance, Executor, SpareBytes, Submitted};

/// The most bytes of requests that wait for a job, or for its end. A single request may be longer.
const MAX_WAITING_BYTES: usize = 64 << 20;

/// What a waiting request takes beside its own bytes.
const REQUEST_OVERHEAD_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Execution {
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
    long_answers: LongAnswers,
    suspects: Suspects,
    slow_jobs: SlowJobs,
    /// A program's stalled machine isn't reported again before this.
    next_stall_report: Time,
    /// Whether the last tick has found the running job in that machine's `hash`.
    is_hashing: bool,
}

/// What the next job may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) allowance: Allowance,
    pub(crate) spare_bytes: SpareBytes,
    /// The used and the available bytes of memory, as monitors are told them.
    pub(crate) memory_gauge: (u64, Option<u64>),
    /// Whether writes should wait for the memory that the commit of earlier ones will free.
    pub(crate) awaits_commit: bool,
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
    pub(crate) const fn holds_log(&self) -> bool {
        matches!(self.running, Some(RunningJob::Writes(_)))
    }

    /// For how long the present job has kept all other writes waiting.
    pub(crate) const fn holds_log_for(&self, now: Time) -> Duration {
        match &self.running {
            Some(RunningJob::Writes(job)) => now.since(job.began),
            _ => Duration::ZERO,
        }
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.running.is_none() && self.waiting_bytes == 0
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        earliest([self.earliest_deadline, self.suspects.deadline()])
    }

    /// Takes the reply for an entry that was just applied, if a job has made one.
    pub(crate) fn take_reply(&mut self, id: LogId) -> Option<BytesMut> {
        self.replies.take(id)
    }

    /// The memory that executed writes keep until their entries, which follow `applied`, are applied.
    pub(crate) fn uncommitted_bytes(&self, applied: LogId) -> usize {
        self.replies.memory_bytes_after(applied)
    }

    /// The same, with the long answers that aren't encoded yet.
    pub(crate) fn held_bytes(&self, applied: LogId) -> usize {
        self.long_answers.held_bytes() + self.uncommitted_bytes(applied)
    }

    /// What has kept this leader's executor from all writes for long, if anything has.
    pub(crate) fn problem(&self, core: &Core) -> Option<Problem> {
        let blocked = self.holds_log_for(core.now());
        if blocked >= STALLED_COMMIT {
            let text = format!("a script or command has blocked all writes for {blocked:.1?}");
            return Some(("writes_blocked", text));
        }
        core.raft().leads()?;
        let (method, busy) = self.machine_stall(core, STALLED_COMMIT)?;
        let text = format!("the state machine has been busy with `{method}` for {busy:.1?}");
        Some(("writes_blocked", text))
    }

    /// Counts the time of the running job from now.
    pub(crate) const fn restart_clock(&mut self, now: Time) {
        self.slow_jobs.begin(now);
    }

    pub(crate) const fn job_bytes(&self) -> usize {
        self.job_bytes
    }

    /// The request that is being executed, with its client.
    fn running_request(&self) -> Option<(ClientId, u64)> {
        match self.running.as_ref()? {
            RunningJob::Read(read) => Some((read.client, read.request)),
            RunningJob::Writes(job) => {
                let write = job.writes.get(self.position_in_job.load(Ordering::Relaxed))?;
                Some((write.waiter.client, write.waiter.request))
            }
            RunningJob::HeavyEntry(_) | RunningJob::Machine(_) => None,
        }
    }

    /// Accounts for a new request, unless too many wait.
    fn admit(&mut self, core: &Core, request: &[u8], deadline: Time) -> Result<(), RequestRefusal> {
        if self.waiting_bytes > 0 && self.waiting_bytes + request.len() > MAX_WAITING_BYTES {
            return Err(RequestRefusal::busy(core));
        }
        self.count_in(request, deadline);
        Ok(())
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

/// The jobs of the store.
impl Execution {
    /// Whether the executor thread is idle, and work waits for it.
    pub(crate) fn may_begin_job(&self, replica: &Replica) -> bool {
        self.running.is_none() && (self.waiting_bytes > 0 || replica.unprepared_entry().is_some())
    }

    /// Gives the idle executor thread its next job. Returns whether it has made progress, which may also be a refusal.
    pub(crate) fn begin_job(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        log: &Log,
        replica: &mut Replica,
        access: &Access,
        grant: Grant,
    ) -> bool {
        self.slow_jobs.begin(core.now());
        if let Some(entry) = replica.unprepared_entry() {
            let job = executor(replica).entry_job(entry.clone());
            self.start_job(
                core.outbox(),
                job,
                RunningJob::HeavyEntry(entry.first()),
                grant.allowance,
            );
            return true;
        }
        // Reads and writes take turns.
        if self.last_job_was_read {
            return self.begin_writes(core, clients, log, replica, access, grant)
                || self.begin_read(core, clients, replica, access, grant);
        }
        self.begin_read(core, clients, replica, access, grant)
            || self.begin_writes(core, clients, log, replica, access, grant)
    }

    fn start_job(
        &mut self,
        outbox: &mut Outbox,
        job: Job,
        running: RunningJob,
        allowance: Allowance,
    ) {
        outbox.output(DriverOutput::Execute(job));
        self.last_job_was_read = matches!(running, RunningJob::Read(_));
        self.running = Some(running);
        self.job_bytes = allowance.bytes;
        self.position_in_job.store(0, Ordering::Relaxed);
        self.suspects.begin_job(outbox.now());
    }

    /// Takes the results of the running job from the executor thread.
    pub(crate) fn job_done(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        replica: &mut Replica,
        report: JobReport,
    ) {
        // The report needs the job, so it comes before the job is taken.
        self.report_slow_job(core.outbox(), replica);
        self.clear_suspects(clients, replica);
        self.job_bytes = 0;
        let results = report.into_result();
        match self.running.take().expect("a job was given") {
            RunningJob::Writes(job) => self.propose_executed(core, clients, replica, job, results),
            RunningJob::Read(read) => self.read_done(core, clients, replica, &read, results),
            RunningJob::HeavyEntry(id) => replica.entry_prepared(core.outbox(), id, results),
            RunningJob::Machine(job) => unreachable!("{job:?} isn't a job of the store"),
        }
    }

    /// Tells the operator if the job that has just ended has kept writes waiting.
    fn report_slow_job(&mut self, outbox: &mut Outbox, replica: &Replica) {
        let script = executor(replica).take_slowest_script();
        let Execution { running, writes, held_writes, slow_jobs, .. } = self;
        let first_of_job = match running {
            Some(RunningJob::Writes(job)) => job.writes.first(),
            _ => None,
        };
        let first_writes =
            [first_of_job, writes.front(), held_writes.front()].into_iter().flatten();
        let oldest_write = first_writes.map(|write| write.waiter.since).min();
        if let Some(report) = slow_jobs.end(outbox.now(), script, oldest_write) {
            outbox.notice(report);
        }
    }
}

fn executor(replica: &Replica) -> &dyn Executor {
    replica.machine().executor().expect("only a machine with an executor has such requests")
}

fn submitted(
    clients: &Clients,
    access: &Access,
    client: ClientId,
    id: u64,
    bytes: &Bytes,
) -> Submitted {
    let identity = (!access.is_ignored()).then(|| clients.identity(client));
    Submitted { id, bytes: bytes.clone(), identity }
}
