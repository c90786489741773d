//! Streams large responses (etcd ranges and Redis listings), encoding them part by part as the
//! client reads them.
//!
//! A job on the executor thread measures the response and returns a [`StreamingResponse`]. The
//! event loop encodes the next part whenever the client has read most of the previous one. Clients
//! are served round-robin. Each client receives its streaming responses one after another, so it
//! never has to reassemble several at once.
//!
//! Memory is measured in these quantities:
//!
//! - *Owned* bytes: the response's own allocations.
//! - *Shared* bytes: the store data that the response references.
//! - *Copied* bytes: a running estimate of how much store data writes have duplicated by
//!   copy-on-write.
//! - *Pinned* bytes: shared data that the store has since replaced or deleted, and that the
//!   response keeps alive. The estimate is `min(shared, copied since the response started)`.

use raft_wire::start_read_part;

use super::JobScheduler;
use crate::driver::clients::{ClientRead, Clients, RequestError};
use crate::driver::consensus::{ClientId, Outbox, RaftHandle};
use crate::driver::replica::Replica;
use crate::driver::service::StreamingResponse;

/// A gate below this feature level reserves no memory for responses larger than
/// `HUGE_RESPONSE_BYTES`.
const HUGE_RESPONSE_FEATURE_LEVEL: u32 = 10;
const HUGE_RESPONSE_BYTES: usize = 256 << 20;

/// An approximate upper bound on the event loop's cost of looking up one element, expressed in
/// reply bytes.
const ELEMENT_COST_BYTES: usize = 256;

/// Freeing a larger collection could take the event loop a millisecond or more.
const MAX_INLINE_DROP_BYTES: usize = 8 << 20;

/// The responses that aren't fully encoded yet, in round-robin order.
#[derive(Debug, Default)]
pub(super) struct StreamingResponses {
    streams: Vec<InFlightResponse>,
    /// The sum of the responses' `owned_bytes`.
    owned_bytes: usize,
}

#[derive(Debug)]
struct InFlightResponse {
    client: ClientId,
    request_id: u64,
    response: StreamingResponse,
    /// [`Replica::copied_bytes`] when the response started.
    copied_bytes_at_start: u64,
}

impl StreamingResponses {
    pub(super) const fn owned_bytes(&self) -> usize {
        self.owned_bytes
    }

    fn push(&mut self, stream: InFlightResponse) {
        self.owned_bytes += stream.response.parts.owned_bytes();
        self.streams.push(stream);
    }

    fn remove(&mut self, position: usize) -> InFlightResponse {
        let stream = self.streams.remove(position);
        self.owned_bytes -= stream.response.parts.owned_bytes();
        stream
    }

    fn remove_first(
        &mut self,
        predicate: impl Fn(&InFlightResponse) -> bool,
    ) -> Option<InFlightResponse> {
        let position = self.streams.iter().position(predicate)?;
        Some(self.remove(position))
    }

    /// Moves a client's responses behind those of all other clients.
    fn move_to_back(&mut self, client: ClientId) {
        self.streams.sort_by_key(|stream| stream.client == client);
    }

    /// The position of the first response whose client is ready for another part.
    fn next_ready(&self, clients: &Clients) -> Option<usize> {
        self.streams.iter().position(|stream| clients.can_stream(stream.client))
    }
}

impl JobScheduler {
    pub(crate) const fn has_streaming_responses(&self) -> bool {
        !self.streaming_responses.streams.is_empty()
    }

    /// Whether any client is ready for the next part of a streaming response.
    pub(crate) fn has_ready_stream(&self, clients: &Clients) -> bool {
        self.streaming_responses.next_ready(clients).is_some()
    }

    /// Queues the response to `read` for streaming.
    pub(super) fn start_streaming_response(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        replica: &Replica,
        read: &ClientRead,
        response: StreamingResponse,
    ) {
        // The client may have disconnected during the job.
        if !clients.is_connected(read.client) {
            return outbox.defer_drop(Box::new(response));
        }
        let ClientRead { client, request_id, .. } = *read;
        let bytes = response.parts.remaining_bytes();
        let is_limited = clients
            .limited_feature_level(client)
            .is_some_and(|level| level < HUGE_RESPONSE_FEATURE_LEVEL);
        if is_limited && bytes > HUGE_RESPONSE_BYTES {
            clients.reject(client, request_id, &RequestError::ExceedsMemoryLimit);
            return outbox.defer_drop(Box::new(response));
        }
        clients.add_unencoded(client, bytes);
        let copied_bytes_at_start = replica.copied_bytes();
        self.streaming_responses.push(InFlightResponse {
            client,
            request_id,
            response,
            copied_bytes_at_start,
        });
    }

    /// Encodes one part for a client that is ready for it. Returns the cost, expressed in reply
    /// bytes.
    pub(crate) fn stream_next_part(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
    ) -> Option<usize> {
        let position = self.streaming_responses.next_ready(clients)?;
        let InFlightResponse { client, request_id, response, .. } =
            &mut self.streaming_responses.streams[position];
        let client = *client;
        let remaining_before = response.parts.remaining_bytes();
        let mut element_count = 0;
        let len = clients.send_stream_reply(client, |out| {
            let frame = start_read_part(
                *request_id,
                response.read_index,
                response.log_time,
                response.staleness,
                out,
            );
            element_count = response.parts.encode_next(out);
            frame.finish(response.parts.remaining_bytes() == 0, out);
        });
        clients.remove_unencoded(client, remaining_before - response.parts.remaining_bytes());
        if response.parts.remaining_bytes() == 0 {
            clients.complete_request(client);
            // The response may hold the last reference to its collection.
            let finished = self.streaming_responses.remove(position);
            if finished.response.parts.shared_bytes() > MAX_INLINE_DROP_BYTES {
                outbox.defer_drop(Box::new(finished));
            }
        }
        self.streaming_responses.move_to_back(client);
        Some(len + element_count * ELEMENT_COST_BYTES)
    }

    /// Drops the responses for a client that has disconnected.
    pub(crate) fn drop_streaming_responses(&mut self, outbox: &mut Outbox, client: ClientId) {
        while let Some(stream) =
            self.streaming_responses.remove_first(|stream| stream.client == client)
        {
            outbox.defer_drop(Box::new(stream));
        }
    }

    /// While the process exceeds its memory limit, aborts the responses that may pin more than
    /// `max_pinned_bytes`. Their clients retry.
    pub(crate) fn abort_responses_pinning_memory(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
        max_pinned_bytes: u64,
    ) {
        if consensus.limits().over_limit_usage.is_none() {
            return;
        }
        let copied_bytes = replica.copied_bytes();
        let pins_too_much = |stream: &InFlightResponse| {
            let shared_bytes = stream.response.parts.shared_bytes() as u64;
            shared_bytes.min(copied_bytes - stream.copied_bytes_at_start) > max_pinned_bytes
        };
        self.abort_responses_if(
            consensus.outbox(),
            clients,
            pins_too_much,
            &RequestError::ReplyMemoryExhausted,
        );
    }

    pub(crate) fn abort_streaming_responses(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        error: &RequestError,
    ) {
        self.abort_responses_if(outbox, clients, |_| true, error);
    }

    fn abort_responses_if(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        should_abort: impl Fn(&InFlightResponse) -> bool,
        error: &RequestError,
    ) {
        while let Some(stream) = self.streaming_responses.remove_first(&should_abort) {
            clients.remove_unencoded(stream.client, stream.response.parts.remaining_bytes());
            clients.reject(stream.client, stream.request_id, error);
            outbox.defer_drop(Box::new(stream));
        }
    }
}
