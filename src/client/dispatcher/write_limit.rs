//! Limits a client's writes in flight after an overloaded leader has rejected some.
//!
//! Rejections share the leader's link with its entries. If deep pipelines of small writes were
//! resent whole, the link would carry little else.

use raft_wire::{RejectionCode, ReplyBody};

/// Even a rejected client may have this many writes in flight.
const MIN_WRITES: usize = 32;

/// The limit rises by one for this many completed writes, so by a quarter for each round trip.
const COMPLETIONS_PER_STEP: usize = 4;

/// Like TCP's congestion window. There is no limit until the first rejection.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteLimit {
    in_flight_count: usize,
    /// The limit, multiplied by `COMPLETIONS_PER_STEP`.
    scaled_limit: Option<usize>,
}

impl WriteLimit {
    /// How many more writes may be sent.
    #[must_use]
    pub fn room(self) -> usize {
        self.scaled_limit.map_or(usize::MAX, |limit| {
            (limit / COMPLETIONS_PER_STEP).saturating_sub(self.in_flight_count)
        })
    }

    /// Records that a write was sent.
    pub const fn on_sent(&mut self) {
        self.in_flight_count += 1;
    }

    /// Adapts the limit to the reply to a write that still counts as in flight.
    pub fn on_reply(&mut self, reply: &ReplyBody) {
        self.scaled_limit = match reply {
            ReplyBody::Done { .. } => self.scaled_limit.map(|limit| limit.saturating_add(1)),
            ReplyBody::Refused { code: RejectionCode::Busy, .. } => {
                Some(self.in_flight_count.max(MIN_WRITES) * COMPLETIONS_PER_STEP)
            }
            _ => self.scaled_limit,
        };
    }

    /// Records that a write is no longer in flight, with or without a reply.
    pub const fn on_finished(&mut self) {
        self.in_flight_count -= 1;
    }
}
