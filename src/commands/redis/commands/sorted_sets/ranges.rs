//! The commands that read, count or remove a range of a sorted set: by rank, by score, or
//! lexicographically.

use std::ops::Range;

use bytes::Bytes;

use super::interval::{MemberInterval, RangeKind};
use super::layout::{self, ScoredMember, SortedSetView};
use crate::redis::commands::arguments::consume_option_with_values;
use crate::redis::commands::pop::CollectionEnd;
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::RankSelection;
use crate::redis::notifications::EventClass;
use crate::redis::{ArgError, Args, Reply};

/// The count of a request without `LIMIT`.
const NO_LIMIT: i64 = -1;

/// `ZCOUNT key min max`
pub(super) fn zcount(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let (_, ranks) = find_range(keyspace, args, RangeKind::Score)?;
    Ok(Reply::count(ranks.len()))
}

/// `ZLEXCOUNT key min max`
pub(super) fn zlexcount(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let (_, ranks) = find_range(keyspace, args, RangeKind::Lex)?;
    Ok(Reply::count(ranks.len()))
}

/// `ZREMRANGEBYRANK key start stop`
pub(super) fn zremrangebyrank(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    remove_range(keyspace, args, RangeKind::Rank)
}

/// `ZREMRANGEBYSCORE key min max`
pub(super) fn zremrangebyscore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    remove_range(keyspace, args, RangeKind::Score)
}

/// `ZREMRANGEBYLEX key min max`
pub(super) fn zremrangebylex(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    remove_range(keyspace, args, RangeKind::Lex)
}

fn remove_range(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>, range_kind: RangeKind) -> Result {
    let (key, ranks) = find_range(keyspace, args, range_kind)?;
    let count = ranks.len();
    layout::remove_ranks(keyspace, &key, ranks)?;
    if count > 0 {
        let event = match range_kind {
            RangeKind::Rank => "zremrangebyrank",
            RangeKind::Score => "zremrangebyscore",
            RangeKind::Lex => "zremrangebylex",
        };
        keyspace.notify_removal(EventClass::SortedSet, event, &key)?;
    }
    Ok(Reply::count(count))
}

/// Parses `key min max`, and returns the key and the ranks of the members in that range.
fn find_range(
    keyspace: &Keyspace<'_>,
    args: &mut Args<'_>,
    range_kind: RangeKind,
) -> Result<(Bytes, Range<usize>)> {
    let key = args.next_key()?;
    let bounds = [args.next()?, args.next()?];
    let interval = MemberInterval::parse(&bounds, range_kind, CollectionEnd::Front)?;
    let ranks = interval.ranks(SortedSetView::open(keyspace, &key)?);
    Ok((key, ranks))
}

/// `ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub(super) fn zrange(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_range(keyspace, args, RangeSyntax::Zrange)
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub(super) fn zrevrange(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_range(keyspace, args, RangeSyntax::Legacy(RangeKind::Rank, CollectionEnd::Back))
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub(super) fn zrangebyscore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_range(keyspace, args, RangeSyntax::Legacy(RangeKind::Score, CollectionEnd::Front))
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub(super) fn zrevrangebyscore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_range(keyspace, args, RangeSyntax::Legacy(RangeKind::Score, CollectionEnd::Back))
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub(super) fn zrangebylex(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_range(keyspace, args, RangeSyntax::Legacy(RangeKind::Lex, CollectionEnd::Front))
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub(super) fn zrevrangebylex(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_range(keyspace, args, RangeSyntax::Legacy(RangeKind::Lex, CollectionEnd::Back))
}

/// `ZRANGESTORE destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]`
pub(super) fn zrangestore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let destination = args.next_key()?;
    let members = RangeQuery::parse(args, RangeSyntax::ZrangeStore)?.copy_members(keyspace)?;
    layout::replace(keyspace, &destination, &members, "zrangestore")?;
    Ok(Reply::count(members.len()))
}

fn reply_with_range(keyspace: &Keyspace<'_>, args: &mut Args<'_>, syntax: RangeSyntax) -> Result {
    let query = RangeQuery::parse(args, syntax)?;
    let set = SortedSetView::open(keyspace, &query.key)?;
    // The reply is built from the underlying map (`set.0`), so convert the member ranks to
    // positions in that map.
    let field_ranks = set.score_field_ranks(&query.ranks(set));
    let ranks = match query.start_from {
        CollectionEnd::Front => RankSelection::Ascending(field_ranks),
        CollectionEnd::Back => RankSelection::Descending(field_ranks),
    };
    keyspace.listing_reply(&query.key, set.0, layout::member_listing(ranks, query.with_scores))
}

/// Which `ZRANGE` options a command accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RangeSyntax {
    /// All options.
    Zrange,
    /// All options except `WITHSCORES`.
    ZrangeStore,
    /// A legacy command, such as `ZREVRANGEBYSCORE`, whose name replaces the options `BYSCORE`,
    /// `BYLEX` and `REV`.
    Legacy(RangeKind, CollectionEnd),
}

struct RangeQuery {
    key: Bytes,
    interval: MemberInterval,
    /// The end at which the reply starts.
    start_from: CollectionEnd,
    with_scores: bool,
    /// `LIMIT`: the number of members in the interval to skip, and the number to return after them.
    offset: usize,
    count: usize,
}

impl RangeQuery {
    /// Parses the arguments of `ZRANGE` or one of its variants.
    fn parse(args: &mut Args<'_>, syntax: RangeSyntax) -> Result<RangeQuery> {
        let key = args.next_key()?;
        let bounds = [args.next()?, args.next()?];
        // `BYSCORE`, `BYLEX` and `REV` are accepted only while their variable is `None`: at most
        // once, and never in a legacy command.
        let (mut range_kind, mut start_from) = match syntax {
            RangeSyntax::Legacy(range_kind, start_from) => (Some(range_kind), Some(start_from)),
            RangeSyntax::Zrange | RangeSyntax::ZrangeStore => (None, None),
        };
        let mut with_scores = false;
        let mut offset = 0;
        let mut count = NO_LIMIT;
        while !args.is_empty() {
            if syntax != RangeSyntax::ZrangeStore && args.consume_option("WITHSCORES") {
                with_scores = true;
            } else if consume_option_with_values(args, "LIMIT", 2) {
                offset = args.next_integer()?;
                count = args.next_integer()?;
            } else if start_from.is_none() && args.consume_option("REV") {
                start_from = Some(CollectionEnd::Back);
            } else if range_kind.is_none() && args.consume_option("BYLEX") {
                range_kind = Some(RangeKind::Lex);
            } else if range_kind.is_none() && args.consume_option("BYSCORE") {
                range_kind = Some(RangeKind::Score);
            } else {
                return Err(ArgError::Syntax.into());
            }
        }
        let range_kind = range_kind.unwrap_or(RangeKind::Rank);
        let start_from = start_from.unwrap_or(CollectionEnd::Front);

        if range_kind == RangeKind::Rank {
            if count != NO_LIMIT {
                return Err(CommandError::generic(
                    "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
                ));
            }
            // Redis accepts `LIMIT 5 -1` here, and ignores it.
            offset = 0;
        }
        if range_kind == RangeKind::Lex && with_scores {
            return Err(CommandError::generic(
                "syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let interval = MemberInterval::parse(&bounds, range_kind, start_from)?;
        // A negative offset skips all members, and a negative count means no limit.
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        Ok(RangeQuery { key, interval, start_from, with_scores, offset, count })
    }

    fn copy_members(&self, keyspace: &Keyspace<'_>) -> Result<Vec<ScoredMember>> {
        let set = SortedSetView::open(keyspace, &self.key)?;
        set.copy_range(keyspace, self.ranks(set), self.start_from)
    }

    /// Returns the ranks of the members that the interval and `LIMIT` select.
    fn ranks(&self, set: SortedSetView<'_>) -> Range<usize> {
        let interval_ranks = self.interval.ranks(set);
        let offset = self.offset.min(interval_ranks.len());
        let count = self.count.min(interval_ranks.len() - offset);
        let start = match self.start_from {
            CollectionEnd::Front => interval_ranks.start + offset,
            CollectionEnd::Back => interval_ranks.end - offset - count,
        };
        start..start + count
    }
}
