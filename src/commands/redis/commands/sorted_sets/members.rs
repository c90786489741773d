//! The commands that add, remove or look up single members of a sorted set.

use bytes::Bytes;
use raft_state::kv::MapKind::SortedSet;
use raft_state::kv::Right;

use super::layout::{self, BY_MEMBER, Members, Side};
use crate::redis::commands::arguments::{double, expect_end, read_signed_count};
use crate::redis::commands::collection_scan::Scan;
use crate::redis::commands::pops::End;
use crate::redis::commands::sampling::{check_pair_count, random_ranks};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words, digits};

/// The options of `ZADD`.
#[derive(Default)]
struct AddOptions {
    /// `NX`
    only_new: bool,
    /// `XX`
    only_existing: bool,
    /// `GT`
    only_greater: bool,
    /// `LT`
    only_less: bool,
    /// `CH`: the reply also counts the members whose scores have changed.
    counts_changed: bool,
    /// `INCR`: the given score is added to the old one, and the reply is the sum.
    increments: bool,
}

impl AddOptions {
    /// Consumes options up to the first word that isn't one, and adds them to those that are set.
    fn parse_more(&mut self, words: &mut Words<'_>) {
        loop {
            if words.takes("NX") {
                self.only_new = true;
            } else if words.takes("XX") {
                self.only_existing = true;
            } else if words.takes("GT") {
                self.only_greater = true;
            } else if words.takes("LT") {
                self.only_less = true;
            } else if words.takes("CH") {
                self.counts_changed = true;
            } else if words.takes("INCR") {
                self.increments = true;
            } else {
                return;
            }
        }
    }

    /// Checks that the options suit each other and the number of words that follow them.
    fn check(&self, words_left: usize) -> Result<()> {
        if words_left == 0 || !words_left.is_multiple_of(2) {
            return Err(Mistake::Syntax.into());
        }
        if self.only_new && self.only_existing {
            return Err(Stop::error("XX and NX options at the same time are not compatible"));
        }
        let exclusive_options = [self.only_new, self.only_greater, self.only_less];
        if exclusive_options.into_iter().filter(|is_given| *is_given).count() > 1 {
            return Err(Stop::error(
                "GT, LT, and/or NX options at the same time are not compatible",
            ));
        }
        if self.increments && words_left > 2 {
            return Err(Stop::error("INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// The score that a member gets; `None` if the options leave it alone.
    fn new_score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>> {
        let Some(old) = old else {
            return Ok(if self.only_existing { None } else { Some(given) });
        };
        let new = if self.increments { old + given } else { given };
        if self.only_new || (self.only_greater && new <= old) || (self.only_less && new >= old) {
            return Ok(None);
        }
        // That is the sum of both infinities.
        if new.is_nan() {
            return Err(Stop::error("resulting score is not a number (NaN)"));
        }
        Ok(Some(new))
    }
}

/// `ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]`
pub(super) fn zadd(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    add(keyspace, words, AddOptions::default())
}

/// `ZINCRBY key increment member`
///
/// As in Redis, it is `ZADD` with `INCR`.
pub(super) fn zincrby(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    add(keyspace, words, AddOptions { increments: true, ..AddOptions::default() })
}

fn add(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>, mut options: AddOptions) -> Result {
    let key = words.key()?;
    options.parse_more(words);
    options.check(words.len())?;
    // All scores are parsed first, so that an invalid one changes nothing.
    let pairs = parse_pairs(words.rest())?;
    keyspace.permit(Right::Write, &key)?;

    let mut count = 0;
    let mut has_changed = false;
    // The reply with `INCR`, which allows only one member.
    let mut last_score = None;
    for (given, member) in pairs {
        keyspace.visit(member.len())?;
        let old = Members::of(keyspace, &key)?.score(member);
        last_score = options.new_score(old, given)?;
        if let Some(new) = last_score
            && old != Some(new)
        {
            layout::set_score(keyspace, &key, member, old, new)?;
            has_changed = true;
            if old.is_none() || options.counts_changed {
                count += 1;
            }
        }
    }
    if has_changed {
        let event = if options.increments { "zincr" } else { "zadd" };
        keyspace.notify(Class::SortedSet, event, &key)?;
    }
    if options.increments {
        return Ok(last_score.map_or(Reply::Null, Reply::Double));
    }
    Ok(Reply::count(count))
}

/// Parses `score member [score member ...]`.
fn parse_pairs(words: &[Bytes]) -> Result<Vec<(f64, &Bytes)>> {
    let (word_pairs, _) = words.as_chunks();
    let mut pairs = Vec::new();
    for [score, member] in word_pairs {
        let score = double(score).ok_or(Mistake::Other("value is not a valid float"))?;
        pairs.push((score, member));
    }
    Ok(pairs)
}

/// `ZREM key member [member ...]`
pub(super) fn zrem(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    keyspace.permit(Right::Write, &key)?;
    let mut removed = 0;
    for member in words.rest() {
        let existed = layout::remove(keyspace, &key, member)?;
        removed += usize::from(existed);
    }
    if removed > 0 {
        keyspace.notify_removal(Class::SortedSet, "zrem", &key)?;
    }
    Ok(Reply::count(removed))
}

/// `ZCARD key`
pub(super) fn zcard(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let members = Members::of(keyspace, &words.key()?)?;
    Ok(Reply::count(members.len()))
}

/// `ZSCORE key member`
pub(super) fn zscore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let members = Members::of(keyspace, &words.key()?)?;
    score_reply(keyspace, members, &words.next()?)
}

/// `ZMSCORE key member [member ...]`
pub(super) fn zmscore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let members = Members::of(keyspace, &words.key()?)?;
    let mut scores = Vec::new();
    for member in words.rest() {
        scores.push(score_reply(keyspace, members, member)?);
    }
    Ok(Reply::Array(scores))
}

fn score_reply(keyspace: &Keyspace<'_>, members: Members<'_>, member: &[u8]) -> Result {
    keyspace.visit(member.len())?;
    Ok(members.score(member).map_or(Reply::Null, Reply::Double))
}

/// `ZRANK key member [WITHSCORE]`
pub(super) fn zrank(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    rank_from(keyspace, words, End::Front, "zrank")
}

/// `ZREVRANK key member [WITHSCORE]`
pub(super) fn zrevrank(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    rank_from(keyspace, words, End::Back, "zrevrank")
}

/// Replies with the number of members between this end and the requested member.
fn rank_from(
    keyspace: &Keyspace<'_>,
    words: &mut Words<'_>,
    end: End,
    command: &'static str,
) -> Result {
    if words.len() > 3 {
        return Err(Mistake::Count(command).into());
    }
    let key = words.key()?;
    let member = words.next()?;
    let with_score = words.takes("WITHSCORE");
    expect_end(words)?;
    keyspace.visit(member.len())?;
    let members = Members::of(keyspace, &key)?;
    let Some(score) = members.score(&member) else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = match end {
        End::Front => members.rank(score, &member, Side::Before),
        End::Back => members.len().saturating_sub(members.rank(score, &member, Side::After)),
    };
    if with_score {
        return Ok(Reply::Array(vec![Reply::count(rank), Reply::Double(score)]));
    }
    Ok(Reply::count(rank))
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
pub(super) fn zrandmember(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let count = if words.is_empty() { None } else { Some(read_signed_count(words)?) };
    let with_scores = words.takes("WITHSCORES");
    expect_end(words)?;
    if with_scores && let Some(count) = count {
        check_pair_count(count)?;
    }
    let members = Members::of(keyspace, &key)?;
    let all = members.score_field_ranks(&(0..members.len()));
    let mut ranks = random_ranks(keyspace, all, count.unwrap_or(1))?;
    if count.is_some() {
        return keyspace.list(&key, members.0, layout::listing(ranks, with_scores));
    }
    let Some((field, _)) = ranks.take_fields(members.0).next() else { return Ok(Reply::Null) };
    let (member, _) = layout::parse_score_field(field);
    keyspace.bulk(member)
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]`
pub(super) fn zscan(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let scan = Scan::parse(keyspace, words, SortedSet)?;
    scan.reply_with_page(keyspace, BY_MEMBER, |member, encoded_score, page| {
        page.push(keyspace.bulk(member)?);
        if !scan.wants_only_names {
            let score = digits(layout::decode_score(encoded_score));
            page.push(keyspace.bulk(score.as_bytes())?);
        }
        Ok(())
    })
}
