//! The commands that read, count or remove a range of a sorted set: by rank, by score, or
//! lexicographically.

use std::ops::Range;

use bytes::Bytes;

use super::interval::{By, Interval};
use super::layout::{self, Members, ScoredMember};
use crate::redis::commands::arguments::takes_with_values;
use crate::redis::commands::pops::End;
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::Ranks;
use crate::redis::notifications::Class;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words};

/// The count of a request without `LIMIT`.
const NO_LIMIT: i64 = -1;

/// `ZCOUNT key min max`
pub(super) fn zcount(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (_, ranks) = find_range(keyspace, words, By::Score)?;
    Ok(Reply::count(ranks.len()))
}

/// `ZLEXCOUNT key min max`
pub(super) fn zlexcount(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (_, ranks) = find_range(keyspace, words, By::Lex)?;
    Ok(Reply::count(ranks.len()))
}

/// `ZREMRANGEBYRANK key start stop`
pub(super) fn zremrangebyrank(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    remove_range(keyspace, words, By::Rank)
}

/// `ZREMRANGEBYSCORE key min max`
pub(super) fn zremrangebyscore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    remove_range(keyspace, words, By::Score)
}

/// `ZREMRANGEBYLEX key min max`
pub(super) fn zremrangebylex(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    remove_range(keyspace, words, By::Lex)
}

fn remove_range(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>, by: By) -> Result {
    let (key, ranks) = find_range(keyspace, words, by)?;
    let count = ranks.len();
    layout::remove_ranks(keyspace, &key, ranks)?;
    if count > 0 {
        let event = match by {
            By::Rank => "zremrangebyrank",
            By::Score => "zremrangebyscore",
            By::Lex => "zremrangebylex",
        };
        keyspace.notify_removal(Class::SortedSet, event, &key)?;
    }
    Ok(Reply::count(count))
}

/// Parses `key min max`, and returns the key and the ranks of the members in that range.
fn find_range(
    keyspace: &Keyspace<'_>,
    words: &mut Words<'_>,
    by: By,
) -> Result<(Bytes, Range<usize>)> {
    let key = words.key()?;
    let bounds = [words.next()?, words.next()?];
    let interval = Interval::parse(&bounds, by, End::Front)?;
    let ranks = interval.ranks(Members::of(keyspace, &key)?);
    Ok((key, ranks))
}

/// `ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub(super) fn zrange(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_range(keyspace, words, Variant::Range)
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub(super) fn zrevrange(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_range(keyspace, words, Variant::Fixed(By::Rank, End::Back))
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub(super) fn zrangebyscore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_range(keyspace, words, Variant::Fixed(By::Score, End::Front))
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub(super) fn zrevrangebyscore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_range(keyspace, words, Variant::Fixed(By::Score, End::Back))
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub(super) fn zrangebylex(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_range(keyspace, words, Variant::Fixed(By::Lex, End::Front))
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub(super) fn zrevrangebylex(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_range(keyspace, words, Variant::Fixed(By::Lex, End::Back))
}

/// `ZRANGESTORE destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]`
pub(super) fn zrangestore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let destination = words.key()?;
    let members = RangeQuery::parse(words, Variant::Store)?.run(keyspace)?;
    layout::replace(keyspace, &destination, &members, "zrangestore")?;
    Ok(Reply::count(members.len()))
}

fn reply_with_range(keyspace: &Keyspace<'_>, words: &mut Words<'_>, variant: Variant) -> Result {
    let query = RangeQuery::parse(words, variant)?;
    let members = Members::of(keyspace, &query.key)?;
    let fields = members.score_field_ranks(&query.ranks(members));
    let ranks = match query.from {
        End::Front => Ranks::Ascending(fields),
        End::Back => Ranks::Descending(fields),
    };
    keyspace.list(&query.key, members.0, layout::listing(ranks, query.with_scores))
}

/// Which options of `ZRANGE` a command has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Variant {
    /// All of them.
    Range,
    /// All but `WITHSCORES`.
    Store,
    /// An older command, whose name takes the place of `BYSCORE`, `BYLEX` and `REV`.
    Fixed(By, End),
}

struct RangeQuery {
    key: Bytes,
    interval: Interval,
    /// The end at which the reply begins.
    from: End,
    with_scores: bool,
    /// `LIMIT`: how many members of the interval are skipped, and how many are taken then.
    offset: usize,
    count: usize,
}

impl RangeQuery {
    /// Parses the words of `ZRANGE`.
    fn parse(words: &mut Words<'_>, variant: Variant) -> Result<RangeQuery> {
        let key = words.key()?;
        let bounds = [words.next()?, words.next()?];
        // `BYSCORE`, `BYLEX` and `REV` are accepted only while these are `None`: once, and not in an older command.
        let (mut by, mut from) = match variant {
            Variant::Fixed(by, from) => (Some(by), Some(from)),
            Variant::Range | Variant::Store => (None, None),
        };
        let mut with_scores = false;
        let mut offset = 0;
        let mut count = NO_LIMIT;
        while !words.is_empty() {
            if variant != Variant::Store && words.takes("WITHSCORES") {
                with_scores = true;
            } else if takes_with_values(words, "LIMIT", 2) {
                offset = words.integer()?;
                count = words.integer()?;
            } else if from.is_none() && words.takes("REV") {
                from = Some(End::Back);
            } else if by.is_none() && words.takes("BYLEX") {
                by = Some(By::Lex);
            } else if by.is_none() && words.takes("BYSCORE") {
                by = Some(By::Score);
            } else {
                return Err(Mistake::Syntax.into());
            }
        }
        let by = by.unwrap_or(By::Rank);
        let from = from.unwrap_or(End::Front);

        if by == By::Rank {
            if count != NO_LIMIT {
                return Err(Stop::error(
                    "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
                ));
            }
            // Redis accepts `LIMIT 5 -1` here, and ignores it.
            offset = 0;
        }
        if by == By::Lex && with_scores {
            return Err(Stop::error(
                "syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let interval = Interval::parse(&bounds, by, from)?;
        // A negative offset skips all members, and a negative count takes all.
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        Ok(RangeQuery { key, interval, from, with_scores, offset, count })
    }

    fn run(&self, keyspace: &Keyspace<'_>) -> Result<Vec<ScoredMember>> {
        let members = Members::of(keyspace, &self.key)?;
        members.copy(keyspace, self.ranks(members), self.from)
    }

    fn ranks(&self, members: Members<'_>) -> Range<usize> {
        let in_interval = self.interval.ranks(members);
        let skipped = self.offset.min(in_interval.len());
        let count = self.count.min(in_interval.len() - skipped);
        let start = match self.from {
            End::Front => in_interval.start + skipped,
            End::Back => in_interval.end - skipped - count,
        };
        start..start + count
    }
}
