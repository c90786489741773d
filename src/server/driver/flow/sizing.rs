//! Sizes the window: it holds what the cluster applies within a *target latency* at its best recent
//! rate. So a slow sync can't shrink it.
//!
//! The target is short, unless a short one would cost throughput. That is so if the *base latency*,
//! which a write has in a nearly empty log, is long, or if there is *jitter*: pauses between
//! applied writes. The simulator's fault `flows` checks the constants.

use std::time::Duration;

use raft_wire::MAX_BULK_FRAME_BYTES;

use super::Load;

/// How long a write may wait in the log behind other writes, if nothing calls for more.
pub(super) const QUEUEING_DELAY: Duration = Duration::from_millis(100);

/// A disk writes nothing during a sync, so the target should span several.
const SYNCS_PER_TARGET: u32 = 5;

/// The limits up to which those two causes raise the target. A small write should take less than a
/// second, even if it meets a slow sync.
pub(super) const MAX_TARGET_FOR_BASE: Duration = Duration::from_millis(580);
const MAX_TARGET_FOR_JITTER: Duration = Duration::from_millis(400);

/// A target that is raised for the base latency leaves room for the jitter within this time.
const MAX_LATENCY: Duration = Duration::from_millis(680);

/// A follower stores a frame only once it has all of it, so a slow link needs several in flight.
const PIPELINE_BYTES: u64 = 3 * MAX_BULK_FRAME_BYTES as u64;
const MAX_PIPELINE_TIME: Duration = Duration::from_millis(450);

/// The least size, and the one that applies while writes are late.
const INITIAL_BYTES: u64 = 64 << 10;
const MIN_BYTES: u64 = 16 << 10;

/// The store applies this many entries within a millisecond or so. The cost of a custom state
/// machine's entries is unknown, but one should be replicated while another is applied.
const MIN_STORE_ENTRIES: u64 = 1024;
const MIN_CUSTOM_MACHINE_ENTRIES: u64 = 2;

/// A peak counts for one to two periods. They are short while writes are late, since the link may
/// have become slower, or the commands costlier.
pub(super) const LONG_PERIOD: Duration = Duration::from_secs(5);
const SHORT_PERIOD: Duration = Duration::from_secs(1);

/// In a backlog of fewer writes than this, a part of one write matters for the rate.
const FEW_WRITES: u64 = 8;

/// A disk is assumed to write at least this many bytes a second.
const MIN_DISK_RATE: u64 = 1 << 20;

const SECOND: Duration = Duration::from_secs(1);

/// What the window has observed about a write that was just applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) latency: Duration,
    /// What was in the log when the write had been appended.
    pub(super) backlog: Load,
    /// What was in the log just before it was applied. Later writes may have shared its sync.
    pub(super) final_backlog: Load,
    /// The size of the largest write that was applied with it.
    pub(super) write_bytes: u64,
    /// For how much of its latency nothing had been applied.
    pub(super) pause: Duration,
    /// What has been applied since the oldest write of `backlog` was appended, and that time span.
    pub(super) progress: (Load, Duration),
}

/// The highest values in a period.
#[derive(Clone, Copy, Debug, Default)]
struct Peaks {
    /// The load that was applied per second.
    rate: Load,
    latency: Duration,
    jitter: Duration,
}

impl Peaks {
    fn max(self, other: Peaks) -> Peaks {
        Peaks {
            rate: self.rate.max(other.rate),
            latency: self.latency.max(other.latency),
            jitter: self.jitter.max(other.jitter),
        }
    }
}

#[derive(Debug)]
pub(super) struct Sizer {
    pub(super) limit: Load,
    pub(super) target: Duration,
    min_entries: u64,
    /// The peaks of the current period, and of the one before.
    periods: [Peaks; 2],
    /// The latest measurements of the base latency, each with its backlog. The lowest counts, since
    /// one may have met a slow sync.
    base_samples: [Option<(Duration, Load)>; 3],
    /// The part of the latest base latency that the leader spent on a sync, and not on a transfer.
    base_sync: Duration,
}

impl Sizer {
    pub(super) fn new(has_custom_machine: bool) -> Sizer {
        let entries =
            if has_custom_machine { MIN_CUSTOM_MACHINE_ENTRIES } else { MIN_STORE_ENTRIES };
        Sizer {
            limit: Load { bytes: INITIAL_BYTES, entries },
            target: QUEUEING_DELAY,
            min_entries: entries,
            periods: Default::default(),
            base_samples: Default::default(),
            base_sync: Duration::ZERO,
        }
    }

    /// The longest that recent writes took, unless that was a stall.
    pub(super) fn usual_latency(&self) -> Duration {
        self.peaks().latency.min(self.max_usual_latency())
    }

    /// A longer latency is a stall. Small writes and a very large one may exceed the window.
    pub(super) fn max_usual_latency(&self) -> Duration {
        self.window_time(self.peaks().rate) * 3 / 2
    }

    pub(super) fn on_delivery(&mut self, delivery: &Delivery) {
        let Delivery {
            latency,
            backlog,
            final_backlog,
            write_bytes,
            pause,
            progress: (applied, span),
        } = *delivery;
        // After a pause for most of the latency, the backlog may have been sent before this write.
        let is_applied_at_once = 4 * pause >= 3 * latency;
        // The window at most doubles, because a short burst may pass a link faster than a long one.
        let mut rate = backlog.scale(latency.max(self.target / 2), SECOND);
        // Acknowledgements come in bursts, which make either estimate too high at times. This one
        // lags, so it would slow the growth of a window that is still too small. But the first
        // one is also too high by the part of the backlog's oldest write that was already done.
        if self.has_late_writes() || write_bytes > backlog.bytes / FEW_WRITES || is_applied_at_once
        {
            rate = rate.min(applied.scale(span, SECOND));
        }
        self.periods[0].rate = self.periods[0].rate.max(rate);
        // No window avoids the pause for a single write.
        let pause = pause.saturating_sub(self.drain_time(Load { bytes: write_bytes, entries: 0 }));
        // A rate that is merely below the best one makes no pause. If it counted, the jitter would
        // grow with the window, and the window with the jitter. But even a pause that the backlog
        // explains counts in part: writes that are applied all at once leave the link idle.
        let unexplained = latency.saturating_sub(self.drain_time(backlog.max(final_backlog)));
        let jitter = unexplained.clamp(pause / 2, pause);
        self.periods[0] = self.periods[0].max(Peaks { rate, latency, jitter });
        self.base_samples.iter_mut().flatten().for_each(|(base, _)| *base = latency.min(*base));
        self.target = self.target_latency();
        // An old rate may keep the window open, but only the present one widens it.
        self.limit = self.best_limit().min(self.limit.max(self.limit_for(rate)));
        // With a long base latency, the rate alone would take many rounds to open the window.
        let backlog_time = if is_applied_at_once { span } else { latency };
        if !self.has_late_writes() && backlog_time <= 2 * self.base_latency() {
            self.limit = self.limit.max(backlog.saturating_add(backlog));
        }
    }

    /// Records a measurement of the base latency, of which the leader's own disk took `disk_time`.
    /// Returns whether another one should confirm it.
    pub(super) fn on_base_latency(
        &mut self,
        latency: Duration,
        disk_time: Duration,
        backlog: Load,
    ) -> bool {
        let transfer_time = SECOND.mul_f64(backlog.bytes as f64 / MIN_DISK_RATE as f64);
        self.base_sync = disk_time.saturating_sub(transfer_time);
        self.base_samples.rotate_right(1);
        self.base_samples[0] = Some((latency, backlog));
        self.target = self.target_latency();
        latency > 2 * self.base_latency() + QUEUEING_DELAY / 10
    }

    /// Starts a new period if the current one, which is this old, is over. Returns whether it was.
    pub(super) fn end_period_after(&mut self, age: Duration) -> bool {
        let period =
            if self.has_late_writes() { SHORT_PERIOD + 3 * self.target } else { LONG_PERIOD };
        if age >= period {
            self.periods = [Peaks::default(), self.periods[0]];
            self.limit = self.limit.min(self.best_limit());
        }
        age >= period
    }

    fn target_latency(&self) -> Duration {
        let ((base, backlog), jitter) = (self.base_sample(), self.peaks().jitter);
        // What a round trip and a sync take, whatever the size of the write. If the window holds only
        // one write, its rate seems to explain all of that.
        let fixed = base.saturating_sub(self.drain_time(backlog)).max(self.base_sync.min(base));
        let for_base = (QUEUEING_DELAY + base + SYNCS_PER_TARGET * fixed)
            .min(MAX_TARGET_FOR_BASE)
            .min(MAX_LATENCY.saturating_sub(jitter));
        let for_jitter = (QUEUEING_DELAY + 2 * jitter).min(MAX_TARGET_FOR_JITTER);
        // A write that arrives during a sync waits for two, however small the window is.
        let least = (QUEUEING_DELAY + base + fixed).min(MAX_TARGET_FOR_BASE);
        least.max(QUEUEING_DELAY + base).max(for_base).max(for_jitter)
    }

    fn limit_for(&self, rate: Load) -> Load {
        rate.scale(SECOND, self.window_time(rate))
    }

    /// The time whose writes the window holds, at this rate.
    fn window_time(&self, rate: Load) -> Duration {
        // So few bytes are a light load, or the commands of a slow state machine.
        if rate.scale(SECOND, self.target).bytes <= MIN_BYTES {
            return self.target;
        }
        let pipeline_time = SECOND.mul_f64(PIPELINE_BYTES as f64 / rate.bytes as f64);
        self.target.max(pipeline_time.min(MAX_PIPELINE_TIME))
    }

    fn best_limit(&self) -> Load {
        self.limit_for(self.peaks().rate).max(self.least_limit())
    }

    fn least_limit(&self) -> Load {
        let bytes = if self.has_late_writes() { MIN_BYTES } else { INITIAL_BYTES };
        Load { bytes, entries: self.min_entries }
    }

    pub(super) fn base_latency(&self) -> Duration {
        self.base_sample().0
    }

    fn base_sample(&self) -> (Duration, Load) {
        let samples = self.base_samples.into_iter().flatten();
        samples.min_by_key(|(latency, _)| *latency).unwrap_or_default()
    }

    /// How long a backlog takes at the best rate. Under a light load that says nothing, and the least
    /// limit stands in for it.
    fn drain_time(&self, backlog: Load) -> Duration {
        let rate = self.peaks().rate.max(self.least_limit().scale(self.target, SECOND));
        SECOND.mul_f64(backlog.fraction_of(rate))
    }

    fn has_late_writes(&self) -> bool {
        self.peaks().latency > self.target
    }

    fn peaks(&self) -> Peaks {
        self.periods[0].max(self.periods[1])
    }
}
