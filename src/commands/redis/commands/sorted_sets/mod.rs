//! The sorted set commands. [`layout`] describes how a sorted set is stored in a map.

mod interval;
pub(super) mod layout;
mod members;
mod queue;
mod ranges;
mod set_operations;

use self::layout::ScoredMember;
pub(in crate::redis) use self::layout::scored_members;
use super::pop::KEYS_BEFORE_TIMEOUT;
use crate::redis::Reply;
use crate::redis::table::KeySpec::{Counted, DestinationAndCounted};
use crate::redis::table::{CommandSpec, ONE_KEY, TWO_KEYS, blocking, read, write};

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary. As in Redis, a negative arity is a minimum. `Counted(n)` means that argument
/// `n` is the number of keys, which follow it.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    blocking("bzmpop", -5, Counted(2), queue::bzmpop, (
        "timeout numkeys key [key ...] MIN|MAX [COUNT count]",
        "Pops members from the first non-empty sorted set, or blocks until there is one.",
    )),
    blocking("bzpopmax", -3, KEYS_BEFORE_TIMEOUT, queue::bzpopmax,
        ("key [key ...] timeout", "Pops the member with the highest score, or waits for one.")),
    blocking("bzpopmin", -3, KEYS_BEFORE_TIMEOUT, queue::bzpopmin,
        ("key [key ...] timeout", "Pops the member with the lowest score, or waits for one.")),
    write("zadd", -4, ONE_KEY, members::zadd, (
        "key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]",
        "Adds members, or changes their scores.",
    )),
    read("zcard", 2, ONE_KEY, members::zcard,
        ("key", "Counts the members of a sorted set.")),
    read("zcount", 4, ONE_KEY, ranges::zcount,
        ("key min max", "Counts the members in a range of scores.")),
    read("zdiff", -3, Counted(1), set_operations::zdiff,
        ("numkeys key [key ...] [WITHSCORES]", "Reads the difference of sorted sets.")),
    write("zdiffstore", -4, DestinationAndCounted, set_operations::zdiffstore,
        ("destination numkeys key [key ...]", "Stores the difference of sorted sets.")),
    write("zincrby", 4, ONE_KEY, members::zincrby,
        ("key increment member", "Increments the score of a member.")),
    read("zinter", -3, Counted(1), set_operations::zinter, (
        "numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]",
        "Reads the intersection of sorted sets.",
    )),
    read("zintercard", -3, Counted(1), set_operations::zintercard,
        ("numkeys key [key ...] [LIMIT limit]", "Counts the intersection of sorted sets.")),
    write("zinterstore", -4, DestinationAndCounted, set_operations::zinterstore, (
        "destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]",
        "Stores the intersection of sorted sets.",
    )),
    read("zlexcount", 4, ONE_KEY, ranges::zlexcount,
        ("key min max", "Counts the members in a lexicographic range.")),
    write("zmpop", -4, Counted(1), queue::zmpop, (
        "numkeys key [key ...] MIN|MAX [COUNT count]",
        "Pops members from the first non-empty sorted set.",
    )),
    read("zmscore", -3, ONE_KEY, members::zmscore,
        ("key member [member ...]", "Reads the scores of members.")),
    write("zpopmax", -2, ONE_KEY, queue::zpopmax,
        ("key [count]", "Pops the members with the highest scores.")),
    write("zpopmin", -2, ONE_KEY, queue::zpopmin,
        ("key [count]", "Pops the members with the lowest scores.")),
    read("zrandmember", -2, ONE_KEY, members::zrandmember,
        ("key [count [WITHSCORES]]", "Reads random members.")),
    read("zrange", -4, ONE_KEY, ranges::zrange, (
        "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        "Reads a range of members.",
    )),
    read("zrangebylex", -4, ONE_KEY, ranges::zrangebylex,
        ("key min max [LIMIT offset count]", "Reads the members in a lexicographic range.")),
    read("zrangebyscore", -4, ONE_KEY, ranges::zrangebyscore,
        ("key min max [WITHSCORES] [LIMIT offset count]", "Reads the members in a range of scores.")),
    write("zrangestore", -5, TWO_KEYS, ranges::zrangestore, (
        "destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]",
        "Stores a range of members.",
    )),
    read("zrank", -3, ONE_KEY, members::zrank,
        ("key member [WITHSCORE]", "Reads the rank of a member.")),
    write("zrem", -3, ONE_KEY, members::zrem,
        ("key member [member ...]", "Removes members.")),
    write("zremrangebylex", 4, ONE_KEY, ranges::zremrangebylex,
        ("key min max", "Removes the members in a lexicographic range.")),
    write("zremrangebyrank", 4, ONE_KEY, ranges::zremrangebyrank,
        ("key start stop", "Removes the members in a range of ranks.")),
    write("zremrangebyscore", 4, ONE_KEY, ranges::zremrangebyscore,
        ("key min max", "Removes the members in a range of scores.")),
    read("zrevrange", -4, ONE_KEY, ranges::zrevrange,
        ("key start stop [WITHSCORES]", "Reads a range of members, highest first.")),
    read("zrevrangebylex", -4, ONE_KEY, ranges::zrevrangebylex,
        ("key max min [LIMIT offset count]", "Reads the members in a lexicographic range, highest first.")),
    read("zrevrangebyscore", -4, ONE_KEY, ranges::zrevrangebyscore, (
        "key max min [WITHSCORES] [LIMIT offset count]",
        "Reads the members in a range of scores, highest first.",
    )),
    read("zrevrank", -3, ONE_KEY, members::zrevrank,
        ("key member [WITHSCORE]", "Reads the rank of a member, counted from the highest.")),
    read("zscan", -3, ONE_KEY, members::zscan, (
        "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
        "Reads members with their scores, page by page.",
    )),
    read("zscore", 3, ONE_KEY, members::zscore,
        ("key member", "Reads the score of a member.")),
    read("zunion", -3, Counted(1), set_operations::zunion, (
        "numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]",
        "Reads the union of sorted sets.",
    )),
    write("zunionstore", -4, DestinationAndCounted, set_operations::zunionstore, (
        "destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]",
        "Stores the union of sorted sets.",
    )),
];

/// Builds the reply of a command that supports `WITHSCORES`.
fn members_reply(members: Vec<ScoredMember>, with_scores: bool) -> Reply {
    if with_scores {
        return pairs_reply(members);
    }
    Reply::Array(members.into_iter().map(|(member, _)| Reply::Bulk(member)).collect())
}

/// Builds a reply of member-score pairs.
fn pairs_reply(members: Vec<ScoredMember>) -> Reply {
    let pairs =
        members.into_iter().map(|(member, score)| (Reply::Bulk(member), Reply::Double(score)));
    Reply::Pairs(pairs.collect())
}
