//! The *window*: how much of the clients' writes may be in the log without being applied.
//!
//! The window holds what the cluster completes within a *target latency*, whichever resource is
//! slowest. It learns that from the writes themselves: if a load took twice the target latency to
//! drain, half of it is right. Bytes stand for the link and the disk, and entries for the state
//! machine.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::{Index, Time};

/// How long a write may wait in the log behind other writes.
pub(super) const QUEUEING_DELAY: Duration = Duration::from_millis(100);

const INITIAL_BYTES: u64 = 64 << 10;
const MIN_BYTES: u64 = 16 << 10;

/// The store applies this many entries within a millisecond or so. The cost of a custom state
/// machine's entries is unknown, but one should be replicated while another is applied.
const MIN_STORE_ENTRIES: u64 = 1024;
const MIN_CUSTOM_MACHINE_ENTRIES: u64 = 2;

/// A group ends at this fraction of the window, so that the window opens gradually.
const GROUPS_PER_WINDOW: u64 = 8;

/// The latency of a lone write is measured again after this many target latencies. The measurement
/// leaves the log idle for less than one.
const PROBE_PERIOD: u32 = 20;

/// The window keeps a size that it hasn't needed for one to two of these periods. After that, the
/// link may be slower, or the commands costlier.
const MEMORY_PERIOD: Duration = Duration::from_secs(5);

/// A write of up to this size takes no time to transmit or store.
const SMALL_WRITE_BYTES: u64 = 4 << 10;

/// An amount of writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Load {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

impl Load {
    pub(crate) const fn add_entry(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.entries += 1;
    }

    /// Whether another write may follow this load. The last write may exceed `limit`, so that
    /// one of any size is admitted.
    pub(crate) const fn is_below(self, limit: Load) -> bool {
        self.bytes < limit.bytes && self.entries < limit.entries
    }

    fn map(self, change: impl Fn(u64) -> u64) -> Load {
        Load { bytes: change(self.bytes), entries: change(self.entries) }
    }

    pub(super) fn combine(self, other: Load, operation: fn(u64, u64) -> u64) -> Load {
        Load {
            bytes: operation(self.bytes, other.bytes),
            entries: operation(self.entries, other.entries),
        }
    }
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
struct WriteGroup {
    last_index: Index,
    size: Load,
    /// The unapplied load up to the group's last write, when that was appended.
    backlog: Load,
    /// Whether the group is one write that has had the log to itself. Even a later write delays it, if
    /// they share a sync.
    is_lone: bool,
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
    /// The mean size of a write in the largest group.
    pub(super) write_bytes: u64,
    pub(super) is_lone_small_write: bool,
}

impl WriteGroup {
    /// Whether the group's latency is the least that any write could have had.
    const fn is_lone_small_write(&self) -> bool {
        self.is_lone && self.size.bytes <= SMALL_WRITE_BYTES
    }
}

#[derive(Debug)]
pub(super) struct Window {
    pub(super) fixed_limit: Option<Load>,
    limit: Load,
    /// The highest limit that a backlog has justified in this `MEMORY_PERIOD`, and its start.
    recent_limit: (Load, Time),
    min_limit: Load,
    in_flight: Load,
    groups: VecDeque<WriteGroup>,
    progress: LogProgress,
    /// The latency of a write that has the log to itself.
    lone_latency: Duration,
    /// The same for a small write: what a round trip and a sync take, whatever their size.
    fixed_latency: Duration,
    /// When `lone_latency` was last measured.
    lone_at: Option<Time>,
    /// Whether the log must drain, and then take one write, to measure `lone_latency`. Under
    /// sustained load, no write would be alone otherwise.
    is_probing: bool,
    /// Whether the oldest write is so late that the log should take no more.
    is_stalled: bool,
    latest_latency: Duration,
}

impl Window {
    pub(super) fn new(has_custom_machine: bool) -> Window {
        let entries =
            if has_custom_machine { MIN_CUSTOM_MACHINE_ENTRIES } else { MIN_STORE_ENTRIES };
        Window {
            fixed_limit: None,
            limit: Load { bytes: INITIAL_BYTES, entries },
            recent_limit: Default::default(),
            min_limit: Load { bytes: MIN_BYTES, entries },
            in_flight: Load::default(),
            groups: VecDeque::new(),
            progress: LogProgress::default(),
            lone_latency: Duration::ZERO,
            fixed_latency: Duration::ZERO,
            lone_at: None,
            is_probing: false,
            is_stalled: false,
            latest_latency: Duration::ZERO,
        }
    }

    /// Forgets the writes in the log, because the node's term as leader has ended.
    pub(super) fn clear(&mut self) {
        self.groups.clear();
        self.latest_latency = Duration::ZERO;
        self.in_flight = Load::default();
        (self.is_probing, self.is_stalled) = (false, false);
    }

    /// Skips the pending measurement, which would only delay the next burst.
    pub(super) const fn on_nothing_waiting(&mut self) {
        self.is_probing = false;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The part of the window for each of `client_count` clients.
    pub(super) fn share(&self, client_count: usize) -> Load {
        self.fixed_limit.unwrap_or(self.limit).map(|amount| amount / client_count as u64)
    }

    /// The part of the window that is unused.
    #[inline]
    pub(super) fn room(&self) -> Load {
        let limit = if self.is_probing || self.is_stalled {
            Load { bytes: 1, entries: 1 }
        } else {
            self.limit
        };
        self.fixed_limit.unwrap_or(limit).combine(self.in_flight, u64::saturating_sub)
    }

    /// A write that arrives during a sync waits for two, so the fixed latency counts twice. With a
    /// lower target, a slow disk would idle.
    fn target_latency(&self) -> Duration {
        QUEUEING_DELAY + self.lone_latency + self.fixed_latency
    }

    /// How long the latest writes took, unless that was a stall.
    pub(super) fn usual_latency(&self) -> Duration {
        self.latest_latency.min(self.target_latency())
    }

    /// How long a write that is appended now will probably take.
    pub(super) fn expected_latency(&self, now: Time) -> Duration {
        let Some(oldest) = self.groups.front() else { return Duration::ZERO };
        self.latest_latency.max(now.since(oldest.stages.appended_at)).min(self.target_latency())
    }

    /// Records that writes were appended, up to `last_index`.
    pub(super) fn on_appended(
        &mut self,
        now: Time,
        last_index: Index,
        size: Load,
        received_at: Time,
    ) {
        self.in_flight = self.in_flight.combine(size, u64::saturating_add);
        let backlog = self.in_flight;
        let max_size = self.limit.map(|amount| amount / GROUPS_PER_WINDOW);
        if let Some(previous) = self.groups.back_mut() {
            previous.is_lone = false;
        }
        match self.groups.back_mut() {
            Some(group)
                if group.stages.appended_at == now
                    && group.stages.committed_at.or(group.stages.durable_at).is_none()
                    && group.size.is_below(max_size) =>
            {
                group.size = group.size.combine(size, u64::saturating_add);
                group.received_at = group.received_at.min(received_at);
                (group.last_index, group.backlog) = (last_index, backlog);
            }
            _ => self.groups.push_back(WriteGroup {
                last_index,
                size,
                backlog,
                is_lone: backlog.entries == 1,
                received_at,
                stages: StageTimes { appended_at: now, durable_at: None, committed_at: None },
            }),
        }
    }

    /// Opens and resizes the window. Returns `None` unless writes were applied.
    pub(super) fn on_progress(
        &mut self,
        now: Time,
        progress: LogProgress,
    ) -> Option<LatencySample> {
        let previous = std::mem::replace(&mut self.progress, progress);
        self.groups_between(previous.durable, progress.durable)
            .for_each(|group| group.stages.durable_at = Some(now));
        self.groups_between(previous.committed, progress.committed)
            .for_each(|group| group.stages.committed_at = Some(now));
        let was_full = !Load::default().is_below(self.room());
        let (mut newest, mut largest, mut received_at) = (None, Load::default(), now);
        while let Some(group) =
            self.groups.front().copied().filter(|group| group.last_index <= progress.applied)
        {
            self.groups.pop_front();
            self.in_flight = self.in_flight.combine(group.size, u64::saturating_sub);
            self.record_latency(now, &group);
            received_at = received_at.min(group.received_at);
            largest = std::cmp::max_by_key(group.size, largest, |size| size.bytes);
            newest = Some(group);
        }
        self.forget_unused_size(now);
        let age = self.groups.front().map(|oldest| now.since(oldest.stages.appended_at));
        self.is_stalled = age.is_some_and(|age| age > 2 * self.target_latency());
        let newest = newest?;
        self.resize(newest.backlog);
        let probe_period = self.target_latency() * PROBE_PERIOD;
        self.is_probing |= was_full && self.lone_at.is_none_or(|at| now.since(at) > probe_period);
        Some(LatencySample {
            received_at,
            stages: newest.stages,
            write_bytes: largest.bytes / largest.entries,
            is_lone_small_write: newest.is_lone_small_write(),
        })
    }

    fn groups_between(
        &mut self,
        after: Index,
        last: Index,
    ) -> impl Iterator<Item = &mut WriteGroup> {
        let start = self.groups.partition_point(|group| group.last_index <= after);
        self.groups.range_mut(start..).take_while(move |group| group.last_index <= last)
    }

    fn record_latency(&mut self, now: Time, group: &WriteGroup) {
        self.latest_latency = now.since(group.stages.appended_at);
        if group.is_lone {
            (self.lone_latency, self.lone_at) = (self.latest_latency, Some(now));
            self.is_probing = false;
        }
        if group.is_lone_small_write() {
            self.fixed_latency = self.latest_latency;
        }
        // A lone write may have met one slow sync, which any faster write reveals.
        self.lone_latency = self.lone_latency.min(self.latest_latency);
        self.fixed_latency = self.fixed_latency.min(self.latest_latency);
    }

    /// Adapts the limit, now that `backlog` has drained within the latest latency.
    fn resize(&mut self, backlog: Load) {
        let target = self.target_latency();
        // At most twice the backlog, because a short burst may pass a link faster than a long one.
        let latency = self.latest_latency.max(target / 2);
        let fitting = backlog
            .map(|amount| (u128::from(amount) * target.as_nanos() / latency.as_nanos()) as u64);
        // A backlog that drained in time says nothing against a larger window.
        let floor = if latency <= target { self.limit } else { self.min_limit };
        self.limit = fitting.combine(floor, u64::max);
        self.recent_limit.0 = self.recent_limit.0.combine(fitting, u64::max);
    }

    fn forget_unused_size(&mut self, now: Time) {
        let (recent_limit, since) = self.recent_limit;
        if now.since(since) >= MEMORY_PERIOD {
            let initial = Load { bytes: INITIAL_BYTES, ..self.min_limit };
            self.limit = self.limit.combine(recent_limit.combine(initial, u64::max), u64::min);
            self.recent_limit = (Load::default(), now);
        }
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
                while Load::default().is_below(self.window.room()) {
                    let send_time = Duration::from_micros(WRITE_BYTES * 1000 / self.bytes_per_ms);
                    self.idle_at = self.idle_at.max(self.now) + send_time;
                    self.applied_at.push(self.idle_at + self.round_trip);
                    let index = Index(self.applied_at.len() as u64);
                    let size = Load { bytes: WRITE_BYTES, entries: 1 };
                    self.window.on_appended(self.now, index, size, self.now);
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
        assert!(utilization >= 90 && latency_ms <= 300, "{utilization} %, {latency_ms} ms");
    }

    #[test]
    fn burst_that_shares_one_slow_sync_shrinks_the_window() {
        let mut window = Window::new(false);
        let size = Load { bytes: INITIAL_BYTES / 4, entries: 1 };
        (1..=4).for_each(|index| window.on_appended(Time::ZERO, Index(index), size, Time::ZERO));
        let progress = LogProgress { durable: Index(4), committed: Index(4), applied: Index(4) };
        window.on_progress(Time::ZERO + 2 * QUEUEING_DELAY, progress);
        assert_eq!(window.limit.bytes, INITIAL_BYTES / 2);
    }

    #[test]
    fn idle_window_returns_to_its_initial_size() {
        let mut link = Link::new(100_000, 1);
        link.run_ms(1000);
        let applied = Index(link.applied_at.len() as u64);
        let progress = LogProgress { durable: applied, committed: applied, applied };
        link.window.on_progress(link.idle_at, progress);
        assert!(link.window.limit.bytes > 10 * INITIAL_BYTES);
        for periods in 1..=2 {
            link.window.on_progress(link.idle_at + MEMORY_PERIOD * periods, progress);
        }
        assert_eq!(link.window.limit, Window::new(false).limit);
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
            assert!(utilization >= 90 && latency_ms <= 600, "{utilization} %, {latency_ms} ms");
        }
    }
}
