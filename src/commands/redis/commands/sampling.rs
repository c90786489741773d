//! Chooses random elements, for `HRANDFIELD`, `SRANDMEMBER`, `SPOP` and `ZRANDMEMBER`.
//!
//! As in Redis, a positive count asks for at most that many distinct elements. A negative count
//! asks for exactly `-count` elements, which may repeat.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use raft_model::SplitMix64;
use raft_state::kv::{Map, MapKind};

use super::arguments::read_signed_count;
use super::hashed_names::{NO_PREFIX, all_ranks, show_name, unhashed};
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::{Listing, Ranks};
use crate::redis::reply::Shape;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words};

/// The work of drawing one position and finding its element.
const DRAW_STEPS: usize = 4;

/// Draws `count` random ranks among these.
pub(super) fn random_ranks(
    keyspace: &Keyspace<'_>,
    among: Range<usize>,
    count: i64,
) -> Result<Ranks> {
    let len = among.len();
    let may_repeat = count < 0;
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let wants_all = !may_repeat && wanted >= len;
    if len == 0 || wants_all {
        keyspace.spend(len)?;
        return Ok(Ranks::Ascending(among));
    }
    keyspace.spend(wanted.saturating_mul(DRAW_STEPS))?;
    if may_repeat {
        let random = SplitMix64::new(keyspace.random_below(usize::MAX) as u64);
        return Ok(Ranks::Drawn { among, count: wanted, random });
    }
    keyspace.reserve_items(wanted)?;
    // Floyd's algorithm: each round draws from a range that is one longer. If the position was
    // chosen before, the round takes the new end of the range, which can't have been. All subsets
    // are equally likely.
    let mut chosen = BTreeSet::new();
    for highest in len - wanted..len {
        let is_new = chosen.insert(keyspace.random_below(highest + 1));
        if !is_new {
            chosen.insert(highest);
        }
    }
    let ranks: Vec<usize> = chosen.into_iter().map(|position| among.start + position).collect();
    Ok(Ranks::Chosen(ranks.into_iter()))
}

/// The ranks of `count` random fields of a hash or set.
pub(super) fn sample_ranks(keyspace: &Keyspace<'_>, map: Map<'_>, count: i64) -> Result<Ranks> {
    if count >= map.len() as i64 {
        return Ok(all_ranks(map));
    }
    random_ranks(keyspace, 0..map.len(), count)
}

/// Copies `count` random names of a hash or set.
pub(super) fn sample_names(
    keyspace: &Keyspace<'_>,
    map: Map<'_>,
    count: i64,
) -> Result<Vec<Bytes>> {
    let mut ranks = sample_ranks(keyspace, map, count)?;
    ranks.take_fields(map).map(|(field, _)| keyspace.copy(unhashed(NO_PREFIX, field))).collect()
}

/// `SRANDMEMBER`, and `HRANDFIELD` without values: `key [count]`.
pub(super) fn random_names(
    keyspace: &Keyspace<'_>,
    words: &mut Words<'_>,
    kind: MapKind,
) -> Result {
    let key = words.key()?;
    let count = match words.len() {
        0 => None,
        1 => Some(read_signed_count(words)?),
        _ => return Err(Mistake::Syntax.into()),
    };
    let map = keyspace.map(&key, kind)?;
    let Some(count) = count else {
        let name = sample_names(keyspace, map, 1)?.pop();
        return Ok(name.map_or(Reply::Null, Reply::Bulk));
    };
    let ranks = sample_ranks(keyspace, map, count)?;
    keyspace.list(&key, map, Listing { shape: Shape::Array, ranks, show: show_name })
}

/// With `WITHVALUES` or `WITHSCORES` the reply has two items for each element. Redis refuses a
/// count for which their number would overflow.
pub(super) fn check_pair_count(count: i64) -> Result<()> {
    if count.abs() > i64::MAX / 2 {
        return Err(Stop::error("value is out of range"));
    }
    Ok(())
}
