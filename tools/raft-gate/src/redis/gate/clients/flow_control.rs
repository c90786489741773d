//! Backpressure: how much memory a client's buffers may use.
//!
//! Clients share a memory budget, `max_client_memory`. When half of it is used, the per-client
//! limits shrink. When it is exceeded, the event loop disconnects the client that uses the most.
//!
//! To serve a client, the event loop calls [`Clients::receive`] if [`Clients::wants_input`] allows it,
//! then `Gate::serve`, and then [`Clients::update_memory_usage`].

use std::io;
use std::io::Read;

use raft_model::Time;

use super::Clients;
use super::connection::{DiscardState, InputBacklog};
use crate::redis::resp::{ReadStatus, Request};

/// While a client has this many bytes of unread replies, its next requests wait.
const MAX_OUTPUT_BYTES: usize = 32 << 20;

/// Replaces [`MAX_OUTPUT_BYTES`] while more than half of the memory budget is used.
const REDUCED_OUTPUT_BYTES: usize = 1 << 20;

/// The maximum size of a client's buffered requests. Many clients send a whole pipeline before they
/// read, and resend it if that takes too long.
const MAX_INPUT_BYTES: usize = 64 << 20;

impl Clients {
    /// Reads once from a client, as much as fits into `scratch`.
    pub(crate) fn receive(
        &mut self,
        slot: usize,
        socket: &mut impl Read,
        scratch: &mut [u8],
        now: Time,
    ) -> io::Result<ReadStatus> {
        let client = &mut self.connections[slot];
        let buffered_before = client.input.buffered_len();
        let read_status = client.input.fill(socket, scratch)?;
        let received_bytes = client.input.buffered_len() - buffered_before;
        if received_bytes > 0 {
            client.pipeline.record_input(received_bytes, now);
            self.counters.input_bytes += received_bytes as u64;
        }
        // After `start_discarding`, the buffer must not grow. So the oldest requests are discarded
        // to make space for the new bytes. They are counted, because each still needs an error
        // reply.
        if let Some(discarding) = &mut client.discarding {
            while client.input.buffered_len() > buffered_before
                && client.input.next_request().is_some()
            {
                discarding.pending_errors += 1;
            }
        }
        Ok(read_status)
    }

    /// Discards all further requests of a client, and replies to each with an error.
    ///
    /// This breaks a deadlock: the client sends a huge pipeline before it reads any reply, while
    /// the gate has stopped reading until the client consumes its replies. Disconnecting the client
    /// would be worse: it would resend the pipeline, including the writes that have taken effect.
    pub(crate) fn start_discarding(&mut self, slot: usize) {
        self.connections[slot].discarding.get_or_insert_default();
    }

    /// Takes the client's next request: the deferred one, or else the next one in its input.
    pub(crate) fn next_request(&mut self, slot: usize) -> Option<Request> {
        let client = &mut self.connections[slot];
        if let Some(request) = client.deferred_request.take() {
            return Some(request);
        }
        // After an error, the gate rejects the rest of the pipeline. That pipeline may end before
        // this request.
        client.clear_rejection_at_pipeline_end();
        let request = match &mut client.discarding {
            None => client.input.next_request()?,
            // The discarded requests came first, so they get their errors first. `TooLarge` is a
            // placeholder for each: `start_request` replies to it with the "pipeline is too long"
            // error.
            Some(DiscardState { pending_errors }) if *pending_errors > 0 => {
                *pending_errors -= 1;
                Request::TooLarge
            }
            // The requests that are still in the buffer get the same error.
            Some(_) => client.input.next_request().map(|_| Request::TooLarge)?,
        };
        client.pipeline.record_request();
        self.counters.commands += 1;
        Some(request)
    }

    /// Whether more than half of the memory budget is used.
    pub(super) const fn is_memory_low(&self) -> bool {
        self.client_memory > self.max_client_memory / 2
    }

    /// How many bytes of unread replies a client may have now before its next requests wait.
    pub(crate) const fn max_output_bytes(&self) -> usize {
        if self.is_memory_low() { REDUCED_OUTPUT_BYTES } else { MAX_OUTPUT_BYTES }
    }

    /// Whether more may be read from this client.
    pub(crate) fn wants_input(&self, slot: usize) -> bool {
        let client = &self.connections[slot];
        // The limit doesn't apply if the buffer holds only an incomplete request, which can't start
        // until the rest arrives, or if requests are discarded as they arrive.
        let ignores_limit = client.backlog == InputBacklog::Empty || client.discarding.is_some();
        !client.is_closing && (ignores_limit || !self.is_input_full(slot))
    }

    /// Whether nothing more is read from this client, or done for it, until it reads its replies.
    pub(crate) fn is_stalled(&self, slot: usize) -> bool {
        let client = &self.connections[slot];
        client.output.len() >= self.max_output_bytes()
            && !client.is_closing
            && !self.wants_input(slot)
    }

    /// Whether the client's buffered input has reached its limit.
    pub(super) fn is_input_full(&self, slot: usize) -> bool {
        let client = &self.connections[slot];
        let quarter_of_budget = self.max_client_memory / 4;
        // A client with too many unread replies may not read them before it has sent its whole pipeline.
        // To avoid that deadlock, the gate keeps reading from it for longer than from others.
        let has_full_output = client.output.len() >= self.max_output_bytes();
        let read_ahead_budget =
            if has_full_output { 3 * quarter_of_budget } else { 2 * quarter_of_budget };
        if self.client_memory <= read_ahead_budget {
            client.input.buffered_len() >= MAX_INPUT_BYTES
        } else {
            // Memory is scarce, so the gate reads more only when the buffer is empty.
            client.input.buffered_len() > 0
        }
    }

    /// Whether more of the client's buffered requests can start in the next iteration.
    pub(crate) fn has_ready_requests(&self, slot: usize) -> bool {
        let client = &self.connections[slot];
        client.backlog == InputBacklog::Yielded && client.output.len() < self.max_output_bytes()
    }

    /// Updates a connection's memory usage. If the budget is exceeded, returns the slot of the
    /// connection that uses the most.
    pub(crate) fn update_memory_usage(&mut self, slot: usize) -> Option<usize> {
        let client = &mut self.connections[slot];
        self.client_memory -= client.memory_bytes;
        client.memory_bytes = client.trim_and_measure();
        self.client_memory += client.memory_bytes;
        let response_bytes = 0;
        self.client_to_evict(response_bytes)
    }

    /// The slot of the connection that uses the most memory, if the budget is exceeded.
    /// `response_bytes` is the memory currently used by cluster responses.
    pub(crate) fn client_to_evict(&self, response_bytes: usize) -> Option<usize> {
        let budget = self.max_client_memory;
        // Without this cap, one huge response would disconnect all clients, even idle ones.
        let capped_response_bytes = response_bytes.min(budget / 2);
        if self.client_memory + capped_response_bytes <= budget {
            return None;
        }
        let (slot, _) = self.connections.iter().max_by_key(|(_, client)| client.memory_bytes)?;
        Some(slot)
    }
}
