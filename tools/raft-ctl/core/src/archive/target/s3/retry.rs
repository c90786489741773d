//! When a failed request is repeated: after an exponential backoff with jitter.

use std::time::Duration;

use super::failure::Cause;

/// How long a request is repeated after its first failure.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(10);

/// The same in the middle of a transfer, which a failure would waste.
pub(super) const RETRY_TIME_OF_TRANSFERS: Duration = Duration::from_secs(60);

/// How long a server is tried that has never answered. Its address is probably wrong.
const RETRY_TIME_AT_START: Duration = Duration::from_secs(1);

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(3);

/// The retries of one request.
pub(super) struct Backoff {
    retry_time: Duration,
    /// Since the start of the first attempt.
    first_failure: Option<Duration>,
    longest_pause: Duration,
}

impl Backoff {
    pub(super) const fn new(retry_time: Duration) -> Backoff {
        Backoff { retry_time, first_failure: None, longest_pause: FIRST_PAUSE }
    }

    /// The pause before the next attempt, or `None` to give up. `elapsed` includes all attempts.
    pub(super) fn pause(
        &mut self,
        cause: Cause,
        elapsed: Duration,
        has_answered: bool,
    ) -> Option<Duration> {
        let first_failure = *self.first_failure.get_or_insert(elapsed);
        let limit = match cause {
            Cause::Permanent(_) => return None,
            Cause::NoAnswer if !has_answered => RETRY_TIME_AT_START,
            Cause::NoAnswer | Cause::Transient => first_failure + self.retry_time,
        };
        let pause = rand::random_range(self.longest_pause / 2..=self.longest_pause);
        self.longest_pause = MAX_PAUSE.min(self.longest_pause * 2);
        (elapsed < limit).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pauses if each attempt fails after this time.
    fn pauses(cause: Cause, attempt: Duration, has_answered: bool) -> Vec<Duration> {
        let mut backoff = Backoff::new(RETRY_TIME);
        let mut elapsed = attempt;
        let mut pauses = Vec::new();
        while let Some(pause) = backoff.pause(cause, elapsed, has_answered) {
            elapsed += pause + attempt;
            pauses.push(pause);
        }
        pauses
    }

    #[test]
    fn pauses_grow_differ_and_end() {
        let first = pauses(Cause::Transient, Duration::ZERO, true);
        assert!((8..=11).contains(&first.len()), "{first:?}");
        assert!(first.iter().sum::<Duration>() >= RETRY_TIME);
        assert_ne!(first, pauses(Cause::Transient, Duration::ZERO, true));
    }

    #[test]
    fn a_timeout_is_retried_once_unless_the_server_has_never_answered() {
        assert_eq!(pauses(Cause::NoAnswer, RETRY_TIME * 2, true).len(), 1);
        assert_eq!(pauses(Cause::NoAnswer, RETRY_TIME * 2, false).len(), 0);
    }
}
