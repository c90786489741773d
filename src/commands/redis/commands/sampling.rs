//! Random sampling for `HRANDFIELD`, `SRANDMEMBER`, `SPOP` and `ZRANDMEMBER`.
//!
//! As in Redis, a positive count requests up to that many distinct elements. A negative count
//! requests exactly `-count` elements, which may repeat. Elements are selected by *rank*, their
//! position in the collection's map.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use raft_model::SplitMix64;
use raft_state::kv::{Map, MapKind};

use super::arguments::read_signed_count;
use super::hashed_names::{NO_PREFIX, field_to_name, name_item, ranks_in_reply_order};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::{Listing, RankSelection};
use crate::redis::reply::ReplyShape;
use crate::redis::{ArgError, Args, Reply};

/// The work budget cost of drawing one rank and finding its element.
const STEPS_PER_SAMPLE: usize = 4;

/// Draws `count` random ranks from `range`.
pub(super) fn random_ranks(
    keyspace: &Keyspace<'_>,
    range: Range<usize>,
    count: i64,
) -> Result<RankSelection> {
    let len = range.len();
    let with_replacement = count < 0;
    let sample_size = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let selects_all = !with_replacement && sample_size >= len;
    if len == 0 || selects_all {
        keyspace.charge_steps(len)?;
        return Ok(RankSelection::Ascending(range));
    }
    keyspace.charge_steps(sample_size.saturating_mul(STEPS_PER_SAMPLE))?;
    if with_replacement {
        let rng = SplitMix64::new(keyspace.random_below(usize::MAX) as u64);
        return Ok(RankSelection::Random { range, count: sample_size, rng });
    }
    keyspace.reserve_items(sample_size)?;
    // Floyd's algorithm: each round draws from a range that is one longer than the last. If the
    // drawn position is already taken, the round takes the new end of the range, which can't be
    // taken yet. All subsets are equally likely.
    let mut positions = BTreeSet::new();
    for max_position in len - sample_size..len {
        let is_new = positions.insert(keyspace.random_below(max_position + 1));
        if !is_new {
            positions.insert(max_position);
        }
    }
    let ranks: Vec<usize> = positions.into_iter().map(|position| range.start + position).collect();
    Ok(RankSelection::Explicit(ranks.into_iter()))
}

/// Returns the ranks of `count` random fields of a hash or set. Unlike `random_ranks`, it uses the
/// usual reply order if `count` covers all fields.
pub(super) fn sample_ranks(
    keyspace: &Keyspace<'_>,
    map: Map<'_>,
    count: i64,
) -> Result<RankSelection> {
    if count >= map.len() as i64 {
        return Ok(ranks_in_reply_order(map));
    }
    random_ranks(keyspace, 0..map.len(), count)
}

/// Returns copies of `count` random names (hash fields or set members).
pub(super) fn sample_names(
    keyspace: &Keyspace<'_>,
    map: Map<'_>,
    count: i64,
) -> Result<Vec<Bytes>> {
    let mut ranks = sample_ranks(keyspace, map, count)?;
    ranks
        .take_fields(map)
        .map(|(field, _)| keyspace.copy_bytes(field_to_name(NO_PREFIX, field)))
        .collect()
}

/// Executes `SRANDMEMBER`, or `HRANDFIELD` without `WITHVALUES`: `key [count]`.
pub(super) fn reply_with_random_names(
    keyspace: &Keyspace<'_>,
    args: &mut Args<'_>,
    kind: MapKind,
) -> Result {
    let key = args.next_key()?;
    let count = match args.len() {
        0 => None,
        1 => Some(read_signed_count(args)?),
        _ => return Err(ArgError::Syntax.into()),
    };
    let map = keyspace.get_map(&key, kind)?;
    let Some(count) = count else {
        let name = sample_names(keyspace, map, 1)?.pop();
        return Ok(name.map_or(Reply::Null, Reply::Bulk));
    };
    let ranks = sample_ranks(keyspace, map, count)?;
    keyspace.listing_reply(
        &key,
        map,
        Listing { shape: ReplyShape::Array, ranks, to_item: name_item },
    )
}

/// With `WITHVALUES` or `WITHSCORES`, the reply has two items per element. Redis rejects a count
/// for which the number of items would overflow.
pub(super) fn check_pair_count(count: i64) -> Result<()> {
    if count.abs() > i64::MAX / 2 {
        return Err(CommandError::generic("value is out of range"));
    }
    Ok(())
}
