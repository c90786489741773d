//! Decides when the next snapshot is due, and tracks the snapshot in progress, the retained
//! snapshots, and the clients that are waiting for one. Snapshots are taken at checkpoints, which
//! the leader proposes.
//!
//! An *interval* is the log between two snapshots. It is *bounded* with `LogRatio = auto`, or if
//! the volume is too small for the configured ratio. In that case log writes are also
//! [paced](super::pacer) while a snapshot is being written, and each node enforces the bound
//! independently.

use std::time::Duration;

use raft_model::{Index, LogTime, SnapshotId, Time};
use raft_ops::config::AUTO_LOG_RATIO;
use raft_storage::{LogOutcome, LogReport};
use raft_wire::RetainedSnapshot;

use super::log_budget::{LogBudget, SNAPSHOTS_ON_DISK};
use super::pacer::SnapshotPacer;
use super::stretch::{LoadDetector, MAX_STRETCHED_APPLY_TIME, stretched_bytes};
use crate::driver::consensus::Waiter;
use crate::driver::service::StateUsage;

/// How long to wait before taking another snapshot if the last one failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The same, if another program has interfered with its file.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// With `LogRatio = auto`, `interval = snapshot size / AUTO_INTERVAL_DIVISOR`. Three snapshots and
/// three intervals then take 4.5 times the size of the data.
const AUTO_INTERVAL_DIVISOR: u64 = 2;

/// With `LogRatio = auto`, an interval also ends after this many state machine steps: `MinLogSize /
/// MIN_LOG_BYTES_PER_STEP + last snapshot size / SNAPSHOT_BYTES_PER_STEP`.
const MIN_LOG_BYTES_PER_STEP: u64 = 64;
const SNAPSHOT_BYTES_PER_STEP: u64 = 512;

/// While a snapshot is being written, the log may grow by at least `interval / MIN_GROWTH_DIVISOR`.
const MIN_GROWTH_DIVISOR: u64 = 8;

/// With `LogRatio = auto`, the log may grow to this multiple of the snapshot size while a member
/// catches up from a snapshot. The member then needs to receive only a small fraction of what
/// clients write.
const CATCH_UP_RATIO: u64 = 8;

/// Snapshots are replaced once the data has shrunk by
/// `max(previous size / SHRINK_DIVISOR, MinLogSize)`.
const SHRINK_DIVISOR: u64 = 4;

/// The settings that determine when a leader triggers a snapshot on all members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SnapshotPolicy {
    /// The minimum log growth since the last snapshot before the log size triggers another.
    pub min_log_bytes: u64,
    /// A snapshot is due when the log has grown by this multiple of the last snapshot's size. 0
    /// means `LogRatio = auto`.
    pub log_ratio: u64,
    /// A snapshot is due when the last one is this old by log time, if something has changed since.
    pub max_age: Duration,
    /// The maximum log size that is retained for a lagging member.
    pub max_lag_bytes: u64,
    /// With `LogRatio = auto`, whether intervals may be longer under load.
    pub stretches_intervals: bool,
}

/// Tracks the existing snapshots, and decides when the next one is due.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSchedule {
    policy: SnapshotPolicy,
    /// The log space available on the volume, once it has been measured.
    pub(super) budget: Option<LogBudget>,
    data_sizes: DataSizes,
    /// The durable and verified snapshots, the newest first.
    retained: Vec<RetainedSnapshot>,
    /// The log growth, in entries and overhead, since the last checkpoint at which a snapshot was
    /// due.
    appended_bytes: u64,
    /// The bytes left unused at the ends of segments in the current interval.
    unused_bytes: u64,
    /// The state machine steps in the current interval. A restart has to repeat them.
    apply_steps: u64,
    /// How long a custom state machine has taken for them.
    pub(super) apply_time: Duration,
    /// The disk space that the whole log took after the latest write.
    occupied_bytes: u64,
    /// Whether the previous interval was stretched. It stays on disk until the next snapshot.
    was_stretched: bool,
    /// Whether the latest snapshot frees a stretched interval, and may closely follow another one.
    frees_stretched: bool,
    load: LoadDetector,
    /// The log time of the checkpoint that started the current interval, or of the first entry.
    interval_start: Option<LogTime>,
    /// Whether any entry in the current interval has changed the state.
    has_changed: bool,
    /// The snapshot that is being taken.
    active: Option<ActiveSnapshot>,
    /// Set while a snapshot is being taken, if intervals are bounded.
    pub(super) pacer: Option<SnapshotPacer>,
    /// When to try again, if the last snapshot was postponed or failed.
    retry_at: Option<Time>,
    /// The clients that are waiting for a snapshot, each with the last log index at the time of its
    /// request. Every write that was acknowledged before the request is at or below that index.
    waiters: Vec<(Index, Waiter)>,
}

/// The size of the data, including in-memory overhead, at several points in time.
#[derive(Clone, Copy, Debug, Default)]
struct DataSizes {
    current: u64,
    /// The size of the current keys and values alone, which every snapshot must contain.
    current_payload: u64,
    /// The sizes at the checkpoints of the last started snapshot and of the two retained snapshots.
    at_last_start: u64,
    at_newest: u64,
    at_older: u64,
}

impl DataSizes {
    const fn from_usage(usage: StateUsage) -> DataSizes {
        let size = usage.total_bytes();
        DataSizes {
            current: size,
            current_payload: usage.bytes,
            at_last_start: size,
            at_newest: size,
            at_older: size,
        }
    }
}

/// A snapshot that is being taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ActiveSnapshot {
    pub(crate) index: Index,
    pub(crate) log_time: LogTime,
    pub(crate) started_at: Time,
}

impl SnapshotSchedule {
    pub(super) fn new(policy: SnapshotPolicy, retained: Vec<RetainedSnapshot>) -> SnapshotSchedule {
        let interval_start = retained.first().map(|newest| newest.log_time);
        SnapshotSchedule { policy, retained, interval_start, ..SnapshotSchedule::default() }
    }

    /// Sets the data sizes from the usage of the state in the newest snapshot.
    pub(super) fn with_usage(self, usage: StateUsage) -> SnapshotSchedule {
        SnapshotSchedule { data_sizes: DataSizes::from_usage(usage), ..self }
    }

    pub(crate) const fn log_budget(&self) -> Option<LogBudget> {
        self.budget
    }

    /// The durable and verified snapshots, the newest first.
    pub(crate) fn retained(&self) -> &[RetainedSnapshot] {
        &self.retained
    }

    pub(super) fn is_retained(&self, id: SnapshotId) -> bool {
        self.retained.iter().any(|retained| retained.id == id)
    }

    /// Records an applied entry of the given size.
    pub(super) fn record_entry(&mut self, bytes: usize, changes_state: bool, log_time: LogTime) {
        self.appended_bytes += bytes as u64;
        self.load.record_entry(bytes as u64, self.policy.min_log_bytes, log_time);
        self.has_changed |= changes_state;
        self.interval_start.get_or_insert(log_time);
    }

    /// Records the size of the log at startup, which may include a stretched interval.
    pub(super) fn record_existing_log(&mut self, log_bytes: u64) {
        self.was_stretched =
            self.may_stretch() && log_bytes / SNAPSHOTS_ON_DISK > self.interval_bytes();
    }

    /// Records that an on-disk state machine resumed `log_bytes` after the newest snapshot.
    pub(super) fn record_resumed_log(&mut self, log_bytes: u64, log_time: LogTime) {
        self.appended_bytes += log_bytes;
        self.has_changed = true;
        self.interval_start.get_or_insert(log_time);
        // The data size at that snapshot is unknown. Assume that it has grown since.
        self.data_sizes.at_newest = self.data_sizes.current.min(self.newest_snapshot_bytes());
    }

    /// Registers a client that needs a snapshot with every write acknowledged before its request.
    /// `last` is the last index of the leader's log. Any later checkpoint that this leader proposes
    /// commits only after all those writes.
    pub(super) fn add_waiter(&mut self, waiter: Waiter, last: Index) {
        self.waiters.push((last, waiter));
    }

    pub(super) const fn record_steps(&mut self, steps: usize) {
        self.apply_steps += steps as u64;
    }

    pub(super) const fn update_usage(&mut self, usage: StateUsage) {
        self.data_sizes.current = usage.total_bytes();
        self.data_sizes.current_payload = usage.bytes;
    }

    /// Records the log's growth beyond its entries. This overhead dominates if clients send small
    /// writes one at a time.
    pub(super) fn record_log_write(&mut self, report: &LogReport) {
        self.appended_bytes += report.overhead_bytes;
        self.unused_bytes += report.unused_bytes;
        self.occupied_bytes = report.occupied_bytes;
        if let (Some(pacer), LogOutcome::Written { bytes, .. }) = (&mut self.pacer, report.outcome)
        {
            pacer.record_log_growth(bytes + report.overhead_bytes + report.unused_bytes);
        }
    }

    /// Whether a snapshot is due: by policy, or because a client is waiting.
    /// Only one snapshot is taken at a time.
    pub(crate) fn is_due(&self, log_time: LogTime) -> bool {
        let is_interval_full = self.current_interval_bytes() >= self.due_interval_bytes(log_time)
            || (self.was_stretched && !self.load.is_under_load(log_time));
        let is_log_long = is_interval_full || self.apply_steps >= self.interval_steps();
        let age = self.interval_start.map_or(0, |start| log_time.0.saturating_sub(start.0));
        let is_old = self.has_changed && u128::from(age) >= self.policy.max_age.as_nanos();
        let is_needed = !self.waiters.is_empty();
        self.active.is_none() && (is_needed || is_log_long || is_old || self.has_shrunk())
    }

    /// Whether the leader should have requested a snapshot by now. The leader may have different
    /// settings or a larger volume, or its request arrived while this node was still writing the
    /// previous snapshot.
    pub(super) fn is_overdue(&self) -> bool {
        let Some(budget) = self.budget.filter(|_| self.is_bounded()) else { return false };
        self.current_interval_bytes()
            >= self.max_interval_bytes().saturating_add(budget.unpersisted_bytes)
            || self.apply_steps / 2 >= self.interval_steps()
    }

    /// How much the log is expected to grow from one compaction to the next.
    pub(crate) fn expected_growth_bytes(&self, log_time: LogTime) -> u64 {
        let interval = self.due_interval_bytes(log_time);
        self.budget.map_or(0, |budget| interval.saturating_add(budget.unpersisted_bytes))
    }

    /// Whether the current interval has used up its share of the volume.
    pub(crate) fn is_interval_at_limit(&self) -> bool {
        self.appended_bytes + self.unused_bytes >= self.volume_interval_bytes()
    }

    /// Whether the whole log has used up its share of the volume.
    pub(crate) fn has_log_used_budget(&self) -> bool {
        self.budget.is_some_and(|budget| self.occupied_bytes >= budget.max_log_bytes())
    }

    /// The size of the data in memory and in a custom state machine's files.
    pub(crate) const fn data_bytes(&self) -> u64 {
        self.data_sizes.current
    }

    /// Estimates the size of a snapshot of the current state: the size of the newest snapshot plus
    /// the change in data size since then.
    pub(crate) fn next_snapshot_bytes(&self) -> u64 {
        let estimate = (self.newest_snapshot_bytes() + self.data_sizes.current)
            .saturating_sub(self.data_sizes.at_newest);
        estimate.max(self.data_sizes.current_payload)
    }

    /// The size of the largest snapshot among the retained ones and the next one.
    pub(crate) fn max_snapshot_bytes(&self) -> u64 {
        self.retained
            .iter()
            .map(|retained| retained.id.bytes)
            .fold(self.next_snapshot_bytes(), u64::max)
    }

    /// The maximum log size that is retained for a lagging member.
    pub(super) fn max_lag_bytes(&self) -> u64 {
        // Returning borrowed space must leave as much as the usual schedule would.
        let usual_bytes = if self.frees_stretched { 2 * self.interval_bytes() } else { 0 };
        self.policy.max_lag_bytes.max(usual_bytes).min(self.volume_interval_bytes())
    }

    /// The maximum log size that is retained while a member catches up from a snapshot.
    pub(super) fn max_catch_up_bytes(&self) -> u64 {
        let by_ratio = match self.policy.log_ratio {
            AUTO_LOG_RATIO => self.newest_snapshot_bytes().saturating_mul(CATCH_UP_RATIO),
            _ => 0,
        };
        // The volume has space for three intervals. One is needed until the next compaction, and
        // snapshots that are being sent or downloaded may exist in addition to the usual ones.
        let available = self.volume_interval_bytes().saturating_sub(self.max_snapshot_bytes());
        let desired = by_ratio.max(self.policy.max_lag_bytes);
        desired.min(available.saturating_mul(2)).max(self.max_lag_bytes())
    }

    /// Whether the intervals leave enough space on the volume for an additional snapshot of this
    /// size.
    pub(super) fn has_space_for_snapshot(&self, bytes: u64) -> bool {
        // The volume holds one interval per snapshot, and each interval leaves this much unused.
        let slack = self.volume_interval_bytes() - self.max_interval_bytes();
        slack.saturating_mul(SNAPSHOTS_ON_DISK) >= bytes
    }

    fn newest_snapshot_bytes(&self) -> u64 {
        self.retained.first().map_or(0, |newest| newest.id.bytes)
    }

    /// The size of the current interval so far.
    fn current_interval_bytes(&self) -> u64 {
        if self.is_bounded() {
            self.appended_bytes + self.unused_bytes
        } else {
            self.appended_bytes
        }
    }

    fn is_bounded(&self) -> bool {
        self.policy.log_ratio == AUTO_LOG_RATIO
            || self.volume_interval_bytes() < self.configured_interval_bytes()
    }

    /// The log growth at which a snapshot is due under the current load.
    fn due_interval_bytes(&self, log_time: LogTime) -> u64 {
        if self.load.is_under_load(log_time) && self.apply_time < MAX_STRETCHED_APPLY_TIME {
            self.max_interval_bytes()
        } else {
            self.interval_bytes()
        }
    }

    /// The log growth at which a snapshot is due without load.
    fn interval_bytes(&self) -> u64 {
        self.configured_interval_bytes().min(self.volume_interval_bytes())
    }

    const fn may_stretch(&self) -> bool {
        self.policy.stretches_intervals && self.policy.log_ratio == AUTO_LOG_RATIO
    }

    /// The log growth at which a snapshot is due under load.
    fn max_interval_bytes(&self) -> u64 {
        let stretched = self.budget.filter(|_| self.may_stretch()).map_or(0, |budget| {
            // The first snapshot reveals the size of the data.
            stretched_bytes(
                self.policy.min_log_bytes,
                self.newest_snapshot_bytes(),
                budget.interval_bytes,
            )
        });
        stretched.max(self.interval_bytes())
    }

    /// The interval that the policy requests, regardless of disk space.
    fn configured_interval_bytes(&self) -> u64 {
        let by_ratio = match self.policy.log_ratio {
            AUTO_LOG_RATIO => self.newest_snapshot_bytes() / AUTO_INTERVAL_DIVISOR,
            ratio => self.newest_snapshot_bytes().saturating_mul(ratio),
        };
        by_ratio.max(self.policy.min_log_bytes)
    }

    /// The largest interval that the volume has space for. Unlimited until it has been measured.
    fn volume_interval_bytes(&self) -> u64 {
        self.budget.map_or(u64::MAX, |budget| budget.interval_bytes)
    }

    /// The number of apply steps at which a snapshot is due.
    fn interval_steps(&self) -> u64 {
        if self.policy.log_ratio != AUTO_LOG_RATIO {
            return u64::MAX;
        }
        self.policy.min_log_bytes.div_ceil(MIN_LOG_BYTES_PER_STEP)
            + self.newest_snapshot_bytes() / SNAPSHOT_BYTES_PER_STEP
    }

    /// Whether a retained snapshot contains much more data than the current state. Freeing that
    /// space takes two new snapshots. After a disk-full error, the retry comes first.
    fn has_shrunk(&self) -> bool {
        let previous_size = self.data_sizes.at_newest.max(self.data_sizes.at_older);
        let threshold = (previous_size / SHRINK_DIVISOR).max(self.policy.min_log_bytes);
        self.is_bounded()
            && self.retry_at.is_none()
            && previous_size.saturating_sub(self.data_sizes.current) >= threshold
    }

    /// How many bytes the log may grow by while the next snapshot is written: one interval, or less
    /// if the current workload reaches an interval's step limit with fewer bytes.
    fn log_growth_budget(&self) -> u64 {
        let interval = self.interval_bytes();
        let by_steps = (self.appended_bytes / self.apply_steps.max(1))
            .max(1)
            .saturating_mul(self.interval_steps());
        by_steps.clamp(interval / MIN_GROWTH_DIVISOR, interval)
    }

    /// Whether a snapshot is being taken.
    pub(crate) const fn is_in_progress(&self) -> bool {
        self.active.is_some()
    }

    /// Whether the interval before the latest snapshot was stretched, so that only another snapshot
    /// returns its space.
    pub(super) const fn holds_stretched_interval(&self) -> bool {
        self.was_stretched
    }

    /// Starts a snapshot of the state at `index`. Returns `false` if another one is still in
    /// progress.
    pub(super) fn try_start(&mut self, index: Index, log_time: LogTime, now: Time) -> bool {
        if self.active.is_some() {
            return false;
        }
        self.pacer = self
            .is_bounded()
            .then(|| SnapshotPacer::new(self.log_growth_budget(), self.next_snapshot_bytes()));
        self.data_sizes.at_last_start = self.data_sizes.current;
        self.frees_stretched = self.was_stretched;
        // Every interval overshoots a little.
        self.was_stretched = self.max_interval_bytes() > self.interval_bytes()
            && self.current_interval_bytes() > self.interval_bytes() / 2 * 3;
        self.start_interval(log_time);
        self.active = Some(ActiveSnapshot { index, log_time, started_at: now });
        true
    }

    /// Records that the active snapshot is durable. Returns it, with the clients that were waiting
    /// for it.
    pub(super) fn on_saved(
        &mut self,
        id: SnapshotId,
    ) -> (ActiveSnapshot, RetainedSnapshot, Vec<Waiter>) {
        let active = self.take_active();
        let retained = RetainedSnapshot { id, log_time: active.log_time };
        self.add_retained(retained);
        self.data_sizes.at_older = self.data_sizes.at_newest;
        self.data_sizes.at_newest = self.data_sizes.at_last_start;
        let served = self.waiters.extract_if(.., |(last, _)| *last < active.index);
        (active, retained, served.map(|(_, waiter)| waiter).collect())
    }

    /// Aborts the active snapshot because the disk is full or it can't be restored, and schedules a
    /// retry at any later checkpoint. Also returns the waiting clients.
    pub(super) fn on_failed(&mut self, now: Time) -> (ActiveSnapshot, Vec<Waiter>) {
        self.retry_at = Some(now + RETRY_DELAY);
        (self.take_active(), self.take_unserved_waiters(Index::ZERO))
    }

    /// Aborts the active snapshot because its file was lost. The waiting clients get the next one.
    pub(super) fn on_interrupted(&mut self, now: Time) -> ActiveSnapshot {
        self.retry_at = Some(now + RESTART_DELAY);
        self.take_active()
    }

    /// Whether a snapshot can start now, without following a failed one too closely.
    pub(super) fn can_start(&self, now: Time) -> bool {
        self.active.is_none() && self.retry_at.is_none_or(|at| at <= now)
    }

    /// Postpones the snapshot that is due now to the next checkpoint.
    pub(super) const fn postpone(&mut self, now: Time) {
        self.retry_at = Some(now);
    }

    /// Whether to take a snapshot at the next checkpoint because the last one was postponed or
    /// failed.
    pub(super) fn is_retry_due(&self, now: Time) -> bool {
        self.retry_at.is_some_and(|at| at <= now)
    }

    /// Cancels the active snapshot because a newer state was installed. Returns the waiting
    /// clients.
    pub(super) fn cancel(&mut self) -> Vec<Waiter> {
        self.take_active();
        self.take_unserved_waiters(Index::ZERO)
    }

    /// Adds a durable snapshot, whether taken locally or received.
    pub(super) fn add_retained(&mut self, snapshot: RetainedSnapshot) {
        let position =
            self.retained.partition_point(|other| other.id.last.index > snapshot.id.last.index);
        if self.retained.get(position) != Some(&snapshot) {
            self.retained.insert(position, snapshot);
        }
    }

    /// Records that a received snapshot with this `usage` has replaced the state.
    pub(super) const fn on_installed(&mut self, log_time: LogTime, usage: StateUsage) {
        self.data_sizes = DataSizes::from_usage(usage);
        self.start_interval(log_time);
    }

    /// Resets the counters, because a snapshot of the current state exists or has been started.
    const fn start_interval(&mut self, log_time: LogTime) {
        self.appended_bytes = 0;
        self.unused_bytes = 0;
        self.apply_steps = 0;
        self.apply_time = Duration::ZERO;
        self.has_changed = false;
        self.retry_at = None;
        self.interval_start = Some(log_time);
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(SnapshotId) -> bool) {
        self.retained.retain(|retained| is_kept(retained.id));
    }

    /// Takes the clients that the active snapshot doesn't satisfy, because the next snapshot may
    /// never be taken. If the active snapshot ends after `through`, it may not complete either, so
    /// all clients are taken.
    pub(super) fn take_unserved_waiters(&mut self, through: Index) -> Vec<Waiter> {
        let active_index = self.active.map_or(Index::ZERO, |active| active.index);
        let covered_index = if active_index <= through { active_index } else { Index::ZERO };
        let unserved = self.waiters.extract_if(.., |(last, _)| *last >= covered_index);
        unserved.map(|(_, waiter)| waiter).collect()
    }

    /// Takes the clients whose deadline has passed.
    pub(super) fn take_expired_waiters(&mut self, now: Time) -> Vec<Waiter> {
        let expired = self.waiters.extract_if(.., |(_, waiter)| waiter.deadline <= now);
        expired.map(|(_, waiter)| waiter).collect()
    }

    /// When [`SnapshotSchedule::take_expired_waiters`] may return something.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.waiters.iter().map(|(_, waiter)| waiter.deadline).min()
    }

    const fn take_active(&mut self) -> ActiveSnapshot {
        self.pacer = None;
        self.active.take().expect("a snapshot is being taken")
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{LogId, Term};

    use super::*;
    use crate::driver::ClientId;

    const NANOS_PER_SEC: u64 = 1_000_000_000;

    fn policy() -> SnapshotPolicy {
        SnapshotPolicy {
            min_log_bytes: 1000,
            log_ratio: 4,
            max_age: Duration::from_secs(60),
            max_lag_bytes: 0,
            stretches_intervals: false,
        }
    }

    fn retained(index: u64, bytes: u64) -> RetainedSnapshot {
        let last = LogId::new(Term(1), Index(index));
        RetainedSnapshot { id: SnapshotId { last, bytes, hash: 7 }, log_time: LogTime(0) }
    }

    fn waiter(request_id: u64) -> Waiter {
        let (client, received_at) = (ClientId(1), Time::ZERO);
        Waiter { client, request_id, received_at, deadline: Time::from_nanos(99) }
    }

    #[test]
    fn snapshot_is_due_when_log_reaches_min_size_and_ratio() {
        let mut schedule = SnapshotSchedule::new(policy(), Vec::new());
        schedule.record_entry(999, true, LogTime(0));
        assert!(!schedule.is_due(LogTime(0)));
        schedule.record_entry(1, true, LogTime(0));
        assert!(schedule.is_due(LogTime(0)));
        let mut schedule = SnapshotSchedule::new(policy(), vec![retained(5, 500)]);
        schedule.record_entry(1999, true, LogTime(0));
        assert!(!schedule.is_due(LogTime(0)));
        schedule.record_entry(1, true, LogTime(0));
        assert!(schedule.is_due(LogTime(0)));
    }

    fn auto_ratio_schedule(snapshot_bytes: u64) -> SnapshotSchedule {
        let policy = SnapshotPolicy { min_log_bytes: 6400, log_ratio: AUTO_LOG_RATIO, ..policy() };
        SnapshotSchedule::new(policy, vec![retained(5, snapshot_bytes)])
    }

    #[test]
    fn auto_ratio_triggers_at_half_snapshot_size_or_step_limit() {
        let mut schedule = auto_ratio_schedule(51_200);
        schedule.record_entry(25_599, true, LogTime(0));
        assert!(!schedule.is_due(LogTime(0)));
        schedule.record_entry(1, true, LogTime(0));
        assert!(schedule.is_due(LogTime(0)));

        let mut schedule = auto_ratio_schedule(51_200);
        // The step limit is 6400 / 64 + 51_200 / 512 = 200.
        schedule.record_steps(199);
        assert!(!schedule.is_due(LogTime(0)));
        schedule.record_steps(1);
        assert!(schedule.is_due(LogTime(0)));
    }

    #[test]
    fn only_default_settings_stretch_and_never_on_a_volume_of_the_recommended_size() {
        const MIB: u64 = 1 << 20;
        let stretches = |stretches_intervals, log_ratio, data_bytes, volume_bytes| {
            let policy = SnapshotPolicy {
                min_log_bytes: 64 * MIB,
                log_ratio,
                stretches_intervals,
                ..policy()
            };
            let mut schedule = SnapshotSchedule::new(policy, vec![retained(5, data_bytes)]);
            schedule.budget = Some(LogBudget::new(volume_bytes, data_bytes, 64 * MIB));
            schedule.max_interval_bytes() > schedule.interval_bytes()
        };
        for data in [10 * MIB, 128 * MIB, 900 * MIB] {
            assert!(stretches(true, AUTO_LOG_RATIO, data, 1 << 40));
            assert!(!stretches(false, AUTO_LOG_RATIO, data, 1 << 40));
            assert!(!stretches(true, 1, data, 1 << 40));
            assert!(!stretches(true, AUTO_LOG_RATIO, data, 5 * data + 512 * MIB));
        }
    }

    #[test]
    fn returning_borrowed_space_keeps_two_usual_intervals_for_lagging_members() {
        let mut schedule = auto_ratio_schedule(20_000);
        schedule.policy.stretches_intervals = true;
        schedule.budget = Some(LogBudget { interval_bytes: 1 << 30, unpersisted_bytes: 100 });
        schedule.record_entry(50_000, true, LogTime(0));
        assert!(!schedule.is_due(LogTime(0)));
        let later = LogTime(10 * NANOS_PER_SEC);
        for index in [7, 8] {
            assert!(schedule.is_due(later) && schedule.try_start(Index(index), later, Time::ZERO));
            schedule.on_saved(retained(index, 20_000).id);
        }
        assert_eq!((schedule.is_due(later), schedule.max_lag_bytes()), (false, 20_000));
    }

    #[test]
    fn slow_custom_state_machine_ends_a_stretched_interval() {
        let mut schedule = auto_ratio_schedule(20_000);
        schedule.policy.stretches_intervals = true;
        schedule.budget = Some(LogBudget { interval_bytes: 1 << 30, unpersisted_bytes: 100 });
        schedule.apply_time = MAX_STRETCHED_APPLY_TIME;
        schedule.record_entry(5000, true, LogTime(0));
        assert!(!schedule.is_due(LogTime(0)), "the usual interval isn't full");
        schedule.record_entry(45_000, true, LogTime(0));
        assert!(
            schedule.is_due(LogTime(0)) && schedule.try_start(Index(7), LogTime(0), Time::ZERO)
        );
        schedule.on_saved(retained(7, 20_000).id);
        schedule.record_entry(50_000, true, LogTime(0));
        assert!(!schedule.is_due(LogTime(0)), "each interval has its own time");
    }

    #[test]
    fn explicit_ratio_is_bounded_only_by_small_volume() {
        let mut schedule = SnapshotSchedule::new(policy(), vec![retained(5, 500)]);
        schedule.budget = Some(LogBudget { interval_bytes: 2000, unpersisted_bytes: 100 });
        schedule.record_steps(1 << 30);
        schedule.record_entry(1999, true, LogTime(0));
        assert!(!schedule.is_due(LogTime(0)) && !schedule.is_bounded());
        schedule.budget = Some(LogBudget { interval_bytes: 1900, unpersisted_bytes: 100 });
        assert!(schedule.is_due(LogTime(0)) && !schedule.is_overdue());
        schedule.record_entry(1, true, LogTime(0));
        assert!(schedule.is_overdue());
    }

    #[test]
    fn catch_up_log_retention_is_limited_by_volume() {
        let mut schedule = auto_ratio_schedule(100_000);
        assert_eq!((schedule.max_lag_bytes(), schedule.max_catch_up_bytes()), (0, 800_000));
        schedule.budget = Some(LogBudget { interval_bytes: 250_000, unpersisted_bytes: 100 });
        assert_eq!(schedule.max_catch_up_bytes(), 300_000);
        assert!(schedule.has_space_for_snapshot(100_000));
        schedule.budget = Some(LogBudget { interval_bytes: 80_000, unpersisted_bytes: 100 });
        assert_eq!(schedule.max_catch_up_bytes(), 0);
        assert!(!schedule.has_space_for_snapshot(100_000));
    }

    #[test]
    fn saving_older_snapshot_after_install_keeps_size_estimate() {
        let mut schedule = auto_ratio_schedule(1000);
        assert!(schedule.try_start(Index(7), LogTime(0), Time::ZERO));
        schedule.add_retained(retained(9, 50_000));
        schedule.on_installed(LogTime(0), StateUsage { bytes: 50_000, ..StateUsage::default() });
        schedule.on_saved(retained(7, 1000).id);
        assert_eq!(schedule.next_snapshot_bytes(), 50_000);
    }

    #[test]
    fn shrinking_data_triggers_two_snapshots() {
        let usage = |bytes| StateUsage { bytes, ..StateUsage::default() };
        let mut schedule = auto_ratio_schedule(100_000);
        schedule.on_installed(LogTime(0), usage(100_000));
        schedule.update_usage(usage(75_001));
        assert!(!schedule.is_due(LogTime(0)));
        schedule.update_usage(usage(75_000));
        assert_eq!(
            (schedule.next_snapshot_bytes(), schedule.max_snapshot_bytes()),
            (75_000, 100_000)
        );
        for index in [7, 9] {
            assert!(schedule.is_due(LogTime(0)));
            assert!(schedule.try_start(Index(index), LogTime(0), Time::ZERO));
            schedule.on_saved(retained(index, 75_000).id);
        }
        assert!(!schedule.is_due(LogTime(0)));
    }

    #[test]
    fn max_age_triggers_snapshot_only_if_state_changed() {
        let mut schedule = SnapshotSchedule::new(policy(), vec![retained(5, 500)]);
        schedule.record_entry(10, false, LogTime(NANOS_PER_SEC));
        assert!(!schedule.is_due(LogTime(600 * NANOS_PER_SEC)));
        schedule.record_entry(10, true, LogTime(2 * NANOS_PER_SEC));
        assert!(!schedule.is_due(LogTime(59 * NANOS_PER_SEC)));
        assert!(schedule.is_due(LogTime(60 * NANOS_PER_SEC)));
    }

    #[test]
    fn writes_during_snapshot_count_towards_next_snapshot() {
        let mut schedule = SnapshotSchedule::new(policy(), Vec::new());
        assert!(schedule.try_start(Index(7), LogTime(3), Time::ZERO));
        schedule.record_entry(1000, true, LogTime(3));
        assert!(!schedule.is_due(LogTime(3)));
        assert!(!schedule.try_start(Index(9), LogTime(4), Time::ZERO));
        let (active, saved, _) = schedule.on_saved(retained(7, 100).id);
        assert_eq!((active.index, saved.log_time), (Index(7), LogTime(3)));
        assert!(schedule.is_due(LogTime(4)));
    }

    #[test]
    fn requested_snapshot_covers_log_at_time_of_request() {
        let mut schedule = SnapshotSchedule::new(policy(), Vec::new());
        schedule.add_waiter(waiter(1), Index(6));
        assert!(schedule.is_due(LogTime(0)));
        // The checkpoint was already in the log when the second request arrived.
        schedule.add_waiter(waiter(2), Index(8));
        assert!(schedule.try_start(Index(7), LogTime(3), Time::ZERO));
        schedule.add_waiter(waiter(3), Index(8));
        assert_eq!(schedule.on_saved(retained(7, 100).id).2, [waiter(1)]);
        assert!(schedule.is_due(LogTime(3)));
        assert!(schedule.try_start(Index(9), LogTime(4), Time::ZERO));
        assert_eq!(schedule.on_saved(retained(9, 100).id).2, [waiter(2), waiter(3)]);
        assert!(!schedule.is_due(LogTime(4)));
    }

    #[test]
    fn only_waiters_for_active_snapshot_survive_leadership_loss() {
        let mut schedule = SnapshotSchedule::new(policy(), Vec::new());
        schedule.add_waiter(waiter(1), Index(6));
        assert!(schedule.try_start(Index(7), LogTime(3), Time::ZERO));
        schedule.add_waiter(waiter(2), Index(7));
        assert_eq!(schedule.take_unserved_waiters(Index(7)), [waiter(2)]);
        assert_eq!(
            schedule.take_unserved_waiters(Index(6)),
            [waiter(1)],
            "its snapshot waits for the log to be durable"
        );
    }

    #[test]
    fn full_disk_rejects_waiters_and_schedules_retry() {
        let mut schedule = SnapshotSchedule::new(policy(), Vec::new());
        schedule.add_waiter(waiter(1), Index(6));
        assert!(schedule.try_start(Index(7), LogTime(3), Time::ZERO));
        schedule.add_waiter(waiter(2), Index(7));
        assert_eq!(schedule.on_failed(Time::ZERO).1, [waiter(1), waiter(2)]);
        let later = Time::ZERO + RETRY_DELAY;
        assert!(!schedule.is_retry_due(Time::ZERO) && schedule.is_retry_due(later));
        assert!(schedule.try_start(Index(9), LogTime(4), later));
        assert!(!schedule.is_retry_due(later + RETRY_DELAY));
    }

    #[test]
    fn retained_snapshots_are_sorted() {
        let mut schedule = SnapshotSchedule::new(policy(), vec![retained(5, 500)]);
        schedule.add_retained(retained(9, 500));
        schedule.add_retained(retained(7, 500));
        schedule.add_retained(retained(7, 500));
        assert_eq!(schedule.retained(), [retained(9, 500), retained(7, 500), retained(5, 500)]);
        schedule.retain(|id| [retained(9, 500).id, retained(7, 500).id].contains(&id));
        assert_eq!(schedule.retained(), [retained(9, 500), retained(7, 500)]);
    }
}
