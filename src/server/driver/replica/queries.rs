//! Runs a query against the current state and encodes the reply.

use bytes::BytesMut;
use raft_model::DecodeError;
use raft_state::machine::Error;
use raft_state::machine::users::{PRIVILEGES_FEATURE_LEVEL, Permissions, UserQuery};
use raft_wire::start_read_reply;

use super::Replica;
use crate::driver::clients::{ClientRead, Clients, RequestError};
use crate::driver::consensus::RaftHandle;

impl Replica {
    /// Whether this query goes through the `Executor`, because it needs execution or is slow.
    pub(crate) fn is_executed_read(&self, query: &[u8]) -> bool {
        self.machine.executor().is_some_and(|executor| {
            executor.needs_execution(query) || executor.is_slow_query(query)
        })
    }

    /// Sends the response that a job produced, or queries the state machine if there is none.
    /// Returns the size of the reply.
    pub(crate) fn reply_to_query(
        &self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        read: &ClientRead,
        job_response: Option<Result<BytesMut, Error>>,
        max_bytes: usize,
    ) -> usize {
        let log_time = read.log_time.expect("a read has a log time once it is being served");
        let client_level = clients.legacy_feature_level(read.client);
        let machine = self.machine();
        // The state machine may have applied more than the index that the read waited for.
        let read_index = machine.common().applied().index;
        let permissions = machine.common().permissions();
        let requester = (permissions.is_enabled() || UserQuery::matches_tag(&read.query))
            .then(|| clients.requester(read.client, permissions));
        let user = requester.as_ref().and_then(|requester| requester.user());
        let staleness = consensus.staleness();
        let mut reply_len = 0;
        let mut succeeded = false;
        clients.reply(read.client, |out| {
            let frame_start = out.len();
            let frame = start_read_reply(read.request_id, read_index, log_time, staleness, out);
            let body_start = out.len();
            let is_old_client = client_level.is_some_and(|level| level < PRIVILEGES_FEATURE_LEVEL);
            let result = if let Some(response) = job_response {
                response.map(|response| out.extend_from_slice(&response))
            } else if is_old_client && Permissions::is_query(&read.query) {
                permissions.without_privileges().encode_response(out);
                Ok(())
            } else {
                machine.query(user, &read.query, out)
            };
            let is_too_new = |level| level < machine.response_feature_level(&out[body_start..]);
            match result {
                Ok(()) if client_level.is_some_and(is_too_new) => {
                    out.truncate(frame_start);
                    RequestError::ResponseTooNew.encode(read.request_id, out);
                }
                // These responses are small enough to build before checking their size. Reallocate
                // so that the buffer doesn't retain the memory.
                Ok(()) if out.len() - body_start > max_bytes => {
                    *out = BytesMut::from(&out[..frame_start]);
                    RequestError::ReplyMemoryExhausted.encode(read.request_id, out);
                }
                Ok(()) => {
                    frame.finish(out);
                    succeeded = true;
                }
                Err(error) => {
                    out.truncate(frame_start);
                    map_query_error(error).encode(read.request_id, out);
                }
            }
            reply_len = out.len() - frame_start;
        });
        if succeeded {
            clients.record_read_latency(consensus.now(), read);
        }
        reply_len
    }
}

/// Converts a state machine's query error into the error for the client.
fn map_query_error(error: Error) -> RequestError {
    match error.downcast::<DecodeError>() {
        Ok(error) => RequestError::Malformed { subject: "query", error: *error },
        Err(error) => RequestError::QueryFailed(error.to_string()),
    }
}
