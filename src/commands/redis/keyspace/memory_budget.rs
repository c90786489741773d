//! The memory that a batch may take. Commands reserve from it before they allocate.
//!
//! The node gives each batch its *room*: a part of what its data leaves of `MaxMemory`. Two things fill it:
//!
//! - What commands *hold*: their replies, and their lists of elements. When a command ends, only its reply stays.
//! - What *writes* take until their entry is applied: their effects, and the copies of the pages and leaves that
//!   they change, since the batch runs on a clone of the store.
//!
//! Removals and their notifications are exempt: a full node must be able to get rid of its data. The limits of an
//! entry bound them.
//!
//! All sizes are estimates from above, in bytes. A vector that grows takes three times its length for a moment.

use std::cell::Cell;

use bytes::Bytes;
use raft_state::kv::execution::PAGE_BYTES;
use raft_state::kv::{Effect, MapKind, TypedValue};

use super::{Keyspace, StoreAccess};
use crate::redis::AbortError;
use crate::redis::error::Result;
use crate::redis::notifications::is_notification;
use crate::redis::reply::COPIES_PER_VALUE;

/// What a word of a command or a value of a reply takes beside its bytes: its places in one or two vectors.
const VALUE_OVERHEAD_BYTES: usize = 192;

/// What a reference to a stored element takes in a vector or a tree.
const ITEM_BYTES: usize = 96;

/// What an effect takes in the store's record of changes.
const EFFECT_OVERHEAD_BYTES: usize = 128;

/// The bytes of an effect are there four times: in the store, in its record of changes, in the log of effects, and
/// in the entry.
const COPIES_PER_EFFECT: usize = 4;

/// A patch makes a whole new value in the store, and another in its record of changes.
const COPIES_PER_PATCH: usize = 2;

/// The change of a field copies its leaf of the map.
const LEAF_BYTES: usize = 1 << 10;

/// The memory of a batch.
#[derive(Debug)]
pub(in crate::redis) struct MemoryBudget {
    pub(in crate::redis) limit: usize,
    /// What commands hold. It is a cell, since reads reserve through `&self`.
    pub(in crate::redis) reserved: Cell<usize>,
    /// A call that is rolled back restores this.
    pub(in crate::redis) writes: WriteMemoryUsage,
}

/// What the writes of a batch take.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::redis) struct WriteMemoryUsage {
    effect_count: usize,
    /// The length of the encoded effects.
    logged_bytes: usize,
    /// The keys that were changed. Their pages are at most the whole store before the batch.
    changed_keys: usize,
    store_bytes: usize,
    /// The changes of fields in [scattered](has_scattered_writes) maps. Their leaves are at most the whole of these maps
    /// before the batch.
    changed_fields: usize,
    map_bytes: usize,
    /// Whether the key of the last effect has such a map.
    last_key_is_scattered: bool,
    /// The copies of the strings that were patched.
    patched_bytes: usize,
    /// The part of all this that removals have caused. It doesn't fill the room.
    exempt_bytes: usize,
    /// Whether the last effect is a removal, or a notification that follows one.
    last_effect_is_exempt: bool,
}

impl MemoryBudget {
    pub(in crate::redis) fn new(limit: usize, store_bytes: u64) -> MemoryBudget {
        let writes =
            WriteMemoryUsage { store_bytes: store_bytes as usize, ..WriteMemoryUsage::default() };
        MemoryBudget { limit, reserved: Cell::new(0), writes }
    }
}

impl WriteMemoryUsage {
    /// What the clone no longer shares with the node's store.
    pub(in crate::redis) fn copied_bytes(&self) -> usize {
        let page_bytes = (self.changed_keys * PAGE_BYTES).min(self.store_bytes);
        let leaf_bytes = (self.changed_fields * LEAF_BYTES).min(self.map_bytes);
        page_bytes + leaf_bytes + self.patched_bytes
    }

    fn total_bytes(&self) -> usize {
        self.copied_bytes()
            + self.effect_count * EFFECT_OVERHEAD_BYTES
            + COPIES_PER_EFFECT * self.logged_bytes
    }

    fn charged_bytes(&self) -> usize {
        self.total_bytes().saturating_sub(self.exempt_bytes)
    }
}

const fn is_removal(effect: Effect<'_>) -> bool {
    matches!(effect, Effect::Delete | Effect::Expire | Effect::RemoveFields { .. })
}

/// Whether each change of a field usually hits another leaf. Lists and streams mostly change at their ends.
const fn has_scattered_writes(kind: MapKind) -> bool {
    !matches!(kind, MapKind::List | MapKind::Stream)
}

impl Keyspace<'_> {
    /// How much can still be reserved.
    pub(in crate::redis) fn free_memory(&self) -> usize {
        self.memory
            .limit
            .saturating_sub(self.memory.reserved.get() + self.memory.writes.charged_bytes())
    }

    /// Reserves memory until the present command ends, or halts the call.
    pub(in crate::redis) fn reserve(&self, bytes: usize) -> Result<()> {
        if bytes > self.free_memory() {
            return Err(AbortError::OutOfMemory.into());
        }
        self.memory.reserved.set(self.memory.reserved.get() + bytes);
        Ok(())
    }

    /// Reserves for a list of so many references to elements, or of their ranks or ids.
    pub(in crate::redis) fn reserve_items(&self, count: usize) -> Result<()> {
        self.reserve(count.saturating_mul(ITEM_BYTES))
    }

    /// Reserves for a value of this length in a reply.
    pub(super) fn reserve_value(&self, length: usize) -> Result<()> {
        self.reserve(VALUE_OVERHEAD_BYTES + COPIES_PER_VALUE * length)
    }

    /// Reserves for what a command makes of each of its words: a key with its prefix, or a number in the reply.
    pub(in crate::redis) fn reserve_args(&self, args: &[Bytes]) -> Result<()> {
        self.reserve(args.iter().map(|arg| VALUE_OVERHEAD_BYTES + arg.len()).sum())
    }

    /// Notes the new value of a string that is about to be patched. The patch's effect checks that it fits.
    pub(super) const fn record_patch(&mut self, length: usize) {
        self.memory.writes.patched_bytes += COPIES_PER_PATCH * length;
    }

    /// Reserves for an effect until its entry is applied, or halts the call. This must precede the effect, which
    /// marks its key as written.
    pub(super) fn reserve_effect(&mut self, key: &[u8], effect: Effect<'_>) -> Result<()> {
        let bytes_before = self.memory.writes.total_bytes();
        self.record_copies(key, effect);
        if !is_notification(key, effect) {
            self.memory.writes.last_effect_is_exempt = is_removal(effect);
        }
        if self.memory.writes.last_effect_is_exempt {
            self.memory.writes.exempt_bytes += self.memory.writes.total_bytes() - bytes_before;
            return Ok(());
        }
        let value_bytes = match effect {
            Effect::Put(value) | Effect::Publish(value) => value.len(),
            Effect::Patch { bytes, .. } => bytes.len(),
            Effect::SetField { field, value, .. } => field.len() + value.len(),
            _ => 0,
        };
        let fits = COPIES_PER_EFFECT * value_bytes < self.free_memory();
        if fits { Ok(()) } else { Err(AbortError::OutOfMemory.into()) }
    }

    /// Notes what an effect is about to copy.
    fn record_copies(&mut self, key: &[u8], effect: Effect<'_>) {
        let StoreAccess::Write(store, log, index) = &self.access else { return };
        let writes = &mut self.memory.writes;
        writes.effect_count += 1;
        if !log.is_current_key(key) && !matches!(effect, Effect::Publish(_)) {
            let existing = store.get_typed(key);
            let scattered_map = match existing {
                Some((TypedValue::Map(map), _)) if has_scattered_writes(map.kind()) => Some(map),
                _ => None,
            };
            writes.last_key_is_scattered = scattered_map.is_some();
            let is_first_write = existing.is_none_or(|(_, write_index)| write_index != *index);
            if is_first_write {
                writes.changed_keys += 1;
                writes.map_bytes += scattered_map.map_or(0, |map| map.memory_usage() as usize);
            }
        }
        let changes_field = matches!(effect, Effect::SetField { .. } | Effect::RemoveFields { .. });
        if changes_field && writes.last_key_is_scattered {
            writes.changed_fields += 1;
        }
    }

    /// Notes by how much the last effect has lengthened the log.
    pub(super) const fn record_logged_bytes(&mut self, bytes: usize) {
        self.memory.writes.logged_bytes += bytes;
        if self.memory.writes.last_effect_is_exempt {
            self.memory.writes.exempt_bytes += COPIES_PER_EFFECT * bytes;
        }
    }
}
