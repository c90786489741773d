//! Parses the two words that bound a range of a sorted set, and finds the members between them.
//!
//! | Order | Included | Excluded | Unbounded |
//! |---|---|---|---|
//! | by rank | `3`, or `-1` for the last member | | |
//! | by score | `1.5` | `(1.5` | `-inf`, `+inf` |
//! | lexicographic | `[name` | `(name` | `-`, `+` |

use std::ops::Range;

use bytes::Bytes;

use super::layout::{Members, Side};
use crate::redis::commands::arguments::index_range;
use crate::redis::commands::pops::End;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, integer};

/// What the bounds of a range are compared with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    /// The bytes of the members.
    Lex,
}

pub(super) enum Interval {
    /// Both are included, and a negative one counts from the back.
    Indexes {
        first: i64,
        last: i64,
    },
    Between {
        min: Bound,
        max: Bound,
    },
}

impl Interval {
    /// Parses two bounds. The first word is the one that is nearer to the end `from`.
    pub(super) fn parse([near, far]: &[Bytes; 2], by: By, from: End) -> Result<Interval> {
        let (min, max) = match from {
            End::Front => (near, far),
            End::Back => (far, near),
        };
        let parse_bound = match by {
            By::Rank => {
                let first = parse_index(min, from)?;
                let last = parse_index(max, from)?;
                return Ok(Interval::Indexes { first, last });
            }
            By::Score => Bound::parse_score,
            By::Lex => Bound::parse_member,
        };
        // To exclude its own value, a minimum lies after the members with that value, and a maximum before them.
        let min = parse_bound(min, if is_exclusive(min) { Side::After } else { Side::Before })?;
        let max = parse_bound(max, if is_exclusive(max) { Side::Before } else { Side::After })?;
        Ok(Interval::Between { min, max })
    }

    /// The ranks of the members within it.
    pub(super) fn ranks(&self, members: Members<'_>) -> Range<usize> {
        match self {
            Interval::Indexes { first, last } => index_range(*first, *last, members.len()),
            Interval::Between { min, max } => {
                let start = min.rank(members);
                let end = max.rank(members);
                start..end.max(start)
            }
        }
    }
}

fn is_exclusive(word: &[u8]) -> bool {
    word.starts_with(b"(")
}

/// Parses an index that counts from this end, and converts it to one that counts from the front.
fn parse_index(word: &[u8], from: End) -> Result<i64> {
    let index = integer(word).ok_or(Mistake::NotAnInteger)?;
    Ok(match from {
        End::Front => index,
        // 0 becomes -1, 1 becomes -2, and so on.
        End::Back => -1 - index,
    })
}

/// A boundary between two members.
pub(super) enum Bound {
    Score(f64, Side),
    Member(Bytes, Side),
    BeforeAll,
    AfterAll,
}

impl Bound {
    fn parse_score(word: &Bytes, side: Side) -> Result<Bound> {
        let text = word.strip_prefix(b"(").unwrap_or(word);
        // Unlike a member's score, a bound may be empty, begin with spaces, or overflow.
        let score = match str::from_utf8(text.trim_ascii_start()) {
            _ if text.is_empty() => Some(0.0),
            Ok(text) => text.parse::<f64>().ok(),
            Err(_) => None,
        };
        match score {
            Some(score) if !score.is_nan() => Ok(Bound::Score(score, side)),
            _ => Err(Stop::error("min or max is not a float")),
        }
    }

    fn parse_member(word: &Bytes, side: Side) -> Result<Bound> {
        match word[..] {
            [b'-'] => Ok(Bound::BeforeAll),
            [b'+'] => Ok(Bound::AfterAll),
            [b'(' | b'[', ..] => Ok(Bound::Member(word.slice(1..), side)),
            _ => Err(Stop::error("min or max not valid string range item")),
        }
    }

    /// How many members are before it.
    fn rank(&self, members: Members<'_>) -> usize {
        match self {
            Bound::Score(score, side) => members.rank_of_score(*score, *side),
            Bound::Member(member, side) => lexicographic_rank(members, member, *side),
            Bound::BeforeAll => 0,
            Bound::AfterAll => members.len(),
        }
    }
}

/// How many members are before the boundary on one side of the name `bound`.
fn lexicographic_rank(members: Members<'_>, bound: &[u8], side: Side) -> usize {
    let member_at = |rank: usize| members.range(rank..rank + 1).next().unwrap_or_default();
    let (_, lowest_score) = member_at(0);
    let (_, highest_score) = member_at(members.len().saturating_sub(1));
    if lowest_score == highest_score {
        return members.rank(lowest_score, bound, side);
    }
    // Redis promises nothing if the scores differ, but it finds the right place if they rise with
    // the names. A binary search does that, too.
    let mut low = 0;
    let mut high = members.len();
    while low < high {
        let middle = low.midpoint(high);
        let (member, _) = member_at(middle);
        let is_before_boundary = match side {
            Side::Before => member < bound,
            Side::After => member <= bound,
        };
        if is_before_boundary {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
