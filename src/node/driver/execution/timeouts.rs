//! Refuses the requests whose time is over while they wait for a job.

use std::collections::VecDeque;
use std::mem;

use super::ClientWrite;
use crate::node::driver::Driver;
use crate::node::driver::refusal::RequestRefusal;

impl Driver {
    /// Refuses the requests whose deadline has passed before their job, and drops the replies that
    /// nobody has taken.
    pub(in crate::node::driver) fn expire_executions(&mut self) {
        let applied = self.state().applied();
        self.execution.replies.drop_outdated(applied);
        if self.execution.earliest_deadline.is_none_or(|deadline| self.now < deadline) {
            return;
        }
        // The requests that stay set it again.
        self.execution.earliest_deadline = None;
        self.expire_reads();
        let writes = mem::take(&mut self.execution.writes);
        self.execution.writes = self.expire_writes(writes);
        let held_writes = mem::take(&mut self.execution.held_writes);
        self.execution.held_writes = self.expire_writes(held_writes);
    }

    fn expire_reads(&mut self) {
        let refusal = match self.runs_own_machine() {
            true => RequestRefusal::MachineBusy,
            false => RequestRefusal::ExecutorBusy,
        };
        for read in mem::take(&mut self.execution.reads) {
            if self.now < read.deadline {
                self.execution.note_deadline(read.deadline);
                self.execution.reads.push_back(read);
            } else {
                self.execution.count_out(&read.query);
                self.clients.refuse(read.client, read.request, &refusal);
            }
        }
    }

    /// Refuses the writes whose deadline has passed, and returns the others.
    fn expire_writes(&mut self, mut writes: VecDeque<ClientWrite>) -> VecDeque<ClientWrite> {
        writes.retain(|ClientWrite { waiter, command }| {
            let has_time = self.now < waiter.deadline;
            if has_time {
                self.execution.note_deadline(waiter.deadline);
            } else {
                self.execution.count_out(command);
                self.clients.refuse(
                    waiter.client,
                    waiter.request,
                    &RequestRefusal::WriteNotExecuted,
                );
            }
            has_time
        });
        writes
    }
}
