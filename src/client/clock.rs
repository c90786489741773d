//! Converts between the system's monotonic clock and the `Time` values that the sans-I/O code uses.

use std::time::Instant;

use raft_model::Time;

/// The system's monotonic clock. It starts at zero.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    origin: Instant,
}

impl Clock {
    pub(super) fn start() -> Clock {
        Clock { origin: Instant::now() }
    }

    pub(super) fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    pub(super) fn instant_at(&self, time: Time) -> Instant {
        self.origin + time.since(Time::ZERO)
    }
}
