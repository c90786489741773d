//! Keeps a client that retries from making a *change*, a command that writes, twice.
//!
//! After `LOADING` or `NOAUTH`, redis-py and go-redis send the whole pipeline again. That is safe only if
//! no change of it has taken effect or will. The protocol doesn't say where a pipeline ends, so the gate
//! goes by when requests arrive, and takes two precautions:
//!
//! - If an earlier change of the pipeline may have taken effect, or a part of the pipeline may still be on
//!   its way, the error gets a code that no client retries.
//! - After the error, the gate refuses the rest of the pipeline. [`Gate::deliver`] begins that [`Refusal`].
//!   [`Client::caught_up`] finds where the rest ends in the client's input, and [`Client::end_refusal`] lifts
//!   the refusal there.
//!
//! A client's *place* is its index in `Gate::clients`.

use std::borrow::Cow;

use raft_commands::redis::{ErrorCode, Reply};
use raft_model::Time;

use super::clients::Client;
use super::{Gate, not_ready};

/// A pipeline that is shorter fits into one packet, so it arrives at once.
const PACKET_BYTES: usize = 1024;

/// After a silence of `timeout / SILENCE_DIVISOR`, a client is assumed to have sent its whole pipeline.
const SILENCE_DIVISOR: u32 = 4;

/// Replaces [`SILENCE_DIVISOR`] while the gate shuts down.
const CLOSING_SILENCE_DIVISOR: u32 = 10;

/// What a client has sent since it last waited for all replies. [`Client::caught_up`] begins the next one.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// How many commands went to the cluster.
    commands: usize,
    /// Whether one of them may change keys.
    has_change: bool,
    /// Whether the client has ever pipelined a change with other requests. This is never cleared. Such a
    /// client gets no error that it would retry: its pipeline may arrive in two parts, which look like
    /// two pipelines if the gate answers the first part before the second one arrives.
    pipelines_changes: bool,
    /// Whether a `WATCH` has failed, so that its transaction would run unprotected.
    pub(super) has_failed_watch: bool,
    /// When the latest bytes arrived.
    arrived: Time,
    /// When [`PACKET_BYTES`] or more last arrived at once, in this or an earlier pipeline. More may
    /// follow such a read, whereas a shorter one is taken to be complete.
    packet_arrived: Option<Time>,
    /// `Some` while the rest of the pipeline is refused.
    refusal: Option<Refusal>,
}

/// The error with which the rest of a pipeline is refused, and where that rest ends.
#[derive(Debug)]
struct Refusal {
    reply: Reply,
    /// The offset in the client's input stream at which the rest ends: all that had arrived when the
    /// error was written to the socket. The client has sent that without knowing of the error. `None`
    /// until it is known.
    end_offset: Option<u64>,
}

impl Pipeline {
    /// Notes that so many bytes have arrived.
    pub(super) const fn note_input(&mut self, bytes: usize, now: Time) {
        self.arrived = now;
        if bytes >= PACKET_BYTES {
            self.packet_arrived = Some(now);
        }
    }

    /// Notes that another request has arrived. If the pipeline has a change already, that is no longer alone.
    pub(super) const fn note_request(&mut self) {
        self.pipelines_changes |= self.has_change;
    }

    /// Notes that a command goes to the cluster.
    pub(super) const fn note_sent(&mut self, may_change: bool) {
        self.commands += 1;
        self.has_change |= may_change;
    }

    /// Whether at most one command went to the cluster.
    pub(super) const fn is_single(&self) -> bool {
        self.commands <= 1
    }

    /// The reply to commands that need the cluster, while the rest of the pipeline is refused.
    pub(super) fn refusal(&self) -> Option<Reply> {
        self.refusal.as_ref().map(|refusal| refusal.reply.clone())
    }

    /// Replaces the code of an error that the client would retry, if a retry could repeat a change.
    pub(super) fn prevent_unsafe_retry<'a>(&self, reply: &'a Reply) -> Cow<'a, Reply> {
        if self.pipelines_changes { without_retry(reply) } else { Cow::Borrowed(reply) }
    }
}

/// The same reply, with a code that no client retries.
fn without_retry(reply: &Reply) -> Cow<'_, Reply> {
    let final_code = match reply.error_code() {
        Some(ErrorCode::Loading) => ErrorCode::NotReady,
        Some(ErrorCode::NoAuth) => ErrorCode::NoPermission,
        _ => return Cow::Borrowed(reply),
    };
    let (_, message) = reply.split_error().unwrap_or_default();
    Cow::Owned(final_code.reply(message))
}

impl Client {
    /// Refuses what the client has sent before it sees the error that it gets now.
    pub(super) fn refuse_rest(&mut self, reply: Reply) {
        self.pipeline.refusal = Some(Refusal { reply, end_offset: None });
    }

    /// Ends a refusal if the next request was sent after the error. This is called before each request is
    /// parsed.
    pub(super) fn end_refusal(&mut self) {
        let Some(refusal) = &mut self.pipeline.refusal else { return };
        let position = self.input.position();
        let is_at_end = refusal.end_offset == Some(position);
        let is_in_transaction = self.queue.is_some();
        if is_at_end && !self.input.is_in_request() && !is_in_transaction {
            self.pipeline.refusal = None;
        } else if refusal.end_offset.is_some_and(|end_offset| end_offset <= position) {
            // A request or transaction was half sent, so the pipeline goes on. `caught_up` sets a later end.
            refusal.end_offset = None;
        }
    }

    /// Notes that all that the client has sent was read, and that all replies so far were written.
    pub(crate) fn caught_up(&mut self) {
        let is_idle = self.is_done() && self.input.is_empty();
        // If requests were discarded for a pipeline that was too long, the connection ends once all have
        // their errors. One of them may have been `SELECT` or `MULTI`, so no later one can be carried
        // out.
        self.is_ending |= is_idle && self.discarding.is_some();
        let pipeline = &mut self.pipeline;
        if let Some(refusal) = &mut pipeline.refusal {
            // All that has arrived by now was sent before the client could see the error.
            refusal.end_offset.get_or_insert(self.input.position() + self.input.buffered() as u64);
        }
        // The next request begins a new pipeline.
        if is_idle && self.queue.is_none() {
            let had_pipelined_change = pipeline.has_change && pipeline.commands > 1;
            let pipelines_changes = pipeline.pipelines_changes || had_pipelined_change;
            let packet_arrived = pipeline.packet_arrived;
            *pipeline = Pipeline { pipelines_changes, packet_arrived, ..Pipeline::default() };
        }
    }
}

impl Gate {
    /// Gives a client the reply to a command that went to the cluster.
    pub(super) fn deliver(&mut self, place: usize, reply: &Reply) {
        self.audit_denial(place, reply);
        let code = reply.error_code();
        if code == Some(ErrorCode::Loading) {
            // The client may retry only if the gate can refuse all the rest of its pipeline. A part that
            // is still on its way would look like a new pipeline, take effect, and then be repeated.
            let may_retry = self.has_whole_pipeline(place);
            let with_safe_code =
                |reply| if may_retry { Cow::Borrowed(reply) } else { without_retry(reply) };
            let error_for_rest = not_ready();
            let client = &mut self.clients[place];
            client.refuse_rest(with_safe_code(&error_for_rest).into_owned());
            return client.reply(&with_safe_code(reply));
        }
        let client = &mut self.clients[place];
        // The client will retry the whole pipeline. Its next command might reach a node that knows the
        // token already, and would then take effect twice.
        if code == Some(ErrorCode::NoAuth) {
            client.refuse_rest(reply.clone());
        }
        client.reply(reply);
    }

    /// Whether the client may still be sending a long pipeline with a change. A gate that shuts down
    /// waits for its end, because the client would repeat all of it if the connection ended now.
    pub(crate) fn may_be_in_pipeline(&self, place: usize, now: Time) -> bool {
        let Client { pipeline, is_ending, .. } = &self.clients[place];
        let is_recent =
            |arrived| now.since(arrived) < self.settings.timeout / CLOSING_SILENCE_DIVISOR;
        let has_change = pipeline.has_change || pipeline.pipelines_changes;
        has_change && !is_ending && pipeline.packet_arrived.is_some_and(is_recent)
    }

    /// Whether no more of the client's pipeline is on its way: it has one command, or the client has
    /// been silent for a while.
    fn has_whole_pipeline(&self, place: usize) -> bool {
        let client = &self.clients[place];
        let is_single =
            client.pipeline.is_single() && client.deferred.is_none() && client.input.is_empty();
        let is_silent =
            self.now.time.since(client.pipeline.arrived) >= self.settings.timeout / SILENCE_DIVISOR;
        // Silence proves nothing if the gate itself has stopped reading from the client.
        is_single || (is_silent && !self.is_input_full(place))
    }
}
