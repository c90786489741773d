//! The snapshots of this node: when the next one is due, which one is being written, which ones are
//! kept, and which clients wait for one.

use std::collections::BTreeMap;
use std::time::Duration;

use super::disk_reads::DiskRead;
use super::proposals::Waiter;
use super::snapshot_transfers::ReceivedSnapshot;
use super::snapshot_writer::PendingSnapshot;
use crate::model::{Index, LogTime, Member, SnapshotId, Time};
use crate::wire::KeptSnapshot;

/// How long to wait before taking another snapshot if the disk had no space for the last one.
const SPACE_RETRY: Duration = Duration::from_secs(10);

/// When a leader has all members take a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SnapshotRules {
    /// The size of the log after the last snapshot is no reason for another one below this many
    /// bytes.
    pub min_log_bytes: u64,
    /// A snapshot is due when the log after the last one is this many times as long as that
    /// snapshot.
    pub log_ratio: u64,
    /// A snapshot is due when the last one is this old by log time, if something has changed since.
    pub max_age: Duration,
    /// The most bytes of log that are kept for a member that lags.
    pub max_lag_bytes: u64,
}

/// Everything about snapshots that the driver has to remember.
#[derive(Debug, Default)]
pub(super) struct SnapshotState {
    pub(super) schedule: SnapshotSchedule,
    /// A snapshot that isn't written before the log is durable up to its last entry.
    pub(super) pending: Option<PendingSnapshot>,
    /// The value of [`Replica::copied`](super::replica::Replica::copied) when the last one was begun.
    pub(super) copied_before: u64,
    /// A received snapshot that the core may install.
    pub(super) received: Option<ReceivedSnapshot>,
    /// The reads for members that wait until a dispute about the snapshot's state has ended.
    pub(super) held_back: BTreeMap<Member, (SnapshotId, DiskRead)>,
}

impl SnapshotState {
    pub(super) fn new(rules: SnapshotRules, kept: Vec<KeptSnapshot>) -> SnapshotState {
        SnapshotState { schedule: SnapshotSchedule::new(rules, kept), ..SnapshotState::default() }
    }
}

/// When the next snapshot is due, and the ones that exist.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSchedule {
    pub(super) rules: SnapshotRules,
    /// The durable and verified snapshots, the newest first.
    kept: Vec<KeptSnapshot>,
    /// What the log has grown by since the last checkpoint at which a snapshot was due: the entries
    /// and the log's overhead.
    bytes: u64,
    /// The log time of that checkpoint, or of the first entry.
    since: Option<LogTime>,
    /// Whether one of those entries has changed the state.
    has_changed: bool,
    /// Whether a kept snapshot was lost and no other one has been begun since.
    has_lost: bool,
    /// The snapshot that is being taken.
    taking: Option<Taking>,
    /// When to try again, if the disk had no space for the last snapshot.
    retry_at: Option<Time>,
    /// The clients that wait for a snapshot. Each comes with the last index of the log when it
    /// asked: every write that was acknowledged before is at or below that index.
    waiting: Vec<(Index, Waiter)>,
}

/// A snapshot that is being taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Taking {
    pub(crate) index: Index,
    pub(crate) log_time: LogTime,
    pub(crate) begun: Time,
}

impl SnapshotSchedule {
    pub(crate) fn new(rules: SnapshotRules, kept: Vec<KeptSnapshot>) -> SnapshotSchedule {
        let since = kept.first().map(|newest| newest.log_time);
        SnapshotSchedule { rules, kept, since, ..SnapshotSchedule::default() }
    }

    /// The durable and verified snapshots, the newest first.
    pub(crate) fn kept(&self) -> &[KeptSnapshot] {
        &self.kept
    }

    /// An entry of this length was applied.
    pub(crate) fn applied(&mut self, bytes: usize, changes: bool, log_time: LogTime) {
        self.bytes += bytes as u64;
        self.has_changed |= changes;
        self.since.get_or_insert(log_time);
    }

    /// A kept snapshot was lost. If none is being taken, another one is due.
    pub(crate) const fn lost(&mut self) {
        self.has_lost = self.taking.is_none();
    }

    /// A client waits for a snapshot that contains every write acknowledged before this request.
    /// `last` is the last index of the leader's log. A later checkpoint that this leader proposes
    /// is committed only after all those writes.
    pub(crate) fn wait(&mut self, waiter: Waiter, last: Index) {
        self.waiting.push((last, waiter));
    }

    /// The log has grown by this many bytes beyond its entries. This is most of its growth if
    /// clients send small writes one at a time.
    pub(crate) const fn log_took(&mut self, overhead: u64) {
        self.bytes += overhead;
    }

    /// Whether a snapshot is due, by the rules or because one was lost or a client waits for one.
    /// There is only one at a time.
    pub(crate) fn is_due(&self, log_time: LogTime) -> bool {
        let last = self.kept.first().map_or(0, |newest| newest.id.bytes);
        let enough = self.rules.min_log_bytes.max(last.saturating_mul(self.rules.log_ratio));
        let age = self.since.map_or(0, |since| log_time.0.saturating_sub(since.0));
        let is_old = self.has_changed && u128::from(age) >= self.rules.max_age.as_nanos();
        let is_needed = self.has_lost || !self.waiting.is_empty();
        self.taking.is_none() && (is_needed || self.bytes >= enough || is_old)
    }

    /// Whether a snapshot is being taken.
    pub(crate) const fn is_taking(&self) -> bool {
        self.taking.is_some()
    }

    /// Begins to take a snapshot of the state at `index`. Returns false if another one is still
    /// being taken.
    pub(crate) fn begin(&mut self, index: Index, log_time: LogTime, now: Time) -> bool {
        if self.taking.is_some() {
            return false;
        }
        self.count_from(log_time);
        self.taking = Some(Taking { index, log_time, begun: now });
        true
    }

    /// The snapshot that was being taken is durable. Returns it, and the clients that waited for
    /// it.
    pub(crate) fn saved(&mut self, id: SnapshotId) -> (Taking, KeptSnapshot, Vec<Waiter>) {
        let taking = self.stop_taking();
        let kept = KeptSnapshot { id, log_time: taking.log_time };
        self.keep(kept);
        let served = self.waiting.extract_if(.., |(last, _)| *last < taking.index);
        (taking, kept, served.map(|(_, waiter)| waiter).collect())
    }

    /// The disk has no space for the snapshot. Another one is tried later, at any checkpoint.
    /// Returns the clients that wait.
    pub(crate) fn found_no_space(&mut self, now: Time) -> (Taking, Vec<Waiter>) {
        self.retry_at = Some(now + SPACE_RETRY);
        (self.stop_taking(), self.take_unserved(Index::ZERO))
    }

    /// Whether to take a snapshot at the next checkpoint because the disk had no space for the last
    /// one.
    pub(crate) fn is_tried_again(&self, now: Time) -> bool {
        self.retry_at.is_some_and(|at| at <= now)
    }

    /// The snapshot won't be taken, because a newer state was installed. Returns the clients that
    /// wait.
    pub(crate) fn given_up(&mut self) -> Vec<Waiter> {
        self.stop_taking();
        self.take_unserved(Index::ZERO)
    }

    /// Adds a durable snapshot, which may have been received.
    pub(crate) fn keep(&mut self, snapshot: KeptSnapshot) {
        let place = self.kept.partition_point(|other| other.id.last.index > snapshot.id.last.index);
        if self.kept.get(place) != Some(&snapshot) {
            self.kept.insert(place, snapshot);
        }
    }

    /// A snapshot of the present state exists or has been begun. The next one is due by what
    /// follows.
    pub(crate) const fn count_from(&mut self, log_time: LogTime) {
        self.bytes = 0;
        self.has_changed = false;
        self.has_lost = false;
        self.retry_at = None;
        self.since = Some(log_time);
    }

    /// Forgets all kept snapshots but these.
    pub(crate) fn retain(&mut self, keep: &[SnapshotId]) {
        self.kept.retain(|kept| keep.contains(&kept.id));
    }

    /// Takes the clients that the present snapshot doesn't serve, because the next one may never be
    /// taken. If the present one ends after `through`, it may not be completed either, so this
    /// takes all clients.
    pub(crate) fn take_unserved(&mut self, through: Index) -> Vec<Waiter> {
        let index = self.taking.map_or(Index::ZERO, |taking| taking.index);
        let index = if index <= through { index } else { Index::ZERO };
        let unserved = self.waiting.extract_if(.., |(last, _)| *last >= index);
        unserved.map(|(_, waiter)| waiter).collect()
    }

    /// Takes the clients whose deadline has passed.
    pub(crate) fn expired(&mut self, now: Time) -> Vec<Waiter> {
        let late = self.waiting.extract_if(.., |(_, waiter)| waiter.deadline <= now);
        late.map(|(_, waiter)| waiter).collect()
    }

    /// When [`SnapshotSchedule::expired`] may return something.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.waiting.iter().map(|(_, waiter)| waiter.deadline).min()
    }

    const fn stop_taking(&mut self) -> Taking {
        self.taking.take().expect("a snapshot is being taken")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{LogId, Term};
    use crate::node::driver::ClientId;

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
        assert!(!snapshots.is_tried_again(Time::ZERO) && snapshots.is_tried_again(later));
        assert!(snapshots.begin(Index(9), LogTime(4), later));
        assert!(!snapshots.is_tried_again(later + SPACE_RETRY));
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
