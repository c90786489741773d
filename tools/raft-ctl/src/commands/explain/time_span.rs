//! Time intervals, and comparisons between them that tolerate clock skew.

/// The end of a span that is ongoing. It is later than any event, and adding to it can't overflow.
pub(super) const ONGOING: i64 = i64::MAX / 4;

/// The residual skew between two nodes after their clocks were corrected.
const CLOCK_TOLERANCE_MILLIS: i64 = 50;

/// A time interval. Both ends are Unix times in milliseconds.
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

    /// The span with the given end and duration. Most events are recorded in this form.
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

    /// The duration, or `None` if the span is ongoing.
    pub(super) fn final_duration_millis(self) -> Option<i64> {
        if self.is_ongoing() { None } else { Some(self.duration_millis()) }
    }

    /// The time at which a third of the span has passed. A node with an event after this time
    /// didn't exit at the start of the span, even with some clock skew.
    pub(super) fn end_of_first_third(self) -> i64 {
        self.start + self.duration_millis() / 3
    }

    /// The overlap of both spans, or `None` if it is empty.
    pub(super) fn intersection(self, other: TimeSpan) -> Option<TimeSpan> {
        let overlap = TimeSpan { start: self.start.max(other.start), end: self.end.min(other.end) };
        (overlap.start < overlap.end).then_some(overlap)
    }

    pub(super) fn overlaps(self, other: TimeSpan) -> bool {
        self.intersection(other).is_some()
    }

    /// Widens the span by the clock tolerance at both ends.
    pub(super) fn with_tolerance(self) -> TimeSpan {
        TimeSpan {
            start: self.start - CLOCK_TOLERANCE_MILLIS,
            end: self.end + CLOCK_TOLERANCE_MILLIS,
        }
    }

    /// Whether a fault during `cause` can explain this span. `cause` must cover at least a third of
    /// the span, since a brief fault doesn't explain a long silence.
    pub(super) fn may_be_due_to(self, cause: TimeSpan) -> bool {
        let overlap = TimeSpan { start: self.start.max(cause.start), end: self.end.min(cause.end) };
        let overlap = overlap.with_tolerance();
        overlap.start <= overlap.end && overlap.duration_millis() >= self.duration_millis() / 3
    }
}
