//! Decides how long writes wait for each other, so that they share one sync as a *commit group*.
//!
//! A write that arrives during a sync waits for that sync and then for its own. Clients that send
//! their next write only after a response thus split into two groups, which take turns. So after a
//! commit, the next group waits until it has as many writes as were outstanding before.
//!
//! Taking turns costs each client two syncs, so a group never starts later than two syncs after the
//! previous one could begin its own. If its writes haven't come by then, gathering pauses. That turns
//! it off wherever it can't help: for an open loop, slow clients, a fast disk or a slow network.

use std::time::Duration;

use crate::Time;

/// A sync of up to this many bytes takes hardly longer than a flush.
const SMALL_SYNC_BYTES: u64 = 32 << 10;

/// A group counts as complete even if one in so many writes is missing.
const MISSING_DIVISOR: u64 = 8;

/// A group starts at most this long after the previous one. A small write would otherwise wait for
/// two syncs of large groups, and it should take less than a second.
const MAX_INTERVAL: Duration = Duration::from_millis(400);

/// The longest pause, in commits.
const MAX_PAUSE: u32 = 256;

/// The caller reports its writes with [`Gatherer::observe`], and starts a group at
/// [`Gatherer::deadline`].
#[derive(Clone, Debug, Default)]
pub struct Gatherer {
    /// The duration of the latest sync.
    sync_time: Duration,
    /// The part of a sync's duration that doesn't depend on its size.
    flush_time: Duration,
    in_flight: u64,
    waiting: u64,
    /// The most writes that were outstanding since the last group started.
    expected: u64,
    started_at: Time,
    /// Whether the last group started behind another, and so had to wait for its sync.
    was_queued: bool,
    /// When the last write in flight was answered.
    answered_at: Time,
    last_arrival_at: Time,
    /// For how many more commits nothing waits.
    pause: u32,
    /// The pause after the next incomplete group.
    next_pause: u32,
}

impl Gatherer {
    /// Records that `bytes` took `elapsed` to become durable. Waiting for a flush is assumed to cost
    /// no more than `max_flush_time`.
    pub fn record_sync(&mut self, bytes: u64, elapsed: Duration, max_flush_time: Duration) {
        self.sync_time = elapsed;
        let estimate = match self.flush_time {
            Duration::ZERO => elapsed,
            estimate if elapsed < estimate => (estimate + elapsed) / 2,
            // One stall must not make writes wait for long.
            estimate if bytes <= SMALL_SYNC_BYTES => (7 * estimate + elapsed.min(2 * estimate)) / 8,
            estimate => estimate,
        };
        self.flush_time = estimate.min(max_flush_time);
    }

    /// Records how many writes are unanswered in earlier groups, and how many wait for the next.
    #[inline]
    pub fn observe(&mut self, now: Time, in_flight: u64, waiting: u64) {
        if in_flight < self.in_flight {
            (self.answered_at, self.pause) = (now, self.pause.saturating_sub(1));
        }
        if waiting > self.waiting {
            self.last_arrival_at = now;
        }
        (self.in_flight, self.waiting) = (in_flight, waiting);
        self.expected = self.expected.max(in_flight + waiting);
    }

    /// When the next group starts, unless further writes arrive. `None` if it has no write.
    #[inline]
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        if self.waiting == 0 {
            return None;
        }
        if self.pause > 0 || self.waiting == self.expected {
            return Some(Time::ZERO);
        }
        let sync_count = 1 + u32::from(self.was_queued);
        let latest =
            self.started_at + MAX_INTERVAL.min(sync_count * self.sync_time + self.flush_time);
        if self.in_flight > 0 {
            return Some(latest);
        }
        // The commit may have needed only faster disks than the measured one.
        let latest = latest.min(self.answered_at + self.answered_at.since(self.started_at));
        // Waiting delays each write that has come, and saves each of the others one flush.
        let missing_share = (self.expected - self.waiting) as f64 / self.waiting as f64;
        let quiet_since = self.last_arrival_at.max(self.answered_at);
        Some(latest.min(quiet_since + self.flush_time.mul_f64(missing_share.min(1.0))))
    }

    /// Starts the next group, whose deadline has come.
    pub fn start_due_group(&mut self, now: Time) {
        let is_complete =
            self.in_flight == 0 && self.expected - self.waiting <= self.expected / MISSING_DIVISOR;
        if self.pause == 0 && self.expected > 1 {
            (self.pause, self.next_pause) = match is_complete {
                true if self.was_queued => (0, self.next_pause),
                true => (0, self.next_pause / 2),
                false => (self.next_pause, MAX_PAUSE.min(4 * self.next_pause + 2)),
            };
        }
        self.start_group(now);
    }

    /// Starts the next group for another reason.
    pub const fn start_group(&mut self, now: Time) {
        self.was_queued = self.in_flight > 0;
        (self.in_flight, self.waiting) = (self.in_flight + self.waiting, 0);
        (self.expected, self.started_at) = (self.in_flight, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(micros: u64) -> Time {
        Time::from_nanos(micros * 1000)
    }

    /// Syncs take 1 ms. A group of `count` writes has started at 0, and is answered at 1.2 ms.
    fn after_commit(count: u64) -> Gatherer {
        let mut gatherer = Gatherer::default();
        gatherer.record_sync(100, Duration::from_millis(1), Duration::MAX);
        gatherer.observe(at(0), 0, count);
        gatherer.start_due_group(at(0));
        gatherer.observe(at(1200), 0, 0);
        gatherer
    }

    #[test]
    fn lone_client_never_waits() {
        let mut gatherer = after_commit(1);
        assert_eq!(gatherer.deadline(), None);
        gatherer.observe(at(1300), 0, 1);
        assert_eq!(gatherer.deadline(), Some(Time::ZERO));
    }

    #[test]
    fn group_waits_for_the_answered_clients_but_hardly_for_the_last_few() {
        let mut gatherer = after_commit(11);
        gatherer.observe(at(1300), 0, 1);
        assert_eq!(gatherer.deadline(), Some(at(2000)));
        gatherer.observe(at(1400), 0, 10);
        assert_eq!(gatherer.deadline(), Some(at(1500)));
        gatherer.observe(at(1450), 0, 11);
        assert_eq!(gatherer.deadline(), Some(Time::ZERO));
    }

    #[test]
    fn write_waits_for_a_group_in_flight_no_longer_than_two_syncs() {
        let mut gatherer = after_commit(1);
        gatherer.observe(at(2000), 0, 1);
        gatherer.start_due_group(at(2000));
        gatherer.observe(at(2100), 1, 1);
        assert_eq!(gatherer.deadline(), Some(at(4000)));
    }

    #[test]
    fn write_does_not_wait_for_a_very_long_sync_to_join_the_next() {
        let mut gatherer = after_commit(5);
        gatherer.record_sync(1 << 20, Duration::from_millis(550), Duration::MAX);
        gatherer.observe(at(2000), 0, 5);
        gatherer.start_due_group(at(2000));
        gatherer.observe(at(2100), 5, 1);
        assert_eq!(gatherer.deadline(), Some(at(402_000)));
    }

    #[test]
    fn open_loop_is_rarely_held() {
        let (mut gatherer, mut held_count) = (after_commit(4), 0);
        for now in (1..=10_000).map(|round| at(1000 + 1000 * round)) {
            gatherer.observe(now, 4, 4);
            gatherer.observe(now, 0, 4);
            held_count += u32::from(gatherer.deadline() > Some(now));
            gatherer.start_due_group(now);
        }
        assert!((1..100).contains(&held_count), "{held_count}");
    }

    #[test]
    fn neither_a_stall_nor_a_large_sync_counts_as_a_flush() {
        let mut gatherer = after_commit(1);
        gatherer.record_sync(100, Duration::from_secs(1), Duration::MAX);
        (0..100).for_each(|_| gatherer.record_sync(1 << 20, Duration::from_secs(1), Duration::MAX));
        assert_eq!(gatherer.flush_time, Duration::from_micros(1125));
    }
}
