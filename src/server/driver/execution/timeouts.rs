//! Rejects requests that time out while they are waiting for an executor job.

use std::mem;

use super::{ClientWrite, JobScheduler};
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::RaftHandle;
use crate::driver::replica::Replica;

impl JobScheduler {
    /// Rejects the queued requests whose deadline has passed, and drops stale replies.
    pub(crate) fn expire_requests(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
    ) {
        let applied = replica.common_state().applied();
        self.replies.remove_stale(applied);
        if self.earliest_deadline.is_none_or(|deadline| consensus.now() < deadline) {
            return;
        }
        // Recomputed below from the remaining requests.
        self.earliest_deadline = None;
        self.expire_reads(consensus, clients, replica);
        self.expire_writes(consensus, clients);
    }

    fn expire_reads(&mut self, consensus: &RaftHandle, clients: &mut Clients, replica: &Replica) {
        let error = if replica.has_custom_machine() {
            RequestError::MachineBusy
        } else {
            RequestError::ExecutorBusy
        };
        for read in mem::take(&mut self.reads) {
            if consensus.now() < read.deadline {
                self.track_deadline(read.deadline);
                self.reads.push_back(read);
            } else {
                self.untrack_request(&read.query);
                clients.reject_read(&read, &error);
            }
        }
    }

    fn expire_writes(&mut self, consensus: &RaftHandle, clients: &mut Clients) {
        let mut writes = mem::take(&mut self.writes);
        writes.retain(|ClientWrite { waiter, command, .. }| {
            let is_live = consensus.now() < waiter.deadline;
            if is_live {
                self.track_deadline(waiter.deadline);
            } else {
                self.untrack_request(command);
                clients.reject(waiter.client, waiter.request_id, &RequestError::WriteNotExecuted);
            }
            is_live
        });
        self.writes = writes;
    }
}
