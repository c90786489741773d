//! Refuses the requests whose time is over while they wait for a job.

use std::collections::VecDeque;
use std::mem;

use super::{ClientWrite, Execution};
use crate::driver::clients::{Clients, RequestRefusal};
use crate::driver::core::Core;
use crate::driver::replica::Replica;

impl Execution {
    /// Refuses the requests whose deadline has passed before their job, and drops the replies that
    /// nobody has taken.
    pub(crate) fn expire_requests(
        &mut self,
        core: &Core,
        clients: &mut Clients,
        replica: &Replica,
    ) {
        let applied = replica.state().applied();
        self.replies.drop_outdated(applied);
        if self.earliest_deadline.is_none_or(|deadline| core.now() < deadline) {
            return;
        }
        // The requests that stay set it again.
        self.earliest_deadline = None;
        self.expire_reads(core, clients, replica);
        let writes = mem::take(&mut self.writes);
        self.writes = self.expire_writes(core, clients, writes);
        let held_writes = mem::take(&mut self.held_writes);
        self.held_writes = self.expire_writes(core, clients, held_writes);
    }

    fn expire_reads(&mut self, core: &Core, clients: &mut Clients, replica: &Replica) {
        let refusal = match replica.runs_own_machine() {
            true => RequestRefusal::MachineBusy,
            false => RequestRefusal::ExecutorBusy,
        };
        for read in mem::take(&mut self.reads) {
            if core.now() < read.deadline {
                self.note_deadline(read.deadline);
                self.reads.push_back(read);
            } else {
                self.count_out(&read.query);
                clients.refuse_read(&read, &refusal);
            }
        }
    }

    /// Refuses the writes whose deadline has passed, and returns the others.
    fn expire_writes(
        &mut self,
        core: &Core,
        clients: &mut Clients,
        mut writes: VecDeque<ClientWrite>,
    ) -> VecDeque<ClientWrite> {
        writes.retain(|ClientWrite { waiter, command }| {
            let has_time = core.now() < waiter.deadline;
            if has_time {
                self.note_deadline(waiter.deadline);
            } else {
                self.count_out(command);
                clients.refuse(waiter.client, waiter.request, &RequestRefusal::WriteNotExecuted);
            }
            has_time
        });
        writes
    }
}
