//! Lets a call empty a large collection element by element, as the scripts of job queues do.
//!
//! Logged one by one, these removals wouldn't fit into an entry. So they count toward its limits only when the
//! call has ended. If they are too many then, neighbours are merged into ranges.
//!
//! A *call* is a client's command, script or transaction, and a *removal* is an effect that removes fields of a
//! map. The *log* here is the list of effects that becomes the entry. For a script that pops 200,000 elements:
//!
//! 1. Each pop logs a removal, which [`Removals`] counts.
//! 2. At the end of the call, `count_removals` finds that they are more changes than an entry may have.
//! 3. [`merge_removals`] rewrites the call's effects. No field is left between those elements, so one range remains.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use raft_state::kv::effect::{EffectLog, MAX_EFFECT_BYTES};
use raft_state::kv::{Effect, Map, Store, Typed};

use super::{Keyspace, RANGE_FIELDS_PER_CHANGE, TOO_MANY_BYTES, Target};
use crate::redis::Halt;

/// The most bytes of a call's removals before they are merged.
const MAX_REMOVAL_BYTES: usize = 32 << 20;

/// The effects of the present call that remove fields.
#[derive(Debug, Default)]
pub(in crate::redis) struct Removals {
    count: usize,
    bytes: usize,
}

impl Removals {
    /// Notes a removal that takes so many bytes of the log.
    pub(super) const fn add(&mut self, bytes: usize) -> Result<(), Halt> {
        self.count += 1;
        self.bytes += bytes;
        if self.bytes <= MAX_REMOVAL_BYTES { Ok(()) } else { Err(TOO_MANY_BYTES) }
    }

    /// The longest log that may still fit into an entry once the removals are merged.
    pub(super) const fn max_log_bytes(&self) -> usize {
        MAX_EFFECT_BYTES + self.bytes
    }
}

/// A range of removed fields, from `first` to `last` inclusive.
struct Gap<'a> {
    first: &'a [u8],
    last: &'a [u8],
    /// How many effects were merged into this range.
    effects: usize,
}

impl Keyspace<'_> {
    /// Charges the removals of a finished call to the budget, after merging them if they don't fit. The
    /// call's effects begin at the position `mark` of the log.
    pub(in crate::redis) fn count_removals(&mut self, mark: usize) -> Result<(), Halt> {
        let mut changes = mem::take(&mut self.removals).count;
        let Target::Write(store, log, _) = &mut self.target else { return Ok(()) };
        let needs_merge = changes > self.budget.get().changes || log.len() > MAX_EFFECT_BYTES;
        if needs_merge {
            changes = merge_removals(log, mark, store);
        }
        self.fit_effects(MAX_EFFECT_BYTES)?;
        self.count_changes(changes)
    }
}

/// Merges adjacent removals among the effects after `mark`, and returns how many changes the removals cost
/// then. `store` is the state after all these effects.
fn merge_removals(log: &mut EffectLog, mark: usize, store: &Store) -> usize {
    let original = log.clone();
    let order_matters = keys_whose_order_matters(&original, mark);
    let mut removed: BTreeMap<&[u8], Vec<Gap<'_>>> = BTreeMap::new();
    let mut changes = 0;
    // The effects of the call are written again: first those that stay as they are, then the merged removals.
    drop(log.cut(mark));
    for (key, effect) in original.since(mark) {
        match effect {
            Effect::RemoveFields { first, last } if !order_matters.contains(key) => {
                removed.entry(key).or_default().push(Gap { first, last, effects: 1 });
            }
            _ => {
                // A removal that can't be moved costs one change. Other effects were charged when they were logged.
                changes += usize::from(matches!(effect, Effect::RemoveFields { .. }));
                log.push(key, effect);
            }
        }
    }
    for (key, mut gaps) in removed {
        let remaining_fields = match store.typed(key) {
            Some((Typed::Map(map), _)) => Some(map),
            _ => None,
        };
        merge_gaps(&mut gaps, remaining_fields);
        for Gap { first, last, effects } in gaps {
            changes += 1 + effects / RANGE_FIELDS_PER_CHANGE;
            log.push(key, Effect::RemoveFields { first, last });
        }
    }
    changes
}

/// The keys whose removals must not be moved to the end of the call. If a call removes a field and then sets
/// it again, a moved removal would delete the new value. Moving is safe for a key that only loses fields or
/// is deleted, and isn't copied.
fn keys_whose_order_matters(log: &EffectLog, mark: usize) -> BTreeSet<&[u8]> {
    let mut keys = BTreeSet::new();
    for (key, effect) in log.since(mark) {
        match effect {
            Effect::RemoveFields { .. } | Effect::Delete => {}
            Effect::CopyMap(source) => keys.extend([key, source]),
            _ => keys.extend([key]),
        }
    }
    keys
}

/// Joins two gaps if no remaining field lies between them. `None` means that the whole key is gone.
fn merge_gaps(gaps: &mut Vec<Gap<'_>>, remaining_fields: Option<Map<'_>>) {
    gaps.sort_unstable_by_key(|gap| gap.first);
    // If the closure returns true, `next` is dropped, so `gap` takes its fields over.
    gaps.dedup_by(|next, gap| {
        // The rank of a name is the number of remaining fields before it.
        let is_adjacent =
            remaining_fields.is_none_or(|map| map.rank(gap.first) == map.rank(next.first));
        if is_adjacent {
            gap.last = gap.last.max(next.last);
            gap.effects += next.effects;
        }
        is_adjacent
    });
}
