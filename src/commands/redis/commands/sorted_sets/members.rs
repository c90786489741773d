//! The commands that add, remove or look up individual members of a sorted set.

use bytes::Bytes;
use raft_state::kv::AccessRight;
use raft_state::kv::MapKind::SortedSet;

use super::layout::{self, BoundSide, MEMBER_INDEX_PREFIX, SortedSetView};
use crate::redis::commands::arguments::{expect_end, parse_double, read_signed_count};
use crate::redis::commands::collection_scan::CollectionScan;
use crate::redis::commands::pop::CollectionEnd;
use crate::redis::commands::sampling::{check_pair_count, random_ranks};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::{ArgError, Args, Reply, format_double};

/// The options of `ZADD`.
#[derive(Default)]
struct ZaddOptions {
    /// `NX`
    only_new: bool,
    /// `XX`
    only_existing: bool,
    /// `GT`
    only_greater: bool,
    /// `LT`
    only_less: bool,
    /// `CH`: the reply also counts the members whose scores have changed.
    count_changed: bool,
    /// `INCR`: the given score is added to the old one, and the reply is the sum.
    is_increment: bool,
}

impl ZaddOptions {
    /// Consumes the leading option flags, and sets them in addition to the flags that are already
    /// set.
    fn parse_flags(&mut self, args: &mut Args<'_>) {
        loop {
            if args.consume_option("NX") {
                self.only_new = true;
            } else if args.consume_option("XX") {
                self.only_existing = true;
            } else if args.consume_option("GT") {
                self.only_greater = true;
            } else if args.consume_option("LT") {
                self.only_less = true;
            } else if args.consume_option("CH") {
                self.count_changed = true;
            } else if args.consume_option("INCR") {
                self.is_increment = true;
            } else {
                return;
            }
        }
    }

    /// Checks that the options are compatible with each other and with the number of remaining
    /// arguments.
    fn validate(&self, arg_count: usize) -> Result<()> {
        if arg_count == 0 || !arg_count.is_multiple_of(2) {
            return Err(ArgError::Syntax.into());
        }
        if self.only_new && self.only_existing {
            return Err(CommandError::generic(
                "XX and NX options at the same time are not compatible",
            ));
        }
        let exclusive_options = [self.only_new, self.only_greater, self.only_less];
        if exclusive_options.into_iter().filter(|is_set| *is_set).count() > 1 {
            return Err(CommandError::generic(
                "GT, LT, and/or NX options at the same time are not compatible",
            ));
        }
        if self.is_increment && arg_count > 2 {
            return Err(CommandError::generic(
                "INCR option supports a single increment-element pair",
            ));
        }
        Ok(())
    }

    /// Returns the member's new score, or `None` if the options prevent the update.
    fn new_score(&self, old_score: Option<f64>, score_arg: f64) -> Result<Option<f64>> {
        let Some(old_score) = old_score else {
            return Ok(if self.only_existing { None } else { Some(score_arg) });
        };
        let new_score = if self.is_increment { old_score + score_arg } else { score_arg };
        if self.only_new
            || (self.only_greater && new_score <= old_score)
            || (self.only_less && new_score >= old_score)
        {
            return Ok(None);
        }
        // NaN results from `inf + -inf`.
        if new_score.is_nan() {
            return Err(CommandError::generic("resulting score is not a number (NaN)"));
        }
        Ok(Some(new_score))
    }
}

/// `ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]`
pub(super) fn zadd(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    add_members(keyspace, args, ZaddOptions::default())
}

/// `ZINCRBY key increment member`
///
/// As in Redis, it is `ZADD` with `INCR`.
pub(super) fn zincrby(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    add_members(keyspace, args, ZaddOptions { is_increment: true, ..ZaddOptions::default() })
}

fn add_members(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    mut options: ZaddOptions,
) -> Result {
    let key = args.next_key()?;
    options.parse_flags(args);
    options.validate(args.len())?;
    // All scores are parsed first, so that an invalid one changes nothing.
    let pairs = parse_pairs(args.remaining())?;
    keyspace.check_permission(AccessRight::Write, &key)?;

    let mut count = 0;
    let mut has_changed = false;
    // The reply for `INCR`, which allows only one member.
    let mut last_score = None;
    for (score_arg, member) in pairs {
        keyspace.charge_visit(member.len())?;
        let old_score = SortedSetView::open(keyspace, &key)?.score(member);
        last_score = options.new_score(old_score, score_arg)?;
        if let Some(new_score) = last_score
            && old_score != Some(new_score)
        {
            layout::set_score(keyspace, &key, member, old_score, new_score)?;
            has_changed = true;
            if old_score.is_none() || options.count_changed {
                count += 1;
            }
        }
    }
    if has_changed {
        let event = if options.is_increment { "zincr" } else { "zadd" };
        keyspace.notify(EventClass::SortedSet, event, &key)?;
    }
    if options.is_increment {
        return Ok(last_score.map_or(Reply::Null, Reply::Double));
    }
    Ok(Reply::count(count))
}

/// Parses `score member [score member ...]`.
fn parse_pairs(args: &[Bytes]) -> Result<Vec<(f64, &Bytes)>> {
    let (arg_pairs, _) = args.as_chunks();
    let mut pairs = Vec::new();
    for [score, member] in arg_pairs {
        let score = parse_double(score).ok_or(ArgError::Other("value is not a valid float"))?;
        pairs.push((score, member));
    }
    Ok(pairs)
}

/// `ZREM key member [member ...]`
pub(super) fn zrem(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    keyspace.check_permission(AccessRight::Write, &key)?;
    let mut removed_count = 0;
    for member in args.remaining() {
        let existed = layout::remove(keyspace, &key, member)?;
        removed_count += usize::from(existed);
    }
    if removed_count > 0 {
        keyspace.notify_removal(EventClass::SortedSet, "zrem", &key)?;
    }
    Ok(Reply::count(removed_count))
}

/// `ZCARD key`
pub(super) fn zcard(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let set = SortedSetView::open(keyspace, &args.next_key()?)?;
    Ok(Reply::count(set.len()))
}

/// `ZSCORE key member`
pub(super) fn zscore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let set = SortedSetView::open(keyspace, &args.next_key()?)?;
    score_reply(keyspace, set, &args.next()?)
}

/// `ZMSCORE key member [member ...]`
pub(super) fn zmscore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let set = SortedSetView::open(keyspace, &args.next_key()?)?;
    let mut scores = Vec::new();
    for member in args.remaining() {
        scores.push(score_reply(keyspace, set, member)?);
    }
    Ok(Reply::Array(scores))
}

fn score_reply(keyspace: &Keyspace<'_>, set: SortedSetView<'_>, member: &[u8]) -> Result {
    keyspace.charge_visit(member.len())?;
    Ok(set.score(member).map_or(Reply::Null, Reply::Double))
}

/// `ZRANK key member [WITHSCORE]`
pub(super) fn zrank(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_rank(keyspace, args, CollectionEnd::Front, "zrank")
}

/// `ZREVRANK key member [WITHSCORE]`
pub(super) fn zrevrank(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_rank(keyspace, args, CollectionEnd::Back, "zrevrank")
}

/// Replies with the rank of the requested member, counted from `end`.
fn reply_with_rank(
    keyspace: &Keyspace<'_>,
    args: &mut Args<'_>,
    end: CollectionEnd,
    command: &'static str,
) -> Result {
    if args.len() > 3 {
        return Err(ArgError::WrongArity(command).into());
    }
    let key = args.next_key()?;
    let member = args.next()?;
    let with_score = args.consume_option("WITHSCORE");
    expect_end(args)?;
    keyspace.charge_visit(member.len())?;
    let set = SortedSetView::open(keyspace, &key)?;
    let Some(score) = set.score(&member) else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = match end {
        CollectionEnd::Front => set.rank(score, &member, BoundSide::Before),
        CollectionEnd::Back => set.len().saturating_sub(set.rank(score, &member, BoundSide::After)),
    };
    if with_score {
        return Ok(Reply::Array(vec![Reply::count(rank), Reply::Double(score)]));
    }
    Ok(Reply::count(rank))
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
pub(super) fn zrandmember(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let count = if args.is_empty() { None } else { Some(read_signed_count(args)?) };
    let with_scores = args.consume_option("WITHSCORES");
    expect_end(args)?;
    if with_scores && let Some(count) = count {
        check_pair_count(count)?;
    }
    let set = SortedSetView::open(keyspace, &key)?;
    // The underlying map (`set.0`) stores each member twice, in a member index and in a score
    // index, so sample only from the score index.
    let all_ranks = set.score_field_ranks(&(0..set.len()));
    let mut ranks = random_ranks(keyspace, all_ranks, count.unwrap_or(1))?;
    if count.is_some() {
        return keyspace.listing_reply(&key, set.0, layout::member_listing(ranks, with_scores));
    }
    let Some((field, _)) = ranks.take_fields(set.0).next() else { return Ok(Reply::Null) };
    let (member, _) = layout::parse_score_field(field);
    keyspace.bulk_reply(member)
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]`
pub(super) fn zscan(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let scan = CollectionScan::parse(keyspace, args, SortedSet)?;
    scan.reply_with_page(keyspace, MEMBER_INDEX_PREFIX, |member, encoded_score, page| {
        page.push(keyspace.bulk_reply(member)?);
        if !scan.names_only {
            let score = format_double(layout::decode_score(encoded_score));
            page.push(keyspace.bulk_reply(score.as_bytes())?);
        }
        Ok(())
    })
}
