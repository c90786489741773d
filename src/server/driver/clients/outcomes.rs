//! How requests end, and how long they took. A write ends as done, refused or unknown.

use bytes::BytesMut;
use raft_model::{LogId, Time};
use raft_ops::metrics::Histogram;
use raft_state::machine::fields::MAX_COMMAND_BYTES;
use raft_state::machine::users::FOREIGN_SESSION_ANSWER;
use raft_wire::{ReplyBody, encode_done};

use super::denial::Denial;
use super::refusal::RequestRefusal;
use super::{ClientRead, Clients};
use crate::driver::core::Waiter;

#[derive(Debug, Default)]
pub(crate) struct RequestFigures {
    pub(crate) reads: Histogram,
    pub(crate) writes: Histogram,
    pub(crate) failed_writes: u64,
}

impl Clients {
    pub(crate) const fn figures(&self) -> &RequestFigures {
        &self.figures
    }

    /// Answers a write that the entry `at` has carried out.
    pub(crate) fn write_done(&mut self, now: Time, waiter: Waiter, at: LogId, answer: &[u8]) {
        if answer == FOREIGN_SESSION_ANSWER {
            let refusal = RequestRefusal::Denied(Denial::ForeignSession);
            return self.refuse(waiter.client, waiter.request, &refusal);
        }
        if answer.len() > MAX_COMMAND_BYTES {
            let text = format!("the command was applied, but its reply has {} bytes", answer.len());
            return self.write_unknown(waiter, &text);
        }
        self.figures.writes.record(now.since(waiter.since));
        self.reply(waiter.client, |out| encode_done(waiter.request, at, answer, out));
    }

    /// The same with the reply that the executor has made.
    pub(crate) fn write_executed(&mut self, now: Time, waiter: Waiter, frames: BytesMut) {
        self.figures.writes.record(now.since(waiter.since));
        self.reply_with(waiter.client, frames);
    }

    /// Another entry was applied at the index of this write.
    pub(crate) fn write_replaced(&mut self, waiter: Waiter) {
        self.figures.failed_writes += 1;
        self.refuse(waiter.client, waiter.request, &RequestRefusal::Replaced);
    }

    /// Answers a write whose outcome is unknown: it may still be carried out.
    pub(crate) fn write_unknown(&mut self, waiter: Waiter, text: &str) {
        self.figures.failed_writes += 1;
        let body = ReplyBody::Unknown { text: text.to_owned() };
        self.reply_body(waiter.client, waiter.request, body);
    }

    pub(crate) fn count_answered_read(&mut self, now: Time, read: &ClientRead) {
        self.figures.reads.record(now.since(read.since));
    }

    pub(crate) fn refuse_read(&mut self, read: &ClientRead, refusal: &RequestRefusal) {
        self.refuse(read.client, read.request, refusal);
    }

    pub(crate) fn refuse_all(
        &mut self,
        waiters: impl IntoIterator<Item = Waiter>,
        refusal: &RequestRefusal,
    ) {
        for waiter in waiters {
            self.refuse(waiter.client, waiter.request, refusal);
        }
    }
}
