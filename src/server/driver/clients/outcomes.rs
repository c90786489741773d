//! Completes requests and records their latency. A write succeeds, is rejected, or has an unknown
//! outcome.

use std::time::Duration;

use bytes::BytesMut;
use raft_model::{LogId, Time};
use raft_ops::metrics::Histogram;
use raft_state::machine::fields::MAX_COMMAND_BYTES;
use raft_state::machine::users::FOREIGN_SESSION_RESPONSE;
use raft_wire::{ReplyBody, WriteReplies, encode_write_reply};

use super::denial::Denial;
use super::request_error::RequestError;
use super::{ClientRead, Clients};
use crate::driver::consensus::{ClientId, Waiter};

/// Holding a reply back copies it once more, which only pays for a short one.
const MAX_HELD_RESPONSE_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct RequestMetrics {
    pub(crate) read_latency: Histogram,
    pub(crate) write_latency: Histogram,
    pub(crate) failed_writes: u64,
}

/// The replies to writes that one client sent together. They share one lookup of the client and one
/// latency sample.
#[derive(Debug, Default)]
pub(super) struct HeldReplies {
    /// The client, and when its requests arrived. `None` if there are no replies.
    group: Option<(ClientId, Time)>,
    latency: Duration,
    frames: WriteReplies,
}

impl Clients {
    pub(crate) const fn metrics(&self) -> &RequestMetrics {
        &self.metrics
    }

    /// Responds to a write that was applied as the entry `entry_id`. A short reply is held back until
    /// [`Clients::finish_write_replies`].
    #[inline(always)]
    pub(crate) fn complete_write(
        &mut self,
        now: Time,
        waiter: Waiter,
        entry_id: LogId,
        response: &[u8],
    ) {
        if response == FOREIGN_SESSION_RESPONSE {
            let error = RequestError::Denied(Denial::ForeignSession);
            return self.reject(waiter.client, waiter.request_id, &error);
        }
        if response.len() > MAX_COMMAND_BYTES {
            let message =
                format!("the command was applied, but its reply has {} bytes", response.len());
            return self.reply_unknown_outcome(waiter, &message);
        }
        if response.len() > MAX_HELD_RESPONSE_BYTES {
            self.metrics.write_latency.record(now.since(waiter.received_at));
            return self.reply(waiter.client, |out| {
                encode_write_reply(waiter.request_id, entry_id, response, out)
            });
        }
        let group = (waiter.client, waiter.received_at);
        if self.write_replies.group != Some(group) {
            self.finish_write_replies();
            self.write_replies.group = Some(group);
            self.write_replies.latency = now.since(waiter.received_at);
        }
        self.write_replies.frames.push(waiter.request_id, entry_id, response);
    }

    /// Queues the replies that [`Clients::complete_write`] has held back.
    pub(crate) fn finish_write_replies(&mut self) {
        let Some((client, _)) = self.write_replies.group.take() else { return };
        let mut frames = std::mem::take(&mut self.write_replies.frames);
        self.metrics.write_latency.record_many(self.write_replies.latency, frames.count());
        self.reply_to_many(client, frames.count() as usize, |out| frames.encode(out));
        frames.clear();
        self.write_replies.frames = frames;
    }

    /// Responds to an applied write with the reply that the executor has encoded.
    pub(crate) fn complete_executed_write(&mut self, now: Time, waiter: Waiter, frames: BytesMut) {
        self.metrics.write_latency.record(now.since(waiter.received_at));
        self.reply_with_frames(waiter.client, frames);
    }

    /// Rejects a write because a different entry was applied at its index.
    pub(crate) fn reject_replaced_write(&mut self, waiter: Waiter) {
        self.reject_logged_write(waiter, &RequestError::Replaced);
    }

    pub(crate) fn reject_logged_write(&mut self, waiter: Waiter, error: &RequestError) {
        self.metrics.failed_writes += 1;
        self.reject(waiter.client, waiter.request_id, error);
    }

    /// Responds to a write whose outcome is unknown: it may still take effect.
    pub(crate) fn reply_unknown_outcome(&mut self, waiter: Waiter, message: &str) {
        self.metrics.failed_writes += 1;
        let body = ReplyBody::Unknown { text: message.to_owned() };
        self.reply_body(waiter.client, waiter.request_id, body);
    }

    pub(crate) fn reject_read(&mut self, read: &ClientRead, error: &RequestError) {
        self.reject(read.client, read.request_id, error);
    }

    pub(crate) fn reject_all(
        &mut self,
        waiters: impl IntoIterator<Item = Waiter>,
        error: &RequestError,
    ) {
        for waiter in waiters {
            self.reject(waiter.client, waiter.request_id, error);
        }
    }
}
