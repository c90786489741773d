//! The *window*: how much of the clients' writes may be in the log without being applied. It
//! follows those writes through the log, and tells the [`Sizer`] what it sees.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::{Index, Time};

use super::Load;
use super::sizing::{Delivery, PERIOD, QUEUEING_DELAY, Sizer};

/// A portion ends at this fraction of the window, so that the window opens gradually.
const PORTIONS_PER_WINDOW: u64 = 8;

/// The headroom is this fraction of the window.
const HEADROOM_DIVISOR: u64 = 4;

/// The window narrows to this fraction while a transfer's target has to catch up.
const NARROW_DIVISOR: u64 = 4;

/// It also narrows after a barrier that took longer than this. The small writes that have waited for
/// that one shouldn't then share their sync with a whole window.
const SLOW_BARRIER: Duration = Duration::from_millis(300);

/// A narrow window would still keep a slow state machine busy, and a transfer's target, which is no
/// faster, would never catch up. So it also *rests*, for this multiple of the time spent applying.
const REST_PER_APPLY_TIME: u32 = 3;

/// A rest holds up small writes too, which should take less than a second.
const MAX_REST: Duration = Duration::from_millis(400);

/// The log takes nothing while its oldest write is this much later than the target.
const STALL_TIME: Duration = Duration::from_millis(600);

/// A write of up to this size takes no time to transmit or store.
const SMALL_WRITE_BYTES: u64 = 4 << 10;

/// What a write in the log counts towards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Quota {
    Window,
    /// Extra room for small writes. Without it they would wait twice: until a sync opens the window,
    /// and for their own.
    Headroom,
}

/// How far the leader's log has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct LogProgress {
    pub(super) durable: Index,
    pub(super) committed: Index,
    pub(super) applied: Index,
}

/// Writes that were appended at the same time.
#[derive(Clone, Copy, Debug)]
struct Portion {
    last_index: Index,
    size: Load,
    size_in_headroom: Load,
    /// The unapplied load up to the portion's last write, when that was appended.
    backlog: Load,
    /// When the oldest write arrived.
    received_at: Time,
    stages: StageTimes,
}

/// When writes entered the log, and passed the stages before being applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct StageTimes {
    pub(super) appended_at: Time,
    pub(super) durable_at: Option<Time>,
    pub(super) committed_at: Option<Time>,
}

/// Describes the writes that were applied in one step.
#[derive(Clone, Copy, Debug)]
pub(super) struct LatencySample {
    /// When the oldest write arrived.
    pub(super) received_at: Time,
    /// The stages of the newest write.
    pub(super) stages: StageTimes,
    /// The mean size of a write in the largest portion.
    pub(super) write_bytes: u64,
    pub(super) base_latency: Duration,
    /// Whether the latency is the least that any write could have had.
    pub(super) is_lone_small_write: bool,
}

#[derive(Debug)]
pub(super) struct Window {
    sizer: Sizer,
    /// When the sizer's current period and round began.
    period_start: Time,
    round_start: Time,
    /// Replaces the sizer's limit, for the simulator's comparisons.
    pub(super) fixed_limit: Option<Load>,
    in_flight: Load,
    /// The part of `in_flight` that counts towards the headroom.
    in_headroom: Load,
    portions: VecDeque<Portion>,
    progress: LogProgress,
    pub(super) is_transferring: bool,
    /// The latest *barrier*: an entry behind which all writes wait until it is applied.
    pub(super) barrier: Index,
    follows_slow_barrier: bool,
    /// When the current rest ends.
    pub(super) rest_end: Option<Time>,
    is_stalled: bool,
    pub(super) latest_latency: Duration,
    last_applied_at: Time,
}

impl Window {
    pub(super) fn new(has_custom_machine: bool) -> Window {
        Window {
            sizer: Sizer::new(has_custom_machine),
            period_start: Time::ZERO,
            round_start: Time::ZERO,
            fixed_limit: None,
            in_flight: Load::default(),
            in_headroom: Load::default(),
            portions: VecDeque::new(),
            progress: LogProgress::default(),
            is_transferring: false,
            barrier: Index::default(),
            follows_slow_barrier: false,
            rest_end: None,
            is_stalled: false,
            latest_latency: Duration::ZERO,
            last_applied_at: Time::ZERO,
        }
    }

    /// Forgets the writes in the log, because the node's term as leader has ended.
    pub(super) fn clear(&mut self) {
        self.portions.clear();
        self.latest_latency = Duration::ZERO;
        (self.in_flight, self.in_headroom) = Default::default();
        (self.is_stalled, self.follows_slow_barrier, self.rest_end) = (false, false, None);
    }

    pub(super) const fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub(super) fn is_empty(&self) -> bool {
        self.portions.is_empty()
    }

    pub(super) const fn in_flight(&self) -> Load {
        self.in_flight
    }

    fn limit(&self) -> Load {
        self.fixed_limit.unwrap_or(self.sizer.limit)
    }

    /// The part of the window for each of `client_count` clients.
    pub(super) fn share(&self, client_count: usize) -> Load {
        self.limit().part(client_count as u64)
    }

    pub(super) fn capacity(&self, quota: Quota) -> Load {
        match quota {
            _ if self.is_stalled || self.rest_end.is_some() => Load::default(),
            Quota::Window if self.is_narrow() => self.limit().part(NARROW_DIVISOR),
            Quota::Window => self.limit(),
            Quota::Headroom => self.limit().part(HEADROOM_DIVISOR),
        }
    }

    fn is_narrow(&self) -> bool {
        self.is_transferring || self.follows_slow_barrier
    }

    /// The part of the capacity that is unused.
    #[inline]
    pub(super) fn room(&self, quota: Quota) -> Load {
        self.capacity(quota).saturating_sub(match quota {
            Quota::Window => self.in_flight,
            Quota::Headroom => self.in_headroom,
        })
    }

    pub(super) fn usual_latency(&self) -> Duration {
        self.sizer.usual_latency()
    }

    /// How long a write that is appended now will probably take.
    pub(super) fn expected_latency(&self, now: Time) -> Duration {
        let Some(oldest) = self.portions.front() else { return Duration::ZERO };
        let latency = self.latest_latency.max(now.since(oldest.stages.appended_at));
        latency.min(self.sizer.max_usual_latency())
    }

    /// Records that writes were appended, up to `last_index`.
    pub(super) fn on_appended(
        &mut self,
        now: Time,
        last_index: Index,
        size: Load,
        size_in_headroom: Load,
        received_at: Time,
    ) {
        // After a pause, the last write says nothing about the next.
        if self.portions.is_empty() && now.since(self.last_applied_at) > QUEUEING_DELAY {
            self.latest_latency = Duration::ZERO;
        }
        self.in_flight = self.in_flight.saturating_add(size);
        self.in_headroom = self.in_headroom.saturating_add(size_in_headroom);
        let (backlog, max_size) = (self.in_flight, self.limit().part(PORTIONS_PER_WINDOW));
        if let Some(portion) = self.portions.back_mut()
            && portion.stages.appended_at == now
            && portion.stages.committed_at.or(portion.stages.durable_at).is_none()
            && portion.size.is_below(max_size)
        {
            portion.size = portion.size.saturating_add(size);
            portion.size_in_headroom = portion.size_in_headroom.saturating_add(size_in_headroom);
            portion.received_at = portion.received_at.min(received_at);
            (portion.last_index, portion.backlog) = (last_index, backlog);
            return;
        }
        self.portions.push_back(Portion {
            last_index,
            size,
            size_in_headroom,
            backlog,
            received_at,
            stages: StageTimes { appended_at: now, durable_at: None, committed_at: None },
        });
    }

    /// Opens and resizes the window. Returns `None` unless writes were applied.
    pub(super) fn on_progress(
        &mut self,
        now: Time,
        progress: LogProgress,
    ) -> Option<LatencySample> {
        let previous = std::mem::replace(&mut self.progress, progress);
        self.portions_between(previous.durable, progress.durable)
            .for_each(|portion| portion.stages.durable_at = Some(now));
        self.portions_between(previous.committed, progress.committed)
            .for_each(|portion| portion.stages.committed_at = Some(now));
        if now.since(self.period_start) >= PERIOD {
            self.sizer.end_period();
            self.period_start = now;
        }
        let sample = self.take_applied_portions(now);
        self.rest_end = self.rest_end.filter(|end| self.is_transferring && now < *end);
        let age = self.portions.front().map(|oldest| now.since(oldest.stages.appended_at));
        self.is_stalled = age.is_some_and(|age| age > self.sizer.target() + STALL_TIME);
        sample
    }

    fn portions_between(
        &mut self,
        after: Index,
        last: Index,
    ) -> impl Iterator<Item = &mut Portion> {
        let start = self.portions.partition_point(|portion| portion.last_index <= after);
        self.portions.range_mut(start..).take_while(move |portion| portion.last_index <= last)
    }

    fn take_applied_portions(&mut self, now: Time) -> Option<LatencySample> {
        let (final_backlog, applied) = (self.in_flight, self.progress.applied);
        let (mut newest, mut largest, mut received_at) = (None, Load::default(), now);
        let group = self.portions.iter().take_while(|portion| portion.last_index <= applied);
        let group_bytes = group.map(|portion| portion.size.bytes).sum();
        while let Some(&portion) =
            self.portions.front().filter(|portion| portion.last_index <= applied)
        {
            self.portions.pop_front();
            self.in_flight = self.in_flight.saturating_sub(portion.size);
            self.in_headroom = self.in_headroom.saturating_sub(portion.size_in_headroom);
            let latency = now.since(portion.stages.appended_at);
            let pause = now.since(self.last_applied_at).min(latency);
            let delivery = Delivery { latency, backlog: portion.backlog, pause };
            self.sizer.on_delivery(delivery, group_bytes);
            if self.is_transferring {
                self.extend_rest(now, &portion);
            }
            received_at = received_at.min(portion.received_at);
            largest = std::cmp::max_by_key(portion.size, largest, |size| size.bytes);
            (newest, self.last_applied_at) = (Some(portion), now);
        }
        let Portion { backlog, stages, last_index, .. } = newest?;
        if self.portions.front().is_none_or(|oldest| oldest.stages.appended_at > self.round_start) {
            self.sizer.end_round();
            self.round_start = now;
        }
        self.latest_latency = now.since(stages.appended_at);
        self.follows_slow_barrier =
            self.barrier == last_index && self.latest_latency > SLOW_BARRIER;
        let all = backlog.max(final_backlog);
        Some(LatencySample {
            received_at,
            stages,
            write_bytes: largest.bytes / largest.entries,
            base_latency: self.sizer.base_latency,
            is_lone_small_write: all.entries == 1 && all.bytes <= SMALL_WRITE_BYTES,
        })
    }

    fn extend_rest(&mut self, now: Time, portion: &Portion) {
        let apply_start = portion.stages.committed_at.unwrap_or(now).max(self.last_applied_at);
        let rest_start = self.rest_end.map_or(now, |end| end.max(now));
        let rest_end = rest_start + REST_PER_APPLY_TIME * now.since(apply_start);
        self.rest_end = Some(rest_end.min(now + MAX_REST));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE_BYTES: u64 = 10_000;

    /// A window that is always full, in front of a link with this rate and round-trip time.
    struct Link {
        window: Window,
        now: Time,
        bytes_per_ms: u64,
        round_trip: Duration,
        /// When the link has sent everything.
        idle_at: Time,
        /// When each entry is applied.
        applied_at: Vec<Time>,
    }

    impl Link {
        fn new(bytes_per_ms: u64, round_trip_ms: u64) -> Link {
            let (window, round_trip) = (Window::new(false), Duration::from_millis(round_trip_ms));
            let now = Time::ZERO;
            Link { window, now, bytes_per_ms, round_trip, idle_at: now, applied_at: Vec::new() }
        }

        /// Returns the link's utilization in percent, and the highest latency in milliseconds.
        fn run_ms(&mut self, duration_ms: u64) -> (u64, u128) {
            let (mut sent_bytes, mut max_latency) = (0, Duration::ZERO);
            for _ in 0..duration_ms {
                self.now = self.now + Duration::from_millis(1);
                let applied = Index(self.applied_at.partition_point(|at| *at <= self.now) as u64);
                let progress = LogProgress { durable: applied, committed: applied, applied };
                self.window.on_progress(self.now, progress);
                while Load::default().is_below(self.window.room(Quota::Window)) {
                    let send_time = Duration::from_micros(WRITE_BYTES * 1000 / self.bytes_per_ms);
                    self.idle_at = self.idle_at.max(self.now) + send_time;
                    self.applied_at.push(self.idle_at + self.round_trip);
                    let index = Index(self.applied_at.len() as u64);
                    let size = Load { bytes: WRITE_BYTES, entries: 1 };
                    self.window.on_appended(self.now, index, size, Load::default(), self.now);
                    sent_bytes += WRITE_BYTES;
                    max_latency = max_latency.max(self.idle_at.since(self.now) + self.round_trip);
                }
            }
            (100 * sent_bytes / (self.bytes_per_ms * duration_ms), max_latency.as_millis())
        }
    }

    #[test]
    fn link_stays_full_with_a_short_queue() {
        for bytes_per_ms in [100, 10_000, 100_000] {
            for round_trip_ms in [1, 50, 200] {
                let mut link = Link::new(bytes_per_ms, round_trip_ms);
                link.run_ms(10_000);
                let (utilization, latency_ms) = link.run_ms(60_000);
                let case = format!("{bytes_per_ms} B/ms, {round_trip_ms} ms");
                assert!(utilization >= 90, "{case}: {utilization} %");
                assert!(latency_ms <= 900, "{case}: {latency_ms} ms");
            }
        }
    }

    #[test]
    fn window_recovers_from_one_stall() {
        let mut link = Link::new(10_000, 50);
        link.run_ms(3000);
        link.idle_at = link.idle_at + Duration::from_secs(2);
        link.run_ms(3000);
        let (utilization, latency_ms) = link.run_ms(1000);
        assert!(utilization >= 90 && latency_ms <= 500, "{utilization} %, {latency_ms} ms");
    }

    #[test]
    fn one_slow_sync_does_not_shrink_the_window() {
        let mut link = Link::new(10_000, 1);
        link.run_ms(3000);
        let before = link.window.limit().bytes;
        link.idle_at = link.idle_at + Duration::from_millis(300);
        for _ in 0..1000 {
            link.run_ms(1);
            assert!(link.window.limit().bytes >= before * 9 / 10, "{:?}", link.window.limit());
        }
    }

    #[test]
    fn group_that_shares_a_sync_does_not_widen_the_window_without_end() {
        for write_ms in 40..200 {
            let (mut window, size) = (Window::new(false), Load { bytes: 30_000, entries: 1 });
            let (mut now, mut last) = (Time::ZERO, Index::ZERO);
            for round in 0..40 {
                let mut count = 0;
                // The first write is alone, and shows the base latency.
                while count == 0 || (round > 0 && size.is_below(window.room(Quota::Window))) {
                    (last, count) = (last.next(), count + 1);
                    window.on_appended(now, last, size, Load::default(), now);
                }
                let sync_time = Duration::from_millis(count * write_ms);
                assert!(
                    sync_time < Duration::from_millis(650 + write_ms),
                    "{count} x {write_ms} ms"
                );
                now = now + sync_time;
                let progress = LogProgress { durable: last, committed: last, applied: last };
                window.on_progress(now, progress);
            }
        }
    }

    #[test]
    fn window_narrows_for_one_commit_after_a_slow_barrier() {
        for (barrier_ms, divisor) in [(100, 1), (500, NARROW_DIVISOR)] {
            let (mut window, size) = (Window::new(false), Load { bytes: 100, entries: 1 });
            window.barrier = Index(1);
            let mut now = Time::ZERO;
            for (index, divisor) in [(Index(1), divisor), (Index(3), 1)] {
                window.on_appended(now, index, size, Load::default(), now);
                // An entry of the leader's own follows.
                let applied = index.next();
                now = now + Duration::from_millis(barrier_ms);
                let progress = LogProgress { durable: applied, committed: applied, applied };
                window.on_progress(now, progress);
                assert_eq!(window.room(Quota::Window), window.limit().part(divisor));
            }
        }
    }

    /// Saturates a state machine for 10 s. Returns for how long it works, and its longest pause.
    fn run_machine_ms(entry_ms: u64, quota: Quota, is_transferring: bool) -> (u64, u64) {
        let mut window = Window::new(true);
        window.is_transferring = is_transferring;
        let size = Load { bytes: 100, entries: 1 };
        let in_headroom = if quota == Quota::Headroom { size } else { Load::default() };
        let (mut last, mut worked_ms, mut pause_ms, mut max_pause_ms) = (Index::ZERO, 0, 0, 0);
        for now in (1..=10_000).map(|millis| Time::ZERO + Duration::from_millis(millis)) {
            let has_work = worked_ms < entry_ms * last.0;
            worked_ms += u64::from(has_work);
            pause_ms = if has_work { 0 } else { pause_ms + 1 };
            max_pause_ms = max_pause_ms.max(pause_ms);
            let applied = Index(worked_ms / entry_ms);
            window.on_progress(now, LogProgress { durable: last, committed: last, applied });
            while Load::default().is_below(window.room(quota)) {
                last = last.next();
                window.on_appended(now, last, size, in_headroom, now);
            }
        }
        (worked_ms, max_pause_ms)
    }

    #[test]
    fn slow_state_machine_rests_briefly_during_a_transfer() {
        for quota in [Quota::Window, Quota::Headroom] {
            assert!(run_machine_ms(10, quota, false).0 > 9500, "{quota:?}");
            let (worked_ms, _) = run_machine_ms(10, quota, true);
            assert!((2000..3000).contains(&worked_ms), "{quota:?}: {worked_ms} ms");
            assert_eq!(run_machine_ms(200, quota, true).1, 400, "{quota:?}");
        }
    }

    #[test]
    fn slow_write_is_forgotten_after_a_pause() {
        let (mut window, size) = (Window::new(false), Load { bytes: 100, entries: 1 });
        let at = |millis| Time::ZERO + Duration::from_millis(millis);
        window.on_appended(at(0), Index(1), size, Load::default(), at(0));
        let applied = Index(1);
        window.on_progress(at(300), LogProgress { durable: applied, committed: applied, applied });
        window.on_appended(at(1000), Index(2), size, Load::default(), at(1000));
        assert_eq!(window.expected_latency(at(1000)), Duration::ZERO);
    }

    #[test]
    fn write_that_joins_a_backlog_late_does_not_widen_the_window() {
        let limit_after = |late_write_bytes| {
            let (mut window, none) = (Window::new(false), Load::default());
            let at = |millis| Time::ZERO + Duration::from_millis(millis);
            window.on_appended(at(0), Index(60), Load { bytes: 60_000, entries: 60 }, none, at(0));
            if let Some(bytes) = late_write_bytes {
                window.on_appended(at(390), Index(61), Load { bytes, entries: 1 }, none, at(390));
            }
            let applied = Index(61);
            let progress = LogProgress { durable: applied, committed: applied, applied };
            window.on_progress(at(400), progress);
            window.limit().bytes
        };
        assert!(limit_after(Some(100)) <= limit_after(None) * 11 / 10);
    }

    #[test]
    fn write_just_before_an_acknowledgement_does_not_widen_the_window() {
        let (mut window, none) = (Window::new(false), Load::default());
        let at = |millis| Time::ZERO + Duration::from_millis(millis);
        for (millis, index, bytes) in [(0, 1, 1000), (1, 60, 59_000), (440, 61, 100)] {
            let size = Load { bytes, entries: bytes.div_ceil(1000) };
            window.on_appended(at(millis), Index(index), size, none, at(millis));
        }
        for (millis, applied) in [(441, Index(1)), (450, Index(61))] {
            let progress = LogProgress { durable: applied, committed: applied, applied };
            window.on_progress(at(millis), progress);
        }
        assert!(window.limit().bytes < 80_000, "{:?}", window.limit());
    }

    #[test]
    fn idle_window_returns_to_its_initial_size() {
        let mut link = Link::new(100_000, 1);
        link.run_ms(1000);
        let applied = Index(link.applied_at.len() as u64);
        let progress = LogProgress { durable: applied, committed: applied, applied };
        link.window.on_progress(link.idle_at, progress);
        assert!(link.window.limit().bytes > 1 << 20);
        for periods in 1..=2 {
            link.window.on_progress(link.idle_at + PERIOD * periods, progress);
        }
        assert_eq!(link.window.limit(), Window::new(false).limit());
    }

    #[test]
    fn window_follows_a_change_of_the_link() {
        for (bytes_per_ms, round_trip_ms) in [(1000, 1), (10_000, 200)] {
            let mut link = Link::new(10_000, 1);
            link.run_ms(3000);
            link.bytes_per_ms = bytes_per_ms;
            link.round_trip = Duration::from_millis(round_trip_ms);
            link.run_ms(6000);
            let (utilization, latency_ms) = link.run_ms(5000);
            assert!(utilization >= 75 && latency_ms <= 600, "{utilization} %, {latency_ms} ms");
        }
    }
}
