//! Parses the two bounds of a sorted set range, and finds the members between them.
//!
//! | Order | Included | Excluded | Unbounded |
//! |---|---|---|---|
//! | by rank | `3`, or `-1` for the last member | | |
//! | by score | `1.5` | `(1.5` | `-inf`, `+inf` |
//! | lexicographic | `[name` | `(name` | `-`, `+` |

use std::ops::Range;

use bytes::Bytes;

use super::layout::{BoundSide, SortedSetView};
use crate::redis::commands::arguments::index_range;
use crate::redis::commands::pop::CollectionEnd;
use crate::redis::error::{CommandError, Result};
use crate::redis::{ArgError, parse_integer};

/// What the bounds of a range are compared with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeKind {
    Rank,
    Score,
    /// The members themselves, compared bytewise.
    Lex,
}

/// A parsed range of a sorted set.
pub(super) enum MemberInterval {
    /// Both indexes are inclusive. A negative index counts from the back.
    Indexes {
        first: i64,
        last: i64,
    },
    Between {
        min: IntervalBound,
        max: IntervalBound,
    },
}

impl MemberInterval {
    /// Parses two bounds, given in iteration order. `from` is the end of the set at which iteration
    /// starts, so with `Back`, `start` is the upper bound.
    pub(super) fn parse(
        [start, stop]: &[Bytes; 2],
        range_kind: RangeKind,
        from: CollectionEnd,
    ) -> Result<MemberInterval> {
        let (min, max) = match from {
            CollectionEnd::Front => (start, stop),
            CollectionEnd::Back => (stop, start),
        };
        let parse_bound = match range_kind {
            RangeKind::Rank => {
                let first = parse_index(min, from)?;
                let last = parse_index(max, from)?;
                return Ok(MemberInterval::Indexes { first, last });
            }
            RangeKind::Score => IntervalBound::parse_score,
            RangeKind::Lex => IntervalBound::parse_member,
        };
        // An exclusive minimum lies after the members equal to it, and an exclusive maximum before
        // them.
        let min =
            parse_bound(min, if is_exclusive(min) { BoundSide::After } else { BoundSide::Before })?;
        let max =
            parse_bound(max, if is_exclusive(max) { BoundSide::Before } else { BoundSide::After })?;
        Ok(MemberInterval::Between { min, max })
    }

    /// Returns the ranks of the members in the interval.
    pub(super) fn ranks(&self, set: SortedSetView<'_>) -> Range<usize> {
        match self {
            MemberInterval::Indexes { first, last } => index_range(*first, *last, set.len()),
            MemberInterval::Between { min, max } => {
                let start = min.rank(set);
                let end = max.rank(set);
                start..end.max(start)
            }
        }
    }
}

fn is_exclusive(arg: &[u8]) -> bool {
    arg.starts_with(b"(")
}

/// Parses an index that counts from the end `from`, and converts it to an index in front-to-back
/// order.
fn parse_index(arg: &[u8], from: CollectionEnd) -> Result<i64> {
    let index = parse_integer(arg).ok_or(ArgError::NotAnInteger)?;
    Ok(match from {
        CollectionEnd::Front => index,
        // 0 becomes -1, 1 becomes -2, and so on.
        CollectionEnd::Back => -1 - index,
    })
}

/// A boundary between two members.
pub(super) enum IntervalBound {
    Score(f64, BoundSide),
    Member(Bytes, BoundSide),
    BeforeAll,
    AfterAll,
}

impl IntervalBound {
    fn parse_score(arg: &Bytes, side: BoundSide) -> Result<IntervalBound> {
        let text = arg.strip_prefix(b"(").unwrap_or(arg);
        // Unlike a member's score, a bound may be empty, have leading whitespace, or overflow.
        let score = match str::from_utf8(text.trim_ascii_start()) {
            _ if text.is_empty() => Some(0.0),
            Ok(text) => text.parse::<f64>().ok(),
            Err(_) => None,
        };
        match score {
            Some(score) if !score.is_nan() => Ok(IntervalBound::Score(score, side)),
            _ => Err(CommandError::generic("min or max is not a float")),
        }
    }

    fn parse_member(arg: &Bytes, side: BoundSide) -> Result<IntervalBound> {
        match arg[..] {
            [b'-'] => Ok(IntervalBound::BeforeAll),
            [b'+'] => Ok(IntervalBound::AfterAll),
            [b'(' | b'[', ..] => Ok(IntervalBound::Member(arg.slice(1..), side)),
            _ => Err(CommandError::generic("min or max not valid string range item")),
        }
    }

    /// Returns the number of members before this bound.
    fn rank(&self, set: SortedSetView<'_>) -> usize {
        match self {
            IntervalBound::Score(score, side) => set.score_rank(*score, *side),
            IntervalBound::Member(member, side) => lexicographic_rank(set, member, *side),
            IntervalBound::BeforeAll => 0,
            IntervalBound::AfterAll => set.len(),
        }
    }
}

/// Returns the number of members before the boundary on the given `side` of the member `bound`.
fn lexicographic_rank(set: SortedSetView<'_>, bound: &[u8], side: BoundSide) -> usize {
    let member_at = |rank: usize| set.range(rank..rank + 1).next().unwrap_or_default();
    let (_, lowest_score) = member_at(0);
    let (_, highest_score) = member_at(set.len().saturating_sub(1));
    if lowest_score == highest_score {
        return set.rank(lowest_score, bound, side);
    }
    // Redis leaves the result unspecified if the scores differ, but it finds the right position if
    // score order agrees with lexicographic order. So does a binary search.
    let mut low = 0;
    let mut high = set.len();
    while low < high {
        let middle = low.midpoint(high);
        let (member, _) = member_at(middle);
        let is_before_boundary = match side {
            BoundSide::Before => member < bound,
            BoundSide::After => member <= bound,
        };
        if is_before_boundary {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
