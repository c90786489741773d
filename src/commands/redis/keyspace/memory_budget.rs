//! The memory budget of a batch of commands. Commands reserve memory from it before they allocate.
//!
//! The node gives each batch a share of the free memory (`MaxMemory` minus the memory used by
//! data). Two things are charged to this budget:
//!
//! - *Reservations* by commands, for their replies and their temporary element lists. When a
//!   command ends, only its reply stays reserved.
//! - The memory that *writes* use until their log entry is applied: their effects, and copies of
//!   the store pages and map leaves that they modify, since the batch runs on a copy-on-write clone
//!   of the store.
//!
//! Removals and their notifications are exempt, because a full node must still be able to delete
//! data. They are bounded by the limits of a log entry instead.
//!
//! All sizes are upper estimates, in bytes. A growing vector briefly uses three times its length.

use std::cell::Cell;

use bytes::Bytes;
use raft_state::kv::execution::PAGE_BYTES;
use raft_state::kv::{Effect, MapKind, TypedValue};

use super::{Keyspace, StoreAccess};
use crate::redis::AbortError;
use crate::redis::error::Result;
use crate::redis::notifications::is_notification;
use crate::redis::reply::COPIES_PER_VALUE;

/// The overhead of a command argument or a reply value in addition to its bytes: its slots in one
/// or two vectors.
const VALUE_OVERHEAD_BYTES: usize = 192;

/// The memory used by a reference to a stored element in a vector or a tree.
const ELEMENT_REF_BYTES: usize = 96;

/// The overhead of an effect in the store's change records.
const EFFECT_OVERHEAD_BYTES: usize = 128;

/// The bytes of an effect exist in four places: the store, its change records, the effect log, and
/// the log entry.
const COPIES_PER_EFFECT: usize = 4;

/// A patch (a partial update of a string) creates a complete new value in the store, and another in
/// the change records.
const COPIES_PER_PATCH: usize = 2;

/// Modifying a field copies the map leaf that contains it.
const LEAF_BYTES: usize = 1 << 10;

/// The memory limit and usage of a batch.
#[derive(Debug)]
pub(in crate::redis) struct MemoryBudget {
    pub(in crate::redis) limit: usize,
    /// The bytes reserved by commands. This is a `Cell`, because reads reserve through `&self`.
    pub(in crate::redis) reserved: Cell<usize>,
    /// Restored when a call is rolled back.
    pub(in crate::redis) writes: WriteMemoryUsage,
}

/// The memory used by the writes of a batch.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::redis) struct WriteMemoryUsage {
    effect_count: usize,
    /// The length of the encoded effects.
    logged_bytes: usize,
    /// The number of keys modified. Their copied pages are bounded by `store_bytes`, the size of
    /// the store before the batch.
    changed_key_count: usize,
    store_bytes: usize,
    /// The number of field changes in maps with [scattered writes](has_scattered_writes). Their
    /// copied leaves are bounded by `map_bytes`, the total size of those maps before the batch.
    changed_field_count: usize,
    map_bytes: usize,
    /// Whether the key of the last effect holds a map with scattered writes.
    is_last_key_scattered: bool,
    /// The size of the copies of patched strings.
    patched_bytes: usize,
    /// The part of the total that is caused by removals, and is not charged to the budget.
    exempt_bytes: usize,
    /// Whether the last effect is a removal, or a notification that follows one.
    is_last_effect_exempt: bool,
}

impl MemoryBudget {
    pub(in crate::redis) fn new(limit: usize, store_bytes: u64) -> MemoryBudget {
        let writes =
            WriteMemoryUsage { store_bytes: store_bytes as usize, ..WriteMemoryUsage::default() };
        MemoryBudget { limit, reserved: Cell::new(0), writes }
    }
}

impl WriteMemoryUsage {
    /// Returns the bytes that the clone no longer shares with the node's store.
    pub(in crate::redis) fn copied_bytes(&self) -> usize {
        let page_bytes = (self.changed_key_count * PAGE_BYTES).min(self.store_bytes);
        let leaf_bytes = (self.changed_field_count * LEAF_BYTES).min(self.map_bytes);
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

/// Returns whether successive field changes usually hit different leaves. Lists and streams mostly
/// change at their ends.
const fn has_scattered_writes(kind: MapKind) -> bool {
    !matches!(kind, MapKind::List | MapKind::Stream)
}

impl Keyspace<'_> {
    /// Returns the number of bytes that can still be reserved.
    pub(in crate::redis) fn free_memory(&self) -> usize {
        self.memory
            .limit
            .saturating_sub(self.memory.reserved.get() + self.memory.writes.charged_bytes())
    }

    /// Reserves memory until the current command ends. Aborts the call if not enough is free.
    pub(in crate::redis) fn reserve_memory(&self, bytes: usize) -> Result<()> {
        if bytes > self.free_memory() {
            return Err(AbortError::OutOfMemory.into());
        }
        self.memory.reserved.set(self.memory.reserved.get() + bytes);
        Ok(())
    }

    /// Reserves memory for a list of `count` element references, ranks or ids.
    pub(in crate::redis) fn reserve_items(&self, count: usize) -> Result<()> {
        self.reserve_memory(count.saturating_mul(ELEMENT_REF_BYTES))
    }

    /// Reserves memory for a reply value of `length` bytes.
    pub(super) fn reserve_value(&self, length: usize) -> Result<()> {
        self.reserve_memory(VALUE_OVERHEAD_BYTES + COPIES_PER_VALUE * length)
    }

    /// Reserves memory for what a command derives from each argument: a prefixed key, or an integer
    /// in the reply.
    pub(in crate::redis) fn reserve_args(&self, args: &[Bytes]) -> Result<()> {
        self.reserve_memory(args.iter().map(|arg| VALUE_OVERHEAD_BYTES + arg.len()).sum())
    }

    /// Accounts for the new value of a string that is about to be patched. The limit is checked
    /// when the patch effect is reserved.
    pub(super) const fn record_patch(&mut self, length: usize) {
        self.memory.writes.patched_bytes += COPIES_PER_PATCH * length;
    }

    /// Reserves memory for an effect until its log entry is applied, or aborts the call. Must be
    /// called before the effect is applied, because applying it marks its key as written.
    pub(super) fn reserve_effect(&mut self, key: &[u8], effect: Effect<'_>) -> Result<()> {
        let bytes_before = self.memory.writes.total_bytes();
        self.record_copies(key, effect);
        if !is_notification(key, effect) {
            self.memory.writes.is_last_effect_exempt = is_removal(effect);
        }
        if self.memory.writes.is_last_effect_exempt {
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

    /// Accounts for the pages and leaves that an effect is about to copy.
    fn record_copies(&mut self, key: &[u8], effect: Effect<'_>) {
        let StoreAccess::Write(store, effect_log, entry_index) = &self.access else { return };
        let writes = &mut self.memory.writes;
        writes.effect_count += 1;
        if !effect_log.is_current_key(key) && !matches!(effect, Effect::Publish(_)) {
            let existing = store.get_typed(key);
            let scattered_map = match existing {
                Some((TypedValue::Map(map), _)) if has_scattered_writes(map.kind()) => Some(map),
                _ => None,
            };
            writes.is_last_key_scattered = scattered_map.is_some();
            let is_first_write = existing.is_none_or(|(_, mod_index)| mod_index != *entry_index);
            if is_first_write {
                writes.changed_key_count += 1;
                writes.map_bytes += scattered_map.map_or(0, |map| map.memory_usage() as usize);
            }
        }
        let changes_field = matches!(effect, Effect::SetField { .. } | Effect::RemoveFields { .. });
        if changes_field && writes.is_last_key_scattered {
            writes.changed_field_count += 1;
        }
    }

    /// Accounts for the `bytes` that the last effect added to the effect log.
    pub(super) const fn record_logged_bytes(&mut self, bytes: usize) {
        self.memory.writes.logged_bytes += bytes;
        if self.memory.writes.is_last_effect_exempt {
            self.memory.writes.exempt_bytes += COPIES_PER_EFFECT * bytes;
        }
    }
}
