//! The fixed-rate schedule of an open-loop benchmark, whose requests start regardless of whether
//! earlier ones have completed.

use std::time::{Duration, Instant};

/// Caps the number of scheduled requests, so that sums of them can't overflow.
const MAX_SCHEDULED_REQUESTS: u64 = 1 << 44;

/// Unsent requests are recorded in at most this many groups.
const MAX_GROUPS: u64 = 10_000;

/// The schedule of one thread.
pub(super) struct Schedule {
    start: Instant,
    /// Requests per second.
    rate: f64,
    /// The fraction of an interval by which the schedule is advanced, so that the threads are
    /// staggered.
    phase: f64,
    /// The number of requests that have started.
    issued_count: u64,
}

impl Schedule {
    pub(super) fn new(start: Instant, rate: f64, phase: f64) -> Schedule {
        Schedule { start, rate, phase, issued_count: 0 }
    }

    /// The number of requests that are due but haven't started.
    pub(super) fn backlog(&self, now: Instant) -> u64 {
        let elapsed = now.saturating_duration_since(self.start).as_secs_f64();
        let scheduled_count = (elapsed * self.rate + self.phase) as u64;
        scheduled_count.min(MAX_SCHEDULED_REQUESTS).saturating_sub(self.issued_count)
    }

    /// When the next request is due.
    pub(super) fn next_time(&self) -> Instant {
        self.start
            + Duration::from_secs_f64(((self.issued_count + 1) as f64 - self.phase) / self.rate)
    }

    /// Marks `count` requests as issued, and returns the scheduled time of the first.
    pub(super) fn issue(&mut self, count: u64) -> Instant {
        let scheduled_at = self.next_time();
        self.issued_count += count;
        scheduled_at
    }

    /// Marks `count` requests as issued, in at most `MAX_GROUPS` steps. Returns the scheduled time
    /// and size of each group.
    pub(super) fn issue_in_groups(&mut self, count: u64) -> Vec<(Instant, u64)> {
        let group_size = count.div_ceil(MAX_GROUPS).max(1);
        let sizes =
            (0..count.div_ceil(group_size)).map(|group| group_size.min(count - group * group_size));
        sizes.map(|size| (self.issue(size), size)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_requests_keep_their_scheduled_time() {
        let start = Instant::now();
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        // One request every 250 ms, the first after half an interval.
        let mut schedule = Schedule::new(start, 4.0, 0.5);
        assert_eq!(schedule.issue(1), at(125));
        assert_eq!(schedule.backlog(at(700)), 2);
        assert_eq!(schedule.issue_in_groups(2), [(at(375), 1), (at(625), 1)]);
        assert_eq!(schedule.backlog(at(700)), 0);
    }

    #[test]
    fn group_count_is_bounded() {
        let groups = Schedule::new(Instant::now(), 1e9, 0.0).issue_in_groups(1_000_000_007);
        assert_eq!(groups.len(), 10_000);
        assert_eq!(groups.iter().map(|(_, size)| size).sum::<u64>(), 1_000_000_007);
    }
}
