//! The commands that pop the members with the lowest or the highest scores.

use raft_state::kv::MapKind::SortedSet;

use super::layout::{self, Members, ScoredMember};
use super::pairs_reply;
use crate::redis::commands::arguments::read_pop_count;
use crate::redis::commands::pops::{End, EndNames, Pop};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::Result;
use crate::redis::{Mistake, Reply, Words};

const MIN_MAX: EndNames = EndNames { front: "MIN", back: "MAX" };

/// The names of the keyspace notifications.
const POP_EVENTS: EndNames = EndNames { front: "zpopmin", back: "zpopmax" };

/// Removes up to `count` members at an end, and returns them, the outermost first.
fn pop_members(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    end: End,
    count: usize,
) -> Result<Vec<ScoredMember>> {
    let members = Members::of(keyspace, key)?;
    let ranks = end.ranks(count, members.len());
    let popped = members.copy(keyspace, ranks.clone(), end)?;
    layout::remove_ranks(keyspace, key, ranks)?;
    if !popped.is_empty() {
        keyspace.notify_removal(Class::SortedSet, POP_EVENTS.of(end), key)?;
    }
    Ok(popped)
}

fn member_and_score((member, score): ScoredMember) -> [Reply; 2] {
    [Reply::Bulk(member), Reply::Double(score)]
}

/// Pops one member, and returns `[member, score]`; nothing if the set is empty.
fn pop_one(keyspace: &mut Keyspace<'_>, key: &[u8], end: End) -> Result<Vec<Reply>> {
    let popped = pop_members(keyspace, key, end, 1)?;
    Ok(popped.into_iter().flat_map(member_and_score).collect())
}

/// `ZPOPMIN key [count]`
pub(super) fn zpopmin(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    pop(keyspace, words, End::Front)
}

/// `ZPOPMAX key [count]`
pub(super) fn zpopmax(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    pop(keyspace, words, End::Back)
}

fn pop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>, end: End) -> Result {
    if words.len() > 2 {
        return Err(Mistake::Syntax.into());
    }
    let key = words.key()?;
    match read_pop_count(words)? {
        Some(count) => pop_members(keyspace, &key, end, count).map(pairs_reply),
        None => pop_one(keyspace, &key, end).map(Reply::Array),
    }
}

/// `BZPOPMIN key [key ...] timeout`
pub(super) fn bzpopmin(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    blocking_pop(keyspace, words, End::Front)
}

/// `BZPOPMAX key [key ...] timeout`
pub(super) fn bzpopmax(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    blocking_pop(keyspace, words, End::Back)
}

/// Replies with `[key, member, score]`.
fn blocking_pop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>, end: End) -> Result {
    let request = Pop::parse_blocking_single(words, end)?;
    request.run(keyspace, SortedSet, |keyspace, key| pop_one(keyspace, key, end))
}

/// `ZMPOP numkeys key [key ...] MIN|MAX [COUNT count]`
pub(super) fn zmpop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let request = Pop::parse_multiple(words, MIN_MAX)?;
    pop_multiple(keyspace, &request)
}

/// `BZMPOP timeout numkeys key [key ...] MIN|MAX [COUNT count]`
pub(super) fn bzmpop(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let request = Pop::parse_blocking_multiple(words, MIN_MAX)?;
    pop_multiple(keyspace, &request)
}

/// Replies with `[key, [[member, score], ...]]`.
fn pop_multiple(keyspace: &mut Keyspace<'_>, request: &Pop) -> Result {
    request.run(keyspace, SortedSet, |keyspace, key| {
        let popped = pop_members(keyspace, key, request.end, request.count)?;
        let pairs = popped.into_iter().map(|member| Reply::Array(member_and_score(member).into()));
        Ok(vec![Reply::Array(pairs.collect())])
    })
}
