//! Keeps a client that retries from making a *change*, a command that writes, twice.
//!
//! After `LOADING` or `NOAUTH`, redis-py and go-redis send the whole pipeline again. That is safe only if
//! no change of it has taken effect or will. The protocol doesn't say where a pipeline ends, so the gate
//! goes by when requests arrive, and takes two precautions:
//!
//! - If an earlier change of the pipeline may have taken effect, or a part of the pipeline may still be on
//!   its way, the error gets a code that no client retries.
//! - After the error, the gate refuses the rest of the pipeline. [`Gate::deliver_reply`] begins that [`PipelineRejection`].
//!   [`Client::on_caught_up`] finds where the rest ends in the client's input, and [`Client::maybe_clear_rejection`] lifts
//!   the refusal there.
//!
//! A client's *place* is its index in `Gate::clients`.

use std::borrow::Cow;

use raft_commands::redis::{ErrorCode, Reply};
use raft_model::Time;

use super::clients::Client;
use super::{Gate, not_ready_reply};

/// A pipeline that is shorter fits into one packet, so it arrives at once.
const PACKET_BYTES: usize = 1024;

/// After a silence of `timeout / SILENCE_DIVISOR`, a client is assumed to have sent its whole pipeline.
const SILENCE_DIVISOR: u32 = 4;

/// Replaces [`SILENCE_DIVISOR`] while the gate shuts down.
const SHUTDOWN_SILENCE_DIVISOR: u32 = 10;

/// What a client has sent since it last waited for all replies. [`Client::on_caught_up`] begins the next one.
#[derive(Debug, Default)]
pub(super) struct PipelineState {
    /// How many commands went to the cluster.
    sent_commands: usize,
    /// Whether one of them may change keys.
    has_write: bool,
    /// Whether the client has ever pipelined a change with other requests. This is never cleared. Such a
    /// client gets no error that it would retry: its pipeline may arrive in two parts, which look like
    /// two pipelines if the gate answers the first part before the second one arrives.
    has_pipelined_writes: bool,
    /// Whether a `WATCH` has failed, so that its transaction would run unprotected.
    pub(super) has_failed_watch: bool,
    /// When the latest bytes arrived.
    last_input_at: Time,
    /// When [`PACKET_BYTES`] or more last arrived at once, in this or an earlier pipeline. More may
    /// follow such a read, whereas a shorter one is taken to be complete.
    last_full_packet_at: Option<Time>,
    /// `Some` while the rest of the pipeline is refused.
    rejection: Option<PipelineRejection>,
}

/// The error with which the rest of a pipeline is refused, and where that rest ends.
#[derive(Debug)]
struct PipelineRejection {
    reply: Reply,
    /// The offset in the client's input stream at which the rest ends: all that had arrived when the
    /// error was written to the socket. The client has sent that without knowing of the error. `None`
    /// until it is known.
    end_offset: Option<u64>,
}

impl PipelineState {
    /// Notes that so many bytes have arrived.
    pub(super) const fn record_input(&mut self, bytes: usize, now: Time) {
        self.last_input_at = now;
        if bytes >= PACKET_BYTES {
            self.last_full_packet_at = Some(now);
        }
    }

    /// Notes that another request has arrived. If the pipeline has a change already, that is no longer alone.
    pub(super) const fn record_request(&mut self) {
        self.has_pipelined_writes |= self.has_write;
    }

    /// Notes that a command goes to the cluster.
    pub(super) const fn record_sent(&mut self, may_write: bool) {
        self.sent_commands += 1;
        self.has_write |= may_write;
    }

    /// Whether at most one command went to the cluster.
    pub(super) const fn is_single_command(&self) -> bool {
        self.sent_commands <= 1
    }

    /// The reply to commands that need the cluster, while the rest of the pipeline is refused.
    pub(super) fn rejection_reply(&self) -> Option<Reply> {
        self.rejection.as_ref().map(|rejection| rejection.reply.clone())
    }

    /// Replaces the code of an error that the client would retry, if a retry could repeat a change.
    pub(super) fn prevent_unsafe_retry<'a>(&self, reply: &'a Reply) -> Cow<'a, Reply> {
        if self.has_pipelined_writes { make_non_retryable(reply) } else { Cow::Borrowed(reply) }
    }
}

/// The same reply, with a code that no client retries.
fn make_non_retryable(reply: &Reply) -> Cow<'_, Reply> {
    let non_retryable_code = match reply.error_code() {
        Some(ErrorCode::Loading) => ErrorCode::NotReady,
        Some(ErrorCode::NoAuth) => ErrorCode::NoPermission,
        _ => return Cow::Borrowed(reply),
    };
    let (_, message) = reply.split_error().unwrap_or_default();
    Cow::Owned(non_retryable_code.reply(message))
}

impl Client {
    /// Refuses what the client has sent before it sees the error that it gets now.
    pub(super) fn reject_rest_of_pipeline(&mut self, reply: Reply) {
        self.pipeline.rejection = Some(PipelineRejection { reply, end_offset: None });
    }

    /// Ends a refusal if the next request was sent after the error. This is called before each request is
    /// parsed.
    pub(super) fn maybe_clear_rejection(&mut self) {
        let Some(rejection) = &mut self.pipeline.rejection else { return };
        let position = self.input.position();
        let is_at_end = rejection.end_offset == Some(position);
        let is_in_transaction = self.transaction.is_some();
        if is_at_end && !self.input.is_in_request() && !is_in_transaction {
            self.pipeline.rejection = None;
        } else if rejection.end_offset.is_some_and(|end_offset| end_offset <= position) {
            // A request or transaction was half sent, so the pipeline goes on. `caught_up` sets a later end.
            rejection.end_offset = None;
        }
    }

    /// Notes that all that the client has sent was read, and that all replies so far were written.
    pub(crate) fn on_caught_up(&mut self) {
        let is_idle = self.is_drained() && self.input.is_empty();
        // If requests were discarded for a pipeline that was too long, the connection ends once all have
        // their errors. One of them may have been `SELECT` or `MULTI`, so no later one can be carried
        // out.
        self.is_closing |= is_idle && self.discarding.is_some();
        let pipeline = &mut self.pipeline;
        if let Some(rejection) = &mut pipeline.rejection {
            // All that has arrived by now was sent before the client could see the error.
            rejection
                .end_offset
                .get_or_insert(self.input.position() + self.input.buffered() as u64);
        }
        // The next request begins a new pipeline.
        if is_idle && self.transaction.is_none() {
            let had_pipelined_write = pipeline.has_write && pipeline.sent_commands > 1;
            let has_pipelined_writes = pipeline.has_pipelined_writes || had_pipelined_write;
            let last_full_packet_at = pipeline.last_full_packet_at;
            *pipeline = PipelineState {
                has_pipelined_writes,
                last_full_packet_at,
                ..PipelineState::default()
            };
        }
    }
}

impl Gate {
    /// Gives a client the reply to a command that went to the cluster.
    pub(super) fn deliver_reply(&mut self, slot: usize, reply: &Reply) {
        self.audit_denial(slot, reply);
        let code = reply.error_code();
        if code == Some(ErrorCode::Loading) {
            // The client may retry only if the gate can refuse all the rest of its pipeline. A part that
            // is still on its way would look like a new pipeline, take effect, and then be repeated.
            let may_retry = self.is_pipeline_complete(slot);
            let with_safe_code =
                |reply| if may_retry { Cow::Borrowed(reply) } else { make_non_retryable(reply) };
            let error_for_rest = not_ready_reply();
            let client = &mut self.clients[slot];
            client.reject_rest_of_pipeline(with_safe_code(&error_for_rest).into_owned());
            return client.write_reply(&with_safe_code(reply));
        }
        let client = &mut self.clients[slot];
        // The client will retry the whole pipeline. Its next command might reach a node that knows the
        // token already, and would then take effect twice.
        if code == Some(ErrorCode::NoAuth) {
            client.reject_rest_of_pipeline(reply.clone());
        }
        client.write_reply(reply);
    }

    /// Whether the client may still be sending a long pipeline with a change. A gate that shuts down
    /// waits for its end, because the client would repeat all of it if the connection ended now.
    pub(crate) fn may_be_in_pipeline(&self, slot: usize, now: Time) -> bool {
        let Client { pipeline, is_closing, .. } = &self.clients[slot];
        let is_recent =
            |arrived_at| now.since(arrived_at) < self.settings.timeout / SHUTDOWN_SILENCE_DIVISOR;
        let has_write = pipeline.has_write || pipeline.has_pipelined_writes;
        has_write && !is_closing && pipeline.last_full_packet_at.is_some_and(is_recent)
    }

    /// Whether no more of the client's pipeline is on its way: it has one command, or the client has
    /// been silent for a while.
    fn is_pipeline_complete(&self, slot: usize) -> bool {
        let client = &self.clients[slot];
        let is_single = client.pipeline.is_single_command()
            && client.deferred_request.is_none()
            && client.input.is_empty();
        let is_silent = self.now.time.since(client.pipeline.last_input_at)
            >= self.settings.timeout / SILENCE_DIVISOR;
        // Silence proves nothing if the gate itself has stopped reading from the client.
        is_single || (is_silent && !self.is_input_full(slot))
    }
}
