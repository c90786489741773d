//! Schedules the [jobs](super::machine_jobs) of a custom state machine, and handles their results.
//!
//! The event loop never calls a custom (application-defined) state machine, so a slow one can't
//! delay heartbeats. Instead, `JobScheduler` runs one job at a time on the executor thread, and
//! queues queries in `reads` meanwhile. The event loop sees only the sessions, users and settings
//! as of the last job.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use raft_model::events::RoleChangeReason;
use raft_model::{Batch, IndexRange};
use raft_state::machine::Error;
use raft_state::machine::snapshot::SnapshotImage;

use super::machine_jobs::{self, MachineQuery, MachineReport};
use super::{JobScheduler, RunningJob};
use crate::driver::access::AccessControl;
use crate::driver::clients::{ClientRead, Clients};
use crate::driver::consensus::{DriverOutput, FatalError, Job, JobReport, Outbox, RaftHandle};
use crate::driver::log::{Log, STALL_TIMEOUT};
use crate::driver::replica::Replica;
use crate::driver::service::{AppliedRun, CustomMachineService, LocalReads, MachineState};

/// The maximum number of entries or queries per job. The event loop sends all their replies in one
/// iteration.
const MAX_JOB_ENTRIES: u64 = 1024;
const MAX_JOB_QUERIES: usize = 256;

/// How long a leader keeps leadership while its state machine computes a hash, which by default
/// reads a whole snapshot. The other nodes compute the same hash, so a transfer would only fail the
/// pending requests.
const HASH_STALL_TIMEOUT: Duration = Duration::from_secs(5 * 60);

#[derive(Debug)]
pub(super) enum MachineJob {
    Apply(Vec<Batch>),
    Query(Vec<ClientRead>),
    /// Captures an *image*, the point-in-time view of the state from which a snapshot is written.
    TakeImage,
}

/// The result of a job, for other driver components to process.
#[derive(Debug)]
pub(crate) enum MachineResult {
    /// A prefix of the entries in `batches` was applied, resulting in `state`.
    Applied {
        state: MachineState,
        batches: Vec<Batch>,
        run: AppliedRun,
    },
    Queried(Vec<(ClientRead, Result<BytesMut, Error>)>),
    Image(Box<SnapshotImage>),
}

impl MachineJob {
    /// The name of the state machine method to report in events.
    const fn method_name(&self, is_hashing: bool) -> &'static str {
        match self {
            _ if is_hashing => "hash",
            MachineJob::Apply(_) => "apply",
            MachineJob::Query(_) => "query",
            MachineJob::TakeImage => "snapshot",
        }
    }
}

impl JobScheduler {
    /// Makes the next query job serve `reads` for up to one time slice.
    pub(crate) fn schedule_local_reads(&mut self, reads: Arc<dyn LocalReads>) {
        self.local_reads = Some(reads);
    }
}

/// Starting jobs. These methods return whether they made progress, which includes rejecting a
/// request.
impl JobScheduler {
    pub(crate) fn start_next_machine_job(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        log: &mut Log,
        replica: &mut Replica,
        access: &AccessControl,
        needs_image: bool,
    ) -> bool {
        if self.running.is_some() || custom_machine(replica).check_failure().is_err() {
            return false;
        }
        if replica.is_loading_in_place() {
            // The node has dropped its data to load a snapshot, so this call only rejects the
            // queued queries.
            return self.start_query_job(consensus, clients, replica, access);
        }
        if needs_image {
            let job = machine_jobs::snapshot_job(custom_machine(replica).clone_handle());
            return self.submit_machine_job(consensus.outbox(), job, MachineJob::TakeImage);
        }
        // Alternate between queries and entries. But if the state machine has applied entries
        // without a call to its `commit` method, an apply job must make that call before any query.
        if self.last_job_was_read || custom_machine(replica).needs_commit() {
            return self.start_apply_job(consensus, log, replica)
                || self.start_query_job(consensus, clients, replica, access);
        }
        self.start_query_job(consensus, clients, replica, access)
            || self.start_apply_job(consensus, log, replica)
    }

    fn start_apply_job(
        &mut self,
        consensus: &mut RaftHandle,
        log: &mut Log,
        replica: &mut Replica,
    ) -> bool {
        let batches = entries_for_job(consensus, log, replica);
        if batches.is_empty() && !custom_machine(replica).needs_commit() {
            return false;
        }
        let job = machine_jobs::apply_job(custom_machine(replica).clone_handle(), batches.clone());
        self.submit_machine_job(consensus.outbox(), job, MachineJob::Apply(batches))
    }

    fn start_query_job(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
        access: &AccessControl,
    ) -> bool {
        let had_reads = !self.reads.is_empty();
        let mut reads = Vec::new();
        let mut queries = Vec::new();
        while reads.len() < MAX_JOB_QUERIES
            && let Some(read) = self.reads.pop_front()
        {
            self.untrack_request(&read.query);
            // While the read was queued, its client may have fallen behind on reading replies, or
            // lost its permissions.
            let Some(read) = access.admit_read(consensus, clients, replica, read) else { continue };
            let requester = clients.requester(read.client, replica.common_state().permissions());
            let user = requester.user().map(str::to_owned);
            queries.push(MachineQuery { user, bytes: read.query.clone() });
            reads.push(read);
        }
        // Local reads wait whenever a stale read would be rejected, and must not delay a shutdown.
        let can_read = replica.check_read_floor(consensus).is_ok() && !consensus.is_stopping();
        let local_reads = self.local_reads.take_if(|_| can_read);
        if reads.is_empty() && local_reads.is_none() {
            return had_reads;
        }
        let machine = custom_machine(replica).clone_handle();
        let job = machine_jobs::query_job(machine, local_reads, queries);
        self.submit_machine_job(consensus.outbox(), job, MachineJob::Query(reads))
    }

    fn submit_machine_job(&mut self, outbox: &mut Outbox, job: Job, running: MachineJob) -> bool {
        outbox.push_output(DriverOutput::Execute(job));
        self.slow_jobs.start_job(outbox.now());
        self.is_hashing = false;
        self.last_job_was_read = matches!(running, MachineJob::Query(_));
        self.running = Some(RunningJob::Machine(running));
        true
    }
}

/// Completing jobs.
impl JobScheduler {
    pub(crate) fn on_machine_job_done(
        &mut self,
        outbox: &mut Outbox,
        replica: &Replica,
        report: JobReport,
    ) -> Result<Option<MachineResult>, FatalError> {
        let Some(RunningJob::Machine(job)) = self.running.take() else {
            unreachable!("a custom state machine runs only machine jobs")
        };
        // Log replay keeps any state machine busy, and is reported by separate events.
        if let Some(busy_for) = self.slow_jobs.finish_job(outbox.now())
            && replica.replay_progress().is_none()
        {
            outbox
                .emit_event(replica.slow_machine_event(job.method_name(self.is_hashing), busy_for));
        }
        let report: Result<MachineReport, FatalError> = report.downcast();
        let result = match (job, report?) {
            (MachineJob::Query(mut reads), MachineReport::Queried(responses)) => {
                self.requeue_reads(reads.split_off(responses.len()));
                MachineResult::Queried(reads.into_iter().zip(responses).collect())
            }
            // A snapshot was installed meanwhile, and is about to replace this state.
            (_, report) if replica.is_loading_in_place() => {
                outbox.defer_drop(Box::new(report));
                return Ok(None);
            }
            (MachineJob::Apply(batches), MachineReport::Applied { state, run }) => {
                MachineResult::Applied { state, batches, run }
            }
            (MachineJob::TakeImage, MachineReport::Image(image)) => MachineResult::Image(image),
            (job, report) => unreachable!("{report:?} isn't the result of {job:?}"),
        };
        Ok(Some(result))
    }

    /// Returns the reads that a job didn't reach to the front of the queue.
    fn requeue_reads(&mut self, reads: Vec<ClientRead>) {
        for read in reads.into_iter().rev() {
            self.track_request(&read.query, read.deadline);
            self.reads.push_front(read);
        }
    }
}

/// Stall detection.
impl JobScheduler {
    /// Returns the running state machine method and the job's duration, if that is at least
    /// `threshold`.
    pub(super) fn machine_stall(
        &self,
        consensus: &RaftHandle,
        threshold: Duration,
    ) -> Option<(&'static str, Duration)> {
        let Some(RunningJob::Machine(job)) = &self.running else { return None };
        let busy_for = self.slow_jobs.running_for(consensus.now());
        (busy_for >= threshold).then_some((job.method_name(self.is_hashing), busy_for))
    }

    /// Reports a stalled state machine and transfers leadership. A leader with a stalled state
    /// machine still sends heartbeats, so no other node would take over on its own.
    pub(crate) fn check_machine_stall(&mut self, consensus: &mut RaftHandle, replica: &Replica) {
        self.is_hashing = replica.has_custom_machine() && custom_machine(replica).is_hashing();
        let Some((method, busy_for)) = self.machine_stall(consensus, STALL_TIMEOUT) else { return };
        if consensus.now() < self.next_stall_report_at {
            return;
        }
        self.next_stall_report_at = consensus.now() + STALL_TIMEOUT;
        consensus.emit_event(replica.slow_machine_event(method, busy_for));
        if self.is_hashing && busy_for < HASH_STALL_TIMEOUT {
            return;
        }
        if consensus.is_active_leader() {
            consensus.transfer_leadership(RoleChangeReason::MachineStalled);
        }
    }
}

fn custom_machine(replica: &Replica) -> &dyn CustomMachineService {
    replica.machine().as_custom().expect("only a custom state machine runs machine jobs")
}

fn entries_for_job(consensus: &RaftHandle, log: &mut Log, replica: &mut Replica) -> Vec<Batch> {
    let applied = replica.applied_index();
    let mut last = replica.commit_index().min(applied + MAX_JOB_ENTRIES);
    if custom_machine(replica).is_on_disk() {
        // Otherwise a power loss could leave the state machine ahead of the log, unable to resume.
        last = last.min(consensus.raft().durable_index());
    }
    let max_entries = last.0.saturating_sub(applied.0) as usize;
    match replica.next_batch(log, max_entries) {
        // The returned batch is only one log write. Take all pending batches from the cache
        // instead, so that one state machine commit covers them.
        Some(_) if log.cache().contains(applied.next()) => {
            log.cache().slices(IndexRange { first: applied.next(), last }).collect()
        }
        Some(from_disk) => vec![from_disk],
        None => Vec::new(),
    }
}
