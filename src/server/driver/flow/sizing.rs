//! Sizes the window by one measure: the longest time that a write has spent in the log during a
//! *round*. A round lasts until the writes that were in the log at its start are applied.
//!
//! The window grows while that time is below a *target*, and shrinks after two rounds above it. So
//! one slow sync can't shrink it. The simulator's fault `flows` checks the constants.

use std::time::Duration;

use super::Load;

/// How long a write may wait in the log behind other writes, if nothing calls for more.
pub(super) const QUEUEING_DELAY: Duration = Duration::from_millis(100);

/// A disk writes nothing during a sync, so the target spans several.
const BASE_LATENCIES_PER_TARGET: u32 = 5;

/// The link must stay busy through a slow sync.
const PAUSES_PER_TARGET: u32 = 2;

/// The limits up to which those two causes raise the target. A small write should take less than a
/// second, even if it meets further slow syncs.
const MAX_TARGET_FOR_BASE: Duration = Duration::from_millis(650);
const MAX_TARGET_FOR_PAUSES: Duration = Duration::from_millis(500);

const INITIAL_BYTES: u64 = 64 << 10;
const MIN_BYTES: u64 = 16 << 10;

/// The smallest window and its headroom hold less, so they always yield a base latency.
const MAX_BASE_GROUP_BYTES: u64 = MIN_BYTES * 3 / 2;

/// The store applies this many entries within a millisecond or so. The cost of a custom state
/// machine's entries is unknown, but one should be replicated while another is applied.
const MIN_STORE_ENTRIES: u64 = 1024;
const MIN_CUSTOM_MACHINE_ENTRIES: u64 = 2;

/// A peak counts for one to two periods.
pub(super) const PERIOD: Duration = Duration::from_secs(5);

/// What the window has observed about applied writes, or the highest values among several.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delivery {
    pub(super) latency: Duration,
    /// What was in the log when the write had been appended.
    pub(super) backlog: Load,
    /// For how much of its latency nothing had been applied.
    pub(super) pause: Duration,
}

impl Delivery {
    fn max(self, other: Delivery) -> Delivery {
        Delivery {
            latency: self.latency.max(other.latency),
            backlog: self.backlog.max(other.backlog),
            pause: self.pause.max(other.pause),
        }
    }
}

#[derive(Debug)]
pub(super) struct Sizer {
    pub(super) limit: Load,
    initial_limit: Load,
    /// The latency of a write in a nearly empty log.
    pub(super) base_latency: Duration,
    /// The latest such latency. It takes two to raise the base, since one may have met a slow sync.
    latest_base_sample: Duration,
    round: Delivery,
    previous_round_latency: Duration,
    /// The peaks of the current period, and of the one before.
    periods: [Delivery; 2],
}

impl Sizer {
    pub(super) fn new(has_custom_machine: bool) -> Sizer {
        let entries =
            if has_custom_machine { MIN_CUSTOM_MACHINE_ENTRIES } else { MIN_STORE_ENTRIES };
        let limit = Load { bytes: INITIAL_BYTES, entries };
        Sizer {
            limit,
            initial_limit: limit,
            base_latency: Duration::ZERO,
            latest_base_sample: Duration::MAX,
            round: Delivery::default(),
            previous_round_latency: Duration::ZERO,
            periods: Default::default(),
        }
    }

    pub(super) fn target(&self) -> Duration {
        let for_base = QUEUEING_DELAY + BASE_LATENCIES_PER_TARGET * self.base_latency;
        let for_pauses = QUEUEING_DELAY + PAUSES_PER_TARGET * self.peaks().pause;
        (QUEUEING_DELAY + self.base_latency)
            .max(for_base.min(MAX_TARGET_FOR_BASE))
            .max(for_pauses.min(MAX_TARGET_FOR_PAUSES))
    }

    /// The longest that recent writes took, unless that was a stall.
    pub(super) fn usual_latency(&self) -> Duration {
        self.peaks().latency.min(self.max_usual_latency())
    }

    /// A longer latency is a stall. Small writes and a very large one may exceed the window.
    pub(super) fn max_usual_latency(&self) -> Duration {
        self.target() * 3 / 2
    }

    /// `group_bytes` is the size of all writes that are applied together with these.
    pub(super) fn on_delivery(&mut self, delivery: Delivery, group_bytes: u64) {
        self.round = self.round.max(delivery);
        self.periods[0] = self.periods[0].max(delivery);
        let Delivery { latency, backlog, pause } = delivery;
        // If the base latency rises far under load, the window shrinks until this measures it again.
        let is_nearly_empty = backlog.min(self.min_limit()) == backlog || backlog.entries == 1;
        // The first write of a large group has waited for the others. As the base, its latency would
        // widen the window, and so itself. But any first sample is better than none.
        let is_usable = group_bytes <= backlog.bytes + MAX_BASE_GROUP_BYTES
            || self.latest_base_sample == Duration::MAX;
        // Writes that are applied together have met the same sync, and count as one sample.
        if is_nearly_empty && is_usable && !pause.is_zero() {
            self.base_latency = std::mem::replace(&mut self.latest_base_sample, latency);
        }
        self.base_latency = self.base_latency.min(latency);
    }

    pub(super) fn end_round(&mut self) {
        let Delivery { latency, backlog, .. } = std::mem::take(&mut self.round);
        let previous = std::mem::replace(&mut self.previous_round_latency, latency);
        let target = self.target();
        if latency <= target {
            // It at most doubles, because a short burst may pass a link faster than a long one.
            self.limit = self.limit.max(backlog.scale(latency.max(target / 2), target));
        } else if previous > target {
            let smaller = backlog.scale(latency.min(previous), target);
            self.limit = self.limit.min(smaller).max(self.min_limit());
        }
        if latency < target * 9 / 10 {
            // A window of a few large writes would never gain a whole one.
            self.limit = self.limit.max(backlog.saturating_add(backlog.part(backlog.entries)));
        }
    }

    /// Gives up the room that a whole period hasn't used, since later writes may cost more.
    pub(super) fn end_period(&mut self) {
        self.periods = [Delivery::default(), self.periods[0]];
        let used = self.peaks().backlog;
        self.limit = self.limit.min(used.saturating_add(used).max(self.initial_limit));
    }

    const fn min_limit(&self) -> Load {
        Load { bytes: MIN_BYTES, ..self.initial_limit }
    }

    fn peaks(&self) -> Delivery {
        self.periods[0].max(self.periods[1])
    }
}
