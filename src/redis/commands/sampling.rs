//! Chooses random elements, for `HRANDFIELD`, `SRANDMEMBER`, `SPOP` and `ZRANDMEMBER`.
//!
//! As in Redis, a positive count asks for at most that many distinct elements. A negative count
//! asks for exactly `-count` elements, which may repeat.

use std::collections::BTreeSet;

use super::arguments::read_signed_count;
use super::hashed_names::{NO_PREFIX, list_names, unhashed};
use crate::kv::{Map, MapKind};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words};

/// The work of drawing one position and finding its element.
const DRAW_STEPS: usize = 4;

/// Draws `count` random positions in `0..len`.
pub(super) fn random_positions(
    keyspace: &Keyspace<'_>,
    len: usize,
    count: i64,
) -> Result<Vec<usize>> {
    let may_repeat = count < 0;
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let wants_all = !may_repeat && wanted >= len;
    if len == 0 || wants_all {
        keyspace.spend(len)?;
        keyspace.reserve_items(len)?;
        return Ok((0..len).collect());
    }
    keyspace.spend(wanted.saturating_mul(DRAW_STEPS))?;
    keyspace.reserve_items(wanted)?;
    if may_repeat {
        return Ok((0..wanted).map(|_| keyspace.random_below(len)).collect());
    }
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
    Ok(chosen.into_iter().collect())
}

/// Calls `convert` with the name and the value of `count` random fields of a hash or set, and
/// collects the results.
pub(super) fn sample_names<'a, T>(
    keyspace: &Keyspace<'_>,
    map: Map<'a>,
    count: i64,
    convert: impl Fn(&'a [u8], &'a [u8]) -> Result<T>,
) -> Result<Vec<T>> {
    if count >= map.len() as i64 {
        return list_names(map.iter(), convert);
    }
    let positions = random_positions(keyspace, map.len(), count)?;
    let fields = positions.into_iter().filter_map(|position| map.nth(position));
    fields.map(|(field, value)| convert(unhashed(NO_PREFIX, field), value)).collect()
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
    let mut names = sample_names(keyspace, map, count.unwrap_or(1), |name, _| keyspace.bulk(name))?;
    match count {
        Some(_) => Ok(Reply::Array(names)),
        None => Ok(names.pop().unwrap_or(Reply::Null)),
    }
}

/// With `WITHVALUES` or `WITHSCORES` the reply has two items for each element. Redis refuses a
/// count for which their number would overflow.
pub(super) fn check_pair_count(count: i64) -> Result<()> {
    if count.abs() > i64::MAX / 2 {
        return Err(Stop::error("value is out of range"));
    }
    Ok(())
}
