//! Jobs of writes: from the queue to the proposal of their entries.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use raft_model::{Batch, LogId, Span, Term};

use super::held_replies::HeldReply;
use super::{ClientWrite, Execution, Grant, RunningJob, WriteJob, executor, submitted};
use crate::driver::access::Access;
use crate::driver::clients::{Clients, RequestRefusal};
use crate::driver::core::{ClientId, Core, Proposal, Waiter};
use crate::driver::log::Log;
use crate::driver::replica::Replica;
use crate::driver::service::{Executed, Writes};

/// No job of writes begins while replies of this many bytes wait for their commit.
const MAX_REPLY_BYTES: usize = 16 << 20;

const MAX_JOB_REQUESTS: usize = 64;

/// Each job may have to apply the uncommitted entries again. So while the entries of this many jobs
/// are uncommitted, the next one begins only if they have at most `FEW_UNCOMMITTED_BYTES`.
const MAX_UNCOMMITTED_JOBS: usize = 2;
const FEW_UNCOMMITTED_BYTES: usize = 16 << 10;

impl Execution {
    /// Lets a write wait until the job has ended. It is checked only then, against the log as it is then.
    pub(crate) fn hold_write(
        &mut self,
        core: &Core,
        waiter: Waiter,
        command: Bytes,
    ) -> Result<(), RequestRefusal> {
        self.admit(core, &command, waiter.deadline)?;
        self.held_writes.push_back(ClientWrite { waiter, command });
        Ok(())
    }

    /// Lets a write wait for a job that executes it.
    pub(crate) fn queue_write(
        &mut self,
        core: &Core,
        waiter: Waiter,
        command: Bytes,
    ) -> Result<(), RequestRefusal> {
        self.admit(core, &command, waiter.deadline)?;
        self.writes.push_back(ClientWrite { waiter, command });
        Ok(())
    }

    /// Takes the next write that has waited for the end of a job.
    pub(crate) fn pop_held_write(&mut self) -> Option<(Waiter, Bytes)> {
        let ClientWrite { waiter, command } = self.held_writes.pop_front()?;
        self.count_out(&command);
        if self.held_writes.is_empty() {
            // After a flood, the empty queue would keep megabytes.
            self.held_writes.shrink_to_fit();
        }
        Some((waiter, command))
    }

    pub(super) fn begin_writes(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        log: &Log,
        replica: &Replica,
        access: &Access,
        grant: Grant,
    ) -> bool {
        let Some(first) = self.writes.front() else { return false };
        let Waiter { client, request, .. } = first.waiter;
        let term = match term_for_job(core, clients, client) {
            Ok(term) => term,
            Err(refusal) => {
                self.pop_write();
                clients.refuse(client, request, &refusal);
                return true;
            }
        };
        if self.replies.frame_bytes() >= MAX_REPLY_BYTES || grant.awaits_commit {
            return false;
        }
        let Some(uncommitted) = self.uncommitted_entries(core, log, replica) else { return false };
        // A new leader first applies an entry of its own term, and with it all earlier ones.
        if replica.state().applied().term != term {
            return false;
        }

        let writes = self.take_writes_for_job(clients);
        let follows = core.raft().last();
        let log_time = core.raft().log_time();
        let Grant { allowance, spare_bytes, .. } = grant;
        let submit = |write: &ClientWrite| {
            submitted(clients, access, write.waiter.client, write.waiter.request, &write.command)
        };
        let job = executor(replica).write_job(Writes {
            uncommitted,
            first: LogId::new(term, follows.index.next()),
            time: log_time,
            requests: writes.iter().map(submit).collect(),
            max_value_bytes: core.limits().max_value_bytes,
            max_script_time: core.limits().max_script_time,
            spare_bytes,
            allowance,
            position: Arc::clone(&self.position_in_job),
        });
        let running = RunningJob::Writes(WriteJob { follows, log_time, began: core.now(), writes });
        self.start_job(core.outbox(), job, running, allowance);
        true
    }

    /// The next writes, up to the first whose client has unread replies.
    fn take_writes_for_job(&mut self, clients: &Clients) -> Vec<ClientWrite> {
        let mut writes = Vec::new();
        while writes.len() < MAX_JOB_REQUESTS
            && let Some(next) = self.writes.front()
            && !clients.has_unread(next.waiter.client)
        {
            writes.extend(self.pop_write());
        }
        writes
    }

    /// The entries that aren't applied yet. `None` if a job should wait until they are fewer.
    fn uncommitted_entries(
        &mut self,
        core: &Core,
        log: &Log,
        replica: &Replica,
    ) -> Option<Vec<Batch>> {
        let span =
            Span { first: replica.state().applied().index.next(), last: core.raft().last().index };
        self.uncommitted_job_ends.retain(|end| *end >= span.first);
        if span.first > span.last {
            return Some(Vec::new());
        }
        // They must all be in memory.
        if !log.recent().holds(span.first) {
            return None;
        }
        let batches: Vec<Batch> = log.recent().slices(span).collect();
        let are_few = batches.iter().map(Batch::bytes_len).sum::<usize>() <= FEW_UNCOMMITTED_BYTES;
        let has_few_jobs = self.uncommitted_job_ends.len() < MAX_UNCOMMITTED_JOBS;
        (are_few || has_few_jobs).then_some(batches)
    }

    /// Proposes the entries of a job, as long as each directly follows the one that the job has
    /// seen before it. The writes that are left go back to the front of the queue.
    pub(super) fn propose_executed(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        replica: &mut Replica,
        job: WriteJob,
        results: Vec<Executed>,
    ) {
        // The entry that the next result must directly follow.
        let mut last = job.follows;
        let mut writes = VecDeque::from(job.writes);
        let mut results = results.into_iter();
        while let Some(result) = results.next() {
            let is_next = core.raft().last() == last && core.raft().leads() == Some(last.term);
            if !is_next || core.is_stopping() {
                // The results may hold the last references to a large state, so another thread
                // drops them.
                core.outbox().free(Box::new((result, results)));
                break;
            }
            let waiter = writes.pop_front().expect("each result has its write").waiter;
            match result {
                Executed::Entry { kind, payload, reply, denial, prepared, copied_bytes } => {
                    if let Some(denial) = denial {
                        clients.note_denial(waiter.client, denial);
                    }
                    last.index = last.index.next();
                    core.propose(
                        kind,
                        Proposal { waiter: Some(waiter), payload, time: Some(job.log_time) },
                    );
                    // If the core has refused the entry, the next round ends the loop.
                    if core.raft().last() != last {
                        continue;
                    }
                    if let Some(frames) = reply {
                        self.replies.push(HeldReply { entry: last, frames, copied_bytes });
                    }
                    if let Some(prepared) = prepared {
                        replica.prepare(last, prepared);
                    }
                }
                Executed::Refused(refusal) => {
                    clients.refuse(waiter.client, waiter.request, &refusal);
                }
                other => unreachable!("{other:?} isn't the result of a write"),
            }
        }
        self.uncommitted_job_ends.push_back(core.raft().last().index);
        for write in writes.into_iter().rev() {
            self.count_in(&write.command, write.waiter.deadline);
            self.writes.push_front(write);
        }
    }
}

/// The term in which this client's write can be executed.
fn term_for_job(core: &Core, clients: &Clients, client: ClientId) -> Result<Term, RequestRefusal> {
    let Some(term) = core.raft().leads() else { return Err(RequestRefusal::not_leader(core)) };
    if core.is_stopping() {
        return Err(RequestRefusal::Stopping);
    }
    // Replies can be far longer than their requests, so a client that doesn't read them gets no more.
    if clients.has_unread(client) {
        return Err(RequestRefusal::busy(core));
    }
    Ok(term)
}
