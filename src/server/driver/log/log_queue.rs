//! The work for the log thread: what it is writing, what waits for it, and for how long.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use raft_model::{Batch, Time, WriteSeq};
use raft_storage::{LogDone, LogReport, LogWork, Memo};

use super::group_commit::{GroupCommit, LogWrite};

/// After this long without a write, the log thread records that everything is durable.
const IDLE: Duration = Duration::from_millis(50);

/// A write that takes longer causes a warning.
pub(crate) const SLOW_SYNC: Duration = Duration::from_millis(100);

/// If an operation on the disk takes this long, the process ends.
pub(crate) const STALLED: Duration = Duration::from_secs(20);

/// How long to wait before trying again to write to a full disk.
const FULL_RETRY: Duration = Duration::from_secs(1);

/// The quantile of write times covers this many of the latest writes.
const KEPT_SYNCS: usize = 256;

/// It covers none that is older than this. On a quiet cluster, newer writes would take minutes to replace it.
const SYNC_WINDOW: Duration = Duration::from_secs(20);

/// How long [`WritePacing::Delay`] holds an entry back at most.
const MAX_HOLD: Duration = Duration::from_millis(200);

const GIVEN: &str = "the log thread reports only on work that it was given";

/// The log thread does one piece of work at a time. Meanwhile further writes queue up, to be merged.
#[derive(Debug, Default)]
pub(crate) struct LogQueue {
    group: GroupCommit,
    /// The most bytes of one write.
    max_bytes: u64,
    /// What the log thread is doing, and since when.
    given: Option<(LogWork, Time)>,
    /// The empty list of an earlier write, kept for its capacity.
    used: Vec<Batch>,
    /// The latest write whose hard state the log thread was given, until the core knows that this
    /// hard state is durable.
    votes: Option<WriteSeq>,
    /// When the log thread records that everything is durable.
    mark_at: Option<Time>,
    /// The work for which the disk had no space, and when to try again.
    full: Option<(LogWork, Time)>,
    /// Since when the disk has had no space.
    full_since: Option<Time>,
    pub(super) pacing: WritePacing,
    /// When the queued writes are released, if some of them have been held back.
    release_at: Option<Time>,
    /// The writes up to this one have waited long enough for the snapshot.
    released: Option<WriteSeq>,
    stop: Stop,
    /// They go before all other work.
    memos: VecDeque<Memo>,
    /// When each of the latest writes ended, and how long it took.
    syncs: VecDeque<(Time, Duration)>,
}

/// Whether entries wait for a snapshot, which sets their pace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum WritePacing {
    #[default]
    Off,
    /// Each waits for at most [`MAX_HOLD`].
    Delay,
    /// They would take the space that the snapshot needs, without which the log is never shortened.
    Block,
}

/// How far the shutdown of the log is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stop {
    #[default]
    No,
    Wanted,
    /// The writes queued so far are finished, then the log is closed.
    Due,
    Done,
}

/// What the log thread has finished.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Finished {
    /// This write and all earlier ones are durable.
    Written(WriteSeq),
    /// The same, and the log has restarted after a snapshot.
    Reset(WriteSeq),
    /// Work other than a write.
    Other,
}

impl LogQueue {
    pub(super) fn new(max_bytes: u64) -> LogQueue {
        LogQueue { max_bytes, syncs: VecDeque::with_capacity(KEPT_SYNCS), ..LogQueue::default() }
    }

    pub(super) fn push(&mut self, write: LogWrite) {
        // Otherwise new writes could delay the stop without end. These were never acknowledged.
        if self.stop == Stop::Due {
            return;
        }
        self.group.push(write);
        self.drop_discarded();
    }

    pub(super) fn remember(&mut self, memo: Memo) {
        // A slow disk gets only the latest of each kind.
        let kind = mem::discriminant(&memo);
        match self.memos.iter_mut().find(|earlier| mem::discriminant(*earlier) == kind) {
            Some(earlier) => *earlier = memo,
            None => self.memos.push_back(memo),
        }
    }

    pub(crate) fn has_unwritten_memos(&self) -> bool {
        !self.memos.is_empty() || matches!(self.given, Some((LogWork::Remember(_), _)))
    }

    /// Takes the next work for the log thread. `None` if the thread is busy or has nothing to do.
    pub(super) fn next_work(&mut self, now: Time) -> Option<LogWork> {
        if self.given.is_some() || self.stop == Stop::Done {
            return None;
        }
        if let Some(memo) = self.memos.pop_front() {
            let work = LogWork::Remember(memo);
            self.given = Some((work.clone(), now));
            return Some(work);
        }
        if self.stop == Stop::Wanted {
            self.stop = Stop::Due;
        }
        let work = match self.full.take() {
            Some((work, retry_at)) => self.refused_work(work, retry_at, now)?,
            None => self.fresh_work(now)?,
        };
        self.mark_at = None;
        let copy = self.copy(&work);
        self.given = Some((copy, now));
        Some(work)
    }

    /// The log thread has finished its work.
    pub(super) fn finished(&mut self, now: Time, report: LogReport, took: Duration) -> Finished {
        let (had, _) = self.given.take().expect(GIVEN);
        let is_reset = matches!(had, LogWork::Reset { .. });
        if let LogWork::Write { mut batches, .. } = had {
            batches.clear();
            self.used = batches;
        }
        if report.done != LogDone::Remembered {
            self.full_since = None;
        }
        match report.done {
            LogDone::Written { seq, .. } => {
                self.note_sync(now, took);
                self.mark_at = Some(now + IDLE);
                if is_reset { Finished::Reset(seq) } else { Finished::Written(seq) }
            }
            LogDone::Stopped => {
                self.stop = Stop::Done;
                Finished::Other
            }
            LogDone::Marked | LogDone::Remembered | LogDone::Rebootstrapped => Finished::Other,
        }
    }

    /// The disk had no space for the log thread's work, which is tried again later. Term and vote
    /// are durable even so: returns the latest write of which this is true, if the core doesn't
    /// know it yet.
    pub(super) fn found_full(&mut self, now: Time) -> Option<WriteSeq> {
        let (work, _) = self.given.take().expect(GIVEN);
        self.full = Some((work, now + FULL_RETRY));
        self.full_since.get_or_insert(now);
        self.drop_discarded();
        self.votes.take()
    }

    /// Whether writes wait for space on the disk.
    pub(crate) const fn is_full(&self) -> bool {
        self.full_since.is_some()
    }

    /// Closes the log after the writes that wait.
    pub(super) fn stop(&mut self) {
        if self.stop == Stop::No {
            self.stop = Stop::Wanted;
        }
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.stop == Stop::Done
    }

    /// Whether the log thread is writing or has written moments ago.
    pub(crate) fn is_in_use(&self) -> bool {
        self.given.is_some() || self.mark_at.is_some()
    }

    /// How long the log thread has been busy with its present work.
    pub(super) fn busy_for(&self, now: Time) -> Option<Duration> {
        self.given.as_ref().map(|(_, since)| now.since(*since))
    }

    /// Counts the time of the present work from now.
    pub(super) fn restart_clock(&mut self, now: Time) {
        if let Some((_, since)) = &mut self.given {
            *since = now;
        }
    }

    /// How long a write has been delayed by a slow or a full disk.
    pub(super) fn stuck_for(&self, now: Time) -> Option<Duration> {
        let full = self.full_since.map(|since| now.since(since));
        full.into_iter().chain(self.busy_for(now)).max()
    }

    /// Whether the log thread does nothing and nothing waits for it.
    pub(super) fn is_idle(&self) -> bool {
        self.given.is_none() && self.full.is_none() && self.group.is_empty()
    }

    /// When [`LogQueue::next_work`] may return something without further input.
    pub(super) fn deadline(&self) -> Option<Time> {
        if self.given.is_some() {
            return None;
        }
        let is_held = self.pacing == WritePacing::Delay && !self.group.is_empty();
        let release_at = self.release_at.filter(|_| is_held);
        let fresh_at = release_at.into_iter().chain(self.mark_at).min();
        self.full.as_ref().map(|(_, retry_at)| *retry_at).or(fresh_at)
    }

    /// The 99th percentile of the latest write times. Its rank is rounded down, so that a single slow write
    /// among others never decides it.
    pub(crate) fn sync_p99(&self, now: Time) -> Option<Duration> {
        let recent = self.syncs.iter().filter(|(ended, _)| now.since(*ended) < SYNC_WINDOW);
        let mut sorted: Vec<Duration> = recent.map(|(_, took)| *took).collect();
        sorted.sort_unstable();
        let last = sorted.len().checked_sub(1)?;
        Some(sorted[last * 99 / 100])
    }

    /// Drops the entries that wait for space if the log is to restart after a snapshot, which
    /// discards them. A restart needs no free space: it uses the reserve, and frees more than it
    /// takes. The term and vote of the dropped write are already durable.
    fn drop_discarded(&mut self) {
        if let Some((LogWork::Write { keep, .. }, _)) = &self.full
            && self.group.has_reset()
        {
            self.group.follow(*keep);
            self.full = None;
        }
    }

    /// The next work while the disk is full. Term and vote are written at once, since space is
    /// reserved for them. The work that had no space is tried from time to time. A node that shuts
    /// down drops it, since it was never acknowledged.
    fn refused_work(&mut self, mut work: LogWork, retry_at: Time, now: Time) -> Option<LogWork> {
        if self.stop == Stop::Due {
            self.group = GroupCommit::default();
            return Some(LogWork::Stop);
        }
        if let LogWork::Write { hard_state, .. } | LogWork::Reset { hard_state, .. } = &mut work
            && let Some((seq, newest)) = self.group.take_hard_state()
        {
            *hard_state = Some(newest);
            self.votes = Some(seq);
        } else if retry_at > now {
            self.full = Some((work, retry_at));
            return None;
        }
        Some(work)
    }

    /// Copies work, to try it again if the disk has no space for it.
    fn copy(&mut self, work: &LogWork) -> LogWork {
        let LogWork::Write { seq, hard_state, keep, batches } = work else { return work.clone() };
        let mut copies = mem::take(&mut self.used);
        copies.extend_from_slice(batches);
        LogWork::Write { seq: *seq, hard_state: *hard_state, keep: *keep, batches: copies }
    }

    /// Decides whether the next write waits for the snapshot.
    fn holds_back(&mut self, now: Time) -> bool {
        let Some((first, last)) = self.group.first_and_last() else { return false };
        if self.pacing == WritePacing::Off
            || self.stop != Stop::No
            || !self.group.has_only_entries()
        {
            return false;
        }
        if self.pacing == WritePacing::Block {
            return true;
        }
        if Some(first) <= self.released {
            return false;
        }
        if now < *self.release_at.get_or_insert(now + MAX_HOLD) {
            return true;
        }
        self.release_at = None;
        self.released = Some(last);
        false
    }

    fn fresh_work(&mut self, now: Time) -> Option<LogWork> {
        if !self.holds_back(now)
            && let Some(write) = self.group.take(self.max_bytes)
        {
            if self.group.is_empty() {
                self.release_at = None;
            }
            let LogWrite { seq, hard_state, keep, is_reset, batches } = write;
            if is_reset {
                return Some(LogWork::Reset { seq, hard_state, base: keep });
            }
            if hard_state.is_some() {
                // Without one, a newer hard state may already have been written with earlier work.
                self.votes = Some(seq);
            }
            return Some(LogWork::Write { seq, hard_state, keep, batches });
        }
        if self.stop == Stop::Due {
            return Some(LogWork::Stop);
        }
        self.mark_at.is_some_and(|at| at <= now).then_some(LogWork::Mark)
    }

    fn note_sync(&mut self, now: Time, took: Duration) {
        if self.syncs.len() == KEPT_SYNCS {
            self.syncs.pop_front();
        }
        self.syncs.push_back((now, took));
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{
        BatchBuilder, EntryHeader, EntryKind, HardState, Index, LogId, LogTime, Term,
    };
    use raft_storage::Rotated;

    use super::*;

    fn entry(term: u64, index: u64) -> Vec<Batch> {
        let mut builder = BatchBuilder::default();
        let id = LogId::new(Term(term), Index(index));
        builder.push(EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) }, b"x");
        builder.take().into_iter().collect()
    }

    /// A write of one entry, the first of its term.
    fn write(seq: u64, keep: (u64, u64), term: u64) -> LogWrite {
        LogWrite {
            seq: WriteSeq(seq),
            hard_state: Some(HardState { term: Term(term), vote: None, ..HardState::default() }),
            keep: LogId::new(Term(keep.0), Index(keep.1)),
            is_reset: false,
            batches: entry(term, keep.1 + 1),
        }
    }

    #[test]
    fn a_vote_that_was_written_before_its_entries_is_reported_if_the_disk_is_full() {
        let mut log = LogQueue::new(1 << 20);
        let mut now = Time::ZERO;
        log.push(write(1, (0, 1), 1));
        assert!(log.next_work(now).is_some());
        log.push(write(2, (1, 2), 2));
        assert_eq!(log.found_full(now), Some(WriteSeq(1)));
        let Some(LogWork::Write { seq, hard_state, .. }) = log.next_work(now) else {
            panic!("the vote is written with the entries that had no space");
        };
        assert_eq!((seq, hard_state.unwrap().term), (WriteSeq(1), Term(2)));
        now = now + FULL_RETRY;
        let done = LogDone::Written { seq, bytes: 1, rotated: Rotated::No };
        let report = LogReport { done, overhead: 0, unused: 0, spares_wanted: 0 };
        assert_eq!(log.finished(now, report, Duration::ZERO), Finished::Written(seq));
        assert!(log.next_work(now).is_some(), "the entries are next");
        assert_eq!(log.found_full(now), Some(WriteSeq(2)), "the vote is durable");
    }

    #[test]
    fn one_slow_sync_does_not_decide_the_percentile_and_old_ones_do_not_count() {
        const FAST: Duration = Duration::from_millis(1);
        const SLOW: Duration = Duration::from_millis(400);
        let mut log = LogQueue::new(1 << 20);
        let start = Time::ZERO;
        log.note_sync(start, FAST);
        log.note_sync(start, SLOW);
        assert_eq!(log.sync_p99(start), Some(FAST));
        log.note_sync(start, SLOW);
        assert_eq!(log.sync_p99(start), Some(SLOW));

        let later = start + SYNC_WINDOW;
        assert_eq!(log.sync_p99(later), None);
        log.note_sync(later, FAST);
        assert_eq!(log.sync_p99(later), Some(FAST));
    }

    #[test]
    fn entries_wait_for_a_snapshot_but_a_vote_does_not() {
        let mut log = LogQueue::new(1 << 20);
        log.pacing = WritePacing::Block;
        log.push(LogWrite { hard_state: None, ..write(1, (0, 1), 1) });
        assert!(log.next_work(Time::ZERO).is_none());
        log.push(write(2, (1, 2), 2));
        let next = log.next_work(Time::ZERO);
        assert!(matches!(next, Some(LogWork::Write { seq: WriteSeq(2), .. })), "{next:?}");
    }

    #[test]
    fn all_entries_that_have_waited_briefly_are_written_and_later_ones_wait_again() {
        // Each entry is a write of its own.
        let mut log = LogQueue::new(1);
        log.pacing = WritePacing::Delay;
        let entry_write = |seq| LogWrite { hard_state: None, ..write(seq, (1, seq), 1) };
        (1..=3).for_each(|seq| log.push(entry_write(seq)));
        assert!(log.next_work(Time::ZERO).is_none());
        let later = Time::ZERO + MAX_HOLD;
        assert_eq!(log.deadline(), Some(later));
        for number in 1..=3 {
            let Some(LogWork::Write { seq, .. }) = log.next_work(later) else {
                panic!("write {number} still waits");
            };
            log.push(entry_write(number + 3));
            let done = LogDone::Written { seq, bytes: 1, rotated: Rotated::No };
            let report = LogReport { done, overhead: 0, unused: 0, spares_wanted: 0 };
            log.finished(later, report, Duration::ZERO);
        }
        assert!(log.next_work(later).is_none());
        log.pacing = WritePacing::Block;
        assert!(!matches!(log.next_work(later + MAX_HOLD), Some(LogWork::Write { .. })));
    }

    fn reset(seq: u64, base: (u64, u64)) -> LogWrite {
        let keep = LogId::new(Term(base.0), Index(base.1));
        let seq = WriteSeq(seq);
        LogWrite { seq, hard_state: None, keep, is_reset: true, batches: Vec::new() }
    }

    #[test]
    fn a_reset_does_not_wait_for_space_for_the_entries_that_it_discards() {
        let mut log = LogQueue::new(1 << 20);
        let now = Time::ZERO;
        log.push(write(1, (0, 1), 1));
        assert!(log.next_work(now).is_some());
        log.push(write(2, (1, 2), 2));
        // The disk is full both before the reset is known and while it waits.
        log.found_full(now);
        log.push(reset(3, (2, 90)));
        let Some(LogWork::Write { seq, hard_state, keep, batches }) = log.next_work(now) else {
            panic!("the newest term goes first");
        };
        assert_eq!((seq, hard_state.unwrap().term), (WriteSeq(2), Term(2)));
        assert_eq!(
            (keep, batches.len()),
            (LogId::new(Term(0), Index(1)), 0),
            "the entry that the log ends with"
        );
        log.found_full(now);
        let next = log.next_work(now);
        assert!(matches!(next, Some(LogWork::Reset { seq: WriteSeq(3), .. })), "{next:?}");
        // A vote doesn't wait for the reset either.
        log.found_full(now);
        log.push(write(4, (2, 90), 5));
        let next = log.next_work(now);
        let Some(LogWork::Reset { hard_state: Some(vote), .. }) = next else { panic!("{next:?}") };
        assert_eq!((vote.term, log.found_full(now)), (Term(5), Some(WriteSeq(4))));
    }

    #[test]
    fn a_node_that_shuts_down_finishes_the_writes_that_waited_and_no_later_ones() {
        let mut log = LogQueue::new(1 << 20);
        let now = Time::ZERO;
        log.push(write(1, (0, 1), 1));
        assert!(log.next_work(now).is_some());
        log.stop();
        let mut last = WriteSeq(1);
        for next in 2..10 {
            // Whenever a write is finished, another one waits.
            log.push(write(next, (1, next), 1));
            let done = LogDone::Written { seq: last, bytes: 1, rotated: Rotated::No };
            let report = LogReport { done, overhead: 0, unused: 0, spares_wanted: 0 };
            log.finished(now, report, Duration::ZERO);
            match log.next_work(now) {
                Some(LogWork::Write { seq, .. }) => last = seq,
                Some(LogWork::Stop) => break,
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(last, WriteSeq(2), "the write that came during the first one");
    }
}
