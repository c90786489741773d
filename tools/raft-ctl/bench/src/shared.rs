//! The state shared by the threads of one benchmark run.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use raft_model::{Index, NodeId};

use super::plan::BenchPlan;
use super::timeline::RunWindow;
use super::values::ValueTag;

/// How long to wait for in-flight requests and watch events at the end of a run.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A node that keeps turning connections away, because it has too many.
pub(super) struct ConnectionLimit {
    pub(super) node: NodeId,
    /// The node's own message, which states the limit.
    pub(super) message: String,
}

pub(super) struct SharedState {
    pub(super) window: RunWindow,
    /// The number of requests completed so far.
    pub(super) completed_count: AtomicU64,
    /// Whether the threads must stop.
    pub(super) should_stop: AtomicBool,
    /// Set if the threads have stopped because a node doesn't serve all connections.
    pub(super) connection_limit: OnceLock<ConnectionLimit>,
    /// The time at which the load ended, and the index of its last acknowledged write.
    pub(super) load_end: OnceLock<(Instant, Index)>,
    /// The number of requests that the threads have claimed, if the plan has a fixed request count
    /// or sequential keys.
    claimed_count: AtomicU64,
    /// Distinguishes the timestamps of this run from other values.
    salt: u64,
}

impl SharedState {
    /// Creates the state for a run that starts now.
    pub(super) fn new(plan: &BenchPlan) -> SharedState {
        let start = Instant::now();
        let warm_up_end = start + plan.warm_up;
        SharedState {
            window: RunWindow { start, warm_up_end, end: warm_up_end + plan.duration },
            completed_count: AtomicU64::new(0),
            should_stop: AtomicBool::new(false),
            connection_limit: OnceLock::new(),
            load_end: OnceLock::new(),
            claimed_count: AtomicU64::new(0),
            salt: rand::random(),
        }
    }

    /// Reserves `count` of the plan's requests for the calling thread. Returns how many had been
    /// claimed before.
    pub(super) fn claim_requests(&self, count: u64) -> u64 {
        self.claimed_count.fetch_add(count, Ordering::Relaxed)
    }

    pub(super) fn claimed_count(&self) -> u64 {
        self.claimed_count.load(Ordering::Relaxed)
    }

    /// Encodes the start time of a put as the leading bytes of its value, from which a watcher
    /// computes the delay.
    pub(super) fn timestamp_tag(&self, start: Instant) -> ValueTag {
        ValueTag((start - self.window.start).as_nanos() as u64 ^ self.salt)
    }

    /// The time since the put of `value` started. `None` if the value isn't from this run.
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
            SharedState { salt: u64::MAX, ..SharedState::new(&parse_plan("watch").unwrap()) };
        let at = |seconds| shared.window.start + Duration::from_secs(seconds);
        let value = shared.timestamp_tag(at(2)).0.to_le_bytes();
        assert_eq!(shared.value_age(&value, at(5)), Some(Duration::from_secs(3)));
        assert_eq!(shared.value_age(b"another value", at(5)), None);
        assert_eq!(shared.value_age(b"short", at(5)), None);
    }
}
