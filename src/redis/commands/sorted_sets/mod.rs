//! The commands for sorted sets. [`layout`] says how a sorted set lies in a map.

mod algebra;
mod layout;
mod ranges;

use self::algebra::Operation::{Difference, Intersection, Union};
use self::algebra::{Output, combine};
pub(in crate::redis) use self::layout::scored_members;
use self::layout::{BY_MEMBER, Members, Scored};
use self::ranges::{By, range};
use super::pops::End::{self, Back, Front};
use super::pops::{Pop, optional_count};
use super::shared::{Scan, double, random_count, random_positions};
use crate::kv::MapKind::SortedSet;
use crate::kv::Right;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::Keys::{self, Counted, DestinationAndCounted};
use crate::redis::table::{Entry, ONE, TWO, read, wait, write};
use crate::redis::{Mistake, Reply, Words, digits};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    wait("bzmpop", -5, Counted(2), |k, w| pop_many(k, w, true), ("timeout numkeys key [key ...] MIN|MAX [COUNT count]", "Pops members from the first sorted set that has any, or waits for them.")),
    wait("bzpopmax", -3, Keys::Range(1, -2, 1), |k, w| pop_or_wait(k, w, Back), ("key [key ...] timeout", "Pops the member with the highest score, or waits for one.")),
    wait("bzpopmin", -3, Keys::Range(1, -2, 1), |k, w| pop_or_wait(k, w, Front), ("key [key ...] timeout", "Pops the member with the lowest score, or waits for one.")),
    write("zadd", -4, ONE, |k, w| add(k, w, false), ("key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]", "Adds members, or changes their scores.")),
    read("zcard", 2, ONE, zcard, ("key", "Counts the members of a sorted set.")),
    read("zcount", 4, ONE, |k, w| ranges::count(k, w, By::Score), ("key min max", "Counts the members in a range of scores.")),
    read("zdiff", -3, Counted(1), |k, w| combine(k, w, ("zdiff", Difference, Output::Members)), ("numkeys key [key ...] [WITHSCORES]", "Reads the members that only the first sorted set has.")),
    write("zdiffstore", -4, DestinationAndCounted, |k, w| combine(k, w, ("zdiffstore", Difference, Output::Stored)), ("destination numkeys key [key ...]", "Stores the members that only the first sorted set has.")),
    write("zincrby", 4, ONE, |k, w| add(k, w, true), ("key increment member", "Adds to the score of a member.")),
    read("zinter", -3, Counted(1), |k, w| combine(k, w, ("zinter", Intersection, Output::Members)), ("numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", "Reads the intersection of sorted sets.")),
    read("zintercard", -3, Counted(1), |k, w| combine(k, w, ("zintercard", Intersection, Output::Count)), ("numkeys key [key ...] [LIMIT limit]", "Counts the intersection of sorted sets.")),
    write("zinterstore", -4, DestinationAndCounted, |k, w| combine(k, w, ("zinterstore", Intersection, Output::Stored)), ("destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]", "Stores the intersection of sorted sets.")),
    read("zlexcount", 4, ONE, |k, w| ranges::count(k, w, By::Lex), ("key min max", "Counts the members in a range of names.")),
    write("zmpop", -4, Counted(1), |k, w| pop_many(k, w, false), ("numkeys key [key ...] MIN|MAX [COUNT count]", "Pops members from the first sorted set that has any.")),
    read("zmscore", -3, ONE, zmscore, ("key member [member ...]", "Reads the scores of members.")),
    write("zpopmax", -2, ONE, |k, w| pop(k, w, Back), ("key [count]", "Pops the members with the highest scores.")),
    write("zpopmin", -2, ONE, |k, w| pop(k, w, Front), ("key [count]", "Pops the members with the lowest scores.")),
    read("zrandmember", -2, ONE, zrandmember, ("key [count [WITHSCORES]]", "Reads random members.")),
    read("zrange", -4, ONE, |k, w| range(k, w, None), ("key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]", "Reads a range of members.")),
    read("zrangebylex", -4, ONE, |k, w| range(k, w, Some((By::Lex, Front))), ("key min max [LIMIT offset count]", "Reads a range of names.")),
    read("zrangebyscore", -4, ONE, |k, w| range(k, w, Some((By::Score, Front))), ("key min max [WITHSCORES] [LIMIT offset count]", "Reads the members in a range of scores.")),
    write("zrangestore", -5, TWO, ranges::zrangestore, ("destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]", "Stores a range of members.")),
    read("zrank", -3, ONE, |k, w| rank(k, w, Front, "zrank"), ("key member [WITHSCORE]", "Reads the rank of a member.")),
    write("zrem", -3, ONE, zrem, ("key member [member ...]", "Removes members.")),
    write("zremrangebylex", 4, ONE, |k, w| ranges::remove(k, w, By::Lex), ("key min max", "Removes the members in a range of names.")),
    write("zremrangebyrank", 4, ONE, |k, w| ranges::remove(k, w, By::Rank), ("key start stop", "Removes the members in a range of ranks.")),
    write("zremrangebyscore", 4, ONE, |k, w| ranges::remove(k, w, By::Score), ("key min max", "Removes the members in a range of scores.")),
    read("zrevrange", -4, ONE, |k, w| range(k, w, Some((By::Rank, Back))), ("key start stop [WITHSCORES]", "Reads a range of members, highest first.")),
    read("zrevrangebylex", -4, ONE, |k, w| range(k, w, Some((By::Lex, Back))), ("key max min [LIMIT offset count]", "Reads a range of names, highest first.")),
    read("zrevrangebyscore", -4, ONE, |k, w| range(k, w, Some((By::Score, Back))), ("key max min [WITHSCORES] [LIMIT offset count]", "Reads the members in a range of scores, highest first.")),
    read("zrevrank", -3, ONE, |k, w| rank(k, w, Back, "zrevrank"), ("key member [WITHSCORE]", "Reads the rank of a member, counted from the highest.")),
    read("zscan", -3, ONE, zscan, ("key cursor [MATCH pattern] [COUNT count] [NOSCORES]", "Reads members with their scores, page by page.")),
    read("zscore", 3, ONE, zscore, ("key member", "Reads the score of a member.")),
    read("zunion", -3, Counted(1), |k, w| combine(k, w, ("zunion", Union, Output::Members)), ("numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", "Reads the union of sorted sets.")),
    write("zunionstore", -4, DestinationAndCounted, |k, w| combine(k, w, ("zunionstore", Union, Output::Stored)), ("destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]", "Stores the union of sorted sets.")),
];

/// The reply with these members.
fn listed(members: Vec<Scored>, with_scores: bool) -> Reply {
    let pairs = members.into_iter().map(|(name, score)| (Reply::Bulk(name), Reply::Double(score)));
    match with_scores {
        true => Reply::Pairs(pairs.collect()),
        false => Reply::Array(pairs.map(|(member, _)| member).collect()),
    }
}

/// The options of `ZADD`.
#[derive(Default)]
struct AddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changed: bool,
    increments: bool,
}

impl AddOptions {
    /// Reads them, and checks that they suit each other and the number of words after them.
    fn read(words: &mut Words<'_>, increments: bool) -> Result<AddOptions> {
        let mut it = AddOptions { increments, ..AddOptions::default() };
        let mut flags = [
            ("NX", &mut it.only_new),
            ("XX", &mut it.only_existing),
            ("GT", &mut it.only_greater),
            ("LT", &mut it.only_less),
            ("CH", &mut it.counts_changed),
            ("INCR", &mut it.increments),
        ];
        while let Some((_, flag)) = flags.iter_mut().find(|(name, _)| words.takes(name)) {
            **flag = true;
        }
        if words.is_empty() || words.len() % 2 == 1 {
            Err(Mistake::Syntax.into())
        } else if it.only_new && it.only_existing {
            Err(Stop::error("XX and NX options at the same time are not compatible"))
        } else if u8::from(it.only_new) + u8::from(it.only_greater) + u8::from(it.only_less) > 1 {
            Err(Stop::error("GT, LT, and/or NX options at the same time are not compatible"))
        } else if it.increments && words.len() > 2 {
            Err(Stop::error("INCR option supports a single increment-element pair"))
        } else {
            Ok(it)
        }
    }

    /// The score that a member gets; `None` if the options leave it alone.
    fn score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(given)) };
        let new = if self.increments { old + given } else { given };
        if self.only_new || self.only_greater && new <= old || self.only_less && new >= old {
            return Ok(None);
        }
        if new.is_nan() {
            return Err(Stop::error("resulting score is not a number (NaN)"));
        }
        Ok(Some(new))
    }
}

fn add(keys: &mut Keyspace<'_>, words: &mut Words<'_>, increments: bool) -> Result {
    let (key, options) = (words.key()?, AddOptions::read(words, increments)?);
    let pairs = words.rest().chunks_exact(2).map(|pair| Some((double(&pair[0])?, &pair[1])));
    let pairs: Vec<_> =
        pairs.collect::<Option<_>>().ok_or(Mistake::Other("value is not a valid float"))?;
    keys.permit(Right::Write, &key)?;
    let (mut count, mut last) = (0, None);
    for (given, member) in pairs {
        keys.visit(member.len())?;
        let old = Members::of(keys, &key)?.score(member);
        last = options.score(old, given)?;
        if let Some(new) = last.filter(|new| Some(*new) != old) {
            layout::set(keys, &key, member, old, new)?;
            count += usize::from(old.is_none() || options.counts_changed);
        }
    }
    Ok(if options.increments {
        last.map_or(Reply::Null, Reply::Double)
    } else {
        Reply::count(count)
    })
}

fn zrem(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, mut count) = (words.key()?, 0);
    keys.permit(Right::Write, &key)?;
    for member in words.rest() {
        count += usize::from(layout::remove(keys, &key, member)?);
    }
    Ok(Reply::count(count))
}

fn zcard(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    Ok(Reply::count(Members::of(keys, &words.key()?)?.len()))
}

fn score(keys: &Keyspace<'_>, members: Members<'_>, member: &[u8]) -> Result {
    keys.visit(member.len())?;
    Ok(members.score(member).map_or(Reply::Null, Reply::Double))
}

fn zscore(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    score(keys, Members::of(keys, &words.key()?)?, &words.next()?)
}

fn zmscore(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let members = Members::of(keys, &words.key()?)?;
    let scores = words.rest().iter().map(|member| score(keys, members, member));
    scores.collect::<Result<_>>().map(Reply::Array)
}

fn rank(keys: &mut Keyspace<'_>, words: &mut Words<'_>, end: End, name: &'static str) -> Result {
    if words.len() > 3 {
        return Err(Mistake::Count(name).into());
    }
    let (key, member, with_score) = (words.key()?, words.next()?, words.takes("WITHSCORE"));
    if !words.is_empty() {
        return Err(Mistake::Syntax.into());
    }
    keys.visit(member.len())?;
    let members = Members::of(keys, &key)?;
    let Some(score) = members.score(&member) else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = Reply::count(match end {
        Front => members.rank(score, &member, false),
        Back => members.len().saturating_sub(members.rank(score, &member, true)),
    });
    Ok(if with_score { Reply::Array(vec![rank, Reply::Double(score)]) } else { rank })
}

/// Removes up to `count` members at an end, and returns them, the outermost first.
fn take(keys: &mut Keyspace<'_>, key: &[u8], end: End, count: usize) -> Result<Vec<Scored>> {
    let members = Members::of(keys, key)?;
    let ranks = end.ranks(count, members.len());
    let taken = members.copy(keys, ranks.clone(), end)?;
    layout::remove_ranks(keys, key, ranks)?;
    Ok(taken)
}

fn flat(members: impl IntoIterator<Item = Scored>) -> Vec<Reply> {
    let replies = |(member, score)| [Reply::Bulk(member), Reply::Double(score)];
    members.into_iter().flat_map(replies).collect()
}

fn pop(keys: &mut Keyspace<'_>, words: &mut Words<'_>, end: End) -> Result {
    if words.len() > 2 {
        return Err(Mistake::Syntax.into());
    }
    let (key, count) = (words.key()?, optional_count(words)?);
    let taken = take(keys, &key, end, count.unwrap_or(1))?;
    Ok(if count.is_some() { listed(taken, true) } else { Reply::Array(flat(taken)) })
}

fn pop_or_wait(keys: &mut Keyspace<'_>, words: &mut Words<'_>, end: End) -> Result {
    Pop::of_one(words, end)?.run(keys, SortedSet, |keys, key| take(keys, key, end, 1).map(flat))
}

fn pop_many(keys: &mut Keyspace<'_>, words: &mut Words<'_>, waits: bool) -> Result {
    let pop = Pop::of_many(words, ["MIN", "MAX"], waits)?;
    pop.run(keys, SortedSet, |keys, key| {
        let taken = take(keys, key, pop.end, pop.count)?.into_iter();
        Ok(vec![Reply::Array(taken.map(|member| Reply::Array(flat([member]))).collect())])
    })
}

fn zrandmember(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let count = (!words.is_empty()).then(|| random_count(words)).transpose()?;
    let with_scores = words.takes("WITHSCORES");
    if !words.is_empty() {
        return Err(Mistake::Syntax.into());
    }
    if with_scores && count.is_some_and(|count| count.abs() > i64::MAX / 2) {
        return Err(Stop::error("value is out of range"));
    }
    let (members, mut chosen) = (Members::of(keys, &key)?, Vec::new());
    for rank in random_positions(keys, members.len(), count.unwrap_or(1))? {
        chosen.extend(members.copy(keys, rank..rank + 1, Front)?);
    }
    Ok(match count {
        Some(_) => listed(chosen, with_scores),
        None => chosen.pop().map_or(Reply::Null, |(member, _)| Reply::Bulk(member)),
    })
}

fn zscan(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let mut has_scores = true;
    let (scan, map) = Scan::begin(keys, words, SortedSet, |words| {
        words.takes("NOSCORES").then(|| has_scores = false).is_some()
    })?;
    scan.page(keys, map, BY_MEMBER, |member, score, items| {
        items.push(keys.bulk(member)?);
        if has_scores {
            items.push(keys.bulk(digits(layout::decode(score)).as_bytes())?);
        }
        Ok(())
    })
}
