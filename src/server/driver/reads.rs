//! Routes a read that is ready to be served to the state machine, its scans and watches, or the
//! executor.

use bytes::BytesMut;
use raft_state::machine::Error;
use raft_state::machine::state::CommonState;

use super::Driver;
use super::access::{audit_download, audit_read};
use super::clients::{ClientRead, RequestError};
use super::consensus::DownloadKind;
use super::execution::to_executor_read;
use super::service::{ClientWatch, MemoryBudget};

impl Driver {
    /// Serves a read from the current state, unless it has to wait again. Returns the cost,
    /// measured in reply bytes.
    pub(super) fn serve_read(&mut self, read: ClientRead) -> usize {
        let Driver { consensus, clients, replica, access, execution, .. } = self;
        // A custom state machine runs its queries as jobs. Queries of the state that all state
        // machines have in common are served here.
        let is_job = replica.has_custom_machine() && !CommonState::is_common_query(&read.query);
        let must_be_small = !read.is_scan && !is_job && clients.may_pass_backlog(&read);
        let read = if must_be_small { Some(read) } else { clients.admit_read(read) };
        let read = read.and_then(|read| access.check_read(consensus, clients, replica, read));
        let Some(mut read) = read else { return 0 };
        let log_time = *read.log_time.get_or_insert_with(|| consensus.raft().log_time());
        if !read.is_scan && replica.is_executed_read(&read.query) {
            return self.execute_read(read, must_be_small);
        }
        // Wait if the read might observe a key that has expired but isn't deleted yet.
        if replica.must_defer_read(&read, log_time) {
            replica.defer_read(consensus, clients, read);
            return 0;
        }
        audit_read(consensus.outbox(), clients, replica, &read);
        if read.is_scan {
            let staleness = consensus.staleness();
            let (streams, mut context) = self.streams_and_context();
            return streams.start_scan(&mut context, &read, staleness);
        }
        if is_job {
            execution.queue_read(consensus, clients, read);
            return 0;
        }
        if must_be_small {
            return replica.reply_if_small(consensus, clients, read);
        }
        self.reply_to_query(&read, None)
    }

    /// Replies with `job_response`, or queries the state machine if there is none. Returns the
    /// length of the reply.
    pub(super) fn reply_to_query(
        &mut self,
        read: &ClientRead,
        job_response: Option<Result<BytesMut, Error>>,
    ) -> usize {
        let max_bytes = self.memory_budget_for(read).bytes;
        self.replica.reply_to_query(
            &self.consensus,
            &mut self.clients,
            read,
            job_response,
            max_bytes,
        )
    }

    /// Passes a read that needs execution, or is slow, to the executor. Returns the cost, like
    /// `serve_read`.
    fn execute_read(&mut self, read: ClientRead, must_be_small: bool) -> usize {
        let memory_budget = if must_be_small {
            MemoryBudget::FOR_SMALL_READ
        } else {
            self.memory_budget_for(&read)
        };
        let Driver { consensus, clients, replica, access, snapshots, execution, capacity, .. } =
            self;
        let memory_gauge = capacity.memory_gauge(consensus, replica, snapshots);
        let request = to_executor_read(
            consensus,
            clients,
            replica,
            access,
            &read,
            memory_budget,
            memory_gauge,
        );
        execution.execute_read(consensus, clients, replica, read, &request, must_be_small)
    }

    fn memory_budget_for(&self, read: &ClientRead) -> MemoryBudget {
        let Driver { consensus, clients, replica, execution, capacity, .. } = self;
        let budget = capacity.reply_budget(consensus, clients, replica, execution);
        budget.allowance_on_event_loop(clients, read.client)
    }

    pub(super) fn start_watch(&mut self, watch: ClientWatch) -> Result<(), RequestError> {
        let Driver { consensus, clients, replica, .. } = self;
        // The node has dropped its data in order to load a snapshot.
        if replica.is_loading_in_place() {
            return Err(RequestError::LoadingSnapshot);
        }
        // The watch would report the rest of the replay as new changes.
        if watch.start_index.is_none() && replica.has_stored_commit() && !consensus.is_isolated() {
            replica.check_read_floor(consensus)?;
        }
        // An isolated node has had no leader contact for so long that it may be missing writes.
        let is_isolated = consensus.is_isolated();
        if !is_isolated && replica.machine().watches_all_keys(&watch.keys) {
            audit_download(
                consensus.outbox(),
                clients,
                replica,
                watch.client,
                DownloadKind::Changes,
            );
        }
        let (streams, mut context) = self.streams_and_context();
        streams.start_watch(&mut context, watch, is_isolated);
        Ok(())
    }
}
