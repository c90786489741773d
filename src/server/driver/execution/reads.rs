//! Reads that need execution, such as Redis commands. Each is first tried on the event loop, and
//! moves to a job on the executor thread if it is slow.

use raft_model::LogTime;
use raft_wire::Consistency;

use super::{JobBudget, JobScheduler, RunningJob, executor, executor_request};
use crate::driver::access::{AccessControl, audit_read};
use crate::driver::clients::{ClientRead, Clients, MAX_PASSING_REPLY_BYTES, RequestError};
use crate::driver::consensus::RaftHandle;
use crate::driver::replica::Replica;
use crate::driver::service::{
    ExecutionResult, ExecutorRead, MemoryBudget, ReadOutput, ReadReply, TryReadError,
};

/// The event loop measures the cost of reads in reply bytes. An attempt that produces no response
/// may have done the maximum work allowed on the event loop, and is charged this amount. A
/// completed read is charged a quarter of it, plus the size of its reply.
const DEFERRED_READ_COST_BYTES: usize = 256 << 10;
const COMPLETED_READ_COST_BYTES: usize = DEFERRED_READ_COST_BYTES / 4;

impl JobScheduler {
    /// Executes a read against the current state. A slow read is queued for a job instead, and a
    /// read that would observe an expired key is deferred until an entry has deleted or hidden the
    /// key. A read that `must_be_small` is parked if it is large or slow. Returns the cost, expressed
    /// in reply bytes.
    pub(crate) fn execute_read(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        replica: &mut Replica,
        read: ClientRead,
        request: &ExecutorRead,
        must_be_small: bool,
    ) -> usize {
        match executor(replica).try_read(request) {
            Ok(output) if must_be_small && !is_small(&output) => clients.park_large_read(read),
            Err(TryReadError::TooSlow) if must_be_small => clients.park_large_read(read),
            Ok(output) => {
                return COMPLETED_READ_COST_BYTES
                    + self.send_read_reply(consensus, clients, replica, &read, output);
            }
            Err(TryReadError::ExpiredKey) => replica.defer_read(consensus, clients, read),
            Err(TryReadError::TooSlow) => self.queue_read(consensus, clients, read),
        }
        DEFERRED_READ_COST_BYTES
    }

    /// Queues a read for an executor job.
    pub(crate) fn queue_read(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        read: ClientRead,
    ) {
        match self.admit(consensus, &read.query, read.deadline) {
            Ok(()) => self.reads.push_back(read),
            Err(error) => clients.reject_read(&read, &error),
        }
    }

    /// Starts a job for the next queued read. Returns whether a read left the queue.
    pub(super) fn start_read_job(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        replica: &mut Replica,
        access: &AccessControl,
        budget: JobBudget,
    ) -> bool {
        let Some(read) = self.reads.pop_front() else { return false };
        self.untrack_request(&read.query);
        // While the read was queued, its client may have fallen behind on reading replies, and keys
        // may have expired.
        let Some(read) = clients.admit_read(read) else { return true };
        if replica.is_loading_in_place() {
            clients.reject_read(&read, &RequestError::LoadingSnapshot);
            return true;
        }
        let JobBudget { memory_budget, memory_gauge, .. } = budget;
        let request = to_executor_read(
            consensus,
            clients,
            replica,
            access,
            &read,
            memory_budget,
            memory_gauge,
        );
        if replica.machine().next_key_expiry().is_some_and(|expiry| expiry <= request.log_time) {
            replica.defer_read(consensus, clients, read);
            return true;
        }
        let job = executor(replica).read_job(request);
        self.submit_job(consensus.outbox(), job, RunningJob::Read(read), memory_budget);
        true
    }

    pub(super) fn on_read_job_done(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
        read: &ClientRead,
        results: Vec<ExecutionResult>,
    ) {
        // During the job, the node dropped its data to load a snapshot. A streaming response would
        // keep the old data in memory while the snapshot loads.
        if replica.is_loading_in_place() {
            consensus.outbox().defer_drop(Box::new(results));
            return clients.reject_read(read, &RequestError::LoadingSnapshot);
        }
        let Some(ExecutionResult::Read(output)) = results.into_iter().next() else {
            unreachable!("a read job always returns a read result")
        };
        self.send_read_reply(consensus, clients, replica, read, output);
    }

    /// Sends the reply, or starts streaming it. Returns the number of bytes encoded so far.
    fn send_read_reply(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
        read: &ClientRead,
        ReadOutput { reply, denial, queue_delay, .. }: ReadOutput,
    ) -> usize {
        match denial {
            Some(denial) => clients.record_denial(read.client, denial),
            None => audit_read(consensus.outbox(), clients, replica, read),
        }
        if let Some(delay) = queue_delay {
            clients.on_gate_queue_delay(consensus.now(), delay);
        }
        let (reply_bytes, encoded_bytes) = match reply {
            ReadReply::Frames(frames) => {
                let len = frames.len();
                clients.reply_with_frames(read.client, frames);
                (len, len)
            }
            ReadReply::Streaming(response) => {
                let len = response.parts.remaining_bytes();
                self.start_streaming_response(consensus.outbox(), clients, replica, read, response);
                (len, 0)
            }
        };
        clients.on_read_served(consensus.now(), read, reply_bytes);
        encoded_bytes
    }
}

fn is_small(output: &ReadOutput) -> bool {
    matches!(&output.reply, ReadReply::Frames(frames) if frames.len() <= MAX_PASSING_REPLY_BYTES)
        && !output.lacked_memory
}

pub(crate) fn to_executor_read(
    consensus: &RaftHandle,
    clients: &Clients,
    replica: &Replica,
    access: &AccessControl,
    read: &ClientRead,
    memory_budget: MemoryBudget,
    memory_gauge: (u64, Option<u64>),
) -> ExecutorRead {
    let mut log_time = read.log_time.expect("a read has a log time once it is being served");
    // A stale read doesn't wait for an entry that deletes expired keys. It reads as of just
    // before the first expiry.
    if read.consistency == Consistency::Stale
        && let Some(expiry) = replica.machine().next_key_expiry()
    {
        log_time = log_time.min(LogTime(expiry.0.saturating_sub(1)));
    }
    ExecutorRead {
        request: executor_request(clients, access, read.client, read.request_id, &read.query),
        log_time,
        staleness: consensus.staleness(),
        max_script_time: consensus.limits().max_script_time,
        memory_budget,
        memory_gauge,
    }
}
