//! Rate limiting for log events that clients can trigger at will.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// An event is logged at most once per interval.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A rate limit for one kind of log event. It stores when the event was last logged.
pub(super) struct LogRateLimit(Mutex<Option<Instant>>);

impl LogRateLimit {
    pub(super) const fn new() -> LogRateLimit {
        LogRateLimit(Mutex::new(None))
    }

    /// Returns whether the event may be logged now. If so, starts a new interval.
    pub(super) fn try_acquire(&self) -> bool {
        let mut last_logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_allowed =
            last_logged.is_none_or(|last_logged| last_logged.elapsed() >= LOG_INTERVAL);
        if is_allowed {
            *last_logged = Some(Instant::now());
        }
        is_allowed
    }
}
