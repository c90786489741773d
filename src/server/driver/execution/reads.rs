//! Executed reads. They begin on the event loop, and get a job if they take long.

use raft_model::LogTime;
use raft_wire::Consistency;

use super::{Execution, Grant, RunningJob, executor, submitted};
use crate::driver::access::{Access, audit_read};
use crate::driver::clients::{ClientRead, Clients, RequestRefusal};
use crate::driver::core::Core;
use crate::driver::replica::Replica;
use crate::driver::service::{Allowance, Answered, Executed, Read, ReadReply, Unread};

/// The event loop counts its work on reads in bytes of replies. An attempt that ends without an
/// answer may have done the most work that is allowed there, which counts as this much. An answered
/// read counts as a quarter, plus its reply.
const UNANSWERED_READ_BYTES: usize = 256 << 10;
const ANSWERED_READ_BYTES: usize = UNANSWERED_READ_BYTES / 4;

impl Execution {
    /// Answers an executed read from the present state, unless it has to wait. Returns how much work that
    /// was, in bytes of a reply.
    pub(crate) fn execute_read(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        replica: &mut Replica,
        read: ClientRead,
        request: &Read,
    ) -> usize {
        match executor(replica).read(request) {
            Ok(answered) => {
                return ANSWERED_READ_BYTES
                    + self.answer_read(core, clients, replica, &read, answered);
            }
            Err(Unread::Expired) => replica.hold_read(core, clients, read),
            Err(Unread::Slow) => self.queue_read(core, clients, read),
        }
        UNANSWERED_READ_BYTES
    }

    /// Lets a read wait for a job that answers it.
    pub(crate) fn queue_read(&mut self, core: &Core, clients: &mut Clients, read: ClientRead) {
        match self.admit(core, &read.query, read.deadline) {
            Ok(()) => self.reads.push_back(read),
            Err(refusal) => clients.refuse_read(&read, &refusal),
        }
    }

    pub(super) fn begin_read(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        replica: &mut Replica,
        access: &Access,
        grant: Grant,
    ) -> bool {
        let Some(read) = self.reads.pop_front() else { return false };
        self.count_out(&read.query);
        // The read has waited. Meanwhile its client may have fallen behind with its replies, and
        // keys may have expired.
        let Some(read) = clients.admit(read) else { return true };
        if replica.is_loading_in_place() {
            clients.refuse_read(&read, &RequestRefusal::LoadingSnapshot);
            return true;
        }
        let Grant { allowance, memory_gauge, .. } = grant;
        let request =
            read_for_executor(core, clients, replica, access, &read, allowance, memory_gauge);
        if replica.machine().next_expiry().is_some_and(|expiry| expiry <= request.log_time) {
            replica.hold_read(core, clients, read);
            return true;
        }
        let job = executor(replica).read_job(request);
        self.start_job(core.outbox(), job, RunningJob::Read(read), allowance);
        true
    }

    pub(super) fn read_done(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        replica: &Replica,
        read: &ClientRead,
        results: Vec<Executed>,
    ) {
        // The data was dropped during the job. A long answer would keep it in memory during the load.
        if replica.is_loading_in_place() {
            core.outbox().free(Box::new(results));
            return clients.refuse_read(read, &RequestRefusal::LoadingSnapshot);
        }
        let Some(Executed::Answered(answered)) = results.into_iter().next() else {
            unreachable!("the job of a read answers it")
        };
        self.answer_read(core, clients, replica, read, answered);
    }

    /// Returns how many bytes of the reply are encoded so far.
    fn answer_read(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        replica: &Replica,
        read: &ClientRead,
        Answered { reply, denial }: Answered,
    ) -> usize {
        match denial {
            Some(denial) => clients.note_denial(read.client, denial),
            None => audit_read(core.outbox(), clients, replica, read),
        }
        clients.count_answered_read(core.now(), read);
        match reply {
            ReadReply::Frames(frames) => {
                let length = frames.len();
                clients.reply_with(read.client, frames);
                length
            }
            ReadReply::InParts(answer) => {
                self.begin_long_answer(core.outbox(), clients, replica, read, answer);
                0
            }
        }
    }
}

pub(crate) fn read_for_executor(
    core: &Core,
    clients: &Clients,
    replica: &Replica,
    access: &Access,
    read: &ClientRead,
    allowance: Allowance,
    memory_gauge: (u64, Option<u64>),
) -> Read {
    let mut log_time = read.log_time.expect("the read is being answered");
    // A stale read doesn't wait for an entry that deletes expired keys. It reads as of just
    // before the first expiry.
    if read.consistency == Consistency::Stale
        && let Some(expiry) = replica.machine().next_expiry()
    {
        log_time = log_time.min(LogTime(expiry.0.saturating_sub(1)));
    }
    Read {
        request: submitted(clients, access, read.client, read.request, &read.query),
        log_time,
        heard_ago: core.heard_ago(),
        max_script_time: core.limits().max_script_time,
        allowance,
        memory_gauge,
    }
}
