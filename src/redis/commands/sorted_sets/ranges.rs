//! The commands for ranges of a sorted set: by rank, by score, or by member.

use std::ops::Range;

use bytes::Bytes;

use super::layout::{self, Members, Scored};
use super::listed;
use crate::redis::commands::pops::End;
use crate::redis::commands::shared::positions;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words, integer};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Lex,
}

/// A place between two members. With `is_after`, it follows those that are equal to it.
enum Bound {
    Score { score: f64, is_after: bool },
    Member { member: Bytes, is_after: bool },
    First,
    Last,
}

impl Bound {
    fn read(word: &Bytes, by: By, is_max: bool) -> Result<Bound> {
        let is_after = is_max != word.starts_with(b"(");
        if by == By::Score {
            // Unlike a score, a bound may be empty or out of range.
            let score = match word.strip_prefix(b"(").unwrap_or(word) {
                [] => Some(0.0),
                text => str::from_utf8(text.trim_ascii_start()).ok().and_then(|it| it.parse().ok()),
            };
            let score = score.filter(|score: &f64| !score.is_nan());
            let score = score.ok_or(Mistake::Other("min or max is not a float"))?;
            return Ok(Bound::Score { score, is_after });
        }
        match word[..] {
            [b'-'] => Ok(Bound::First),
            [b'+'] => Ok(Bound::Last),
            [b'(' | b'[', ..] => Ok(Bound::Member { member: word.slice(1..), is_after }),
            _ => Err(Stop::error("min or max not valid string range item")),
        }
    }

    /// How many members are before it.
    fn rank(&self, members: Members<'_>) -> usize {
        match self {
            Bound::Score { score, is_after } => members.rank_of_score(*score, *is_after),
            Bound::Member { member, is_after } => rank_of_member(members, member, *is_after),
            Bound::First => 0,
            Bound::Last => members.len(),
        }
    }
}

fn rank_of_member(members: Members<'_>, bound: &[u8], is_after: bool) -> usize {
    let nth = |rank: usize| members.range(rank..rank + 1).next().unwrap_or_default();
    let (mut low, mut high) = (0, members.len());
    let score = nth(0).1;
    if score == nth(high.saturating_sub(1)).1 {
        return members.rank(score, bound, is_after);
    }
    // Redis promises nothing for different scores, but finds the place if they rise with the members.
    while low < high {
        let middle = low.midpoint(high);
        let is_before = if is_after { nth(middle).0 <= bound } else { nth(middle).0 < bound };
        (low, high) = if is_before { (middle + 1, high) } else { (low, middle) };
    }
    low
}

enum Interval {
    Ranks(i64, i64),
    Between(Bound, Bound),
}

impl Interval {
    /// Reads two words, of which the first is the bound that is nearer to `end`.
    fn read([first, second]: &[Bytes; 2], by: By, end: End) -> Result<Interval> {
        let (min, max) = if end == End::Front { (first, second) } else { (second, first) };
        if by != By::Rank {
            return Ok(Interval::Between(
                Bound::read(min, by, false)?,
                Bound::read(max, by, true)?,
            ));
        }
        // Counted from the other end, the index 0 is -1, and 1 is -2.
        let index = |word: &[u8]| {
            let index = integer(word).ok_or(Mistake::NotAnInteger);
            index.map(|index| if end == End::Front { index } else { !index })
        };
        Ok(Interval::Ranks(index(min)?, index(max)?))
    }

    fn ranks(&self, members: Members<'_>) -> Range<usize> {
        match self {
            Interval::Ranks(start, stop) => positions(*start, *stop, members.len()),
            Interval::Between(min, max) => {
                let start = min.rank(members);
                start..max.rank(members).max(start)
            }
        }
    }
}

/// Reads a key and two bounds, and returns the key and the ranks between them.
fn find(keys: &Keyspace<'_>, words: &mut Words<'_>, by: By) -> Result<(Bytes, Range<usize>)> {
    let key = words.key()?;
    let interval = Interval::read(&[words.next()?, words.next()?], by, End::Front)?;
    let ranks = interval.ranks(Members::of(keys, &key)?);
    Ok((key, ranks))
}

pub(super) fn count(keys: &mut Keyspace<'_>, words: &mut Words<'_>, by: By) -> Result {
    Ok(Reply::count(find(keys, words, by)?.1.len()))
}

pub(super) fn remove(keys: &mut Keyspace<'_>, words: &mut Words<'_>, by: By) -> Result {
    let (key, ranks) = find(keys, words, by)?;
    layout::remove_ranks(keys, &key, ranks.clone())?;
    Ok(Reply::count(ranks.len()))
}

/// `ZRANGE`, or an older command whose name says what the options of `ZRANGE` do.
pub(super) fn range(
    keys: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    form: Option<(By, End)>,
) -> Result {
    let (members, with_scores) = select(keys, words, form, true)?;
    Ok(listed(members, with_scores))
}

pub(super) fn zrangestore(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let destination = words.key()?;
    let (members, _) = select(keys, words, None, false)?;
    layout::replace(keys, &destination, &members)?;
    Ok(Reply::count(members.len()))
}

/// The members that the words ask for, and whether they ask for scores.
fn select(
    keys: &Keyspace<'_>,
    words: &mut Words<'_>,
    form: Option<(By, End)>,
    takes_scores: bool,
) -> Result<(Vec<Scored>, bool)> {
    let (key, bounds) = (words.key()?, [words.next()?, words.next()?]);
    let (mut by, mut end) = form.unzip();
    let (mut with_scores, mut offset, mut limit) = (false, 0, -1);
    while !words.is_empty() {
        if takes_scores && words.takes("WITHSCORES") {
            with_scores = true;
        } else if words.len() > 2 && words.takes("LIMIT") {
            (offset, limit) = (words.integer()?, words.integer()?);
        } else if end.is_none() && words.takes("REV") {
            end = Some(End::Back);
        } else if by.is_none() && words.takes("BYLEX") {
            by = Some(By::Lex);
        } else if by.is_none() && words.takes("BYSCORE") {
            by = Some(By::Score);
        } else {
            return Err(Mistake::Syntax.into());
        }
    }
    let (by, end) = (by.unwrap_or(By::Rank), end.unwrap_or(End::Front));
    if by == By::Rank && limit != -1 {
        return Err(Stop::error(
            "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if by == By::Lex && with_scores {
        return Err(Stop::error(
            "syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    let interval = Interval::read(&bounds, by, end)?;
    let members = Members::of(keys, &key)?;
    let all = interval.ranks(members);
    // A negative offset skips all members, and a negative limit takes all.
    let at_most =
        |number: i64, most: usize| usize::try_from(number).map_or(most, |it| it.min(most));
    let skipped = if by == By::Rank { 0 } else { at_most(offset, all.len()) };
    let count = at_most(limit, all.len() - skipped);
    let start = if end == End::Front { all.start + skipped } else { all.end - skipped - count };
    Ok((members.copy(keys, start..start + count, end)?, with_scores))
}
