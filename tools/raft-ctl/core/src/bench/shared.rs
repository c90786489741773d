//! What the threads of one run share.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use raft_model::{Index, LogTime};

use super::plan::{Mark, Plan};
use super::timeline::Window;

/// How long requests and events that are in flight at the end may take to be counted.
pub(super) const DRAIN_TIME: Duration = Duration::from_secs(5);

pub(super) struct Shared {
    pub(super) window: Window,
    /// The opening time of the sessions, if the plan has any.
    pub(super) opened_at: Option<LogTime>,
    /// The number of requests done so far.
    pub(super) done: AtomicU64,
    /// Whether the threads must stop.
    pub(super) stop: AtomicBool,
    /// When the load has ended, and its last acknowledged entry.
    pub(super) ended: OnceLock<(Instant, Index)>,
    /// How many requests the threads have claimed, if the plan has a number of them.
    claimed: AtomicU64,
    /// Tells the time stamps of this run from other values.
    salt: u64,
}

impl Shared {
    /// Begins a run now.
    pub(super) fn new(plan: &Plan, opened_at: Option<LogTime>) -> Shared {
        let start = Instant::now();
        let measured_from = start + plan.warm_up;
        Shared {
            window: Window { start, measured_from, end: measured_from + plan.measured },
            opened_at,
            done: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            ended: OnceLock::new(),
            claimed: AtomicU64::new(0),
            salt: rand::random(),
        }
    }

    /// Claims this many requests, and returns how many were claimed before.
    pub(super) fn claim(&self, count: u64) -> u64 {
        self.claimed.fetch_add(count, Ordering::Relaxed)
    }

    pub(super) fn claimed(&self) -> u64 {
        self.claimed.load(Ordering::Relaxed)
    }

    /// The mark that tells a watcher when a put began.
    pub(super) fn stamp(&self, start: Instant) -> Mark {
        Mark((start - self.window.start).as_nanos() as u64 ^ self.salt)
    }

    /// How long ago the put of this value began. `None` if it isn't from this run.
    pub(super) fn age(&self, value: &[u8], now: Instant) -> Option<Duration> {
        let began_after = Duration::from_nanos(Mark::of(value)?.0 ^ self.salt);
        (now - self.window.start).checked_sub(began_after)
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::plan;
    use super::*;

    #[test]
    fn a_value_tells_its_age() {
        let shared = Shared { salt: u64::MAX, ..Shared::new(&plan("watch").unwrap(), None) };
        let at = |seconds| shared.window.start + Duration::from_secs(seconds);
        let value = shared.stamp(at(2)).0.to_le_bytes();
        assert_eq!(shared.age(&value, at(5)), Some(Duration::from_secs(3)));
        assert_eq!(shared.age(b"another value", at(5)), None);
        assert_eq!(shared.age(b"short", at(5)), None);
    }
}
