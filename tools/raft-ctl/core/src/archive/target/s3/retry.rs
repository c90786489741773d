//! The retry policy of S3 requests: exponential backoff with jitter.

use std::time::Duration;

use super::error::ErrorClass;

/// How long a request is retried after its first failure.
pub(super) const RETRY_BUDGET: Duration = Duration::from_secs(10);

/// The retry budget in the middle of a transfer, where giving up would waste the progress so far.
pub(super) const TRANSFER_RETRY_BUDGET: Duration = Duration::from_secs(60);

/// The retry budget for a server that has never responded. Its address is probably wrong.
const STARTUP_RETRY_BUDGET: Duration = Duration::from_secs(1);

const INITIAL_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(3);

/// The backoff state of one request.
pub(super) struct Backoff {
    retry_budget: Duration,
    /// The time of the first failure, relative to the start of the first attempt.
    first_failure: Option<Duration>,
    delay_ceiling: Duration,
}

impl Backoff {
    pub(super) const fn new(retry_budget: Duration) -> Backoff {
        Backoff { retry_budget, first_failure: None, delay_ceiling: INITIAL_DELAY }
    }

    /// Returns the delay before the next attempt, or `None` to give up. `elapsed` includes all
    /// attempts.
    pub(super) fn next_delay(
        &mut self,
        class: ErrorClass,
        elapsed: Duration,
        has_responded: bool,
    ) -> Option<Duration> {
        let first_failure = *self.first_failure.get_or_insert(elapsed);
        let deadline = match class {
            ErrorClass::Permanent(_) => return None,
            ErrorClass::NoResponse if !has_responded => STARTUP_RETRY_BUDGET,
            ErrorClass::NoResponse | ErrorClass::Transient => first_failure + self.retry_budget,
        };
        let delay = rand::random_range(self.delay_ceiling / 2..=self.delay_ceiling);
        self.delay_ceiling = MAX_DELAY.min(self.delay_ceiling * 2);
        (elapsed < deadline).then_some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns all delays of a request whose attempts each fail after `attempt_duration`.
    fn collect_delays(
        class: ErrorClass,
        attempt_duration: Duration,
        has_responded: bool,
    ) -> Vec<Duration> {
        let mut backoff = Backoff::new(RETRY_BUDGET);
        let mut elapsed = attempt_duration;
        let mut delays = Vec::new();
        while let Some(delay) = backoff.next_delay(class, elapsed, has_responded) {
            elapsed += delay + attempt_duration;
            delays.push(delay);
        }
        delays
    }

    #[test]
    fn delays_grow_with_jitter_until_budget_is_spent() {
        let delays = collect_delays(ErrorClass::Transient, Duration::ZERO, true);
        assert!((8..=11).contains(&delays.len()), "{delays:?}");
        assert!(delays.iter().sum::<Duration>() >= RETRY_BUDGET);
        assert_ne!(delays, collect_delays(ErrorClass::Transient, Duration::ZERO, true));
    }

    #[test]
    fn timeout_is_retried_once_unless_server_never_responded() {
        assert_eq!(collect_delays(ErrorClass::NoResponse, RETRY_BUDGET * 2, true).len(), 1);
        assert_eq!(collect_delays(ErrorClass::NoResponse, RETRY_BUDGET * 2, false).len(), 0);
    }
}
