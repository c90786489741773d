//! The storage layout of a sorted set in an ordered map. This is a persistent format. Each member
//! has two fields:
//!
//! | Index | Field | Value |
//! |---|---|---|
//! | by member | `m`, 3 bytes of the member's hash, member | score |
//! | by score | `s`, score, member | empty |
//!
//! The second half of the map, the score index, therefore lists the members in sorted order. The
//! *rank* of a member is the number of members before it.
//!
//! A score is encoded as the 8 big-endian bytes of an `f64`, with the sign bit inverted, or with
//! all bits inverted if the score is negative. The encoded bytes sort in numeric order. -0 is
//! stored as 0.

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

/// Decodes the score at the start of `bytes`. Returns 0 if `bytes` is too short.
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

/// Returns whether `field` has the layout of a score index field.
pub(in crate::redis) fn is_score_field(field: &[u8]) -> bool {
    field.starts_with(SCORE_INDEX_PREFIX) && field.len() >= SCORE_INDEX_PREFIX.len() + SCORE_BYTES
}

/// Returns the member and the score in a score index field.
pub(super) fn parse_score_field(field: &[u8]) -> (&[u8], f64) {
    let score_and_member = field.get(SCORE_INDEX_PREFIX.len()..).unwrap_or_default();
    let member = score_and_member.get(SCORE_BYTES..).unwrap_or_default();
    (member, decode_score(score_and_member))
}

/// Describes a reply that lists the members in the score index fields at `ranks`.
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

/// A read-only view of a sorted set. It is empty if the key doesn't exist.
#[derive(Clone, Copy)]
pub(super) struct SortedSetView<'a>(pub(super) Map<'a>);

impl<'a> SortedSetView<'a> {
    pub(super) fn open(keyspace: &'a Keyspace<'_>, key: &[u8]) -> Result<SortedSetView<'a>> {
        keyspace.get_map(key, SortedSet).map(SortedSetView)
    }

    /// Returns the number of members, which is also the position at which the score index starts in
    /// the map.
    pub(super) fn len(self) -> usize {
        self.0.len() / 2
    }

    pub(super) fn score(self, member: &[u8]) -> Option<f64> {
        self.0.get(&member_field(member)).map(decode_score)
    }

    /// Returns the number of members before the boundary on the given `side` of `(score, member)`.
    pub(super) fn rank(self, score: f64, member: &[u8], side: BoundSide) -> usize {
        let field = score_field(encode_score(score), member);
        let rank_in_map = match side {
            BoundSide::Before => self.0.rank(&field),
            BoundSide::After => self.0.rank_after(&field),
        };
        rank_in_map.saturating_sub(self.len())
    }

    /// Returns the number of members before the boundary on the given `side` of all members with
    /// `score`.
    pub(super) fn score_rank(self, score: f64, side: BoundSide) -> usize {
        let encoded = match side {
            BoundSide::Before => encode_score(score),
            // This is the encoding of the next greater `f64`.
            BoundSide::After => encode_score(score) + 1,
        };
        let rank_in_map = self.0.rank(&score_field(encoded, b""));
        rank_in_map.saturating_sub(self.len())
    }

    /// Iterates over the members at `ranks`, with their scores.
    pub(super) fn range(
        self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], f64)> {
        let fields = self.0.range(self.score_field_ranks(&ranks));
        fields.map(|(field, _)| parse_score_field(field))
    }

    /// Converts member ranks to the positions of their score index fields in the map.
    pub(super) fn score_field_ranks(self, ranks: &Range<usize>) -> Range<usize> {
        self.len() + ranks.start..self.len() + ranks.end
    }

    /// Copies the members at `ranks`: in ascending order if `from` is the front, and otherwise in
    /// descending order.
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

/// Iterates over the members in order as exported [elements](crate::redis::elements), each a member
/// and its score, skipping the first `offset`.
pub(in crate::redis) fn scored_members(
    map: Map<'_>,
    offset: usize,
) -> impl Iterator<Item = Vec<Bytes>> {
    let set = SortedSetView(map);
    let ranks = offset.min(set.len())..set.len();
    set.range(ranks)
        .map(|(member, score)| vec![Bytes::copy_from_slice(member), format_double(score).into()])
}

/// Sets a member's score. `old_score` is `None` if the member is new.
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

/// Removes the members at `ranks`, which must be in bounds.
pub(super) fn remove_ranks(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    ranks: Range<usize>,
) -> Result<()> {
    let set = SortedSetView::open(keyspace, key)?;
    if ranks.len() == set.len() {
        keyspace.delete(key)?;
        return Ok(());
    }
    let removed_members = set.copy_range(keyspace, ranks.clone(), CollectionEnd::Front)?;
    // The members are adjacent in the score index, but scattered across the member index.
    let score_field_ranks = set.score_field_ranks(&ranks);
    keyspace.remove_ranks(key, SortedSet, score_field_ranks)?;
    for (member, _) in removed_members {
        keyspace.remove_field(key, SortedSet, &member_field(&member))?;
    }
    Ok(())
}

/// Replaces a key of any type with a sorted set of `members`, which must be distinct. `event` names
/// the keyspace notification.
pub(super) fn replace(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    members: &[ScoredMember],
    event: &str,
) -> Result<()> {
    keyspace.replace_and_notify(EventClass::SortedSet, event, key, |keyspace| {
        for (member, score) in members {
            set_score(keyspace, key, member, None, *score)?;
        }
        Ok(())
    })
}
