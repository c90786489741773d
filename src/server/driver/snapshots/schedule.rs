//! The snapshots of this node: when the next one is due, which one is being written, which ones are
//! kept, and which clients wait for one.
//!
//! An *interval* is the log between two snapshots. It is *bounded* with `LogRatio = auto`, and on a
//! volume that is too small for another ratio. Then the log also [keeps pace](super::pace)
//! with the snapshot that is being written, and each node enforces the bound by itself.

use std::time::Duration;

use raft_model::{Index, LogTime, SnapshotId, Time};
use raft_ops::config::AUTO_LOG_RATIO;
use raft_storage::{LogDone, LogReport};
use raft_wire::KeptSnapshot;

use super::log_budget::{LogBudget, SNAPSHOTS};
use super::pace::SnapshotPace;
use crate::driver::core::Waiter;
use crate::driver::service::Usage;

/// How long to wait before taking another snapshot if the disk had no space for the last one.
const SPACE_RETRY: Duration = Duration::from_secs(10);

/// With `LogRatio = auto`, an interval is this part of a snapshot. So three snapshots and three
/// intervals take 4.5 times the data.
const AUTO_INTERVAL_PART: u64 = 2;

/// With `LogRatio = auto`, an interval also ends after so many steps of the state machine: one for
/// each so many bytes of `MinLogSize`, and one for each so many bytes of the last snapshot.
const MIN_LOG_BYTES_PER_STEP: u64 = 64;
const SNAPSHOT_BYTES_PER_STEP: u64 = 512;

/// While a snapshot is written, the log may grow by at least this part of an interval.
const MIN_ALLOWANCE_PART: u64 = 8;

/// With `LogRatio = auto`, the log may be this many times as long as a snapshot while a member
/// catches up by one. The member then needs to receive only a small part of what clients write.
const CATCH_UP_RATIO: u64 = 8;

/// Snapshots are replaced when the data has shrunk by this part, and by `MinLogSize`.
const SHRUNK_PART: u64 = 4;

/// When a leader has all members take a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SnapshotRules {
    /// The size of the log after the last snapshot is no reason for another one below this many
    /// bytes.
    pub min_log_bytes: u64,
    /// A snapshot is due when the log after the last one is this many times as long as that
    /// snapshot. 0 stands for `LogRatio = auto`.
    pub log_ratio: u64,
    /// A snapshot is due when the last one is this old by log time, if something has changed since.
    pub max_age: Duration,
    /// The most bytes of log that are kept for a member that lags.
    pub max_lag_bytes: u64,
}

/// When the next snapshot is due, and the ones that exist.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSchedule {
    rules: SnapshotRules,
    /// What the volume has room for, once it is measured.
    pub(super) budget: Option<LogBudget>,
    data: DataSizes,
    /// The durable and verified snapshots, the newest first.
    kept: Vec<KeptSnapshot>,
    /// What the log has grown by since the last checkpoint at which a snapshot was due: the entries
    /// and the log's overhead.
    bytes: u64,
    /// The bytes that the log has left unused at the ends of segments since then.
    unused_bytes: u64,
    /// The steps that the state machine has made since then. A restart has to repeat them.
    steps: u64,
    /// The log time of that checkpoint, or of the first entry.
    since: Option<LogTime>,
    /// Whether one of those entries has changed the state.
    has_changed: bool,
    /// Whether a kept snapshot was lost and no other one has been begun since.
    has_lost: bool,
    /// The snapshot that is being taken.
    taking: Option<Taking>,
    /// Set while one is being taken, if intervals are bounded.
    pub(super) pace: Option<SnapshotPace>,
    /// When to try again, if the last snapshot was postponed, or the disk had no space for it.
    retry_at: Option<Time>,
    /// The clients that wait for a snapshot. Each comes with the last index of the log when it
    /// asked: every write that was acknowledged before is at or below that index.
    waiting: Vec<(Index, Waiter)>,
}

/// The size of the data at several times, with the overhead of its structures in memory.
#[derive(Clone, Copy, Debug, Default)]
struct DataSizes {
    present: u64,
    /// Only the present keys and values, which every snapshot has to hold.
    present_payload: u64,
    /// At the checkpoints of the snapshot that was begun last, and of the two kept ones.
    begun: u64,
    newest: u64,
    older: u64,
}

impl DataSizes {
    const fn unchanged(usage: Usage) -> DataSizes {
        let size = usage.total_bytes();
        DataSizes {
            present: size,
            present_payload: usage.bytes,
            begun: size,
            newest: size,
            older: size,
        }
    }
}

/// A snapshot that is being taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Taking {
    pub(crate) index: Index,
    pub(crate) log_time: LogTime,
    pub(crate) begun: Time,
}

impl SnapshotSchedule {
    pub(super) fn new(rules: SnapshotRules, kept: Vec<KeptSnapshot>) -> SnapshotSchedule {
        let since = kept.first().map(|newest| newest.log_time);
        SnapshotSchedule { rules, kept, since, ..SnapshotSchedule::default() }
    }

    /// `usage` is that of the state in the newest snapshot.
    pub(super) fn with_data(self, usage: Usage) -> SnapshotSchedule {
        SnapshotSchedule { data: DataSizes::unchanged(usage), ..self }
    }

    pub(crate) const fn log_budget(&self) -> Option<LogBudget> {
        self.budget
    }

    /// The durable and verified snapshots, the newest first.
    pub(crate) fn kept(&self) -> &[KeptSnapshot] {
        &self.kept
    }

    pub(super) fn keeps(&self, id: SnapshotId) -> bool {
        self.kept.iter().any(|kept| kept.id == id)
    }

    /// An entry of this length was applied.
    pub(super) fn applied(&mut self, bytes: usize, changes: bool, log_time: LogTime) {
        self.bytes += bytes as u64;
        self.has_changed |= changes;
        self.since.get_or_insert(log_time);
    }

    /// A machine on disk has resumed, so many bytes of log after the newest snapshot.
    pub(super) fn resumed(&mut self, log_bytes: u64, log_time: LogTime) {
        self.bytes += log_bytes;
        self.has_changed = true;
        self.since.get_or_insert(log_time);
        // Its size at that snapshot is unknown. Assume that it has grown.
        self.data.newest = self.data.present.min(self.newest_bytes());
    }

    /// A kept snapshot was lost. If none is being taken, another one is due.
    pub(super) const fn lost(&mut self) {
        self.has_lost = self.taking.is_none();
    }

    /// A client waits for a snapshot that contains every write acknowledged before this request.
    /// `last` is the last index of the leader's log. A later checkpoint that this leader proposes
    /// is committed only after all those writes.
    pub(super) fn wait(&mut self, waiter: Waiter, last: Index) {
        self.waiting.push((last, waiter));
    }

    pub(super) const fn count_steps(&mut self, steps: usize) {
        self.steps += steps as u64;
    }

    pub(super) const fn note_data(&mut self, usage: Usage) {
        self.data.present = usage.total_bytes();
        self.data.present_payload = usage.bytes;
    }

    /// Counts what the log has grown by beyond its entries. This is most of its growth if clients
    /// send small writes one at a time.
    pub(super) fn log_done(&mut self, report: &LogReport) {
        self.bytes += report.overhead;
        self.unused_bytes += report.unused;
        if let (Some(pace), LogDone::Written { bytes, .. }) = (&mut self.pace, report.done) {
            pace.log_grew(bytes + report.overhead + report.unused);
        }
    }

    /// Whether a snapshot is due, by the rules or because one was lost or a client waits for one.
    /// There is only one at a time.
    pub(crate) fn is_due(&self, log_time: LogTime) -> bool {
        let is_long =
            self.log_bytes() >= self.interval_bytes() || self.steps >= self.interval_steps();
        let age = self.since.map_or(0, |since| log_time.0.saturating_sub(since.0));
        let is_old = self.has_changed && u128::from(age) >= self.rules.max_age.as_nanos();
        let is_needed = self.has_lost || !self.waiting.is_empty();
        self.taking.is_none() && (is_needed || is_long || is_old || self.has_shrunk())
    }

    /// Whether the leader should have asked for a snapshot by now. It may have other settings or a
    /// larger volume, or this node was still writing the last snapshot when it asked.
    pub(super) fn is_overdue(&self) -> bool {
        let Some(budget) = self.budget.filter(|_| self.is_bounded()) else { return false };
        self.log_bytes() >= self.interval_bytes().saturating_add(budget.unpersisted_bytes)
            || self.steps / 2 >= self.interval_steps()
    }

    /// The size of the data in memory, and in a machine's own files.
    pub(crate) const fn data_bytes(&self) -> u64 {
        self.data.present
    }

    /// About how long a snapshot of the present state would be: as long as the newest one, changed
    /// by as much as the data in memory has changed since.
    pub(crate) fn next_bytes(&self) -> u64 {
        let estimate = (self.newest_bytes() + self.data.present).saturating_sub(self.data.newest);
        estimate.max(self.data.present_payload)
    }

    /// The length of the longest snapshot that is kept or comes next.
    pub(crate) fn largest_bytes(&self) -> u64 {
        self.kept.iter().map(|kept| kept.id.bytes).fold(self.next_bytes(), u64::max)
    }

    /// The most bytes of log that are kept for a member that lags.
    pub(super) fn max_lag_bytes(&self) -> u64 {
        self.rules.max_lag_bytes.min(self.volume_interval_bytes())
    }

    /// The same while a member catches up by a snapshot.
    pub(super) fn max_catch_up_bytes(&self) -> u64 {
        let by_ratio = match self.rules.log_ratio {
            AUTO_LOG_RATIO => self.newest_bytes().saturating_mul(CATCH_UP_RATIO),
            _ => 0,
        };
        // The volume has room for three intervals. One is needed until the next compaction, and the
        // snapshots that are being sent and downloaded may come on top of the usual ones.
        let room = self.volume_interval_bytes().saturating_sub(self.largest_bytes());
        let wanted = by_ratio.max(self.rules.max_lag_bytes);
        wanted.min(room.saturating_mul(2)).max(self.max_lag_bytes())
    }

    /// Whether the intervals leave the volume room for a further snapshot of this length.
    pub(super) fn has_room_for_another(&self, bytes: u64) -> bool {
        let unneeded = self.volume_interval_bytes() - self.interval_bytes();
        unneeded.saturating_mul(SNAPSHOTS) >= bytes
    }

    fn newest_bytes(&self) -> u64 {
        self.kept.first().map_or(0, |newest| newest.id.bytes)
    }

    /// The length of the present interval so far.
    fn log_bytes(&self) -> u64 {
        if self.is_bounded() { self.bytes + self.unused_bytes } else { self.bytes }
    }

    fn is_bounded(&self) -> bool {
        self.rules.log_ratio == AUTO_LOG_RATIO
            || self.volume_interval_bytes() < self.configured_interval_bytes()
    }

    fn interval_bytes(&self) -> u64 {
        self.configured_interval_bytes().min(self.volume_interval_bytes())
    }

    fn configured_interval_bytes(&self) -> u64 {
        let by_ratio = match self.rules.log_ratio {
            AUTO_LOG_RATIO => self.newest_bytes() / AUTO_INTERVAL_PART,
            ratio => self.newest_bytes().saturating_mul(ratio),
        };
        by_ratio.max(self.rules.min_log_bytes)
    }

    fn volume_interval_bytes(&self) -> u64 {
        self.budget.map_or(u64::MAX, |budget| budget.interval_bytes)
    }

    fn interval_steps(&self) -> u64 {
        if self.rules.log_ratio != AUTO_LOG_RATIO {
            return u64::MAX;
        }
        self.rules.min_log_bytes.div_ceil(MIN_LOG_BYTES_PER_STEP)
            + self.newest_bytes() / SNAPSHOT_BYTES_PER_STEP
    }

    /// Whether a kept snapshot holds much more data than there is now. It takes two new ones to
    /// free that space. After a lack of space, the retry comes first.
    fn has_shrunk(&self) -> bool {
        let before = self.data.newest.max(self.data.older);
        let enough = (before / SHRUNK_PART).max(self.rules.min_log_bytes);
        self.is_bounded()
            && self.retry_at.is_none()
            && before.saturating_sub(self.data.present) >= enough
    }

    /// By how many bytes the log may grow while the next snapshot is written: by one interval. If the
    /// present load reaches the steps of an interval with fewer bytes, by these.
    fn allowance(&self) -> u64 {
        let interval = self.interval_bytes();
        let by_steps =
            (self.bytes / self.steps.max(1)).max(1).saturating_mul(self.interval_steps());
        by_steps.clamp(interval / MIN_ALLOWANCE_PART, interval)
    }

    /// Whether a snapshot is being taken.
    pub(crate) const fn is_taking(&self) -> bool {
        self.taking.is_some()
    }

    /// Begins to take a snapshot of the state at `index`. Returns false if another one is still
    /// being taken.
    pub(super) fn begin(&mut self, index: Index, log_time: LogTime, now: Time) -> bool {
        if self.taking.is_some() {
            return false;
        }
        self.pace =
            self.is_bounded().then(|| SnapshotPace::new(self.allowance(), self.next_bytes()));
        self.data.begun = self.data.present;
        self.count_from(log_time);
        self.taking = Some(Taking { index, log_time, begun: now });
        true
    }

    /// The snapshot that was being taken is durable. Returns it, and the clients that waited for
    /// it.
    pub(super) fn saved(&mut self, id: SnapshotId) -> (Taking, KeptSnapshot, Vec<Waiter>) {
        let taking = self.stop_taking();
        let kept = KeptSnapshot { id, log_time: taking.log_time };
        self.keep(kept);
        self.data.older = self.data.newest;
        self.data.newest = self.data.begun;
        let served = self.waiting.extract_if(.., |(last, _)| *last < taking.index);
        (taking, kept, served.map(|(_, waiter)| waiter).collect())
    }

    /// The disk has no space for the snapshot. Another one is tried later, at any checkpoint.
    /// Returns the clients that wait.
    pub(super) fn found_no_space(&mut self, now: Time) -> (Taking, Vec<Waiter>) {
        self.retry_at = Some(now + SPACE_RETRY);
        (self.stop_taking(), self.take_unserved(Index::ZERO))
    }

    /// The snapshot that is due now is left to the next checkpoint.
    pub(super) const fn postpone(&mut self, now: Time) {
        self.retry_at = Some(now);
    }

    /// Whether to take a snapshot at the next checkpoint because the last one was postponed, or the disk
    /// had no space for it.
    pub(super) fn is_retry_due(&self, now: Time) -> bool {
        self.retry_at.is_some_and(|at| at <= now)
    }

    /// The snapshot won't be taken, because a newer state was installed. Returns the clients that
    /// wait.
    pub(super) fn given_up(&mut self) -> Vec<Waiter> {
        self.stop_taking();
        self.take_unserved(Index::ZERO)
    }

    /// Adds a durable snapshot, which may have been received.
    pub(super) fn keep(&mut self, snapshot: KeptSnapshot) {
        let place = self.kept.partition_point(|other| other.id.last.index > snapshot.id.last.index);
        if self.kept.get(place) != Some(&snapshot) {
            self.kept.insert(place, snapshot);
        }
    }

    /// A received snapshot with this `usage` has replaced the state.
    pub(super) const fn installed(&mut self, log_time: LogTime, usage: Usage) {
        self.data = DataSizes::unchanged(usage);
        self.count_from(log_time);
    }

    /// A snapshot of the present state exists or has been begun. The next one is due by what
    /// follows.
    const fn count_from(&mut self, log_time: LogTime) {
        self.bytes = 0;
        self.unused_bytes = 0;
        self.steps = 0;
        self.has_changed = false;
        self.has_lost = false;
        self.retry_at = None;
        self.since = Some(log_time);
    }

    /// Forgets all kept snapshots but these.
    pub(super) fn retain(&mut self, keep: &[SnapshotId]) {
        self.kept.retain(|kept| keep.contains(&kept.id));
    }

    /// Takes the clients that the present snapshot doesn't serve, because the next one may never be
    /// taken. If the present one ends after `through`, it may not be completed either, so this
    /// takes all clients.
    pub(super) fn take_unserved(&mut self, through: Index) -> Vec<Waiter> {
        let index = self.taking.map_or(Index::ZERO, |taking| taking.index);
        let index = if index <= through { index } else { Index::ZERO };
        let unserved = self.waiting.extract_if(.., |(last, _)| *last >= index);
        unserved.map(|(_, waiter)| waiter).collect()
    }

    /// Takes the clients whose deadline has passed.
    pub(super) fn expired(&mut self, now: Time) -> Vec<Waiter> {
        let late = self.waiting.extract_if(.., |(_, waiter)| waiter.deadline <= now);
        late.map(|(_, waiter)| waiter).collect()
    }

    /// When [`SnapshotSchedule::expired`] may return something.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.waiting.iter().map(|(_, waiter)| waiter.deadline).min()
    }

    const fn stop_taking(&mut self) -> Taking {
        self.pace = None;
        self.taking.take().expect("a snapshot is being taken")
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{LogId, Term};

    use super::*;
    use crate::driver::ClientId;

    const SECOND: u64 = 1_000_000_000;

    fn rules() -> SnapshotRules {
        SnapshotRules {
            min_log_bytes: 1000,
            log_ratio: 4,
            max_age: Duration::from_secs(60),
            max_lag_bytes: 0,
        }
    }

    fn kept(index: u64, bytes: u64) -> KeptSnapshot {
        let last = LogId::new(Term(1), Index(index));
        KeptSnapshot { id: SnapshotId { last, bytes, hash: 7 }, log_time: LogTime(0) }
    }

    fn waiter(request: u64) -> Waiter {
        let (client, since) = (ClientId(1), Time::ZERO);
        Waiter { client, request, since, deadline: Time::from_nanos(99) }
    }

    #[test]
    fn one_is_due_when_the_log_is_long_also_in_comparison_with_the_last_one() {
        let mut snapshots = SnapshotSchedule::new(rules(), Vec::new());
        snapshots.applied(999, true, LogTime(0));
        assert!(!snapshots.is_due(LogTime(0)));
        snapshots.applied(1, true, LogTime(0));
        assert!(snapshots.is_due(LogTime(0)));
        let mut snapshots = SnapshotSchedule::new(rules(), vec![kept(5, 500)]);
        snapshots.applied(1999, true, LogTime(0));
        assert!(!snapshots.is_due(LogTime(0)));
        snapshots.applied(1, true, LogTime(0));
        assert!(snapshots.is_due(LogTime(0)));
    }

    fn auto(snapshot_bytes: u64) -> SnapshotSchedule {
        let rules = SnapshotRules { min_log_bytes: 6400, log_ratio: AUTO_LOG_RATIO, ..rules() };
        SnapshotSchedule::new(rules, vec![kept(5, snapshot_bytes)])
    }

    #[test]
    fn by_default_one_is_due_after_half_its_bytes_or_after_much_work() {
        let mut snapshots = auto(51_200);
        snapshots.applied(25_599, true, LogTime(0));
        assert!(!snapshots.is_due(LogTime(0)));
        snapshots.applied(1, true, LogTime(0));
        assert!(snapshots.is_due(LogTime(0)));

        let mut snapshots = auto(51_200);
        snapshots.count_steps(199);
        assert!(!snapshots.is_due(LogTime(0)));
        snapshots.count_steps(1);
        assert!(snapshots.is_due(LogTime(0)));
    }

    #[test]
    fn with_a_given_ratio_only_a_small_volume_bounds_the_log() {
        let mut snapshots = SnapshotSchedule::new(rules(), vec![kept(5, 500)]);
        snapshots.budget = Some(LogBudget { interval_bytes: 2000, unpersisted_bytes: 100 });
        snapshots.count_steps(1 << 30);
        snapshots.applied(1999, true, LogTime(0));
        assert!(!snapshots.is_due(LogTime(0)) && !snapshots.is_bounded());
        snapshots.budget = Some(LogBudget { interval_bytes: 1900, unpersisted_bytes: 100 });
        assert!(snapshots.is_due(LogTime(0)) && !snapshots.is_overdue());
        snapshots.applied(1, true, LogTime(0));
        assert!(snapshots.is_overdue());
    }

    #[test]
    fn more_log_stays_for_a_member_that_catches_up_as_far_as_the_volume_has_room() {
        let mut snapshots = auto(100_000);
        assert_eq!((snapshots.max_lag_bytes(), snapshots.max_catch_up_bytes()), (0, 800_000));
        snapshots.budget = Some(LogBudget { interval_bytes: 250_000, unpersisted_bytes: 100 });
        assert_eq!(snapshots.max_catch_up_bytes(), 300_000);
        assert!(snapshots.has_room_for_another(100_000));
        snapshots.budget = Some(LogBudget { interval_bytes: 80_000, unpersisted_bytes: 100 });
        assert_eq!(snapshots.max_catch_up_bytes(), 0);
        assert!(!snapshots.has_room_for_another(100_000));
    }

    #[test]
    fn one_that_is_saved_after_a_newer_one_was_installed_leaves_the_estimate_alone() {
        let mut snapshots = auto(1000);
        assert!(snapshots.begin(Index(7), LogTime(0), Time::ZERO));
        snapshots.keep(kept(9, 50_000));
        snapshots.installed(LogTime(0), Usage { bytes: 50_000, ..Usage::default() });
        snapshots.saved(kept(7, 1000).id);
        assert_eq!(snapshots.next_bytes(), 50_000);
    }

    #[test]
    fn two_follow_when_the_data_has_shrunk() {
        let usage = |bytes| Usage { bytes, ..Usage::default() };
        let mut snapshots = auto(100_000);
        snapshots.installed(LogTime(0), usage(100_000));
        snapshots.note_data(usage(75_001));
        assert!(!snapshots.is_due(LogTime(0)));
        snapshots.note_data(usage(75_000));
        assert_eq!((snapshots.next_bytes(), snapshots.largest_bytes()), (75_000, 100_000));
        for index in [7, 9] {
            assert!(snapshots.is_due(LogTime(0)));
            assert!(snapshots.begin(Index(index), LogTime(0), Time::ZERO));
            snapshots.saved(kept(index, 75_000).id);
        }
        assert!(!snapshots.is_due(LogTime(0)));
    }

    #[test]
    fn an_old_one_is_followed_by_another_only_if_something_has_changed() {
        let mut snapshots = SnapshotSchedule::new(rules(), vec![kept(5, 500)]);
        snapshots.applied(10, false, LogTime(SECOND));
        assert!(!snapshots.is_due(LogTime(600 * SECOND)));
        snapshots.applied(10, true, LogTime(2 * SECOND));
        assert!(!snapshots.is_due(LogTime(59 * SECOND)));
        assert!(snapshots.is_due(LogTime(60 * SECOND)));
    }

    #[test]
    fn there_is_one_at_a_time_and_changes_meanwhile_count_for_the_next() {
        let mut snapshots = SnapshotSchedule::new(rules(), Vec::new());
        assert!(snapshots.begin(Index(7), LogTime(3), Time::ZERO));
        snapshots.applied(1000, true, LogTime(3));
        assert!(!snapshots.is_due(LogTime(3)));
        assert!(!snapshots.begin(Index(9), LogTime(4), Time::ZERO));
        let (taking, saved, _) = snapshots.saved(kept(7, 100).id);
        assert_eq!((taking.index, saved.log_time), (Index(7), LogTime(3)));
        assert!(snapshots.is_due(LogTime(4)));
    }

    #[test]
    fn a_client_gets_a_snapshot_that_contains_the_log_as_of_its_request() {
        let mut snapshots = SnapshotSchedule::new(rules(), Vec::new());
        snapshots.wait(waiter(1), Index(6));
        assert!(snapshots.is_due(LogTime(0)));
        // The checkpoint was already in the log when the second client asked.
        snapshots.wait(waiter(2), Index(8));
        assert!(snapshots.begin(Index(7), LogTime(3), Time::ZERO));
        snapshots.wait(waiter(3), Index(8));
        assert_eq!(snapshots.saved(kept(7, 100).id).2, [waiter(1)]);
        assert!(snapshots.is_due(LogTime(3)));
        assert!(snapshots.begin(Index(9), LogTime(4), Time::ZERO));
        assert_eq!(snapshots.saved(kept(9, 100).id).2, [waiter(2), waiter(3)]);
        assert!(!snapshots.is_due(LogTime(4)));
    }

    #[test]
    fn without_a_leader_only_the_clients_of_the_present_snapshot_go_on_waiting() {
        let mut snapshots = SnapshotSchedule::new(rules(), Vec::new());
        snapshots.wait(waiter(1), Index(6));
        assert!(snapshots.begin(Index(7), LogTime(3), Time::ZERO));
        snapshots.wait(waiter(2), Index(7));
        assert_eq!(snapshots.take_unserved(Index(7)), [waiter(2)]);
        assert_eq!(
            snapshots.take_unserved(Index(6)),
            [waiter(1)],
            "its snapshot waits for the log to be durable"
        );
    }

    #[test]
    fn without_space_another_one_is_tried_later_and_no_client_waits_for_it() {
        let mut snapshots = SnapshotSchedule::new(rules(), Vec::new());
        snapshots.wait(waiter(1), Index(6));
        assert!(snapshots.begin(Index(7), LogTime(3), Time::ZERO));
        snapshots.wait(waiter(2), Index(7));
        assert_eq!(snapshots.found_no_space(Time::ZERO).1, [waiter(1), waiter(2)]);
        let later = Time::ZERO + SPACE_RETRY;
        assert!(!snapshots.is_retry_due(Time::ZERO) && snapshots.is_retry_due(later));
        assert!(snapshots.begin(Index(9), LogTime(4), later));
        assert!(!snapshots.is_retry_due(later + SPACE_RETRY));
    }

    #[test]
    fn kept_snapshots_are_sorted() {
        let mut snapshots = SnapshotSchedule::new(rules(), vec![kept(5, 500)]);
        snapshots.keep(kept(9, 500));
        snapshots.keep(kept(7, 500));
        snapshots.keep(kept(7, 500));
        assert_eq!(snapshots.kept(), [kept(9, 500), kept(7, 500), kept(5, 500)]);
        snapshots.retain(&[kept(9, 500).id, kept(7, 500).id]);
        assert_eq!(snapshots.kept(), [kept(9, 500), kept(7, 500)]);
    }
}
