//! Spans of time.

/// The end of a span that is ongoing. It is later than any event, and adding to it can't overflow.
pub(super) const ONGOING: i64 = i64::MAX / 4;

/// How far the times of two nodes may still be apart after their clocks were corrected.
const CLOCK_TOLERANCE_MILLIS: i64 = 50;

/// Both ends are in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Span {
    pub(super) from: i64,
    pub(super) to: i64,
}

impl Span {
    /// The span of length zero at this time.
    pub(super) fn instant(at: i64) -> Span {
        Span { from: at, to: at }
    }

    /// Most events are recorded at the end of what they report, and give its length.
    pub(super) fn ending_at(to: i64, length: i64) -> Span {
        Span { from: to - length, to }
    }

    pub(super) fn ongoing_since(from: i64) -> Span {
        Span { from, to: ONGOING }
    }

    pub(super) fn is_ongoing(self) -> bool {
        self.to == ONGOING
    }

    pub(super) fn length(self) -> i64 {
        self.to.saturating_sub(self.from).max(0)
    }

    /// Its length, or `None` if it is ongoing.
    pub(super) fn final_length(self) -> Option<i64> {
        if self.is_ongoing() { None } else { Some(self.length()) }
    }

    /// The moment at which a third of the span has passed. A node that has an event after this moment
    /// didn't end when the span began, even if the clocks differ a little.
    pub(super) fn end_of_first_third(self) -> i64 {
        self.from + self.length() / 3
    }

    /// The time that both spans have in common, unless that is empty.
    pub(super) fn intersection(self, other: Span) -> Option<Span> {
        let common = Span { from: self.from.max(other.from), to: self.to.min(other.to) };
        (common.from < common.to).then_some(common)
    }

    pub(super) fn overlaps(self, other: Span) -> bool {
        self.intersection(other).is_some()
    }

    /// This span with the tolerance of the clocks added at both ends.
    pub(super) fn with_tolerance(self) -> Span {
        Span { from: self.from - CLOCK_TOLERANCE_MILLIS, to: self.to + CLOCK_TOLERANCE_MILLIS }
    }

    /// Whether something that happened during `cause` can explain what happened during this span. It must
    /// cover at least a third of it: a short hiccup doesn't explain a long silence.
    pub(super) fn may_be_due_to(self, cause: Span) -> bool {
        let common = Span { from: self.from.max(cause.from), to: self.to.min(cause.to) };
        let common = common.with_tolerance();
        common.from <= common.to && common.length() >= self.length() / 3
    }
}
