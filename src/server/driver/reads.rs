//! Chooses who answers a read that has waited long enough: the machine, its streams, or the executor.

use bytes::BytesMut;
use raft_state::machine::Error;
use raft_state::machine::state::Common;

use super::Driver;
use super::access::{audit_download, audit_read};
use super::clients::{ClientRead, RequestRefusal};
use super::core::Download;
use super::execution::read_for_executor;
use super::service::{Allowance, Watch};

impl Driver {
    /// Answers a read from the present state, unless it has to wait again. Returns how much work that was, in bytes
    /// of a reply.
    pub(super) fn answer_read(&mut self, read: ClientRead) -> usize {
        let Driver { core, clients, replica, access, execution, .. } = self;
        let Some(mut read) = access.admit_read(core, clients, replica, read) else { return 0 };
        let log_time = *read.log_time.get_or_insert_with(|| core.raft().log_time());
        if !read.is_scan && replica.is_executed_read(&read.query) {
            return self.execute_read(read);
        }
        if replica.must_hold(&read, log_time) {
            replica.hold_read(core, clients, read);
            return 0;
        }
        audit_read(core.outbox(), clients, replica, &read);
        if read.is_scan {
            let heard_ago = core.heard_ago();
            let (streams, mut host) = self.streams();
            return streams.scan(&mut host, &read, heard_ago);
        }
        if replica.runs_own_machine() && !Common::answers(&read.query) {
            execution.queue_read(core, clients, read);
            return 0;
        }
        self.reply_to_query(&read, None)
    }

    /// Sends the answer of a job, or else asks the state machine. Returns the length of the reply.
    pub(super) fn reply_to_query(
        &mut self,
        read: &ClientRead,
        job_answer: Option<Result<BytesMut, Error>>,
    ) -> usize {
        let max_bytes = self.allowance_for(read).bytes;
        self.replica.reply_to_query(&self.core, &mut self.clients, read, job_answer, max_bytes)
    }

    fn execute_read(&mut self, read: ClientRead) -> usize {
        let allowance = self.allowance_for(&read);
        let Driver { core, clients, replica, access, snapshots, execution, capacity, .. } = self;
        let gauge = capacity.memory_gauge(core, replica, snapshots);
        let request = read_for_executor(core, clients, replica, access, &read, allowance, gauge);
        execution.execute_read(core, clients, replica, read, &request)
    }

    fn allowance_for(&self, read: &ClientRead) -> Allowance {
        let Driver { core, clients, replica, execution, capacity, .. } = self;
        let account = capacity.reply_account(core, clients, replica, execution);
        account.allowance_on_event_loop(clients, read.client)
    }

    pub(super) fn watch(&mut self, watch: Watch) -> Result<(), RequestRefusal> {
        let Driver { core, clients, replica, .. } = self;
        if replica.is_loading_in_place() {
            return Err(RequestRefusal::LoadingSnapshot);
        }
        let is_cut_off = core.is_cut_off();
        if !is_cut_off && replica.machine().watches_all_keys(&watch.keys) {
            audit_download(core.outbox(), clients, replica, watch.client, Download::Changes);
        }
        let (streams, mut host) = self.streams();
        streams.watch(&mut host, watch, is_cut_off);
        Ok(())
    }
}
