//! Schedules the [jobs](super::super::machine_jobs) of a program's own machine, and takes their results.
//!
//! The event loop never calls such a machine, so a slow one delays no heartbeat. It sees only the sessions, users
//! and settings as of the last job.

use std::time::Duration;

use bytes::BytesMut;

use super::RunningJob;
use crate::machine::Error;
use crate::model::{Batch, Span};
use crate::node::driver::clients::ClientRead;
use crate::node::driver::executor::{Executed, Job};
use crate::node::driver::log::STALLED;
use crate::node::driver::machine_jobs::{self, AppliedEntry, MachineReport, Query};
use crate::node::driver::own_service::OwnMachine;
use crate::node::driver::replica::Next;
use crate::node::driver::service::Machine;
use crate::node::driver::{Driver, DriverOutput, Notice};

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
impl Driver {
    fn own_machine(&self) -> &dyn OwnMachine {
        self.replica.machine.as_own().expect("only a program's own machine has these jobs")
    }

    pub(super) fn begin_machine_job(&mut self) -> bool {
        if self.execution.running.is_some() || self.own_machine().check_failure().is_err() {
            return false;
        }
        if self.is_loading_in_place() {
            // This only refuses the queries that wait.
            return self.begin_queries();
        }
        if self.awaits_image() {
            let job = machine_jobs::take_image(self.own_machine().handle());
            return self.start_machine_job(job, MachineJob::TakeImage);
        }
        if self.execution.last_job_was_read || self.own_machine().needs_commit() {
            return self.begin_applying() || self.begin_queries();
        }
        self.begin_queries() || self.begin_applying()
    }

    fn begin_applying(&mut self) -> bool {
        let batches = self.entries_for_job();
        if batches.is_empty() && !self.own_machine().needs_commit() {
            return false;
        }
        let job = machine_jobs::apply(self.own_machine().handle(), batches.clone());
        self.start_machine_job(job, MachineJob::Apply(batches))
    }

    fn entries_for_job(&mut self) -> Vec<Batch> {
        let applied = self.replica.applying.applied();
        let mut last = self.replica.applying.committed().min(applied + MAX_JOB_ENTRIES);
        if self.own_machine().is_on_disk() {
            // Otherwise a power cut could leave the machine ahead of the log, and it couldn't resume.
            last = last.min(self.raft.durable());
        }
        let count = last.0.saturating_sub(applied.0) as usize;
        match self.replica.applying.next(&self.recent, count) {
            // That is only one write to the log. A commit should cover all that wait.
            Next::Entries(_) if self.recent.holds(applied.next()) => {
                self.recent.slices(Span { first: applied.next(), last }).collect()
            }
            Next::Entries(from_disk) => vec![from_disk],
            Next::OnDisk(read) => {
                self.files.reads.push(read);
                Vec::new()
            }
            Next::Nothing => Vec::new(),
        }
    }

    fn begin_queries(&mut self) -> bool {
        let had_reads = !self.execution.reads.is_empty();
        let mut reads = Vec::new();
        let mut queries = Vec::new();
        while reads.len() < MAX_JOB_QUERIES
            && let Some(read) = self.execution.reads.pop_front()
        {
            self.execution.count_out(&read.query);
            // While the read waited, its client may have fallen behind with its replies, or lost its rights.
            let Some(read) = self.admit_read(read) else { continue };
            let requester =
                self.clients.requester(read.client, self.replica.machine.common().permissions());
            let user = requester.user().map(str::to_owned);
            queries.push(Query { user, bytes: read.query.clone() });
            reads.push(read);
        }
        if reads.is_empty() {
            return had_reads;
        }
        let job = machine_jobs::answer(self.own_machine().handle(), queries);
        self.start_machine_job(job, MachineJob::Answer(reads))
    }

    fn start_machine_job(&mut self, job: Job, running: MachineJob) -> bool {
        self.outputs.push_back(DriverOutput::Execute(job));
        self.execution.slow_jobs.begin(self.now);
        self.execution.is_hashing = false;
        self.execution.last_job_was_read = matches!(running, MachineJob::Answer(_));
        self.execution.running = Some(RunningJob::Machine(running));
        true
    }
}

/// Ending a job.
impl Driver {
    pub(super) fn machine_job_done(&mut self, job: MachineJob, mut results: Vec<Executed>) {
        // A replay keeps any machine busy, and has events of its own.
        if let Some(busy) = self.execution.slow_jobs.end_series(self.now)
            && self.replay().is_none()
        {
            self.report_slow_machine(job.method(self.execution.is_hashing), busy);
        }
        let report = match results.pop() {
            Some(Executed::Machine(Ok(report))) => report,
            Some(Executed::Machine(Err(halt))) => return self.halt(halt),
            other => unreachable!("{other:?} isn't the result of a machine's job"),
        };
        match (job, report) {
            (MachineJob::Answer(reads), MachineReport::Answered(answers)) => {
                self.queries_answered(reads, answers);
            }
            // A snapshot was installed meanwhile, and is about to replace this state.
            (_, report) if self.is_loading_in_place() => self.files.free(Box::new(report)),
            (MachineJob::Apply(batches), MachineReport::Applied { state, entries }) => {
                self.batch_applied(state, &batches, entries);
            }
            (MachineJob::TakeImage, MachineReport::Image(image)) => self.image_taken(*image),
            (job, report) => unreachable!("{report:?} isn't the result of {job:?}"),
        }
    }

    fn batch_applied(
        &mut self,
        Machine(state): Machine,
        batches: &[Batch],
        results: Vec<AppliedEntry>,
    ) {
        self.replica.machine = state;
        for (entry, result) in batches.iter().flat_map(Batch::iter).zip(results) {
            self.entry_applied(entry, result.applied, result.steps, Some(&result.answer));
        }
        self.review_access();
        self.announce_applied();
    }

    /// Sends the answers. The reads that the job had no time for go back to the front of the queue.
    fn queries_answered(
        &mut self,
        mut reads: Vec<ClientRead>,
        answers: Vec<Result<BytesMut, Error>>,
    ) {
        for read in reads.drain(answers.len()..).rev() {
            self.execution.count_in(&read.query, read.deadline);
            self.execution.reads.push_front(read);
        }
        for (read, answer) in reads.iter().zip(answers) {
            self.reply_to_query(read, Some(answer));
        }
    }
}

/// A machine that doesn't keep up.
impl Driver {
    /// Whether this leader must refuse writes for now. Nothing else bounds how far its machine falls behind.
    pub(in crate::node::driver) fn is_machine_overloaded(&self) -> bool {
        let is_far_behind =
            || self.replica.applying.applied() + MAX_UNAPPLIED_ENTRIES <= self.raft.last().index;
        self.runs_own_machine() && self.leadership.leads.is_some() && self.lags() && is_far_behind()
    }

    /// The method that the machine is busy with, and for how long, once that is `at_least` so long.
    pub(in crate::node::driver) fn machine_stall(
        &self,
        at_least: Duration,
    ) -> Option<(&'static str, Duration)> {
        let Some(RunningJob::Machine(job)) = &self.execution.running else { return None };
        let busy = self.execution.slow_jobs.running_for(self.now);
        (busy >= at_least).then_some((job.method(self.execution.is_hashing), busy))
    }

    pub(in crate::node::driver) fn report_slow_machine(
        &mut self,
        method: &'static str,
        busy: Duration,
    ) {
        let machine = self.machine_name.expect("only a program's own machine has methods");
        self.notice(Notice::SlowMachine { machine, busy, method });
    }

    /// A leader with a stalled machine still sends heartbeats, so no other node would take over by itself.
    pub(in crate::node::driver) fn check_machine(&mut self) {
        self.execution.is_hashing = self.runs_own_machine() && self.own_machine().is_hashing();
        let Some((method, busy)) = self.machine_stall(STALLED) else { return };
        if self.now < self.execution.next_stall_report {
            return;
        }
        self.execution.next_stall_report = self.now + STALLED;
        self.report_slow_machine(method, busy);
        if self.execution.is_hashing && busy < STALLED_HASH {
            return;
        }
        if self.leadership.leads.is_some() && !self.stopping.is_stopping() {
            self.transfer_away("the node's state machine is stalled");
        }
    }
}
