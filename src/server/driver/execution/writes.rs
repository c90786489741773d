//! Write jobs: queues writes, runs them in batches on the executor thread, and proposes the
//! resulting entries. The parent module describes the life cycle of a write.
//!
//! A job runs on a clone of the applied state, with all later entries applied on top. Its own
//! entries must directly follow those, so any write that arrives during a job waits,
//! whether or not it needs execution.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use raft_model::{Index, LogId, Term};

use super::pending_replies::PendingReply;
use super::{
    ClientWrite, JobBudget, JobScheduler, RunningJob, WriteJob, executor, executor_request,
};
use crate::driver::access::AccessControl;
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::{ClientId, RaftHandle, Waiter};
use crate::driver::flow::{FlowControl, Load, Quota, Room, Run, WriteId};
use crate::driver::log::{Log, Proposal};
use crate::driver::members::has_lowest_level;
use crate::driver::replica::Replica;
use crate::driver::service::{ExecutionResult, ExecutorWrites};

/// No write job starts while this many bytes of replies are waiting for their entries to commit.
const MAX_PENDING_REPLY_BYTES: usize = 16 << 20;

const MAX_JOB_REQUESTS: usize = 64;

/// Each job may have to reapply the uncommitted entries. So while this many jobs have uncommitted
/// entries, the next job takes writes only if those entries total at most `MAX_REAPPLY_BYTES`.
pub(super) const MAX_UNCOMMITTED_JOBS: usize = 2;
const MAX_REAPPLY_BYTES: u64 = 16 << 10;

impl JobScheduler {
    /// Whether any write is being executed, or is about to be.
    pub(crate) fn has_writes(&self) -> bool {
        self.blocks_proposals() || !self.writes.is_empty()
    }

    /// Whether the next job can take another write, with `unapplied_bytes` in the log after the
    /// entry `applied`. A write that had to wait for a commit here would keep others from its room.
    pub(crate) fn can_take_write(&self, applied: Index, unapplied_bytes: u64) -> bool {
        let has_few_jobs = self.latest_job_ends[MAX_UNCOMMITTED_JOBS - 1] <= applied;
        (has_few_jobs || unapplied_bytes <= MAX_REAPPLY_BYTES)
            && self.writes.len() < MAX_JOB_REQUESTS
    }

    /// The writes of the next job, which have been admitted but aren't in the log yet.
    #[inline]
    pub(crate) fn queued_writes(&self) -> Load {
        let bytes = self.writes.iter().map(|write| write.command.len() as u64).sum();
        Load { bytes, entries: self.writes.len() as u64 }
    }

    /// Queues a write for the next job.
    pub(crate) fn queue_write(&mut self, waiter: Waiter, command: Bytes, quota: Quota) {
        self.track_request(&command, waiter.deadline);
        self.writes.push_back(ClientWrite { waiter, command, quota });
    }

    /// Starts a job for the queued writes, if possible. Returns whether any write left the queue.
    pub(super) fn start_write_job(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        log: &Log,
        replica: &Replica,
        access: &AccessControl,
        budget: JobBudget,
    ) -> bool {
        let Some(first) = self.writes.front() else { return false };
        let Waiter { client, request_id, .. } = first.waiter;
        let term = match term_for_job(consensus, clients, client) {
            Ok(term) => term,
            Err(error) => {
                self.pop_write();
                clients.reject(client, request_id, &error);
                return true;
            }
        };
        if self.replies.frame_bytes() >= MAX_PENDING_REPLY_BYTES || budget.must_wait_for_commit {
            return false;
        }
        let Some(unapplied) = log.cached_entries_after(consensus, replica.applied_index()) else {
            return false;
        };
        // A new leader first applies an entry of its own term, and with it all earlier ones.
        if replica.common_state().applied().term != term || !has_lowest_level(consensus, replica) {
            return false;
        }

        let writes = self.take_writes_for_job(clients);
        let prev_entry = consensus.raft().last_log_id();
        let log_time = consensus.raft().log_time();
        let JobBudget { memory_budget, headroom, .. } = budget;
        let to_request = |write: &ClientWrite| {
            executor_request(
                clients,
                access,
                write.waiter.client,
                write.waiter.request_id,
                &write.command,
            )
        };
        let job = executor(replica).write_job(ExecutorWrites {
            uncommitted: unapplied,
            first_entry: LogId::new(term, prev_entry.index.next()),
            log_time,
            requests: writes.iter().map(to_request).collect(),
            max_value_bytes: consensus.limits().max_value_bytes,
            max_script_time: consensus.limits().max_script_time,
            headroom,
            memory_budget,
            position: Arc::clone(&self.position_in_job),
        });
        let running = RunningJob::Writes(WriteJob {
            prev_entry,
            log_time,
            started_at: consensus.now(),
            writes,
        });
        self.submit_job(consensus.outbox(), job, running, memory_budget);
        true
    }

    /// Takes the next writes, stopping before the first one whose client has unread replies.
    fn take_writes_for_job(&mut self, clients: &Clients) -> Vec<ClientWrite> {
        let mut writes = Vec::new();
        while let Some(next) = self.writes.front()
            && !clients.has_reply_backlog(next.waiter.client)
        {
            writes.extend(self.pop_write());
        }
        writes
    }

    /// Proposes a job's entries for as long as each directly follows the entry that it was executed
    /// after. The remaining writes return to the front of the queue.
    pub(super) fn propose_job_results(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        log: &mut Log,
        replica: &mut Replica,
        flow: &mut FlowControl,
        (job, results): (WriteJob, Vec<ExecutionResult>),
    ) {
        // The writes need no room now, since they had it when they were admitted.
        let mut run = Run::new(consensus, Room::default(), job.writes[0].waiter.received_at);
        // The entry that the next result must directly follow.
        let mut last_entry = job.prev_entry;
        let mut writes = VecDeque::from(job.writes);
        let mut results = results.into_iter();
        while let Some(result) = results.next() {
            let is_contiguous = consensus.raft().last_log_id() == last_entry
                && consensus.raft().leadership_term() == Some(last_entry.term);
            if !is_contiguous || consensus.is_stopping() {
                // The results may hold the last references to a large state, so another thread
                // drops them.
                consensus.outbox().defer_drop(Box::new((result, results)));
                break;
            }
            let ClientWrite { waiter, quota, .. } =
                writes.pop_front().expect("each result has its write");
            run.quota = quota;
            match result {
                ExecutionResult::Entry { kind, payload, reply, denial, prepared, copied_bytes } => {
                    if let Some(denial) = denial {
                        clients.record_denial(waiter.client, denial);
                    }
                    last_entry.index = last_entry.index.next();
                    let proposal =
                        Proposal { kind, payload: &payload, executed_at: Some(job.log_time) };
                    if let Err(error) =
                        append_result(&mut run, consensus, log, replica, flow, proposal, waiter)
                    {
                        clients.reject(waiter.client, waiter.request_id, &error);
                    }
                    // If no entry was appended, the next iteration exits the loop.
                    if consensus.raft().last_log_id() != last_entry {
                        continue;
                    }
                    if let Some(frames) = reply {
                        self.replies.push(PendingReply { entry: last_entry, frames, copied_bytes });
                    }
                    // `prepared` is the state after the entry, which spares the leader from
                    // applying it.
                    if let Some(prepared) = prepared {
                        replica.set_prepared(last_entry, prepared);
                    }
                }
                ExecutionResult::Rejected(error) => {
                    clients.reject(waiter.client, waiter.request_id, &error);
                }
                other => unreachable!("{other:?} isn't the result of a write"),
            }
        }
        flow.finish_run(consensus, run);
        self.latest_job_ends.rotate_right(1);
        self.latest_job_ends[0] = consensus.raft().last_log_id().index;
        for write in writes.into_iter().rev() {
            self.track_request(&write.command, write.waiter.deadline);
            self.writes.push_front(write);
        }
    }
}

/// Appends the entry of an executed write, unless the job also held an earlier attempt of it.
fn append_result(
    run: &mut Run,
    consensus: &mut RaftHandle,
    log: &mut Log,
    replica: &mut Replica,
    flow: &mut FlowControl,
    proposal: Proposal<'_>,
    waiter: Waiter,
) -> Result<(), RequestError> {
    let write = WriteId::of_entry(proposal.kind, proposal.payload);
    if let Some(earlier) = write.and_then(|write| flow.find_earlier_attempt(replica, write)) {
        flow.join(LogId::new(consensus.raft().last_log_id().term, earlier), waiter);
        return Ok(());
    }
    // The execution may have used up the request's timeout, so that restarts for the commit.
    let deadline = consensus.now() + waiter.deadline.since(waiter.received_at);
    let id = run
        .append(consensus, log, replica, proposal, Waiter { deadline, ..waiter })
        .map_err(|error| RequestError::from_raft_error(error, consensus))?;
    flow.on_write_appended(replica, write, id.index);
    Ok(())
}

/// The term in which this client's write can be executed.
fn term_for_job(
    consensus: &RaftHandle,
    clients: &Clients,
    client: ClientId,
) -> Result<Term, RequestError> {
    let Some(term) = consensus.raft().leadership_term() else {
        return Err(RequestError::not_leader(consensus));
    };
    if consensus.is_stopping() {
        return Err(RequestError::Stopping);
    }
    // Replies can be far larger than their requests, so a client that isn't reading them is
    // rejected.
    if clients.has_reply_backlog(client) {
        return Err(RequestError::busy(consensus));
    }
    Ok(term)
}
