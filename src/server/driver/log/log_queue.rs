//! The work queue of the log thread, which writes and syncs entries, the term and the vote. The
//! queue also handles retries on a full disk, write pacing during snapshots, and shutdown.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use raft_model::{Batch, Time, WriteSeq};
use raft_storage::{LogOutcome, LogReport, LogWork, MetadataUpdate};

use super::group_commit::{GroupCommit, LogWrite};

/// After this long without a write, the log thread writes a mark to record that the whole log is
/// durable.
const IDLE_MARK_DELAY: Duration = Duration::from_millis(50);

/// A write that takes longer causes a warning.
pub(crate) const SLOW_SYNC_THRESHOLD: Duration = Duration::from_millis(100);

/// The process exits if a disk operation takes this long.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to wait before trying again to write to a full disk.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The number of recent writes that the latency percentile covers.
const MAX_SYNC_SAMPLES: usize = 256;

/// The latency percentile ignores older samples. On a quiet cluster, new writes would take minutes
/// to displace them.
const SYNC_WINDOW: Duration = Duration::from_secs(20);

/// The maximum time for which [`WritePacing::Delay`] delays an entry.
const MAX_PACING_DELAY: Duration = Duration::from_millis(200);

const EXPECT_IN_FLIGHT: &str = "the log thread reports only on work that it was given";

/// The log thread runs one task at a time. Further writes queue up here in the meantime, and are
/// merged.
#[derive(Debug, Default)]
pub(crate) struct LogQueue {
    /// The queued writes.
    group_commit: GroupCommit,
    /// The maximum size of a merged write.
    max_bytes: u64,
    /// The log thread's current work and its start time.
    in_flight: Option<(LogWork, Time)>,
    /// The emptied vector of an earlier write, kept to reuse its allocation.
    spare_batches: Vec<Batch>,
    /// The latest write whose hard state was submitted to the log thread, until the core knows that
    /// this hard state is durable.
    pending_hard_state_seq: Option<WriteSeq>,
    /// When the log thread should record that the whole log is durable.
    idle_mark_at: Option<Time>,
    /// The work that failed because the disk was full, and when to retry it.
    pending_retry: Option<(LogWork, Time)>,
    disk_full_since: Option<Time>,
    pub(super) pacing: WritePacing,
    /// When the queued writes are released, if pacing is delaying any of them.
    release_at: Option<Time>,
    /// Writes up to this sequence number have already served their pacing delay.
    released_seq: Option<WriteSeq>,
    stop_state: StopState,
    /// Data directory metadata to persist. It takes priority over all other work.
    metadata_updates: VecDeque<MetadataUpdate>,
    /// The completion time and duration of each recent write.
    sync_samples: VecDeque<(Time, Duration)>,
}

/// How log writes are throttled while a snapshot is being written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum WritePacing {
    #[default]
    Off,
    /// Each entry is delayed by at most [`MAX_PACING_DELAY`].
    Delay,
    /// Entries are blocked, because they would use the space that the snapshot needs. Without the
    /// snapshot, the log could never be compacted.
    Block,
}

/// The progress of the log's shutdown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum StopState {
    #[default]
    Running,
    Requested,
    /// The writes queued so far are finished, then the log is closed.
    Draining,
    Stopped,
}

/// The kind of work that the log thread has completed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LogCompletion {
    /// This write and all earlier ones are durable.
    Written(WriteSeq),
    /// Like `Written`, and the log was reset after a snapshot.
    Reset(WriteSeq),
    /// Work other than a write.
    Other,
}

impl LogQueue {
    pub(super) fn new(max_bytes: u64) -> LogQueue {
        LogQueue {
            max_bytes,
            sync_samples: VecDeque::with_capacity(MAX_SYNC_SAMPLES),
            ..LogQueue::default()
        }
    }

    pub(super) fn push(&mut self, write: LogWrite) {
        // New writes could otherwise delay the shutdown indefinitely. They were never acknowledged,
        // so they can be dropped.
        if self.stop_state == StopState::Draining {
            return;
        }
        self.group_commit.push(write);
        self.drop_obsolete_retry();
    }

    pub(super) fn queue_metadata(&mut self, update: MetadataUpdate) {
        // If the disk is slow, only the latest update of each kind is written.
        let kind = mem::discriminant(&update);
        match self.metadata_updates.iter_mut().find(|queued| mem::discriminant(*queued) == kind) {
            Some(queued) => *queued = update,
            None => self.metadata_updates.push_back(update),
        }
    }

    pub(crate) fn has_unwritten_metadata(&self) -> bool {
        !self.metadata_updates.is_empty()
            || matches!(self.in_flight, Some((LogWork::SaveMetadata(_), _)))
    }

    /// Takes the next work for the log thread. `None` if the thread is busy or has nothing to do.
    pub(super) fn next_work(&mut self, now: Time) -> Option<LogWork> {
        if self.in_flight.is_some() || self.stop_state == StopState::Stopped {
            return None;
        }
        if let Some(update) = self.metadata_updates.pop_front() {
            let work = LogWork::SaveMetadata(update);
            self.in_flight = Some((work.clone(), now));
            return Some(work);
        }
        if self.stop_state == StopState::Requested {
            self.stop_state = StopState::Draining;
        }
        let work = match self.pending_retry.take() {
            Some((work, retry_at)) => self.next_work_on_full_disk(work, retry_at, now)?,
            None => self.next_queued_work(now)?,
        };
        self.idle_mark_at = None;
        let copy = self.clone_for_retry(&work);
        self.in_flight = Some((copy, now));
        Some(work)
    }

    /// Handles the completion of the in-flight work.
    pub(super) fn finish_work(
        &mut self,
        now: Time,
        report: LogReport,
        elapsed: Duration,
    ) -> LogCompletion {
        let (work, _) = self.in_flight.take().expect(EXPECT_IN_FLIGHT);
        let is_reset = matches!(work, LogWork::Reset { .. });
        if let LogWork::Write { mut batches, .. } = work {
            batches.clear();
            self.spare_batches = batches;
        }
        if !matches!(report.outcome, LogOutcome::MetadataSaved | LogOutcome::SegmentClosed) {
            self.disk_full_since = None;
        }
        match report.outcome {
            LogOutcome::Written { seq, .. } => {
                self.record_sync(now, elapsed);
                self.idle_mark_at = Some(now + IDLE_MARK_DELAY);
                if is_reset { LogCompletion::Reset(seq) } else { LogCompletion::Written(seq) }
            }
            LogOutcome::Stopped => {
                self.stop_state = StopState::Stopped;
                LogCompletion::Other
            }
            LogOutcome::Marked
            | LogOutcome::MetadataSaved
            | LogOutcome::SegmentClosed
            | LogOutcome::Rebootstrapped => LogCompletion::Other,
        }
    }

    /// Schedules a retry of the in-flight work, which failed because the disk is full. The term and
    /// vote are durable regardless. Returns the latest write whose hard state is durable, if the
    /// core doesn't know that yet.
    pub(super) fn on_disk_full(&mut self, now: Time) -> Option<WriteSeq> {
        let (work, _) = self.in_flight.take().expect(EXPECT_IN_FLIGHT);
        self.pending_retry = Some((work, now + DISK_FULL_RETRY_DELAY));
        self.disk_full_since.get_or_insert(now);
        self.drop_obsolete_retry();
        self.pending_hard_state_seq.take()
    }

    /// Whether writes are waiting for disk space.
    pub(crate) const fn is_disk_full(&self) -> bool {
        self.disk_full_since.is_some()
    }

    /// Whether [`LogQueue::stop`] has yet to be called.
    pub(crate) fn is_running(&self) -> bool {
        self.stop_state == StopState::Running
    }

    /// Closes the log after the queued writes.
    pub(super) fn stop(&mut self) {
        if self.is_running() {
            self.stop_state = StopState::Requested;
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stop_state == StopState::Stopped
    }

    /// Whether the log thread is writing or has written moments ago.
    pub(crate) fn is_active(&self) -> bool {
        self.in_flight.is_some() || self.idle_mark_at.is_some()
    }

    /// While the log is active, how long a write takes if nothing else uses the disk.
    pub(crate) fn undisturbed_sync(&self) -> Option<Duration> {
        let samples = self.sync_samples.iter().map(|(_, elapsed)| *elapsed);
        self.is_active().then(|| samples.min().unwrap_or_default())
    }

    /// How long the in-flight work has been running.
    pub(super) fn busy_for(&self, now: Time) -> Option<Duration> {
        self.in_flight.as_ref().map(|(_, started_at)| now.since(*started_at))
    }

    /// Measures the in-flight work's duration from `now`.
    pub(super) fn reset_timer(&mut self, now: Time) {
        if let Some((_, started_at)) = &mut self.in_flight {
            *started_at = now;
        }
    }

    /// How long a write has been delayed by a slow or a full disk.
    pub(super) fn stalled_for(&self, now: Time) -> Option<Duration> {
        let full_for = self.disk_full_since.map(|full_since| now.since(full_since));
        full_for.into_iter().chain(self.busy_for(now)).max()
    }

    /// Whether the log thread is idle and no writes are queued.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.pending_retry.is_none() && self.group_commit.is_empty()
    }

    /// When [`LogQueue::next_work`] may return something without further input.
    pub(super) fn deadline(&self) -> Option<Time> {
        if self.in_flight.is_some() {
            return None;
        }
        let is_delayed = self.pacing == WritePacing::Delay && !self.group_commit.is_empty();
        let release_at = self.release_at.filter(|_| is_delayed);
        let next_work_at = release_at.into_iter().chain(self.idle_mark_at).min();
        self.pending_retry.as_ref().map(|(_, retry_at)| *retry_at).or(next_work_at)
    }

    /// The 99th percentile of recent write latencies. The rank is rounded down, so that a single
    /// outlier never determines the result.
    pub(crate) fn sync_p99(&self, now: Time) -> Option<Duration> {
        let recent = self
            .sync_samples
            .iter()
            .filter(|(finished_at, _)| now.since(*finished_at) < SYNC_WINDOW);
        let mut sorted: Vec<Duration> = recent.map(|(_, elapsed)| *elapsed).collect();
        sorted.sort_unstable();
        let last = sorted.len().checked_sub(1)?;
        Some(sorted[last * 99 / 100])
    }

    /// Drops the entries that are waiting for disk space if a queued reset (which empties the log
    /// after a snapshot) would discard them. A reset needs no free space: it uses reserved space,
    /// and frees more than it takes. The term and vote of the dropped write are already durable.
    fn drop_obsolete_retry(&mut self) {
        if let Some((LogWork::Write { prev, .. }, _)) = &self.pending_retry
            && self.group_commit.has_reset()
        {
            self.group_commit.set_prev(*prev);
            self.pending_retry = None;
        }
    }

    /// Returns the next work while the disk is full. The term and vote are written immediately,
    /// since space is reserved for them. The failed work is retried periodically. A node that is
    /// shutting down drops it, since it was never acknowledged.
    fn next_work_on_full_disk(
        &mut self,
        mut work: LogWork,
        retry_at: Time,
        now: Time,
    ) -> Option<LogWork> {
        if self.stop_state == StopState::Draining {
            self.group_commit = GroupCommit::default();
            return Some(LogWork::Stop);
        }
        if let LogWork::Write { hard_state, .. } | LogWork::Reset { hard_state, .. } = &mut work
            && let Some((seq, newest)) = self.group_commit.take_hard_state()
        {
            *hard_state = Some(newest);
            self.pending_hard_state_seq = Some(seq);
        } else if retry_at > now {
            self.pending_retry = Some((work, retry_at));
            return None;
        }
        Some(work)
    }

    /// Clones `work` so that it can be retried if the disk is full.
    fn clone_for_retry(&mut self, work: &LogWork) -> LogWork {
        let LogWork::Write { seq, hard_state, prev, batches } = work else { return work.clone() };
        let mut copies = mem::take(&mut self.spare_batches);
        copies.extend_from_slice(batches);
        LogWork::Write { seq: *seq, hard_state: *hard_state, prev: *prev, batches: copies }
    }

    /// Decides whether the next write waits for the snapshot.
    fn should_delay_write(&mut self, now: Time) -> bool {
        let Some((first_seq, last_seq)) = self.group_commit.seq_range() else { return false };
        if self.pacing == WritePacing::Off
            || self.stop_state != StopState::Running
            || !self.group_commit.has_only_entries()
        {
            return false;
        }
        if self.pacing == WritePacing::Block {
            return true;
        }
        if Some(first_seq) <= self.released_seq {
            return false;
        }
        if now < *self.release_at.get_or_insert(now + MAX_PACING_DELAY) {
            return true;
        }
        self.release_at = None;
        self.released_seq = Some(last_seq);
        false
    }

    fn next_queued_work(&mut self, now: Time) -> Option<LogWork> {
        if !self.should_delay_write(now)
            && let Some(write) = self.group_commit.pop_merged(self.max_bytes)
        {
            if self.group_commit.is_empty() {
                self.release_at = None;
            }
            let LogWrite { seq, hard_state, prev, is_reset, batches } = write;
            if is_reset {
                return Some(LogWork::Reset { seq, hard_state, base: prev });
            }
            if hard_state.is_some() {
                // Only a write with a hard state updates this field. For any other write, the field
                // may already name a later one, whose hard state was written early while the disk
                // was full.
                self.pending_hard_state_seq = Some(seq);
            }
            return Some(LogWork::Write { seq, hard_state, prev, batches });
        }
        if self.stop_state == StopState::Draining {
            return Some(LogWork::Stop);
        }
        self.idle_mark_at.is_some_and(|at| at <= now).then_some(LogWork::Mark)
    }

    fn record_sync(&mut self, now: Time, elapsed: Duration) {
        if self.sync_samples.len() == MAX_SYNC_SAMPLES {
            self.sync_samples.pop_front();
        }
        self.sync_samples.push_back((now, elapsed));
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{
        BatchBuilder, EntryHeader, EntryKind, HardState, Index, LogId, LogTime, Term,
    };
    use raft_storage::SegmentRotation;

    use super::*;

    fn single_entry(term: u64, index: u64) -> Vec<Batch> {
        let mut builder = BatchBuilder::default();
        let id = LogId::new(Term(term), Index(index));
        builder.push(EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) }, b"x");
        builder.take().into_iter().collect()
    }

    /// A write of one entry, the first of its term. `prev` is the `(term, index)` of the preceding
    /// entry.
    fn write(seq: u64, prev: (u64, u64), term: u64) -> LogWrite {
        LogWrite {
            seq: WriteSeq(seq),
            hard_state: Some(HardState { term: Term(term), vote: None, ..HardState::default() }),
            prev: LogId::new(Term(prev.0), Index(prev.1)),
            is_reset: false,
            batches: single_entry(term, prev.1 + 1),
        }
    }

    #[test]
    fn vote_written_ahead_of_its_entries_is_reported_on_full_disk() {
        let mut queue = LogQueue::new(1 << 20);
        let mut now = Time::ZERO;
        queue.push(write(1, (0, 1), 1));
        assert!(queue.next_work(now).is_some());
        queue.push(write(2, (1, 2), 2));
        assert_eq!(queue.on_disk_full(now), Some(WriteSeq(1)));
        let Some(LogWork::Write { seq, hard_state, .. }) = queue.next_work(now) else {
            panic!("the vote is written with the entries that had no space");
        };
        assert_eq!((seq, hard_state.unwrap().term), (WriteSeq(1), Term(2)));
        now = now + DISK_FULL_RETRY_DELAY;
        let outcome = LogOutcome::Written { seq, bytes: 1, rotation: SegmentRotation::None };
        let report = report_of(outcome);
        assert_eq!(queue.finish_work(now, report, Duration::ZERO), LogCompletion::Written(seq));
        assert!(queue.next_work(now).is_some(), "the entries are next");
        assert_eq!(queue.on_disk_full(now), Some(WriteSeq(2)), "the vote is durable");
    }

    #[test]
    fn sync_p99_ignores_single_outlier_and_old_samples() {
        const FAST: Duration = Duration::from_millis(1);
        const SLOW: Duration = Duration::from_millis(400);
        let mut queue = LogQueue::new(1 << 20);
        let start = Time::ZERO;
        queue.record_sync(start, FAST);
        queue.record_sync(start, SLOW);
        assert_eq!(queue.sync_p99(start), Some(FAST));
        queue.record_sync(start, SLOW);
        assert_eq!(queue.sync_p99(start), Some(SLOW));

        let later = start + SYNC_WINDOW;
        assert_eq!(queue.sync_p99(later), None);
        queue.record_sync(later, FAST);
        assert_eq!(queue.sync_p99(later), Some(FAST));
    }

    fn report_of(outcome: LogOutcome) -> LogReport {
        LogReport {
            outcome,
            overhead_bytes: 0,
            unused_bytes: 0,
            occupied_bytes: 0,
            needs_spares: false,
        }
    }

    #[test]
    fn pacing_blocks_entries_but_not_votes() {
        let mut queue = LogQueue::new(1 << 20);
        queue.pacing = WritePacing::Block;
        queue.push(LogWrite { hard_state: None, ..write(1, (0, 1), 1) });
        assert!(queue.next_work(Time::ZERO).is_none());
        queue.push(write(2, (1, 2), 2));
        let next = queue.next_work(Time::ZERO);
        assert!(matches!(next, Some(LogWork::Write { seq: WriteSeq(2), .. })), "{next:?}");
    }

    #[test]
    fn pacing_releases_all_delayed_entries_and_delays_later_ones() {
        // The size limit makes each entry a separate write.
        let mut queue = LogQueue::new(1);
        queue.pacing = WritePacing::Delay;
        let entry_write = |seq| LogWrite { hard_state: None, ..write(seq, (1, seq), 1) };
        (1..=3).for_each(|seq| queue.push(entry_write(seq)));
        assert!(queue.next_work(Time::ZERO).is_none());
        let later = Time::ZERO + MAX_PACING_DELAY;
        assert_eq!(queue.deadline(), Some(later));
        for expected_seq in 1..=3 {
            let Some(LogWork::Write { seq, .. }) = queue.next_work(later) else {
                panic!("write {expected_seq} is still delayed");
            };
            queue.push(entry_write(expected_seq + 3));
            let outcome = LogOutcome::Written { seq, bytes: 1, rotation: SegmentRotation::None };
            let report = report_of(outcome);
            queue.finish_work(later, report, Duration::ZERO);
        }
        assert!(queue.next_work(later).is_none());
        queue.pacing = WritePacing::Block;
        assert!(!matches!(queue.next_work(later + MAX_PACING_DELAY), Some(LogWork::Write { .. })));
    }

    /// A log reset to `base`, which is `(term, index)`.
    fn reset(seq: u64, base: (u64, u64)) -> LogWrite {
        let prev = LogId::new(Term(base.0), Index(base.1));
        let seq = WriteSeq(seq);
        LogWrite { seq, hard_state: None, prev, is_reset: true, batches: Vec::new() }
    }

    #[test]
    fn reset_drops_entries_waiting_for_disk_space() {
        let mut queue = LogQueue::new(1 << 20);
        let now = Time::ZERO;
        queue.push(write(1, (0, 1), 1));
        assert!(queue.next_work(now).is_some());
        queue.push(write(2, (1, 2), 2));
        // The disk is full both before and after the reset is queued.
        queue.on_disk_full(now);
        queue.push(reset(3, (2, 90)));
        let Some(LogWork::Write { seq, hard_state, prev, batches }) = queue.next_work(now) else {
            panic!("the newest term goes first");
        };
        assert_eq!((seq, hard_state.unwrap().term), (WriteSeq(2), Term(2)));
        assert_eq!(
            (prev, batches.len()),
            (LogId::new(Term(0), Index(1)), 0),
            "the entry that the log ends with"
        );
        queue.on_disk_full(now);
        let next = queue.next_work(now);
        assert!(matches!(next, Some(LogWork::Reset { seq: WriteSeq(3), .. })), "{next:?}");
        // A vote doesn't wait for the reset either.
        queue.on_disk_full(now);
        queue.push(write(4, (2, 90), 5));
        let next = queue.next_work(now);
        let Some(LogWork::Reset { hard_state: Some(vote), .. }) = next else { panic!("{next:?}") };
        assert_eq!((vote.term, queue.on_disk_full(now)), (Term(5), Some(WriteSeq(4))));
    }

    #[test]
    fn shutdown_completes_queued_writes_and_ignores_later_ones() {
        let mut queue = LogQueue::new(1 << 20);
        let now = Time::ZERO;
        queue.push(write(1, (0, 1), 1));
        assert!(queue.next_work(now).is_some());
        queue.stop();
        let mut last_seq = WriteSeq(1);
        for next_seq in 2..10 {
            // Another write is queued whenever one completes.
            queue.push(write(next_seq, (1, next_seq), 1));
            let outcome =
                LogOutcome::Written { seq: last_seq, bytes: 1, rotation: SegmentRotation::None };
            let report = report_of(outcome);
            queue.finish_work(now, report, Duration::ZERO);
            match queue.next_work(now) {
                Some(LogWork::Write { seq, .. }) => last_seq = seq,
                Some(LogWork::Stop) => break,
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(last_seq, WriteSeq(2), "the write that came during the first one");
    }
}
