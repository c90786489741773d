//! Limits a client's writes in flight after an overloaded leader has rejected some.
//!
//! Rejections share the leader's link with its entries. If deep pipelines of small writes were
//! resent whole, the link would carry little else.

/// Even a rejected client may have this many writes in flight.
const MIN_WRITES: usize = 32;

/// The limit rises by one for this many completed writes, so by a quarter for each round trip.
const COMPLETIONS_PER_STEP: usize = 4;

/// Like TCP's congestion window. There is no limit until the first rejection.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteLimit {
    /// The limit, multiplied by `COMPLETIONS_PER_STEP`.
    scaled_limit: Option<usize>,
}

impl WriteLimit {
    /// How many more writes may be sent.
    #[must_use]
    pub fn room(self, in_flight_count: usize) -> usize {
        self.scaled_limit.map_or(usize::MAX, |limit| {
            (limit / COMPLETIONS_PER_STEP).saturating_sub(in_flight_count)
        })
    }

    /// Records a rejection as `busy`, after which `in_flight_count` requests remain.
    pub fn on_busy(&mut self, in_flight_count: usize) {
        self.scaled_limit = Some(in_flight_count.max(MIN_WRITES) * COMPLETIONS_PER_STEP);
    }

    /// Records that the leader has applied a write.
    pub fn on_completed(&mut self) {
        self.scaled_limit = self.scaled_limit.map(|limit| limit.saturating_add(1));
    }
}
