//! Runs a query against the current state and encodes the reply.

use std::sync::Arc;

use bytes::BytesMut;
use raft_model::DecodeError;
use raft_state::machine::Error;
use raft_state::machine::users::{Permissions, UserQuery};
use raft_wire::start_read_reply;

use super::Replica;
use crate::driver::clients::{
    ClientRead, Clients, MAX_PASSING_REPLY_BYTES, RequestError, Requester,
};
use crate::driver::consensus::RaftHandle;

/// What a response depends on besides the query.
struct Reader {
    limited_level: Option<u32>,
    requester: Option<Arc<Requester>>,
}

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
        let reader = self.reader(clients, read);
        let (mut reply_len, mut succeeded) = (0, false);
        clients.reply(read.client, |out| {
            let start = out.len();
            succeeded = self.encode_reply(consensus, read, &reader, job_response, max_bytes, out);
            reply_len = out.len() - start;
        });
        if succeeded {
            clients.on_read_served(consensus.now(), read, reply_len);
        }
        reply_len
    }

    /// Like `reply_to_query`, for a read that may pass its client's backlog. It is parked if its
    /// reply turns out to be large.
    pub(crate) fn reply_if_small(
        &self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        read: ClientRead,
    ) -> usize {
        let (reader, mut frames) = (self.reader(clients, &read), BytesMut::new());
        let succeeded = self.encode_reply(consensus, &read, &reader, None, usize::MAX, &mut frames);
        let reply_len = frames.len();
        if reply_len > MAX_PASSING_REPLY_BYTES {
            clients.park_large_read(read);
            return reply_len;
        }
        clients.reply_with_frames(read.client, frames);
        if succeeded {
            clients.on_read_served(consensus.now(), &read, reply_len);
        }
        reply_len
    }

    fn reader(&self, clients: &mut Clients, read: &ClientRead) -> Reader {
        let permissions = self.common_state().permissions();
        Reader {
            limited_level: clients.limited_feature_level(read.client),
            requester: (permissions.is_enabled() || UserQuery::matches_tag(&read.query))
                .then(|| clients.requester(read.client, permissions)),
        }
    }

    /// Returns whether the reply is a response, and not a rejection.
    #[inline]
    fn encode_reply(
        &self,
        consensus: &RaftHandle,
        read: &ClientRead,
        reader: &Reader,
        job_response: Option<Result<BytesMut, Error>>,
        max_bytes: usize,
        out: &mut BytesMut,
    ) -> bool {
        let log_time = read.log_time.expect("a read has a log time once it is being served");
        let (machine, frame_start) = (self.machine(), out.len());
        // The state machine may have applied more than the index that the read waited for.
        let read_index = machine.common().applied().index;
        let frame =
            start_read_reply(read.request_id, read_index, log_time, consensus.staleness(), out);
        let body_start = out.len();
        let result = if let Some(response) = job_response {
            response.map(|response| out.extend_from_slice(&response))
        } else if let Some(level) = reader.limited_level
            && Permissions::is_query(&read.query)
        {
            machine.common().permissions().for_feature_level(level).encode_response(out);
            Ok(())
        } else {
            machine.query(reader.requester.as_deref().and_then(Requester::user), &read.query, out)
        };
        let is_too_new = |level| level < machine.response_feature_level(&out[body_start..]);
        let error = match result {
            Ok(()) if reader.limited_level.is_some_and(is_too_new) => RequestError::ResponseTooNew,
            // These responses are small enough to build before checking their size. Reallocate so
            // that the buffer doesn't retain the memory.
            Ok(()) if out.len() - body_start > max_bytes => {
                *out = BytesMut::from(&out[..frame_start]);
                RequestError::ReplyMemoryExhausted
            }
            Ok(()) => {
                frame.finish(out);
                return true;
            }
            Err(error) => map_query_error(error),
        };
        out.truncate(frame_start);
        error.encode(read.request_id, out);
        false
    }
}

/// Converts a state machine's query error into the error for the client.
fn map_query_error(error: Error) -> RequestError {
    match error.downcast::<DecodeError>() {
        Ok(error) => RequestError::Malformed { subject: "query", error: *error },
        Err(error) => RequestError::QueryFailed(error.to_string()),
    }
}
