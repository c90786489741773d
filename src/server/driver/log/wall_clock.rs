//! Records in the log the offset between the leader's wall clock and log time, so that readers of
//! the log can compute each entry's wall-clock time. Nothing in the node depends on these records.
//!
//! The offset changes only when the leader changes, log time stops, or the wall clock is set. So
//! recording it usually costs one entry per term.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use raft_model::{ClockOffset, EntryHeader, EntryKind, LogTime, Term, Time};

use super::Log;
use crate::driver::consensus::RaftHandle;

/// A new offset is recorded once the latest one is off by more than this.
const MAX_DRIFT: Duration = Duration::from_millis(250);

/// Offsets are queued while the feature level is too low, possibly forever, so only the latest are
/// kept.
const MAX_UNRECORDED_OFFSETS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct ClockOffsetTracker {
    /// A simultaneous reading of the monotonic clock and the wall clock. Despite its type, the
    /// second value isn't log time.
    reading: Option<(Time, LogTime)>,
    /// The last term in which this node appended an entry. The offsets belong to this term.
    term: Term,
    latest: Option<ClockOffset>,
    unrecorded: VecDeque<ClockOffset>,
}

impl ClockOffsetTracker {
    /// Observes an entry that this node is appending, and queues a new offset if the latest one has
    /// drifted too far.
    pub(super) fn observe(&mut self, entry: EntryHeader, now: Time) {
        let Some((read_at, wall_time)) = self.reading else { return };
        if entry.id.term != self.term {
            *self = ClockOffsetTracker {
                reading: self.reading,
                term: entry.id.term,
                ..ClockOffsetTracker::default()
            };
        }
        let wall_now = wall_time + now.since(read_at);
        let offset = ClockOffset::new(entry.id.index, entry.time, wall_now.0);
        let drift = |latest: ClockOffset| Duration::from_nanos(latest.nanos.abs_diff(offset.nanos));
        if self.latest.is_some_and(|latest| drift(latest) <= MAX_DRIFT) {
            return;
        }
        if self.unrecorded.len() == MAX_UNRECORDED_OFFSETS {
            self.unrecorded.pop_front();
        }
        self.unrecorded.push_back(offset);
        self.latest = Some(offset);
    }
}

impl Log {
    /// Sets the wall-clock time that corresponds to `now`. No offsets are recorded until this is
    /// called.
    pub(crate) const fn set_wall_clock(&mut self, now: Time, wall_time: LogTime) {
        self.wall_clock.reading = Some((now, wall_time));
    }

    /// Proposes the next unrecorded offset, and returns whether it did. Must not be called while an
    /// executor job blocks proposals, because the job's entries must come next in the log.
    pub(crate) fn propose_clock_offset(&mut self, consensus: &mut RaftHandle) -> bool {
        let Some(offset) = self.wall_clock.unrecorded.front() else { return false };
        if !self.can_record_offsets(consensus) || consensus.is_stopping() {
            return false;
        }
        let mut payload = BytesMut::new();
        offset.encode(&mut payload);
        if self.propose_internal(consensus, EntryKind::CLOCK, &payload).is_none() {
            return false;
        }
        self.wall_clock.unrecorded.pop_front();
        true
    }

    /// Each checkpoint repeats the latest offset, because compaction removes the entry that
    /// recorded it.
    pub(crate) fn offset_for_checkpoint(&self, consensus: &RaftHandle) -> Option<ClockOffset> {
        self.wall_clock.latest.filter(|_| self.can_record_offsets(consensus))
    }

    fn can_record_offsets(&self, consensus: &RaftHandle) -> bool {
        consensus.raft().leadership_term() == Some(self.wall_clock.term)
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Index, LogId};

    use super::*;

    const NANOS_PER_MS: u64 = 1_000_000;

    /// Observes entries given as `(term, log time, wall time)`, and returns the queued offsets as
    /// `(first index, offset)`. All times are in milliseconds.
    fn offsets(entries: &[(u64, u64, u64)]) -> Vec<(u64, i64)> {
        let mut tracker = ClockOffsetTracker::default();
        for (index, &(term, log_ms, wall_ms)) in (1..).zip(entries) {
            tracker.reading = Some((Time::ZERO, LogTime(wall_ms * NANOS_PER_MS)));
            let id = LogId::new(Term(term), Index(index));
            let time = LogTime(log_ms * NANOS_PER_MS);
            tracker.observe(EntryHeader { kind: EntryKind::NOOP, id, time }, Time::ZERO);
        }
        let offsets = tracker.unrecorded.iter();
        offsets.map(|offset| (offset.first_index.0, offset.nanos / NANOS_PER_MS as i64)).collect()
    }

    #[test]
    fn new_offset_is_recorded_after_clock_drift_or_jump() {
        let drifting = [(1, 0, 5000), (1, 1000, 6200), (1, 2000, 7400), (1, 3000, 8400)];
        assert_eq!(offsets(&drifting), [(1, 5000), (3, 5400)]);
        let set_back = [(1, 9000, 9000), (1, 9001, 2001)];
        assert_eq!(offsets(&set_back), [(1, 0), (2, -7000)]);
    }

    #[test]
    fn offsets_are_reset_in_each_term() {
        assert_eq!(offsets(&[(1, 0, 5000), (3, 10, 5010)]), [(2, 5000)]);
    }
}
