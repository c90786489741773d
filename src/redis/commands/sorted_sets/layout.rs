//! How a sorted set lies in a map. Each member has two fields:
//!
//! - `m`, three bytes of its hash, and the member; the value is its score.
//! - `s`, its score, and the member; the value is empty. These are the second half of the map, in the set's order.
//!
//! A score is the 8 bytes of a double, highest first, with the sign bit inverted, or all bits if it is negative.
//! So the bytes are ordered as the numbers are. -0 is stored as 0.

use std::ops::Range;

use bytes::Bytes;

use crate::kv::Map;
use crate::kv::MapKind::SortedSet;
use crate::redis::commands::pops::End;
use crate::redis::commands::shared::hashed;
use crate::redis::digits;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;

pub(super) const BY_MEMBER: &[u8] = b"m";
const BY_SCORE: &[u8] = b"s";
const SIGN: u64 = 1 << 63;

/// A member with its score.
pub(super) type Scored = (Bytes, f64);

fn encode(score: f64) -> u64 {
    if score < 0.0 { !score.to_bits() } else { score.to_bits() | SIGN }
}

/// The score with which these bytes begin.
pub(super) fn decode(bytes: &[u8]) -> f64 {
    let bits = bytes.first_chunk().map_or(SIGN, |bytes| u64::from_be_bytes(*bytes));
    f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN })
}

fn by_score(score: u64, member: &[u8]) -> Vec<u8> {
    [BY_SCORE, &score.to_be_bytes(), member].concat()
}

/// The members of a sorted set. It is empty if the key is absent.
#[derive(Clone, Copy)]
pub(super) struct Members<'a>(pub(super) Map<'a>);

impl<'a> Members<'a> {
    pub(super) fn of(keys: &'a Keyspace<'_>, key: &[u8]) -> Result<Members<'a>> {
        keys.map(key, SortedSet).map(Members)
    }

    pub(super) fn len(self) -> usize {
        self.0.len() / 2
    }

    pub(super) fn score(self, member: &[u8]) -> Option<f64> {
        self.0.get(&hashed(BY_MEMBER, member)).map(decode)
    }

    /// How many members are less than this one with this score, or if `is_after`, at most this one.
    pub(super) fn rank(self, score: f64, member: &[u8], is_after: bool) -> usize {
        let field = by_score(encode(score), member);
        let rank = if is_after { self.0.rank_after(&field) } else { self.0.rank(&field) };
        rank.saturating_sub(self.len())
    }

    /// How many members have a lower score, or if `is_after`, at most this one.
    pub(super) fn rank_of_score(self, score: f64, is_after: bool) -> usize {
        self.0.rank(&by_score(encode(score) + u64::from(is_after), &[])).saturating_sub(self.len())
    }

    pub(super) fn range(
        self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], f64)> {
        self.0.range(self.len() + ranks.start..self.len() + ranks.end).map(|(field, _)| {
            let rest = field.get(BY_SCORE.len()..).unwrap_or_default();
            (rest.get(size_of::<u64>()..).unwrap_or_default(), decode(rest))
        })
    }

    /// Copies the members of these ranks, beginning at an end.
    pub(super) fn copy(
        self,
        keys: &Keyspace<'_>,
        ranks: Range<usize>,
        end: End,
    ) -> Result<Vec<Scored>> {
        end.walk(self.range(ranks)).map(|(member, score)| Ok((keys.copy(member)?, score))).collect()
    }
}

/// The members in order, without the first `skipped` ones, as [elements](crate::redis::elements).
pub(in crate::redis) fn scored_members(
    map: Map<'_>,
    skipped: usize,
) -> impl Iterator<Item = Vec<Bytes>> {
    let len = Members(map).len();
    let members = Members(map).range(skipped.min(len)..len);
    members.map(|(member, score)| vec![Bytes::copy_from_slice(member), digits(score).into()])
}

/// Gives a member a score. `old` is the one that it has, which is another.
pub(super) fn set(
    keys: &mut Keyspace<'_>,
    key: &[u8],
    member: &[u8],
    old: Option<f64>,
    score: f64,
) -> Result<()> {
    if let Some(old) = old {
        keys.remove_field(key, SortedSet, &by_score(encode(old), member))?;
    }
    keys.set_field(key, SortedSet, &hashed(BY_MEMBER, member), &encode(score).to_be_bytes())?;
    keys.set_field(key, SortedSet, &by_score(encode(score), member), &[])
}

/// Removes a member, and returns whether it existed.
pub(super) fn remove(keys: &mut Keyspace<'_>, key: &[u8], member: &[u8]) -> Result<bool> {
    keys.visit(member.len())?;
    let Some(score) = Members::of(keys, key)?.score(member) else { return Ok(false) };
    keys.remove_field(key, SortedSet, &by_score(encode(score), member))?;
    keys.remove_field(key, SortedSet, &hashed(BY_MEMBER, member))
}

/// Removes the members of these ranks, which exist.
pub(super) fn remove_ranks(keys: &mut Keyspace<'_>, key: &[u8], ranks: Range<usize>) -> Result<()> {
    let members = Members::of(keys, key)?;
    let len = members.len();
    if ranks.len() == len {
        return keys.delete(key).map(drop);
    }
    let removed = members.copy(keys, ranks.clone(), End::Front)?;
    keys.remove_ranks(key, SortedSet, len + ranks.start..len + ranks.end)?;
    for (member, _) in removed {
        keys.remove_field(key, SortedSet, &hashed(BY_MEMBER, &member))?;
    }
    Ok(())
}

/// Replaces a key of any type with a sorted set of these members, which are distinct.
pub(super) fn replace(keys: &mut Keyspace<'_>, key: &[u8], members: &[Scored]) -> Result<()> {
    keys.delete(key)?;
    members.iter().try_for_each(|(member, score)| set(keys, key, member, None, *score))
}
