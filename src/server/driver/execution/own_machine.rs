//! Schedules the [jobs](super::machine_jobs) of a program's own machine, and takes their results.
//!
//! The event loop never calls such a machine, so a slow one delays no heartbeat. It sees only the sessions, users
//! and settings as of the last job.

use std::time::Duration;

use bytes::BytesMut;
use raft_model::{Batch, Span};
use raft_state::machine::Error;
use raft_state::machine::snapshot::Image;

use super::machine_jobs::{self, AppliedEntry, MachineReport, Query};
use super::{Execution, RunningJob};
use crate::driver::access::Access;
use crate::driver::clients::{ClientRead, Clients};
use crate::driver::core::{Core, DriverOutput, Halt, Job, JobReport, Outbox};
use crate::driver::log::{Log, STALLED};
use crate::driver::replica::Replica;
use crate::driver::service::{MachineState, OwnMachine};

/// The most entries or queries of one job. The event loop sends all their replies in one turn.
const MAX_JOB_ENTRIES: u64 = 1024;
const MAX_JOB_QUERIES: usize = 256;

/// A leader whose machine lags takes no writes while so many entries wait for it.
const MAX_UNAPPLIED_ENTRIES: u64 = 4 * MAX_JOB_ENTRIES;

/// A leader stays for this long while its machine computes a hash, which by default reads a whole snapshot. The other
/// nodes compute the same one, so a transfer would only fail the requests that wait.
const STALLED_HASH: Duration = Duration::from_secs(5 * 60);

#[derive(Debug)]
pub(super) enum MachineJob {
    Apply(Vec<Batch>),
    Answer(Vec<ClientRead>),
    TakeImage,
}

/// What a job has brought for other parts.
#[derive(Debug)]
pub(crate) enum MachineResult {
    /// The first entries of `batches` were applied, which has led to this state.
    Applied {
        state: MachineState,
        batches: Vec<Batch>,
        entries: Vec<AppliedEntry>,
    },
    Answered(Vec<(ClientRead, Result<BytesMut, Error>)>),
    Image(Box<Image>),
}

impl MachineJob {
    /// The method of the machine that an event names.
    const fn method(&self, is_hashing: bool) -> &'static str {
        match self {
            _ if is_hashing => "hash",
            MachineJob::Apply(_) => "apply",
            MachineJob::Answer(_) => "query",
            MachineJob::TakeImage => "snapshot",
        }
    }
}

/// Beginning a job. These return whether they have made progress, which may also be a refusal.
impl Execution {
    pub(crate) fn begin_machine_job(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        log: &mut Log,
        replica: &mut Replica,
        access: &Access,
        wants_image: bool,
    ) -> bool {
        if self.running.is_some() || own_machine(replica).check_failure().is_err() {
            return false;
        }
        if replica.is_loading_in_place() {
            // This only refuses the queries that wait.
            return self.begin_queries(core, clients, replica, access);
        }
        if wants_image {
            let job = machine_jobs::take_image(own_machine(replica).handle());
            return self.start_machine_job(core.outbox(), job, MachineJob::TakeImage);
        }
        if self.last_job_was_read || own_machine(replica).needs_commit() {
            return self.begin_applying(core, log, replica)
                || self.begin_queries(core, clients, replica, access);
        }
        self.begin_queries(core, clients, replica, access)
            || self.begin_applying(core, log, replica)
    }

    fn begin_applying(&mut self, core: &mut Core, log: &mut Log, replica: &mut Replica) -> bool {
        let batches = entries_for_job(core, log, replica);
        if batches.is_empty() && !own_machine(replica).needs_commit() {
            return false;
        }
        let job = machine_jobs::apply(own_machine(replica).handle(), batches.clone());
        self.start_machine_job(core.outbox(), job, MachineJob::Apply(batches))
    }

    fn begin_queries(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        replica: &Replica,
        access: &Access,
    ) -> bool {
        let had_reads = !self.reads.is_empty();
        let mut reads = Vec::new();
        let mut queries = Vec::new();
        while reads.len() < MAX_JOB_QUERIES
            && let Some(read) = self.reads.pop_front()
        {
            self.count_out(&read.query);
            // While the read waited, its client may have fallen behind with its replies, or lost its rights.
            let Some(read) = access.admit_read(core, clients, replica, read) else { continue };
            let requester = clients.requester(read.client, replica.state().permissions());
            let user = requester.user().map(str::to_owned);
            queries.push(Query { user, bytes: read.query.clone() });
            reads.push(read);
        }
        if reads.is_empty() {
            return had_reads;
        }
        let job = machine_jobs::answer(own_machine(replica).handle(), queries);
        self.start_machine_job(core.outbox(), job, MachineJob::Answer(reads))
    }

    fn start_machine_job(&mut self, outbox: &mut Outbox, job: Job, running: MachineJob) -> bool {
        outbox.output(DriverOutput::Execute(job));
        self.slow_jobs.begin(outbox.now());
        self.is_hashing = false;
        self.last_job_was_read = matches!(running, MachineJob::Answer(_));
        self.running = Some(RunningJob::Machine(running));
        true
    }
}

/// Ending a job.
impl Execution {
    pub(crate) fn machine_job_done(
        &mut self,
        outbox: &mut Outbox,
        replica: &Replica,
        report: JobReport,
    ) -> Result<Option<MachineResult>, Halt> {
        let Some(RunningJob::Machine(job)) = self.running.take() else {
            unreachable!("a program's own machine has no other jobs")
        };
        // A replay keeps any machine busy, and has events of its own.
        if let Some(busy) = self.slow_jobs.end_series(outbox.now())
            && replica.replay().is_none()
        {
            outbox.notice(replica.slow_machine(job.method(self.is_hashing), busy));
        }
        let report: Result<MachineReport, Halt> = report.into_result();
        let result = match (job, report?) {
            (MachineJob::Answer(mut reads), MachineReport::Answered(answers)) => {
                self.requeue(reads.split_off(answers.len()));
                MachineResult::Answered(reads.into_iter().zip(answers).collect())
            }
            // A snapshot was installed meanwhile, and is about to replace this state.
            (_, report) if replica.is_loading_in_place() => {
                outbox.free(Box::new(report));
                return Ok(None);
            }
            (MachineJob::Apply(batches), MachineReport::Applied { state, entries }) => {
                MachineResult::Applied { state, batches, entries }
            }
            (MachineJob::TakeImage, MachineReport::Image(image)) => MachineResult::Image(image),
            (job, report) => unreachable!("{report:?} isn't the result of {job:?}"),
        };
        Ok(Some(result))
    }

    /// The reads that a job had no time for go back to the front of the queue.
    fn requeue(&mut self, reads: Vec<ClientRead>) {
        for read in reads.into_iter().rev() {
            self.count_in(&read.query, read.deadline);
            self.reads.push_front(read);
        }
    }
}

/// A machine that doesn't keep up.
impl Execution {
    /// The method that the machine is busy with, and for how long, once that is `at_least` so long.
    pub(super) fn machine_stall(
        &self,
        core: &Core,
        at_least: Duration,
    ) -> Option<(&'static str, Duration)> {
        let Some(RunningJob::Machine(job)) = &self.running else { return None };
        let busy = self.slow_jobs.running_for(core.now());
        (busy >= at_least).then_some((job.method(self.is_hashing), busy))
    }

    /// A leader with a stalled machine still sends heartbeats, so no other node would take over by itself.
    pub(crate) fn check_machine(&mut self, core: &mut Core, replica: &Replica) {
        self.is_hashing = replica.runs_own_machine() && own_machine(replica).is_hashing();
        let Some((method, busy)) = self.machine_stall(core, STALLED) else { return };
        if core.now() < self.next_stall_report {
            return;
        }
        self.next_stall_report = core.now() + STALLED;
        core.notice(replica.slow_machine(method, busy));
        if self.is_hashing && busy < STALLED_HASH {
            return;
        }
        if core.is_active_leader() {
            core.transfer_away("the node's state machine is stalled");
        }
    }
}

/// Whether this leader must refuse writes for now. Nothing else bounds how far its machine falls behind.
pub(crate) fn is_machine_overloaded(core: &Core, replica: &Replica) -> bool {
    let is_far_behind = || replica.applied() + MAX_UNAPPLIED_ENTRIES <= core.raft().last().index;
    replica.runs_own_machine() && core.is_leader() && replica.lags(core) && is_far_behind()
}

fn own_machine(replica: &Replica) -> &dyn OwnMachine {
    replica.machine().as_own().expect("only a program's own machine has these jobs")
}

fn entries_for_job(core: &Core, log: &mut Log, replica: &mut Replica) -> Vec<Batch> {
    let applied = replica.applied();
    let mut last = replica.committed().min(applied + MAX_JOB_ENTRIES);
    if own_machine(replica).is_on_disk() {
        // Otherwise a power cut could leave the machine ahead of the log, and it couldn't resume.
        last = last.min(core.raft().durable());
    }
    let count = last.0.saturating_sub(applied.0) as usize;
    match replica.next_batch(log, count) {
        // That is only one write to the log. A commit should cover all that wait.
        Some(_) if log.recent().holds(applied.next()) => {
            log.recent().slices(Span { first: applied.next(), last }).collect()
        }
        Some(from_disk) => vec![from_disk],
        None => Vec::new(),
    }
}
