//! The commands that pop the members with the lowest or highest scores from a sorted set.

use raft_state::kv::MapKind::SortedSet;

use super::layout::{self, ScoredMember, SortedSetView};
use super::pairs_reply;
use crate::redis::commands::arguments::read_pop_count;
use crate::redis::commands::pop::{CollectionEnd, EndNames, PopRequest};
use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::{ArgError, Args, Reply};

const END_KEYWORDS: EndNames = EndNames { front: "MIN", back: "MAX" };

/// The event names for keyspace notifications.
const POP_EVENTS: EndNames = EndNames { front: "zpopmin", back: "zpopmax" };

/// Removes up to `count` members from `end`, and returns them in pop order.
fn pop_members(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    end: CollectionEnd,
    count: usize,
) -> Result<Vec<ScoredMember>> {
    let set = SortedSetView::open(keyspace, key)?;
    let ranks = end.ranks(count, set.len());
    let popped = set.copy_range(keyspace, ranks.clone(), end)?;
    layout::remove_ranks(keyspace, key, ranks)?;
    if !popped.is_empty() {
        keyspace.notify_removal(EventClass::SortedSet, POP_EVENTS.for_end(end), key)?;
    }
    Ok(popped)
}

fn to_reply_pair((member, score): ScoredMember) -> [Reply; 2] {
    [Reply::Bulk(member), Reply::Double(score)]
}

/// Pops one member and returns `[member, score]`, or an empty vector if the set is empty.
fn pop_one(keyspace: &mut Keyspace<'_>, key: &[u8], end: CollectionEnd) -> Result<Vec<Reply>> {
    let popped = pop_members(keyspace, key, end, 1)?;
    Ok(popped.into_iter().flat_map(to_reply_pair).collect())
}

/// `ZPOPMIN key [count]`
pub(super) fn zpopmin(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    pop(keyspace, args, CollectionEnd::Front)
}

/// `ZPOPMAX key [count]`
pub(super) fn zpopmax(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    pop(keyspace, args, CollectionEnd::Back)
}

fn pop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>, end: CollectionEnd) -> Result {
    if args.len() > 2 {
        return Err(ArgError::Syntax.into());
    }
    let key = args.next_key()?;
    match read_pop_count(args)? {
        Some(count) => pop_members(keyspace, &key, end, count).map(pairs_reply),
        None => pop_one(keyspace, &key, end).map(Reply::Array),
    }
}

/// `BZPOPMIN key [key ...] timeout`
pub(super) fn bzpopmin(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    blocking_pop(keyspace, args, CollectionEnd::Front)
}

/// `BZPOPMAX key [key ...] timeout`
pub(super) fn bzpopmax(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    blocking_pop(keyspace, args, CollectionEnd::Back)
}

/// Replies with `[key, member, score]`.
fn blocking_pop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>, end: CollectionEnd) -> Result {
    let request = PopRequest::parse_blocking_single(args, end)?;
    request.execute(keyspace, SortedSet, |keyspace, key| pop_one(keyspace, key, end))
}

/// `ZMPOP numkeys key [key ...] MIN|MAX [COUNT count]`
pub(super) fn zmpop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let request = PopRequest::parse_multiple(args, END_KEYWORDS)?;
    pop_multiple(keyspace, &request)
}

/// `BZMPOP timeout numkeys key [key ...] MIN|MAX [COUNT count]`
pub(super) fn bzmpop(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let request = PopRequest::parse_blocking_multiple(args, END_KEYWORDS)?;
    pop_multiple(keyspace, &request)
}

/// Replies with `[key, [[member, score], ...]]`.
fn pop_multiple(keyspace: &mut Keyspace<'_>, request: &PopRequest) -> Result {
    request.execute(keyspace, SortedSet, |keyspace, key| {
        let popped = pop_members(keyspace, key, request.end, request.count)?;
        let pairs = popped.into_iter().map(|member| Reply::Array(to_reply_pair(member).into()));
        Ok(vec![Reply::Array(pairs.collect())])
    })
}
