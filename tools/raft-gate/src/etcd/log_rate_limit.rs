//! Keeps an event that clients can cause at will from flooding the log.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The event is logged at most once in this time.
const REPEAT: Duration = Duration::from_secs(10);

/// A rate limit for one kind of log event. It holds when the event was last logged.
pub(super) struct LogRateLimit(Mutex<Option<Instant>>);

impl LogRateLimit {
    pub(super) const fn new() -> LogRateLimit {
        LogRateLimit(Mutex::new(None))
    }

    /// Returns whether the event may be logged now. If so, the next one has to wait.
    pub(super) fn take_turn(&self) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|last| last.elapsed() >= REPEAT);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}
