//! Spans of time.

/// The end of a span that is ongoing. It is later than any event, and adding to it can't overflow.
pub(super) const ONGOING: i64 = i64::MAX / 4;

/// How far the times of two nodes may still be apart after their clocks were corrected.
const CLOCK_TOLERANCE_MILLIS: i64 = 50;

/// Both ends are in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TimeSpan {
    pub(super) start: i64,
    pub(super) end: i64,
}

impl TimeSpan {
    /// The span of length zero at this time.
    pub(super) fn instant(at: i64) -> TimeSpan {
        TimeSpan { start: at, end: at }
    }

    /// Most events are recorded at the end of what they report, and give its length.
    pub(super) fn ending_at(end: i64, duration_millis: i64) -> TimeSpan {
        TimeSpan { start: end - duration_millis, end }
    }

    pub(super) fn ongoing_since(start: i64) -> TimeSpan {
        TimeSpan { start, end: ONGOING }
    }

    pub(super) fn is_ongoing(self) -> bool {
        self.end == ONGOING
    }

    pub(super) fn duration_millis(self) -> i64 {
        self.end.saturating_sub(self.start).max(0)
    }

    /// Its length, or `None` if it is ongoing.
    pub(super) fn final_duration_millis(self) -> Option<i64> {
        if self.is_ongoing() { None } else { Some(self.duration_millis()) }
    }

    /// The moment at which a third of the span has passed. A node that has an event after this moment
    /// didn't end when the span began, even if the clocks differ a little.
    pub(super) fn end_of_first_third(self) -> i64 {
        self.start + self.duration_millis() / 3
    }

    /// The time that both spans have in common, unless that is empty.
    pub(super) fn intersection(self, other: TimeSpan) -> Option<TimeSpan> {
        let overlap = TimeSpan { start: self.start.max(other.start), end: self.end.min(other.end) };
        (overlap.start < overlap.end).then_some(overlap)
    }

    pub(super) fn overlaps(self, other: TimeSpan) -> bool {
        self.intersection(other).is_some()
    }

    /// This span with the tolerance of the clocks added at both ends.
    pub(super) fn with_tolerance(self) -> TimeSpan {
        TimeSpan {
            start: self.start - CLOCK_TOLERANCE_MILLIS,
            end: self.end + CLOCK_TOLERANCE_MILLIS,
        }
    }

    /// Whether something that happened during `cause` can explain what happened during this span. It must
    /// cover at least a third of it: a short hiccup doesn't explain a long silence.
    pub(super) fn may_be_due_to(self, cause: TimeSpan) -> bool {
        let overlap = TimeSpan { start: self.start.max(cause.start), end: self.end.min(cause.end) };
        let overlap = overlap.with_tolerance();
        overlap.start <= overlap.end && overlap.duration_millis() >= self.duration_millis() / 3
    }
}
