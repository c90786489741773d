//! Merges field removals into ranges, so that a call can empty a large collection element by
//! element, as job queue scripts do.
//!
//! Logged individually, the removals wouldn't fit in one Raft log entry, so they count toward the
//! entry's limits only when the call ends. If there are too many at that point, adjacent removals
//! are merged into ranges.
//!
//! A *removal* is an effect that removes fields from a map. The *log* here is the list of effects
//! that becomes the entry. The work of applying them is measured in *changes*, about one per small
//! effect. For a script that pops 200,000 elements:
//!
//! 1. Each pop logs a removal, which [`RemovalCounter`] counts.
//! 2. When the call ends, `charge_removals` finds that they exceed the entry's change limit.
//! 3. [`merge_removals`] rewrites the effects as one range, since no field remains between them.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use raft_state::kv::effect::{EffectLog, MAX_EFFECT_BYTES};
use raft_state::kv::{Effect, Map, Store, TypedValue};

use super::{ENTRY_TOO_LARGE, Keyspace, RANGE_FIELDS_PER_CHANGE, StoreAccess};
use crate::redis::AbortError;

/// The maximum size of a call's removals before merging.
const MAX_REMOVAL_BYTES: usize = 32 << 20;

/// The number and total size of the current call's removals.
#[derive(Debug, Default)]
pub(in crate::redis) struct RemovalCounter {
    count: usize,
    bytes: usize,
}

impl RemovalCounter {
    /// Records a removal that adds `bytes` to the log.
    pub(super) const fn record(&mut self, bytes: usize) -> Result<(), AbortError> {
        self.count += 1;
        self.bytes += bytes;
        if self.bytes <= MAX_REMOVAL_BYTES { Ok(()) } else { Err(ENTRY_TOO_LARGE) }
    }

    /// Returns the maximum log size that could still fit in an entry once the removals are merged.
    pub(super) const fn max_log_bytes(&self) -> usize {
        MAX_EFFECT_BYTES + self.bytes
    }
}

/// A range of removed fields, from `first` to `last` inclusive.
struct RemovedRange<'a> {
    first: &'a [u8],
    last: &'a [u8],
    /// How many effects were merged into this range.
    effect_count: usize,
}

impl Keyspace<'_> {
    /// Charges the removals of a finished call to the budget, merging them first if they don't fit.
    /// The call's effects start at `call_start` in the log.
    pub(in crate::redis) fn charge_removals(
        &mut self,
        call_start: usize,
    ) -> Result<(), AbortError> {
        let mut changes = mem::take(&mut self.removals).count;
        let StoreAccess::Write(store, log, _) = &mut self.access else { return Ok(()) };
        let needs_merge = changes > self.budget.get().changes || log.len() > MAX_EFFECT_BYTES;
        if needs_merge {
            changes = merge_removals(log, call_start, store);
        }
        self.ensure_effects_fit(MAX_EFFECT_BYTES)?;
        self.charge_changes(changes)
    }
}

/// Merges adjacent removals among the effects from `call_start` on, and returns the cost of the
/// merged removals in changes. `store` is the state after all these effects.
fn merge_removals(log: &mut EffectLog, call_start: usize, store: &Store) -> usize {
    let original_log = log.clone();
    let unmovable_keys = order_sensitive_keys(&original_log, call_start);
    let mut ranges_by_key: BTreeMap<&[u8], Vec<RemovedRange<'_>>> = BTreeMap::new();
    let mut changes = 0;
    // Rewrite the call's effects: first the unmodified effects, then the merged removals.
    drop(log.rollback_to(call_start));
    for (key, effect) in original_log.effects_since(call_start) {
        match effect {
            Effect::RemoveFields { first, last } if !unmovable_keys.contains(key) => {
                ranges_by_key.entry(key).or_default().push(RemovedRange {
                    first,
                    last,
                    effect_count: 1,
                });
            }
            _ => {
                // A removal that can't be moved costs one change. Other effects were charged when they were logged.
                changes += usize::from(matches!(effect, Effect::RemoveFields { .. }));
                log.push(key, effect);
            }
        }
    }
    for (key, mut ranges) in ranges_by_key {
        let remaining_fields = match store.get_typed(key) {
            Some((TypedValue::Map(map), _)) => Some(map),
            _ => None,
        };
        merge_ranges(&mut ranges, remaining_fields);
        for RemovedRange { first, last, effect_count } in ranges {
            changes += 1 + effect_count / RANGE_FIELDS_PER_CHANGE;
            log.push(key, Effect::RemoveFields { first, last });
        }
    }
    changes
}

/// Returns the keys whose removals must not be moved to the end of the call. If a call removes a
/// field and then sets it again, a moved removal would delete the new value. Moving is safe for a
/// key that only loses fields or is deleted, and isn't copied.
fn order_sensitive_keys(log: &EffectLog, call_start: usize) -> BTreeSet<&[u8]> {
    let mut keys = BTreeSet::new();
    for (key, effect) in log.effects_since(call_start) {
        match effect {
            Effect::RemoveFields { .. } | Effect::Delete => {}
            Effect::CopyMap(source) => keys.extend([key, source]),
            _ => keys.extend([key]),
        }
    }
    keys
}

/// Merges ranges that have no remaining field between them. `remaining_fields` is `None` if the
/// whole key was deleted.
fn merge_ranges(ranges: &mut Vec<RemovedRange<'_>>, remaining_fields: Option<Map<'_>>) {
    ranges.sort_unstable_by_key(|range| range.first);
    // If the closure returns true, `next` is dropped, so `range` must absorb it.
    ranges.dedup_by(|next, range| {
        // The rank of a field is the number of remaining fields before it.
        let is_adjacent =
            remaining_fields.is_none_or(|map| map.rank(range.first) == map.rank(next.first));
        if is_adjacent {
            range.last = range.last.max(next.last);
            range.effect_count += next.effect_count;
        }
        is_adjacent
    });
}
