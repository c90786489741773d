//! Decides whether large replies overload the network to the clients. This only informs the operator.

use std::time::Duration;

use raft_model::Time;
use raft_model::events::HealthCode;

use super::{ClientRead, Clients, MAX_PASSING_REPLY_BYTES};
use crate::driver::consensus::HealthProblem;

/// A reply is slow if it leaves the node this long after its read has arrived.
const SLOW_DELAY: Duration = Duration::from_millis(200);

/// An overload is a series of slow replies of at least this duration and number. A caller that waits
/// for each reply has too few, however slow its own link is.
const MIN_DURATION: Duration = Duration::from_secs(2);
const MIN_PER_SECOND: u32 = 8;

/// A series ends after this time without a slow reply.
const MAX_GAP: Duration = Duration::from_secs(1);

/// The latest series of slow replies.
#[derive(Debug, Default)]
pub(super) struct SlowReplies {
    first_at: Time,
    last_at: Time,
    count: u32,
    last_delay: Duration,
}

impl SlowReplies {
    pub(super) fn record(&mut self, now: Time, delay: Duration) {
        if delay < SLOW_DELAY {
            return;
        }
        if self.count == 0 || now.since(self.last_at) > MAX_GAP {
            (self.first_at, self.count) = (now, 0);
        }
        (self.last_at, self.count, self.last_delay) = (now, self.count.saturating_add(1), delay);
    }

    fn is_overload(&self, now: Time) -> bool {
        let duration = self.last_at.since(self.first_at);
        now.since(self.last_at) <= MAX_GAP
            && duration >= MIN_DURATION
            && u64::from(self.count) >= duration.as_secs() * u64::from(MIN_PER_SECOND)
    }
}

impl Clients {
    /// Records that a read has got a reply of this size, which is queued or being streamed.
    pub(crate) fn on_read_served(&mut self, now: Time, read: &ClientRead, reply_bytes: usize) {
        self.metrics.read_latency.record(now.since(read.received_at));
        let Some(state) = self.by_id.get_mut(&read.client) else { return };
        if reply_bytes > MAX_PASSING_REPLY_BYTES {
            let end = state.sent_bytes + (state.unsent_bytes + state.unencoded_bytes) as u64;
            // Time that the node itself has taken, for a slow command, is no fault of the network.
            let since = if read.was_parked { read.received_at } else { now };
            state.large_replies.push_back((end, since));
        } else if state.parks_reads() {
            state.passed_bytes += reply_bytes;
        }
    }

    /// Records how long reads wait at a gate behind large replies.
    pub(crate) fn on_gate_queue_delay(&mut self, now: Time, delay: Duration) {
        self.slow_replies.record(now, delay);
    }

    pub(crate) fn overload_problem(&self, now: Time) -> Option<HealthProblem> {
        self.slow_replies.is_overload(now).then(|| {
            let message = format!(
                "the cluster is overloaded: reads wait for {:.1?} behind large replies, probably \
                 because the network to the clients is full, or a client doesn't keep up",
                self.slow_replies.last_delay
            );
            (HealthCode::Overloaded, message)
        })
    }
}
