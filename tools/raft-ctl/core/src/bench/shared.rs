//! What the threads of one run share.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use raft_model::{Index, LogTime};

use super::plan::{BenchPlan, ValueTag};
use super::timeline::RunWindow;

/// How long requests and events that are in flight at the end may take to be counted.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct SharedState {
    pub(super) window: RunWindow,
    /// The opening time of the sessions, if the plan has any.
    pub(super) session_opened_at: Option<LogTime>,
    /// The number of requests done so far.
    pub(super) completed: AtomicU64,
    /// Whether the threads must stop.
    pub(super) stop: AtomicBool,
    /// When the load has ended, and its last acknowledged entry.
    pub(super) load_end: OnceLock<(Instant, Index)>,
    /// How many requests the threads have claimed, if the plan has a number of them.
    claimed: AtomicU64,
    /// Tells the time stamps of this run from other values.
    salt: u64,
}

impl SharedState {
    /// Begins a run now.
    pub(super) fn new(plan: &BenchPlan, session_opened_at: Option<LogTime>) -> SharedState {
        let start = Instant::now();
        let warm_up_end = start + plan.warm_up;
        SharedState {
            window: RunWindow { start, warm_up_end, end: warm_up_end + plan.duration },
            session_opened_at,
            completed: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            load_end: OnceLock::new(),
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
    pub(super) fn timestamp_tag(&self, start: Instant) -> ValueTag {
        ValueTag((start - self.window.start).as_nanos() as u64 ^ self.salt)
    }

    /// How long ago the put of this value began. `None` if it isn't from this run.
    pub(super) fn value_age(&self, value: &[u8], now: Instant) -> Option<Duration> {
        let start_offset = Duration::from_nanos(ValueTag::from_value(value)?.0 ^ self.salt);
        (now - self.window.start).checked_sub(start_offset)
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::parse_plan;
    use super::*;

    #[test]
    fn value_age_is_decoded_from_its_tag() {
        let shared =
            SharedState { salt: u64::MAX, ..SharedState::new(&parse_plan("watch").unwrap(), None) };
        let at = |seconds| shared.window.start + Duration::from_secs(seconds);
        let value = shared.timestamp_tag(at(2)).0.to_le_bytes();
        assert_eq!(shared.value_age(&value, at(5)), Some(Duration::from_secs(3)));
        assert_eq!(shared.value_age(b"another value", at(5)), None);
        assert_eq!(shared.value_age(b"short", at(5)), None);
    }
}
