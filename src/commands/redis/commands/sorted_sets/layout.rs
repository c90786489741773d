//! How a sorted set is stored in a map. This is a stored format. Each member has two fields:
//!
//! | Index | Field | Value |
//! |---|---|---|
//! | by member | `m`, 3 bytes of the member's hash, member | score |
//! | by score | `s`, score, member | empty |
//!
//! So the second half of the map has the members in the order of the set. The *rank* of a member is
//! the number of members before it.
//!
//! A score is the 8 bytes of an `f64`, big-endian, with the sign bit inverted, or all bits if it is
//! negative. These bytes sort in the order of the numbers. -0 is stored as 0.

use std::ops::Range;

use bytes::Bytes;
use raft_state::kv::Map;
use raft_state::kv::MapKind::SortedSet;

use crate::redis::commands::hashed_names::name_to_field;
use crate::redis::commands::pop::CollectionEnd;
use crate::redis::error::Result;
use crate::redis::format_double;
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::{Listing, RankSelection, ReplyItem};
use crate::redis::notifications::EventClass;
use crate::redis::reply::ReplyShape;

pub(in crate::redis) const MEMBER_INDEX_PREFIX: &[u8] = b"m";
const SCORE_INDEX_PREFIX: &[u8] = b"s";
const SIGN_BIT: u64 = 1 << 63;
const SCORE_BYTES: usize = size_of::<u64>();

/// A member with its score.
pub(super) type ScoredMember = (Bytes, f64);

/// Where a boundary lies relative to the members that are equal to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BoundSide {
    Before,
    After,
}

fn encode_score(score: f64) -> u64 {
    if score < 0.0 { !score.to_bits() } else { score.to_bits() | SIGN_BIT }
}

/// The score at the beginning of these bytes; 0 if they are too few.
pub(in crate::redis) fn decode_score(bytes: &[u8]) -> f64 {
    let Some(encoded) = bytes.first_chunk() else { return 0.0 };
    let encoded = u64::from_be_bytes(*encoded);
    let is_negative = encoded & SIGN_BIT == 0;
    f64::from_bits(if is_negative { !encoded } else { encoded ^ SIGN_BIT })
}

fn member_field(member: &[u8]) -> Vec<u8> {
    name_to_field(MEMBER_INDEX_PREFIX, member)
}

fn score_field(encoded_score: u64, member: &[u8]) -> Vec<u8> {
    [SCORE_INDEX_PREFIX, &encoded_score.to_be_bytes(), member].concat()
}

/// Whether a field has the form of those in the index by score.
pub(in crate::redis) fn is_score_field(field: &[u8]) -> bool {
    field.starts_with(SCORE_INDEX_PREFIX) && field.len() >= SCORE_INDEX_PREFIX.len() + SCORE_BYTES
}

/// The member and the score in a field of the index by score.
pub(super) fn parse_score_field(field: &[u8]) -> (&[u8], f64) {
    let score_and_member = field.get(SCORE_INDEX_PREFIX.len()..).unwrap_or_default();
    let member = score_and_member.get(SCORE_BYTES..).unwrap_or_default();
    (member, decode_score(score_and_member))
}

/// Lists the members in these fields of the index by score.
pub(super) fn member_listing(ranks: RankSelection, with_scores: bool) -> Listing {
    if with_scores {
        Listing { shape: ReplyShape::Pairs, ranks, to_item: scored_member_item }
    } else {
        Listing { shape: ReplyShape::Array, ranks, to_item: member_item }
    }
}

fn scored_member_item<'a>(field: &'a [u8], _value: &'a [u8]) -> ReplyItem<'a> {
    let (member, score) = parse_score_field(field);
    ReplyItem::Scored(member, score)
}

fn member_item<'a>(field: &'a [u8], _value: &'a [u8]) -> ReplyItem<'a> {
    let (member, _) = parse_score_field(field);
    ReplyItem::Bulk(member)
}

/// The members of a sorted set, for reading. There are none if the key is absent.
#[derive(Clone, Copy)]
pub(super) struct SortedSetView<'a>(pub(super) Map<'a>);

impl<'a> SortedSetView<'a> {
    pub(super) fn open(keyspace: &'a Keyspace<'_>, key: &[u8]) -> Result<SortedSetView<'a>> {
        keyspace.get_map(key, SortedSet).map(SortedSetView)
    }

    /// The number of members, which is also where the index by score begins in the map.
    pub(super) fn len(self) -> usize {
        self.0.len() / 2
    }

    pub(super) fn score(self, member: &[u8]) -> Option<f64> {
        self.0.get(&member_field(member)).map(decode_score)
    }

    /// How many members are before the boundary on one side of this member with this score.
    pub(super) fn rank(self, score: f64, member: &[u8], side: BoundSide) -> usize {
        let field = score_field(encode_score(score), member);
        let rank_in_map = match side {
            BoundSide::Before => self.0.rank(&field),
            BoundSide::After => self.0.rank_after(&field),
        };
        rank_in_map.saturating_sub(self.len())
    }

    /// How many members are before the boundary on one side of all members with this score.
    pub(super) fn score_rank(self, score: f64, side: BoundSide) -> usize {
        let encoded = match side {
            BoundSide::Before => encode_score(score),
            // This is the encoding of the next greater `f64`.
            BoundSide::After => encode_score(score) + 1,
        };
        let rank_in_map = self.0.rank(&score_field(encoded, b""));
        rank_in_map.saturating_sub(self.len())
    }

    /// The members of these ranks, with their scores.
    pub(super) fn range(
        self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], f64)> {
        let fields = self.0.range(self.score_field_ranks(&ranks));
        fields.map(|(field, _)| parse_score_field(field))
    }

    /// Where the members of these ranks are in the map's index by score.
    pub(super) fn score_field_ranks(self, ranks: &Range<usize>) -> Range<usize> {
        self.len() + ranks.start..self.len() + ranks.end
    }

    /// Copies the members of these ranks, beginning at one end.
    pub(super) fn copy_range(
        self,
        keyspace: &Keyspace<'_>,
        ranks: Range<usize>,
        from: CollectionEnd,
    ) -> Result<Vec<ScoredMember>> {
        let mut copies = Vec::new();
        for (member, score) in from.iterate(self.range(ranks)) {
            copies.push((keyspace.copy_bytes(member)?, score));
        }
        Ok(copies)
    }
}

/// The members in order, without the first `offset` ones, as [elements](crate::redis::elements).
pub(in crate::redis) fn scored_members(
    map: Map<'_>,
    offset: usize,
) -> impl Iterator<Item = Vec<Bytes>> {
    let members = SortedSetView(map);
    let ranks = offset.min(members.len())..members.len();
    members
        .range(ranks)
        .map(|(member, score)| vec![Bytes::copy_from_slice(member), format_double(score).into()])
}

/// Gives a member a new score. `old_score` is `None` if the member is new.
pub(super) fn set_score(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    member: &[u8],
    old_score: Option<f64>,
    score: f64,
) -> Result<()> {
    if let Some(old_score) = old_score {
        keyspace.remove_field(key, SortedSet, &score_field(encode_score(old_score), member))?;
    }
    let encoded = encode_score(score);
    keyspace.set_field(key, SortedSet, &member_field(member), &encoded.to_be_bytes())?;
    keyspace.set_field(key, SortedSet, &score_field(encoded, member), b"")
}

/// Removes a member, and returns whether it existed.
pub(super) fn remove(keyspace: &mut Keyspace<'_>, key: &[u8], member: &[u8]) -> Result<bool> {
    keyspace.charge_visit(member.len())?;
    let Some(score) = SortedSetView::open(keyspace, key)?.score(member) else { return Ok(false) };
    keyspace.remove_field(key, SortedSet, &score_field(encode_score(score), member))?;
    keyspace.remove_field(key, SortedSet, &member_field(member))
}

/// Removes the members of these ranks, which must exist.
pub(super) fn remove_ranks(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    ranks: Range<usize>,
) -> Result<()> {
    let members = SortedSetView::open(keyspace, key)?;
    if ranks.len() == members.len() {
        keyspace.delete(key)?;
        return Ok(());
    }
    let removed = members.copy_range(keyspace, ranks.clone(), CollectionEnd::Front)?;
    // The members are neighbours in the index by score, but scattered in the index by member.
    let score_field_ranks = members.score_field_ranks(&ranks);
    keyspace.remove_ranks(key, SortedSet, score_field_ranks)?;
    for (member, _) in removed {
        keyspace.remove_field(key, SortedSet, &member_field(&member))?;
    }
    Ok(())
}

/// Replaces a key of any type with a sorted set of these members, which must be distinct.
pub(super) fn replace(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    members: &[ScoredMember],
    command: &str,
) -> Result<()> {
    keyspace.store_and_notify(EventClass::SortedSet, command, key, |keyspace| {
        for (member, score) in members {
            set_score(keyspace, key, member, None, *score)?;
        }
        Ok(())
    })
}
