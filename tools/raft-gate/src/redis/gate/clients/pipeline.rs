//! Prevents a client that retries a pipeline from executing a write twice.
//!
//! After `LOADING` or `NOAUTH`, redis-py and go-redis resend the whole pipeline. That is safe only
//! if none of its writes has taken effect or will. The protocol doesn't mark the end of a pipeline,
//! so the gate infers it from when requests arrive, and takes two precautions:
//!
//! - If an earlier write of the pipeline may have taken effect, or part of the pipeline may still
//!   be in transit, the error gets a code that no client retries.
//! - After the error, the gate rejects the rest of the pipeline. [`Clients::deliver_reply`] starts
//!   that [`PipelineRejection`]. [`Client::on_caught_up`] finds where the pipeline ends in the
//!   client's input, and [`Client::clear_rejection_at_pipeline_end`] clears the rejection there.

use std::borrow::Cow;

use raft_commands::redis::{ErrorCode, Reply};
use raft_model::Time;

use super::Clients;
use super::connection::Client;
use crate::redis::gate::environment::Environment;
use crate::redis::gate::types::rest_of_pipeline_reply;

/// A pipeline shorter than this fits into one packet, so it arrives all at once.
const PACKET_BYTES: usize = 1024;

/// After a silence of `timeout / SILENCE_DIVISOR`, a client is assumed to have sent its whole pipeline.
const SILENCE_DIVISOR: u32 = 4;

/// Replaces [`SILENCE_DIVISOR`] while the gate shuts down.
const SHUTDOWN_SILENCE_DIVISOR: u32 = 10;

/// Tracks what a client has sent since it last waited for all replies. [`Client::on_caught_up`]
/// starts the next pipeline.
#[derive(Debug, Default)]
pub(crate) struct PipelineState {
    /// The number of commands sent to the cluster.
    sent_command_count: usize,
    /// Whether any of the sent commands may write.
    has_write: bool,
    /// Whether the client has ever pipelined a write with other requests. This is never cleared.
    /// Such a client never gets a retryable error: its pipeline may arrive in two parts, which look
    /// like two pipelines if the gate replies to the first part before the second arrives.
    has_pipelined_writes: bool,
    /// Whether a `WATCH` has failed, so that its transaction would run unprotected.
    pub(crate) has_failed_watch: bool,
    pub(crate) last_input_at: Time,
    /// When [`PACKET_BYTES`] or more last arrived at once, in this or an earlier pipeline. More may
    /// follow such a read, whereas a shorter one is taken to be complete.
    last_full_packet_at: Option<Time>,
    /// When a command that may write last arrived, in this or an earlier pipeline.
    last_write_at: Option<Time>,
    /// `Some` while the rest of the pipeline is being rejected.
    rejection: Option<PipelineRejection>,
}

/// The error with which the rest of a pipeline is rejected, and where that pipeline ends.
#[derive(Debug)]
struct PipelineRejection {
    reply: Reply,
    /// The offset in the client's input stream at which the pipeline ends. It covers everything
    /// that had arrived when the error was written to the socket, since the client sent that
    /// without knowing of the error. `None` until known.
    end_offset: Option<u64>,
}

impl PipelineState {
    /// Records that `bytes` bytes have arrived.
    pub(super) const fn record_input(&mut self, bytes: usize, now: Time) {
        self.last_input_at = now;
        if bytes >= PACKET_BYTES {
            self.last_full_packet_at = Some(now);
        }
    }

    /// Records that another request has arrived. Any earlier write of the pipeline now counts as
    /// pipelined.
    pub(super) const fn record_request(&mut self) {
        self.has_pipelined_writes |= self.has_write;
    }

    /// Records that a command is sent to the cluster.
    pub(crate) const fn record_sent(&mut self, may_write: bool) {
        self.sent_command_count += 1;
        self.has_write |= may_write;
        if may_write {
            self.last_write_at = Some(self.last_input_at);
        }
    }

    /// Whether at most one command went to the cluster.
    pub(crate) const fn is_single_command(&self) -> bool {
        self.sent_command_count <= 1
    }

    /// The reply to commands that need the cluster, while the rest of the pipeline is being
    /// rejected.
    pub(crate) fn rejection_reply(&self) -> Option<Reply> {
        self.rejection.as_ref().map(|rejection| rejection.reply.clone())
    }

    /// Replaces the code of a retryable error if a retry could duplicate a write.
    pub(super) fn prevent_unsafe_retry<'a>(&self, reply: &'a Reply) -> Cow<'a, Reply> {
        if self.has_pipelined_writes { make_non_retryable(reply) } else { Cow::Borrowed(reply) }
    }
}

impl Client {
    /// Whether the client's current pipeline has a write, or requests that haven't started.
    pub(crate) fn may_await_write(&self) -> bool {
        self.pipeline.has_write || self.deferred_request.is_some() || !self.input.is_empty()
    }

    /// Rejects all requests that the client sends before it sees the current error.
    pub(super) fn reject_rest_of_pipeline(&mut self, reply: Reply) {
        self.pipeline.rejection = Some(PipelineRejection { reply, end_offset: None });
    }

    /// Clears the rejection if the next request was sent after the error. Called before each
    /// request is parsed.
    pub(super) fn clear_rejection_at_pipeline_end(&mut self) {
        let Some(rejection) = &mut self.pipeline.rejection else { return };
        let position = self.input.position();
        let is_at_end = rejection.end_offset == Some(position);
        let is_in_transaction = self.transaction.is_some();
        if is_at_end && !self.input.has_partial_request() && !is_in_transaction {
            self.pipeline.rejection = None;
        } else if rejection.end_offset.is_some_and(|end_offset| end_offset <= position) {
            // A request or transaction is incomplete, so the pipeline continues. `on_caught_up`
            // sets a later end.
            rejection.end_offset = None;
        }
    }

    /// Called when all of the client's input has been read, and all replies so far have been
    /// written.
    pub(crate) fn on_caught_up(&mut self) {
        let is_idle = self.is_drained() && self.input.is_empty();
        // If requests were discarded because the pipeline was too long, the connection closes once
        // all of them have received their errors. One of them may have been `SELECT` or `MULTI`, so
        // no later request can be executed.
        self.is_closing |= is_idle && self.discarding.is_some();
        let pipeline = &mut self.pipeline;
        if let Some(rejection) = &mut pipeline.rejection {
            // All that has arrived by now was sent before the client could see the error.
            rejection
                .end_offset
                .get_or_insert(self.input.position() + self.input.buffered_len() as u64);
        }
        // The next request starts a new pipeline.
        if is_idle && self.transaction.is_none() {
            let had_pipelined_write = pipeline.has_write && pipeline.sent_command_count > 1;
            let has_pipelined_writes = pipeline.has_pipelined_writes || had_pipelined_write;
            *pipeline = PipelineState {
                has_pipelined_writes,
                last_full_packet_at: pipeline.last_full_packet_at,
                last_write_at: pipeline.last_write_at,
                ..PipelineState::default()
            };
        }
    }
}

impl Clients {
    /// Gives a client the reply to a command that went to the cluster.
    pub(super) fn deliver_reply(&mut self, slot: usize, reply: &Reply, env: &Environment) {
        self.audit_if_denied(slot, reply);
        let code = reply.error_code();
        if code == Some(ErrorCode::Loading) {
            // The client may retry only if the gate can reject the entire rest of its pipeline. A
            // part that is still in transit would look like a new pipeline, take effect, and then
            // be retried.
            let may_retry = self.is_pipeline_complete(slot, env);
            let with_safe_code =
                |reply| if may_retry { Cow::Borrowed(reply) } else { make_non_retryable(reply) };
            let error_for_rest = rest_of_pipeline_reply();
            let client = &mut self.connections[slot];
            client.reject_rest_of_pipeline(with_safe_code(&error_for_rest).into_owned());
            return client.write_reply(&with_safe_code(reply));
        }
        let client = &mut self.connections[slot];
        // The client will retry the whole pipeline. Its next command might reach a node that knows the
        // token already, and would then take effect twice.
        if code == Some(ErrorCode::NoAuth) {
            client.reject_rest_of_pipeline(reply.clone());
        }
        client.write_reply(reply);
    }

    /// Whether the client may still be sending a long pipeline that contains a write. During
    /// shutdown the gate waits for such a pipeline to finish, because the client would retry all of
    /// it if the connection closed now.
    pub(crate) fn may_be_in_pipeline(&self, slot: usize, now: Time, env: &Environment) -> bool {
        let Client { pipeline, is_closing, .. } = &self.connections[slot];
        let is_recent =
            |arrived_at| now.since(arrived_at) < env.timeout() / SHUTDOWN_SILENCE_DIVISOR;
        let has_write = pipeline.has_write || pipeline.has_pipelined_writes;
        has_write && !is_closing && pipeline.last_full_packet_at.is_some_and(is_recent)
    }

    /// Like [`Clients::may_be_in_pipeline`], but false for a busy client that has stopped writing.
    pub(crate) fn is_pipelining_writes(&self, slot: usize, env: &Environment) -> bool {
        let last_write_at = self.connections[slot].pipeline.last_write_at;
        last_write_at.is_some_and(|at| env.now().since(at) < env.timeout())
            && self.may_be_in_pipeline(slot, env.now(), env)
    }

    /// Whether the client's whole pipeline has arrived: it is a single command, or the client has
    /// been silent for a while.
    fn is_pipeline_complete(&self, slot: usize, env: &Environment) -> bool {
        let client = &self.connections[slot];
        let is_single = client.pipeline.is_single_command()
            && client.deferred_request.is_none()
            && client.input.is_empty();
        let is_silent =
            env.now().since(client.pipeline.last_input_at) >= env.timeout() / SILENCE_DIVISOR;
        // Silence proves nothing if the gate itself has stopped reading from the client.
        is_single || (is_silent && !self.is_input_full(slot))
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
