//! Records in the log how far the leader's wall clock is ahead of log time, so that readers can date
//! each entry. Nothing in the node depends on these records.
//!
//! The offset changes only with the leader, when log time stands still, or when the clock is set. So
//! a record usually costs one entry in each term.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use raft_model::{ClockOffset, EntryHeader, EntryKind, LogTime, Term, Time};

use super::Log;
use crate::driver::core::Core;
use crate::driver::service::Service;

/// The feature level from which the log may have clock offsets.
const DATES_LEVEL: u32 = 11;

/// A date may be wrong by this much before another offset is recorded.
const TOLERANCE: Duration = Duration::from_millis(250);

/// Offsets wait while the feature level is too low, which may be for good. Only the latest are kept.
const MAX_UNRECORDED: usize = 256;

#[derive(Debug, Default)]
pub(super) struct WallClock {
    /// The monotonic clock and the wall clock at one moment.
    reading: Option<(Time, LogTime)>,
    /// The last term in which this node has made an entry. The offsets belong to it.
    term: Term,
    latest: Option<ClockOffset>,
    unrecorded: VecDeque<ClockOffset>,
}

impl WallClock {
    /// This node makes an entry now. If the latest offset would give it a wrong date, a new one begins.
    pub(super) fn observe(&mut self, entry: EntryHeader, now: Time) {
        let Some((read_at, wall)) = self.reading else { return };
        if entry.id.term != self.term {
            *self =
                WallClock { reading: self.reading, term: entry.id.term, ..WallClock::default() };
        }
        let date = wall + now.since(read_at);
        let offset = ClockOffset::new(entry.id.index, entry.time, date.0);
        let error = |latest: ClockOffset| Duration::from_nanos(latest.nanos.abs_diff(offset.nanos));
        if self.latest.is_some_and(|latest| error(latest) <= TOLERANCE) {
            return;
        }
        if self.unrecorded.len() == MAX_UNRECORDED {
            self.unrecorded.pop_front();
        }
        self.unrecorded.push_back(offset);
        self.latest = Some(offset);
    }
}

impl Log {
    /// Takes in what the wall clock shows at `now`. Without that, entries get no dates.
    pub(crate) const fn set_wall_clock(&mut self, now: Time, wall: LogTime) {
        self.wall_clock.reading = Some((now, wall));
    }

    /// Proposes the next offset that the log lacks. No job may hold the log. Returns whether there was one.
    pub(crate) fn record_clock_offset(&mut self, core: &mut Core, machine: &dyn Service) -> bool {
        let Some(offset) = self.wall_clock.unrecorded.front() else { return false };
        if !self.may_record_offsets(core, machine) || core.is_stopping() {
            return false;
        }
        let mut payload = BytesMut::new();
        offset.encode(&mut payload);
        if core.try_propose_own(EntryKind::CLOCK, payload).is_none() {
            return false;
        }
        self.wall_clock.unrecorded.pop_front();
        true
    }

    /// Each checkpoint repeats the latest offset, because compaction removes the entry that had it.
    pub(crate) fn offset_for_checkpoint(
        &self,
        core: &Core,
        machine: &dyn Service,
    ) -> Option<ClockOffset> {
        self.wall_clock.latest.filter(|_| self.may_record_offsets(core, machine))
    }

    fn may_record_offsets(&self, core: &Core, machine: &dyn Service) -> bool {
        core.raft().leads() == Some(self.wall_clock.term)
            && machine.common().feature_level() >= DATES_LEVEL
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Index, LogId};

    use super::*;

    const MILLISECOND: u64 = 1_000_000;

    /// The offsets, in milliseconds, for entries with these terms, log times and wall times.
    fn offsets(entries: &[(u64, u64, u64)]) -> Vec<(u64, i64)> {
        let mut clock = WallClock::default();
        for (index, &(term, log_ms, wall_ms)) in (1..).zip(entries) {
            clock.reading = Some((Time::ZERO, LogTime(wall_ms * MILLISECOND)));
            let id = LogId::new(Term(term), Index(index));
            let time = LogTime(log_ms * MILLISECOND);
            clock.observe(EntryHeader { kind: EntryKind::NOOP, id, time }, Time::ZERO);
        }
        let offsets = clock.unrecorded.iter();
        offsets.map(|offset| (offset.since.0, offset.nanos / MILLISECOND as i64)).collect()
    }

    #[test]
    fn an_offset_holds_until_the_clocks_have_drifted_apart_or_one_jumps() {
        let drifting = [(1, 0, 5000), (1, 1000, 6200), (1, 2000, 7400), (1, 3000, 8400)];
        assert_eq!(offsets(&drifting), [(1, 5000), (3, 5400)]);
        let set_back = [(1, 9000, 9000), (1, 9001, 2001)];
        assert_eq!(offsets(&set_back), [(1, 0), (2, -7000)]);
    }

    #[test]
    fn each_term_has_offsets_of_its_own() {
        assert_eq!(offsets(&[(1, 0, 5000), (3, 10, 5010)]), [(2, 5000)]);
    }
}
